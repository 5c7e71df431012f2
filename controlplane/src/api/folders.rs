//! Folders of the nodes, which containers mount by name.

use proto::convert::catalogue_and_folders;
use proto::v1::folder_service_server::FolderService;
use proto::{methods, v1};
use tonic::{Request, Response, Status};

use super::change;
use crate::rpc::gateway::Gateway;

#[derive(Clone)]
pub struct Folders(pub Gateway);

#[tonic::async_trait]
impl FolderService for Folders {
    async fn register(&self, call: Request<v1::RegisterFolderRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::folder::REGISTER, change).await
    }

    async fn update(&self, call: Request<v1::UpdateFolderRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::folder::UPDATE, change).await
    }

    async fn remove(&self, call: Request<v1::RemoveFolderRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::folder::REMOVE, change).await
    }

    async fn list(&self, call: Request<v1::ListFoldersRequest>) -> Result<Response<v1::ListFoldersReply>, Status> {
        let list = self.0.look(call, methods::folder::LIST, |_, state, _| {
            Ok(v1::ListFoldersReply {
                folders: catalogue_and_folders::folders(state),
                revision: state.revision().0,
                no_majority: None,
            })
        });
        list.await
    }
}
