//! Requests whose replies come in pages, and how their pages are joined.

use proto::methods::Ask;
use proto::v1;

/// A request whose reply comes in pages.
pub trait AskPaged: Ask {
    fn page(&mut self) -> &mut Option<v1::PageRequest>;
    /// Token of the next page; empty on the last one.
    fn next_token(reply: &Self::Reply) -> &str;
    /// Adds the items of the next page.
    fn append(whole: &mut Self::Reply, page: Self::Reply);
}

macro_rules! paged {
    ($($request:ident: $items:ident;)*) => {
        $(impl AskPaged for v1::$request {
            fn page(&mut self) -> &mut Option<v1::PageRequest> {
                &mut self.page
            }

            fn next_token(reply: &Self::Reply) -> &str {
                reply.page.as_ref().map_or("", |page| &page.next_token)
            }

            fn append(whole: &mut Self::Reply, page: Self::Reply) {
                let items = std::mem::take(&mut whole.$items);
                *whole = page;
                let page = std::mem::replace(&mut whole.$items, items);
                whole.$items.extend(page);
            }
        })*
    };
}

paged! {
    ListNodesRequest: nodes;
    ListTemplatesRequest: templates;
    TemplateInventoryRequest: templates;
    ListStoragesRequest: storages;
    ListNetworksRequest: networks;
    ListServicesRequest: services;
    ListDisksRequest: disks;
    ListContainersRequest: containers;
    ListGroupsRequest: groups;
    ListEventsRequest: events;
    BackupStatusRequest: coverage;
    ListRunsRequest: runs;
}
