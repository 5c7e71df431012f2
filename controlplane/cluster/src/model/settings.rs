//! The settings of a cluster, with their defaults.
//! A setting that is one plain value is a row of [`plain_settings`](crate::plain_settings); everything else about it follows from there.

use serde::{Deserialize, Serialize};

use super::container::Class;
use super::failures::{BudgetSettings, Budgets};
use super::health::{HealthSettings, HealthSettingsChange};
use super::lease::{LeaseTerms, Profile};
use super::time::Span;
use crate::level::Level;
use crate::model::digest::{StableHash, Stream};

/// The table of plain settings. `$then` is a macro that gets all rows; each reads the columns it needs:
///
/// - the help text of the flag;
/// - `name: type = default`;
/// - `since`: the feature level that brought it ([`level`](crate::level));
/// - `hashes`: what the state hash counts of it, always for [`FIRST`](crate::level::FIRST), else where the value is not the default;
/// - `stored`: its names in `wire.SettingsChange` and `wire.Settings`, where a later setting has 0 for its default;
/// - `api`: its name in `v1.Settings` and `v1.UpdateSettingsRequest`;
/// - `flag` of `quoratectl cluster settings`, and how the value is written and shown.
///
/// To add a setting, add a row, its field to these four messages, and its limits to `apply/valid/settings.rs`.
#[macro_export]
macro_rules! plain_settings {
    ($then:ident) => {
        $then! {
            /// Time after a start of the whole cluster in which no node is fenced because of its silence
            boot_grace: Span = Span::seconds(60); since FIRST; hashes (boot_grace);
                stored boot_grace_ns, boot_grace_ns; api boot_grace_ms;
                flag "boot-grace", "boot grace", Unit::Time;
            /// Time that a move may take on top of the stop grace before it counts as stuck
            handover_budget: Span = Span::seconds(5); since FIRST; hashes (handover_budget);
                stored handover_budget_ns, handover_budget_ns; api handover_budget_ms;
                flag "handover-budget", "handover budget", Unit::Time;
            /// Maximum number of containers that move away from a node at the same time
            handovers_per_node: u32 = 2; since FIRST; hashes (handovers_per_node);
                stored handovers_per_node, handovers_per_node; api handovers_per_node;
                flag "handovers-per-node", "moves from one node at the same time", Unit::Count { name: "COUNT", of: "", from: 1, to: u32::MAX };
            /// Maximum number of containers that move at the same time in the cluster
            handovers: u32 = 8; since FIRST; hashes (handovers);
                stored handovers, handovers; api handovers;
                flag "handovers", "moves at the same time", Unit::Count { name: "COUNT", of: "", from: 1, to: u32::MAX };
            /// Whether a fenced node that returns takes no containers until it is uncordoned
            rejoin_cordoned: bool = false; since FIRST; hashes (rejoin_cordoned);
                stored rejoin_cordoned, rejoin_cordoned; api rejoin_cordoned;
                flag "rejoin-cordoned", "a fenced node that returns", Unit::Switch("is cordoned", "takes containers");
            /// Whether to hold a container that seems to take nodes down: two were lost soon after it, and nothing else, was started there
            carrier_guard: bool = true; since SYSTEM; hashes ("carrier_guard off");
                stored carrier_guard, carrier_guard_off; api carrier_guard;
                flag "carrier-guard", "containers that seem to take nodes down", Unit::Switch("are held", "are restarted");
            /// Number of times that each CPU core may be reserved; memory is reserved once
            cpu_overcommit: u32 = Settings::CPU_OVERCOMMIT; since SYSTEM; hashes (35_u8, cpu_overcommit);
                stored cpu_overcommit, cpu_overcommit; api cpu_overcommit;
                flag "cpu-overcommit", "each core may be reserved", Unit::Count { name: "TIMES", of: "time", from: 1, to: 100 };
            /// Number of nodes whose loss the others must have capacity for; changes that would use it up are refused (see `cluster capacity`)
            tolerated_losses: u32 = 0; since CAPACITY; hashes (38_u8, tolerated_losses);
                stored tolerated_losses, tolerated_losses; api tolerated_losses;
                flag "tolerate", "capacity is kept for the loss of", Unit::Count { name: "NODES", of: "node", from: 0, to: 2 };
            /// Memory of a new container that does not set it
            container_memory_bytes: u64 = 512 << 20; since DEFAULTS; hashes (39_u8, container_memory_bytes);
                stored container_memory_bytes, container_memory_bytes; api container_memory_bytes;
                flag "container-memory", "memory of a new container", Unit::Bytes;
            /// CPU cores of a new container that does not set them
            container_cpu_millis: u64 = 1_000; since DEFAULTS; hashes (40_u8, container_cpu_millis);
                stored container_cpu_millis, container_cpu_millis; api container_cpu_millis;
                flag "container-cpu", "cores of a new container", Unit::Cores;
            /// Whether planned moves keep a container's memory and connections where that is possible
            prefer_live: bool = false; since MIGRATION; hashes ("prefer_live");
                stored prefer_live, prefer_live; api prefer_live;
                flag "prefer-live", "planned moves", Unit::Switch("are live where possible", "restart the container");
            /// Longest time to save and send a container's memory; after it the container runs on where it was
            pause_max: Span = Span::seconds(10); since MIGRATION; hashes (141_u8, pause_max);
                stored pause_max_ns, pause_max_ns; api pause_max_ms;
                flag "pause-max", "longest pause of a live migration", Unit::Time;
            /// Time after which a node without a majority kills its paused containers
            kill_paused_after: Span = Span::seconds(15 * 60); since PAUSES; hashes (242_u8, kill_paused_after);
                stored kill_paused_after_ns, kill_paused_after_ns; api kill_paused_after_ms;
                flag "kill-paused-after", "paused containers are killed after", Unit::Time;
            /// Number of live migrations an hour with which the cluster rebalances itself; 0 turns that off
            rebalance_moves: u32 = 0; since REBALANCE; hashes (243_u8, rebalance_moves);
                stored rebalance_moves, rebalance_moves; api rebalance_moves;
                flag "rebalance-moves", "automatic rebalancing, each hour at most", Unit::Count { name: "COUNT", of: "move", from: 0, to: 60 };
        }
    };
}

