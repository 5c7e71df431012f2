//! Templates, from which containers are created.

use proto::convert::view;
use proto::v1::template_service_server::TemplateService;
use proto::{methods, v1};
use tonic::{Request, Response, Status};

use super::change;
use crate::agents::tasks::{self, Replies};
use crate::leader::templates;
use crate::rpc::forwarding::CallContext;
use crate::rpc::gateway::{Gateway, Identity, Repeat};
use crate::rpc::pagination::Page;

#[derive(Clone)]
pub struct Templates(pub Gateway);

#[tonic::async_trait]
impl TemplateService for Templates {
    async fn register(&self, call: Request<v1::RegisterTemplateRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::template::REGISTER, change).await
    }

    type ImportStream = Replies<v1::ImportTemplateReply>;

    async fn import(&self, call: Request<v1::ImportTemplateRequest>) -> Result<Response<Self::ImportStream>, Status> {
        templates::import(&self.0, call).await
    }

    type FetchStream = Replies<v1::ImportTemplateReply>;

    async fn fetch(&self, call: Request<v1::FetchTemplateRequest>) -> Result<Response<Self::FetchStream>, Status> {
        templates::fetch(&self.0, call).await
    }

    async fn set_catalogue(&self, call: Request<v1::SetCatalogueRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::template::SET_CATALOGUE, change).await
    }

    async fn search(
        &self,
        call: Request<v1::SearchTemplatesRequest>,
    ) -> Result<Response<v1::SearchTemplatesReply>, Status> {
        let (context, request) = (CallContext::of(&call), call.into_inner());
        self.0.on_leader(context, methods::template::SEARCH, Repeat::Reads, request, templates::search).await
    }

    type VerifyStream = Replies<v1::VerifyTemplateReply>;

    async fn verify(&self, call: Request<v1::VerifyTemplateRequest>) -> Result<Response<Self::VerifyStream>, Status> {
        let (context, request) = (CallContext::of(&call), call.into_inner());
        tasks::lasting(&self.0, context, methods::template::VERIFY, request, templates::verify).await
    }

    type SyncStream = Replies<v1::SyncTemplatesReply>;

    async fn sync(&self, call: Request<v1::SyncTemplatesRequest>) -> Result<Response<Self::SyncStream>, Status> {
        templates::sync(&self.0, call).await
    }

    async fn inventory(
        &self,
        call: Request<v1::TemplateInventoryRequest>,
    ) -> Result<Response<v1::TemplateInventoryReply>, Status> {
        let (context, request) = (CallContext::of(&call), call.into_inner());
        self.0.on_leader(context, methods::template::INVENTORY, Repeat::Reads, request, templates::inventory).await
    }

    async fn discard(
        &self,
        call: Request<v1::DiscardTemplateRequest>,
    ) -> Result<Response<v1::DiscardTemplateReply>, Status> {
        let (context, mut request) = (CallContext::of(&call), call.into_inner());
        let identity = Identity::of(&mut request, &context, &self.0)?;
        let path = methods::template::DISCARD;
        identity.said(self.0.on_leader(context, path, Repeat::Harmless, request, templates::discard).await)
    }

    async fn remove(&self, call: Request<v1::RemoveTemplateRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::template::REMOVE, change).await
    }

    async fn list(&self, call: Request<v1::ListTemplatesRequest>) -> Result<Response<v1::ListTemplatesReply>, Status> {
        self.0
            .look(call, methods::template::LIST, |_, state, asked| {
                let page = Page::of(asked.page.as_ref(), "templates")?;
                let after = |name: &str| page.after.as_deref().is_none_or(|after| name > after);
                let found = state.templates().filter(|template| after(template.name.as_str()));
                let (templates, page) = page.fill(found.map(|it| (&it.name, view::template_where(state, it))));
                Ok(v1::ListTemplatesReply {
                    templates,
                    catalogue: state.externals().catalogue.to_string(),
                    page,
                    revision: state.revision().0,
                    no_majority: None,
                })
            })
            .await
    }
}
