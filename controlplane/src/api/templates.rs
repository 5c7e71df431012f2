//! Templates, from which containers are created.

use proto::convert::view;
use proto::v1::template_service_server::TemplateService;
use proto::{methods, v1};
use tonic::{Request, Response, Status};

use super::change;
use crate::leader::template_imports::{self, Replies};
use crate::leader::{template_copies, template_sync};
use crate::rpc::gateway::Gateway;
use crate::rpc::pagination::Page;

#[derive(Clone)]
pub struct Templates(pub Gateway);

#[tonic::async_trait]
impl TemplateService for Templates {
    async fn register(&self, call: Request<v1::RegisterTemplateRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::template::REGISTER, change).await
    }

    type ImportStream = Replies;

    async fn import(&self, call: Request<v1::ImportTemplateRequest>) -> Result<Response<Replies>, Status> {
        template_imports::import(&self.0, call).await
    }

    type FetchStream = Replies;

    async fn fetch(&self, call: Request<v1::FetchTemplateRequest>) -> Result<Response<Replies>, Status> {
        template_imports::fetch(&self.0, call).await
    }

    async fn set_catalogue(&self, call: Request<v1::SetCatalogueRequest>) -> Result<Response<v1::Change>, Status> {
        self.0.mutate(call, methods::template::SET_CATALOGUE, change).await
    }

    async fn search(
        &self,
        call: Request<v1::SearchTemplatesRequest>,
    ) -> Result<Response<v1::SearchTemplatesReply>, Status> {
        template_imports::search(&self.0, call).await
    }

    type VerifyStream = template_copies::Replies;

    async fn verify(
        &self,
        call: Request<v1::VerifyTemplateRequest>,
    ) -> Result<Response<template_copies::Replies>, Status> {
        template_copies::verify(&self.0, call).await
    }

    type SyncStream = template_sync::Replies;

    async fn sync(&self, call: Request<v1::SyncTemplatesRequest>) -> Result<Response<template_sync::Replies>, Status> {
        template_sync::sync(&self.0, call).await
    }

    async fn inventory(
        &self,
        call: Request<v1::TemplateInventoryRequest>,
    ) -> Result<Response<v1::TemplateInventoryReply>, Status> {
        template_copies::inventory(&self.0, call).await
    }

    async fn discard(
        &self,
        call: Request<v1::DiscardTemplateRequest>,
    ) -> Result<Response<v1::DiscardTemplateReply>, Status> {
        template_copies::discard(&self.0, call).await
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
                let mut templates: Vec<_> =
                    found.take(page.size + 1).map(|template| view::template_where(state, template)).collect();
                let page = page.cut(&mut templates, |template| template.name.clone());
                Ok(v1::ListTemplatesReply {
                    templates,
                    catalogue: state.externals().catalogue.to_string(),
                    page: Some(page),
                    revision: state.revision().0,
                    no_majority: None,
                })
            })
            .await
    }
}