/// How a plain setting is written and shown. The value itself is a number: milliseconds, bytes, thousandths of a core, or 1 for on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Time,
    /// A number from `from` to `to`. `name` stands for it in the help; `of` is what is counted, empty where the label says that.
    Count {
        name: &'static str,
        of: &'static str,
        from: u32,
        to: u32,
    },
    /// What is said of it when it is on, and when it is off.
    Switch(&'static str, &'static str),
    Bytes,
    Cores,
}

impl Unit {
    /// Returns the value in words, for events and tables.
    pub fn told(self, value: u64) -> String {
        match self {
            Unit::Time => Span::millis(value).to_string(),
            Unit::Count { of: "", .. } => value.to_string(),
            Unit::Count { of, .. } => format!("{value} {of}{}", if value == 1 { "" } else { "s" }),
            Unit::Switch(on, off) => if value == 0 { off } else { on }.to_owned(),
            Unit::Bytes if value.is_multiple_of(1 << 30) => format!("{} GiB", value >> 30),
            Unit::Bytes if value.is_multiple_of(1 << 20) => format!("{} MiB", value >> 20),
            Unit::Bytes => format!("{value} bytes"),
            Unit::Cores => format!("{}", value as f64 / 1_000.0),
        }
    }
}

/// A plain value as the number that [`Unit`] shows.
trait Plain: Copy {
    fn number(self) -> u64;
}

impl Plain for Span {
    fn number(self) -> u64 {
        self.as_millis()
    }
}

impl Plain for u32 {
    fn number(self) -> u64 {
        self.into()
    }
}

impl Plain for u64 {
    fn number(self) -> u64 {
        self
    }
}

impl Plain for bool {
    fn number(self) -> u64 {
        self.into()
    }
}

