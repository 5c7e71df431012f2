//! Its templates must be registered, and be on its own storage or, if a digest proves that a copy is the same, on
//! another storage of the node.
//! A node is refused only if its current incarnation has reported the template as missing since the template was
//! registered. It looks again every few seconds, and containers that were refused are tried again.

use super::Case;
use crate::model::inventory::{Inventory, TemplateSight};
use crate::model::job::Job;
use crate::model::rejection::Rejection;
use crate::model::template::Template;

pub(super) fn rule(case: &Case) -> Result<(), Rejection> {
    let request = case.request;
    if let Some(template) = request.unknown_template {
        return Err(Rejection::TemplateUnknown { template: template.clone() });
    }
    // A backup brings its templates along.
    if matches!(case.container.job.as_deref(), Some(Job::Retrieve { .. })) {
        return Ok(());
    }
    let Some(kept) = request.state().node_report(case.node.id) else { return Ok(()) };
    if case.node.up() != Some(kept.incarnation) {
        return Ok(());
    }
    request.templates().try_for_each(|template| found(case, &kept.report.templates, template))
}

fn found(case: &Case, inventory: &Inventory, template: &Template) -> Result<(), Rejection> {
    if template.path.is_empty() {
        return Ok(());
    }
    let Some(own) = case.request.storage else { return Ok(()) };
    let (template_name, storage) = (|| template.name.clone(), || own.name.clone());
    let sight = match inventory.sight(template, own) {
        sight @ (TemplateSight::Present | TemplateSight::Unknown) => sight,
        _ if template.is_imported() && is_elsewhere(case, inventory, template) => TemplateSight::Present,
        sight => sight,
    };
    match sight {
        TemplateSight::Present | TemplateSight::Unknown => Ok(()),
        TemplateSight::Absent => Err(Rejection::TemplateMissing { template: template_name(), storage: storage() }),
        TemplateSight::Damaged => Err(Rejection::TemplateDamaged { template: template_name(), storage: storage() }),
    }
}

fn is_elsewhere(case: &Case, inventory: &Inventory, template: &Template) -> bool {
    case.request.state().storages().any(|storage| inventory.sight(template, storage) == TemplateSight::Present)
}
