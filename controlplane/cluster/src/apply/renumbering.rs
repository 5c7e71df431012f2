//! Works out the addresses that containers and services get when the subnet of their network changes.
//! Rule: an address keeps its place in the subnet where it can, so that 10.0.0.7 becomes 10.5.0.7.

use std::collections::{BTreeMap, BTreeSet};

use super::{Rejected, invalid};
use crate::model::ids::Name;
use crate::model::network::{Access, Address, Attachment, NetworkPlan, Pool, Subnet};
use crate::state::State;

/// A container or service with one of its addresses.
struct Holder<'s> {
    name: &'s Name,
    address: Address,
    /// Its definition names the address.
    is_fixed: bool,
    is_service: bool,
    /// Addresses of its running epoch, to which it may return.
    in_use: Vec<Address>,
}

/// Returns the new address for each one that `plan` has no room for. Errs if there is none, or if an address would
/// become the gateway by accident.
pub(super) fn new_addresses(
    state: &State,
    network: &Name,
    former: Subnet,
    plan: &NetworkPlan,
) -> Result<BTreeMap<Address, Address>, Rejected> {
    let Some(&Access { gateway, pool, dhcp, .. }) = plan.access() else { return Ok(BTreeMap::new()) };
    let (subnet, mut holders) = (plan.subnet, holders(state, network));
    let services = state.services().flat_map(|service| &service.addresses).map(|it| it.address);
    let mut taken: BTreeSet<Address> = state.derived.addresses.keys().copied().chain(services).collect();
    let (mut changes, mut displaced) = (BTreeMap::new(), Vec::new());
    holders.sort_by_key(|holder| !holder.is_fixed);
    for holder in &holders {
        let &Holder { name, address, is_fixed, is_service, .. } = holder;
        let may_have = |new: Address| gateway != Some(new) || is_fixed && !is_service;
        if subnet.usable().contains(address) {
            if !may_have(address) {
                return Err(invalid("gateway", format!("{address} is the address of {name}")));
            }
            continue;
        }
        let is_free = |new: &Address| may_have(*new) && (!taken.contains(new) || holder.in_use.contains(new));
        match former.translate(address, subnet).filter(is_free) {
            _ if dhcp && !is_fixed => drop(changes.insert(address, Address::PENDING)),
            Some(new) if is_fixed || pool.contains(new) => {
                taken.insert(new);
                changes.insert(address, new);
            }
            _ if is_fixed => {
                let problem =
                    format!("{subnet} has no place for the fixed address {address} of {name}; change that first");
                return Err(invalid("subnet", problem));
            }
            _ => displaced.push(holder),
        }
    }
    taken.extend(gateway);
    let mut newest = None;
    for Holder { name, address, .. } in displaced {
        newest = pool.free(newest, |part: Pool| taken.range(part.first..=part.last).copied());
        let new = newest.ok_or_else(|| invalid("pool", format!("{pool} has no address left for {name}")))?;
        taken.insert(new);
        changes.insert(*address, new);
    }
    Ok(changes)
}

fn holders<'s>(state: &'s State, network: &Name) -> Vec<Holder<'s>> {
    let is_here =
        |(attachment, address): &(&Attachment, Address)| attachment.network == *network && *address != Address::PENDING;
    let mut holders = Vec::new();
    for service in state.services() {
        let addresses = service.spec.addresses.iter().zip(service.addresses.iter().map(|it| it.address));
        holders.extend(addresses.filter(is_here).map(|(attachment, address)| {
            let is_fixed = attachment.address.is_some();
            Holder { name: &service.name, address, is_fixed, is_service: true, in_use: Vec::new() }
        }));
    }
    for container in state.containers() {
        let addresses = container.spec.networks.iter().zip(container.addresses.iter().copied());
        holders.extend(addresses.filter(is_here).map(|(attachment, address)| {
            let (is_fixed, in_use) = (attachment.address.is_some(), container.addresses_taken().collect());
            Holder { name: &container.spec.name, address, is_fixed, is_service: false, in_use }
        }));
    }
    holders
}