/// Everything in this crate that follows from the table.
macro_rules! define {
    ($(
        #[doc = $help:literal]
        $name:ident: $type:ty = $default:expr; since $level:ident; hashes ($($hashed:expr),+);
        stored $change:ident, $stored:ident; api $api:ident; flag $flag:literal, $label:literal, $unit:expr;
    )+) => {
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub struct Settings {
            /// Lease terms that agents are told to use.
            pub terms: LeaseTerms,
            /// Earlier terms that a node may still use: legal in heartbeats, counted in every wait.
            /// Emptied when every node that is not fenced has acknowledged `terms` *(a3)*.
            pub terms_fading: Vec<LeaseTerms>,
            pub brake: BrakeSettings,
            /// Probes of containers that do not set their own.
            pub health: HealthSettings,
            /// Budgets of containers that do not set their own.
            pub budgets: BudgetSettings,
            $(#[doc = $help] pub $name: $type,)+
        }

        /// A change of settings; what is `None` stays.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct SettingsChange {
            pub terms: Option<LeaseTerms>,
            pub brake: Option<BrakeSettings>,
            pub health: HealthSettingsChange,
            /// Replaces the budgets of one class, or those of the cluster.
            pub budgets: Option<(Option<Class>, Budgets)>,
            $(pub $name: Option<$type>,)+
        }

        impl Default for Settings {
            fn default() -> Settings {
                Settings {
                    terms: Profile::Default.terms(),
                    terms_fading: Vec::new(),
                    brake: BrakeSettings::default(),
                    health: HealthSettings::default(),
                    budgets: BudgetSettings::default(),
                    $($name: $default,)+
                }
            }
        }

        /// A later setting counts only where it is not the default: states of earlier versions keep their hash.
        impl StableHash for Settings {
            fn feed(&self, stream: &mut Stream) {
                use crate::level::*;
                let Settings { terms, terms_fading, brake, health, budgets, $($name,)+ } = self;
                (terms, terms_fading, brake).feed(stream);
                $(if $level == FIRST || *$name != $default {
                    ($($hashed,)+).feed(stream);
                })+
                if *health != HealthSettings::default() {
                    health.feed(stream);
                }
                if *budgets != BudgetSettings::default() {
                    (37_u8, budgets).feed(stream);
                }
            }
        }

        impl Level for Settings {
            fn level(&self) -> u32 {
                use crate::level::*;
                let Settings { terms: _, terms_fading: _, brake: _, health, budgets, $($name,)+ } = self;
                newest([
                    (SYSTEM, *health != HealthSettings::default()),
                    (BUDGETS, *budgets != BudgetSettings::default()),
                    $(($level, *$name != $default),)+
                ])
            }
        }

        impl Level for SettingsChange {
            fn level(&self) -> u32 {
                use crate::level::*;
                let SettingsChange { terms: _, brake: _, health, budgets, $($name,)+ } = self;
                newest([
                    (SYSTEM, *health != HealthSettingsChange::default()),
                    (BUDGETS, budgets.is_some()),
                    $(($level, $name.is_some()),)+
                ])
            }
        }

        impl SettingsChange {
            /// Changes `settings` accordingly. Old lease terms stay legal until every node has the new ones.
            pub fn apply_to(&self, settings: &mut Settings) {
                let SettingsChange { terms, brake, health, budgets, $($name,)+ } = self;
                if let Some(terms) = terms.filter(|terms| *terms != settings.terms) {
                    let fading = settings.terms;
                    settings.terms_fading.retain(|legal| *legal != terms && *legal != fading);
                    settings.terms_fading.push(fading);
                    settings.terms = terms;
                }
                settings.brake = brake.unwrap_or(settings.brake);
                health.apply_to(&mut settings.health);
                if let Some((class, budgets)) = budgets {
                    *settings.budgets.of_mut(*class) = *budgets;
                }
                $(settings.$name = $name.unwrap_or(settings.$name);)+
            }
        }

        impl Settings {
            /// Returns the plain settings in which `new` differs, in words.
            pub(crate) fn plain_differences(&self, new: &Settings) -> Vec<String> {
                let mut differences = Vec::new();
                $(if self.$name != new.$name {
                    differences.push(format!("{} {}", $label, ($unit).told(new.$name.number())));
                })+
                differences
            }
        }
    };
}
plain_settings!(define);

/// When so many nodes fall silent together that the network is the likelier culprit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, StableHash, Serialize, Deserialize)]
pub struct BrakeSettings {
    pub enabled: bool,
    /// Trips at max(`nodes_min`, `percent` of the nodes).
    pub nodes_min: u32,
    pub percent: u32,
    /// Ends this long after the trip or the last new silent node …
    pub quiet: Span,
    /// … and at the latest this long after the trip.
    pub longest: Span,
}

impl Default for BrakeSettings {
    fn default() -> BrakeSettings {
        BrakeSettings {
            enabled: true,
            nodes_min: 3,
            percent: 30,
            quiet: Span::seconds(5 * 60),
            longest: Span::seconds(15 * 60),
        }
    }
}

impl Settings {
    /// Shares are rarely used at once, and being short of them only slows containers down.
    pub const CPU_OVERCOMMIT: u32 = 4;
    /// Every pair of nodes can still be gone through.
    pub const TOLERATED_LOSSES_MAX: u32 = 2;

    /// Settings of a cluster that begins now. One that is upgraded goes on refusing nothing, and counts restarts for as long as it did: a service that hangs is
    /// found out by requests a minute apart, so that its first restart in place may be older than [`Limit::RESTARTS`](super::failures::Limit::RESTARTS) when it fails again.
    pub fn of_a_new_cluster(terms: LeaseTerms) -> Settings {
        let mut budgets = BudgetSettings::default();
        budgets.all.restarts.period = Some(Span::seconds(20 * 60));
        Settings { terms, tolerated_losses: 1, prefer_live: true, rebalance_moves: 6, budgets, ..Settings::default() }
    }

    /// What a node with that many thousandths of a core may promise.
    pub fn cpu_promised(&self, cpu_millis: u64) -> u64 {
        cpu_millis.saturating_mul(self.cpu_overcommit.into())
    }

    /// Whether a heartbeat may name these terms.
    pub fn legal(&self, terms: LeaseTerms) -> bool {
        self.terms == terms || self.terms_fading.contains(&terms)
    }

    /// The longest wait of all terms still legal: what the unknown is counted with *(18)*.
    pub fn longest_wait(&self) -> Span {
        self.terms_fading.iter().map(|terms| terms.wait()).fold(self.terms.wait(), Ord::max)
    }
}
