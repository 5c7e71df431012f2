//! The functions that derived levels call.

use crate::level::{BUDGETS, FIRST, PORTS_AND_USERS, RECOVERY, SYSTEM, newest};
use crate::model::failures::{Budget, Limit};
use crate::model::ids::Generation;
use crate::model::member::addresses;

/// A field that has its default is not stored, so older versions can read the rest.
pub fn unless_default<T: Default + PartialEq>(value: &T, level: impl FnOnce() -> u32) -> u32 {
    if *value == T::default() { FIRST } else { level() }
}

pub fn itself(level: &u32) -> u32 {
    *level
}

pub fn of_generation(generation: &Generation) -> u32 {
    newest([(RECOVERY, generation.id != 0)])
}

/// An older member would take several addresses for the name of one host.
pub fn of_addresses(address: &str) -> u32 {
    newest([(PORTS_AND_USERS, addresses(address).nth(1).is_some())])
}

/// Members below [`BUDGETS`] take a budget that equals the usual one for a budget that is left out.
pub fn of_restarts(budget: &Budget) -> u32 {
    newest([(BUDGETS, budget.insists_on(Limit::RESTARTS) != (false, false))])
}

pub fn of_failovers(budget: &Budget) -> u32 {
    let insists = budget.insists_on(Limit::FAILOVERS) != (false, false);
    newest([(SYSTEM, budget.or_usual(Limit::FAILOVERS) != Limit::FAILOVERS), (BUDGETS, insists)])
}
