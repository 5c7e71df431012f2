//! Resource groups: containers that run on one node, start in order and move as one.

use proto::convert::groups;
use proto::v1::group_service_server::GroupService;
use proto::{methods, v1};
use tonic::{Request, Response, Status};

use super::change;
use crate::clock;
use crate::rpc::gateway::Gateway;
use crate::rpc::pagination::Page;

#[derive(Clone)]
pub struct Groups(pub Gateway);

#[tonic::async_trait]
impl GroupService for Groups {
    async fn add(&self, call: Request<v1::AddGroupRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::group::ADD, change).await
    }

    async fn apply(&self, call: Request<v1::ApplyGroupRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::group::APPLY, change).await
    }

    async fn start(&self, call: Request<v1::StartGroupRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::group::START, change).await
    }

    async fn stop(&self, call: Request<v1::StopGroupRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::group::STOP, change).await
    }

    async fn r#move(&self, call: Request<v1::MoveGroupRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::group::MOVE, change).await
    }

    async fn remove(&self, call: Request<v1::RemoveGroupRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::group::REMOVE, change).await
    }

    async fn get(&self, call: Request<v1::GetGroupRequest>) -> Result<Response<v1::GetGroupReply>, Status> {
        self.0
            .look(call, methods::group::GET, |_, state, asked| {
                let group = groups::named(state, &asked.group)?;
                let why = groups::why(state, group, clock::cluster_time(state));
                let group = Some(v1::Group { why, ..groups::shown(state, group) });
                Ok(v1::GetGroupReply { group, revision: state.revision().0, no_majority: None })
            })
            .await
    }

    async fn list(&self, call: Request<v1::ListGroupsRequest>) -> Result<Response<v1::ListGroupsReply>, Status> {
        self.0
            .look(call, methods::group::LIST, |_, state, asked| {
                let page = Page::of(asked.page.as_ref(), "groups")?;
                let found =
                    state.groups().filter(|it| page.after.as_deref().is_none_or(|after| it.name.as_str() > after));
                let (groups, page) = page.fill(found.map(|it| (&it.name, groups::shown(state, it))));
                Ok(v1::ListGroupsReply { groups, page, revision: state.revision().0, no_majority: None })
            })
            .await
    }
}
