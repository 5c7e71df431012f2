//! The feature level of every stored field, in one table.
//!
//! A row is `field: LEVEL`: a value other than the field's default needs that level. `FIRST` stands for what was there from the beginning,
//! `inside` for a value whose own parts have levels, `by function` for what a function says. A container's spec has two columns: the members
//! that store a field, and the agents that act on it. The plain settings have their levels in the table of [`settings`](crate::model::settings).

use super::{
    ACCESS, BACKUPS, BALANCE, BUDGETS, CAPACITY, DEFAULTS, DISK_FAULTS, DISKS, DRAINS, EXTERNALS, FILTERS, FIRST,
    GROUPS, LATE_WRITES, Level, MIGRATION, MOVING_IN, NETWORK_CHANGES, NETWORK_LOSS, NOTIFICATIONS, PAUSES,
    PORTS_AND_USERS, PRIVILEGES, READINESS, REBALANCE, RECOVERY, REHEARSALS, REPAIRS, REVISIONS, SHUTDOWN, SYSTEM,
    TEMPLATE_REPLICATION, TEMPLATES, UPDATES, VOLUMES, newest,
};
use crate::command::{HealthChange, Registration, Report};
use crate::model::catalogue_and_folders::Externals;
use crate::model::container::{Assignment, Container, ContainerSpec, RestartPolicy, Status};
use crate::model::decision::{Decision, RejectionCount};
use crate::model::failures::{Budget, FailureHistory, Limit};
use crate::model::health::{HealthPolicy, Probe};
use crate::model::ids::Generation;
use crate::model::member::{Member, addresses};
use crate::model::network::{Access, Attachment, Network, NetworkPlan};
use crate::model::node::{Node, NodeFacts};
use crate::model::report::{KeptReport, NodeReport, StorageFinding};
use crate::model::storage::Storage;
use crate::model::template::{Template, TemplateDefaults};
use crate::placement::Score;
use crate::state::PersistentState;

/// Takes the type apart field by field, so that a new field does not compile without a row.
macro_rules! since {
    ($($type:ident { $($field:ident: $($how:ident)+,)+ })+) => {$(
        impl Level for $type {
            fn level(&self) -> u32 {
                let $type { $($field),+ } = self;
                [$(of_field!($field $($how)+)),+].into_iter().fold(FIRST, u32::max)
            }
        }
    )+};
}

