//! Writes to the state of rebalancing, of the update and of the shutdown.

use std::sync::Arc;

use super::backups::set;
use crate::model::digest::{StateHash, Table};
use crate::model::ids::NodeId;
use crate::model::rebalancing::Rebalancing;
use crate::model::shutdown::Power;
use crate::model::site::Site;
use crate::model::update::{NodeUpdate, Update};
use crate::state::{PersistentState, State};

impl State {
    pub(crate) fn set_rebalancing(&mut self, rebalancing: Rebalancing) {
        let old = std::mem::replace(&mut self.persistent.rebalancing, rebalancing);
        if old != Rebalancing::default() {
            self.derived.hash.remove(Table::Rebalancing, &(), &old);
        }
        hash_rebalancing(&self.persistent.rebalancing, &mut self.derived.hash);
    }

    pub(crate) fn set_power(&mut self, power: Power) {
        let old = std::mem::replace(&mut self.persistent.power, power);
        if old != Power::default() {
            self.derived.hash.remove(Table::Power, &(), &old);
        }
        hash_power(&self.persistent.power, &mut self.derived.hash);
    }

    pub(crate) fn set_site(&mut self, site: Site) {
        let old = std::mem::replace(&mut self.persistent.site, site);
        if old != Site::default() {
            self.derived.hash.remove(Table::Site, &(), &old);
        }
        hash_site(&site, &mut self.derived.hash);
    }

    pub(crate) fn set_update(&mut self, update: Update) {
        self.derived.hash.add(Table::Update, &(), &update);
        if let Some(old) = self.persistent.updates.current.replace(Arc::new(update)) {
            self.derived.hash.remove(Table::Update, &(), &old);
        }
    }

    pub(crate) fn set_node_update(&mut self, node: NodeId, update: Option<NodeUpdate>) {
        set(&mut self.persistent.updates.nodes, (Table::NodeUpdate, &mut self.derived.hash), node, update);
    }
}

pub(super) fn hash_into(persistent: &PersistentState, hash: &mut StateHash) {
    hash_rebalancing(&persistent.rebalancing, hash);
    hash_power(&persistent.power, hash);
    hash_site(&persistent.site, hash);
    super::catalogue_and_folders::hash_into(&persistent.externals, hash);
    persistent.updates.current.iter().for_each(|update| hash.add(Table::Update, &(), update));
    persistent.updates.nodes.iter().for_each(|(node, update)| hash.add(Table::NodeUpdate, node, update));
}

fn hash_rebalancing(rebalancing: &Rebalancing, hash: &mut StateHash) {
    if *rebalancing != Rebalancing::default() {
        hash.add(Table::Rebalancing, &(), rebalancing);
    }
}

fn hash_power(power: &Power, hash: &mut StateHash) {
    if *power != Power::default() {
        hash.add(Table::Power, &(), power);
    }
}

fn hash_site(site: &Site, hash: &mut StateHash) {
    if *site != Site::default() {
        hash.add(Table::Site, &(), site);
    }
}