macro_rules! of_field {
    ($field:ident FIRST) => {{
        let _ = $field;
        FIRST
    }};
    ($field:ident inside) => {
        $field.level()
    };
    ($field:ident by $function:ident) => {
        $function($field)
    };
    ($field:ident $level:ident) => {
        if is_default($field) { FIRST } else { $level }
    };
    ($field:ident $level:ident inside) => {
        if is_default($field) { FIRST } else { $field.level().max($level) }
    };
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

macro_rules! since_for_members_and_agents {
    ($type:ident { $($field:ident: $($how:ident)+, $agent:ident;)+ }) => {
        since! { $type { $($field: $($how)+,)+ } }

        impl $type {
            /// Returns the lowest level of an agent that does all that this says.
            pub(super) fn agent_level(&self) -> u32 {
                let $type { $($field),+ } = self;
                [$(of_field!($field $agent)),+].into_iter().fold(FIRST, u32::max)
            }
        }
    };
}

since_for_members_and_agents! {
    ContainerSpec {
        name: FIRST, FIRST;
        template: FIRST, FIRST;
        storage: FIRST, FIRST;
        command: FIRST, FIRST;
        environment: FIRST, FIRST;
        resources: FIRST, FIRST;
        class: FIRST, FIRST;
        priority: FIRST, FIRST;
        possible_owners: FIRST, FIRST;
        preferred_owners: FIRST, FIRST;
        restart: inside, FIRST;
        on_quorum_loss: inside, FIRST;
        stop_grace: FIRST, FIRST;
        application_templates: SYSTEM, SYSTEM;
        networks: SYSTEM inside, SYSTEM;
        failover: by of_failovers, FIRST;
        health: SYSTEM inside, FIRST;
        ports: PORTS_AND_USERS, PORTS_AND_USERS;
        io_weight: PORTS_AND_USERS, PORTS_AND_USERS;
        user_namespace: PORTS_AND_USERS, PORTS_AND_USERS;
        privileges: PRIVILEGES, PRIVILEGES;
        fuse: PRIVILEGES, PRIVILEGES;
        disk_bytes: PORTS_AND_USERS, PORTS_AND_USERS;
        pids_max: TEMPLATE_REPLICATION, TEMPLATE_REPLICATION;
        apart: CAPACITY, FIRST;
        services: BALANCE, BALANCE;
        disks: DISKS, DISKS;
        ssh_keys: ACCESS, ACCESS;
        moves: MIGRATION, FIRST;
        pause_max: REHEARSALS, FIRST;
        group: GROUPS, GROUPS;
        backup: BACKUPS inside, FIRST;
        folders: EXTERNALS, EXTERNALS;
        is_protected: REPAIRS, FIRST;
        user: REPAIRS, REPAIRS;
        stop_signal: REPAIRS, REPAIRS;
    }
}

since! {
    RestartPolicy {
        condition: FIRST,
        budget: by of_restarts,
    }

    HealthPolicy {
        probes: inside,
        grace: FIRST,
        failures: FIRST,
    }

    TemplateDefaults {
        command: FIRST,
        environment: FIRST,
        working_dir: FIRST,
        user: REPAIRS,
        stop_signal: REPAIRS,
    }

    HealthChange {
        probes: inside,
        grace: FIRST,
        failures: FIRST,
    }

    Probe {
        what: inside,
        every: FIRST,
        timeout: FIRST,
    }

    Container {
        id: FIRST,
        spec: inside,
        begun_as: SYSTEM inside,
        annotations: FIRST,
        desired: FIRST,
        placement: inside,
        epoch: FIRST,
        home: FIRST,
        restarts: FIRST,
        start_failures: FIRST,
        displacements: FIRST,
        decision: FIRST,
        created: FIRST,
        addresses: FIRST,
        failure_history: inside,
        snapshots: SYSTEM inside,
        job: SYSTEM inside,
        hardware: NETWORK_CHANGES,
        revised: REVISIONS,
        node_history: READINESS,
        oom_kills: REPAIRS,
        deleted_by: REPAIRS,
    }

    FailureHistory {
        failovers: SYSTEM,
        failures: SYSTEM,
        not_before: SYSTEM,
        on_trial: SYSTEM,
        lost_nodes: SYSTEM,
        hold: SYSTEM,
        start_retries: DEFAULTS,
    }

    Assignment {
        node: FIRST,
        incarnation: FIRST,
        epoch: FIRST,
        on_quorum_loss: inside,
        order: inside,
        since: FIRST,
        live: MIGRATION inside,
        last_pause: PAUSES,
        recheck: READINESS,
    }

    Status {
        node: FIRST,
        epoch: FIRST,
        observed: inside,
        since: FIRST,
        started: SYSTEM,
        unready: CAPACITY,
        ready_since: CAPACITY,
    }

    Report {
        container: FIRST,
        epoch: FIRST,
        what: inside,
    }

    Decision {
        container: FIRST,
        trigger: inside,
        chosen: FIRST,
        candidates: inside,
        feasible: FIRST,
        rejections: inside,
        based_on: FIRST,
    }

    RejectionCount {
        reason: inside,
        nodes: FIRST,
        examples: FIRST,
    }

    Score {
        astray: FIRST,
        copies_lacking: VOLUMES,
        role: FIRST,
        flapping: CAPACITY,
        preferred_tier: FIRST,
        same_node: CAPACITY,
        same_domain: CAPACITY,
        memory_headroom: FIRST,
        cpu_headroom: FIRST,
        node: FIRST,
    }

    Template {
        name: FIRST,
        version: FIRST,
        digest: FIRST,
        kind: FIRST,
        path: FIRST,
        registered: FIRST,
        bytes: TEMPLATES,
        defaults: TEMPLATES inside,
        origin: TEMPLATE_REPLICATION,
        architecture: CAPACITY,
    }

    Storage {
        name: FIRST,
        kind: inside,
        registered: FIRST,
        mark: SYSTEM,
        settings: DISK_FAULTS,
    }

    Network {
        name: FIRST,
        plan: inside,
        registered: FIRST,
        newest: FIRST,
    }

    NetworkPlan {
        subnet: FIRST,
        mtu: FIRST,
        role: inside,
    }

    Access {
        bridge: FIRST,
        gateway: FIRST,
        pool: FIRST,
        names: PORTS_AND_USERS,
        strict: FILTERS,
        vlan: NETWORK_CHANGES,
        dhcp: NETWORK_CHANGES,
    }
    Attachment {
        network: FIRST,
        address: FIRST,
        hardware: NETWORK_CHANGES,
        options: MOVING_IN,
    }

    Member {
        id: FIRST,
        name: FIRST,
        peer_address: by of_addresses,
        api_address: FIRST,
        secret: FIRST,
        added: FIRST,
    }

    Node {
        id: FIRST,
        name: FIRST,
        role: FIRST,
        intent: FIRST,
        health: FIRST,
        secret: FIRST,
        labels: FIRST,
        failure_domain: FIRST,
        facts: inside,
        joined: FIRST,
        registered_by: FIRST,
        work: DRAINS,
    }

    NodeFacts {
        class: FIRST,
        class_reason: FIRST,
        capacity: FIRST,
        runtimes: FIRST,
        runtimes_refused: FIRST,
        version: FIRST,
        terms: FIRST,
    }

    Registration {
        node: FIRST,
        ends: FIRST,
        boot: FIRST,
        empty: FIRST,
        facts: inside,
        run: FIRST,
        paused: PAUSES,
        paused_for: PAUSES,
    }

    KeptReport {
        incarnation: FIRST,
        since: FIRST,
        report: inside,
    }

    NodeReport {
        storages: SYSTEM inside,
        templates: SYSTEM,
        machine: SYSTEM,
        networks: SYSTEM,
        forwarding: PORTS_AND_USERS,
        paths: PORTS_AND_USERS,
        feature_level: PORTS_AND_USERS,
        runs_systems: PRIVILEGES,
        addresses: FILTERS,
        networks_lost: NETWORK_LOSS,
        devices: DISKS,
        live: MIGRATION inside,
        starts: LATE_WRITES,
        agent_version: LATE_WRITES,
        can_pause: PAUSES,
        has_update_program: UPDATES,
        rechecked: READINESS,
        interfaces_down: MOVING_IN,
        folders: EXTERNALS,
    }

    Externals {
        catalogue: EXTERNALS,
        folders: EXTERNALS,
        default_network: SHUTDOWN,
    }

    StorageFinding {
        fault: SYSTEM,
        bytes_total: SYSTEM,
        bytes_free: SYSTEM,
        latency: SYSTEM,
        areas: SYSTEM,
        mark: SYSTEM,
        late_writes: LATE_WRITES,
        nfs: LATE_WRITES,
        hazard: DISK_FAULTS,
        bytes_reserved: DISK_FAULTS,
    }

    PersistentState {
        cluster: FIRST,
        generation: by of_generation,
        revision: FIRST,
        clock: FIRST,
        feature_level: by itself,
        next_member: FIRST,
        next_node: FIRST,
        next_container: FIRST,
        membership: FIRST,
        members: inside,
        nodes: inside,
        node_reports: SYSTEM inside,
        containers: inside,
        statuses: inside,
        templates: inside,
        storages: inside,
        networks: SYSTEM inside,
        groups: GROUPS,
        accounts: ACCESS,
        services: BALANCE,
        disks: DISKS,
        backups: BACKUPS inside,
        mirrors: VOLUMES,
        notifications: NOTIFICATIONS,
        rebalancing: REBALANCE,
        externals: inside,
        power: SHUTDOWN,
        deleted: REPAIRS,
        leases: MOVING_IN,
        updates: UPDATES,
        join_tokens: ACCESS,
        authorities: ACCESS,
        settings: inside,
        brake: FIRST,
        decisions: inside,
        sessions: FIRST,
    }
}

fn itself(level: &u32) -> u32 {
    *level
}

fn of_generation(generation: &Generation) -> u32 {
    newest([(RECOVERY, generation.id != 0)])
}

/// An older member would take several addresses for the name of one host.
pub(super) fn of_addresses(address: &str) -> u32 {
    newest([(PORTS_AND_USERS, addresses(address).nth(1).is_some())])
}

/// Members below [`BUDGETS`] take a budget that equals the usual one for a budget that is left out.
fn of_restarts(budget: &Budget) -> u32 {
    newest([(BUDGETS, budget.insists_on(Limit::RESTARTS) != (false, false))])
}

fn of_failovers(budget: &Budget) -> u32 {
    let insists = budget.insists_on(Limit::FAILOVERS) != (false, false);
    newest([(SYSTEM, budget.or_usual(Limit::FAILOVERS) != Limit::FAILOVERS), (BUDGETS, insists)])
}
