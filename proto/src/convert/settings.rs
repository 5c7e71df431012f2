//! The settings: as they are stored, as the API shows them, and as requests change them.
//! Plain settings follow from the table [`cluster::plain_settings`]. Settings that are messages of their own are
//! converted here.

use cluster::command::HealthSettingsChange;
use cluster::{
    Brake, BrakeSettings, BudgetSettings, Command, HealthSettings, LeaseTerms, Profile, Settings, SettingsChange, Span,
    State, StorageKind,
};

use super::fields::{nested, same_fields};
use super::request::{millis, profile};
use super::{ConvertError, Result, each, failures, health, maybe, part};
use crate::{v1, wire};

pub use cluster::Unit;

/// A plain setting on the command line. Its value is a number, and [`Unit`] says of what.
pub struct PlainSetting {
    /// Without the leading hyphens.
    pub flag: &'static str,
    pub help: &'static str,
    /// Stands before the value when it is shown.
    pub label: &'static str,
    pub unit: Unit,
    pub get: fn(&v1::Settings) -> u64,
    pub set: fn(&mut v1::UpdateSettingsRequest, u64),
}

/// The type of a plain setting. Spans are stored in nanoseconds and shown in milliseconds. Other types stay as they
/// are.
trait Plain: Copy + PartialEq {
    type Number: Copy + Default + PartialEq;

    fn stored(self) -> Self::Number;
    fn restored(stored: Self::Number) -> Self;

    fn shown(self) -> Self::Number {
        self.stored()
    }

    fn asked(_field: &str, asked: Self::Number) -> Result<Self> {
        Ok(Self::restored(asked))
    }

    /// Returns the stored form of a later setting: 0 for the default, as in states from before the setting existed.
    fn unless(self, usual: Self) -> Self::Number {
        if self == usual { Self::Number::default() } else { self.stored() }
    }

    fn or(stored: Self::Number, usual: Self) -> Self {
        if stored == Self::Number::default() { usual } else { Self::restored(stored) }
    }
}

impl Plain for Span {
    type Number = u64;

    fn stored(self) -> u64 {
        self.0
    }

    fn restored(stored: u64) -> Span {
        Span(stored)
    }

    fn shown(self) -> u64 {
        self.as_millis()
    }

    fn asked(field: &str, asked: u64) -> Result<Span> {
        millis(field, asked)
    }
}

impl Plain for bool {
    type Number = bool;

    fn stored(self) -> bool {
        self
    }

    fn restored(stored: bool) -> bool {
        stored
    }

    fn unless(self, usual: bool) -> bool {
        self != usual
    }

    fn or(stored: bool, usual: bool) -> bool {
        stored != usual
    }
}

macro_rules! numbers {
    ($($number:ty),+) => {$(
        impl Plain for $number {
            type Number = $number;

            fn stored(self) -> $number {
                self
            }

            fn restored(stored: $number) -> $number {
                stored
            }
        }
    )+};
}
numbers!(u32, u64);

/// Converts a number from the command line.
trait Digits: Sized {
    fn of(number: u64) -> Self;
}

impl Digits for u64 {
    fn of(number: u64) -> u64 {
        number
    }
}

impl Digits for u32 {
    fn of(number: u64) -> u32 {
        u32::try_from(number).unwrap_or(u32::MAX)
    }
}

impl Digits for bool {
    fn of(number: u64) -> bool {
        number != 0
    }
}

macro_rules! conversions {
    ($(
        #[doc = $help:literal]
        $name:ident: $type:ty = $default:expr; since $level:ident; hashes ($($hashed:expr),+);
        stored $change:ident, $stored:ident; api $api:ident; flag $flag:literal, $label:literal, $unit:expr;
    )+) => {
        /// Every plain setting, in the order in which they are shown.
        pub const PLAIN_SETTINGS: &[PlainSetting] = &[$(PlainSetting {
            flag: $flag,
            help: $help.trim_ascii(),
            label: $label,
            unit: $unit,
            get: |settings| settings.$api.into(),
            set: |request, number| request.$api = Some(Digits::of(number)),
        }),+];

        impl From<&SettingsChange> for wire::SettingsChange {
            fn from(change: &SettingsChange) -> wire::SettingsChange {
                let SettingsChange { terms, brake, health, budgets, $($name),+ } = change;
                wire::SettingsChange {
                    terms: terms.as_ref().map(Into::into),
                    brake: brake.as_ref().map(Into::into),
                    health: (*health != HealthSettingsChange::default()).then(|| health.into()),
                    budgets: budgets.as_ref().map(|(class, of)| failures::budgets(*class, of)),
                    $($change: $name.map(Plain::stored),)+
                }
            }
        }

        impl TryFrom<wire::SettingsChange> for SettingsChange {
            type Error = ConvertError;

            fn try_from(change: wire::SettingsChange) -> Result<SettingsChange> {
                let budgets = change.budgets.map(failures::read_budgets).transpose();
                Ok(SettingsChange {
                    terms: maybe("terms", change.terms)?,
                    brake: maybe("brake", change.brake)?,
                    health: maybe("health", change.health)?.unwrap_or_default(),
                    budgets: budgets.map_err(|error| error.under("budgets"))?,
                    $($name: change.$change.map(Plain::restored),)+
                })
            }
        }

        impl From<&Settings> for wire::Settings {
            fn from(settings: &Settings) -> wire::Settings {
                use cluster::level::*;
                let Settings { terms, terms_fading, brake, health, budgets, $($name),+ } = settings;
                wire::Settings {
                    terms: Some(terms.into()),
                    terms_fading: terms_fading.iter().map(Into::into).collect(),
                    brake: Some(brake.into()),
                    health: (*health != HealthSettings::default()).then(|| health.into()),
                    budgets: failures::telling(budgets).map(|(class, of)| failures::budgets(class, of)).collect(),
                    $($stored: if $level == FIRST { $name.stored() } else { $name.unless($default) },)+
                }
            }
        }

        impl TryFrom<wire::Settings> for Settings {
            type Error = ConvertError;

            fn try_from(settings: wire::Settings) -> Result<Settings> {
                use cluster::level::*;
                let mut budgets = BudgetSettings::default();
                for said in settings.budgets {
                    let (class, of) = failures::read_budgets(said).map_err(|error| error.under("budgets"))?;
                    *budgets.of_mut(class) = of;
                }
                Ok(Settings {
                    terms: part("terms", settings.terms)?,
                    terms_fading: each("terms_fading", settings.terms_fading)?,
                    brake: part("brake", settings.brake)?,
                    health: maybe("health", settings.health)?.unwrap_or_default(),
                    budgets,
                    $($name: if $level == FIRST {
                        Plain::restored(settings.$stored)
                    } else {
                        Plain::or(settings.$stored, $default)
                    },)+
                })
            }
        }

        /// Returns the settings as the API shows them.
        pub fn shown(state: &State) -> v1::Settings {
            let Settings { terms, terms_fading, brake, health, budgets, $($name),+ } = state.settings();
            let profile = match Profile::of(*terms) {
                None => v1::LeaseProfile::Unspecified,
                Some(Profile::Fast) => v1::LeaseProfile::Fast,
                Some(Profile::Default) => v1::LeaseProfile::Default,
                Some(Profile::Relaxed) => v1::LeaseProfile::Relaxed,
            };
            let protected = |kind: &StorageKind| matches!(kind, StorageKind::Loop { protected: true, .. });
            let protected = state.storages().filter(|storage| protected(&storage.kind));
            v1::Settings {
                lease_profile: profile.into(),
                lease_terms: Some(lease_terms(*terms)),
                lease_terms_fading: terms_fading.iter().copied().map(lease_terms).collect(),
                brake: Some(shown_brake(brake)),
                health: Some(health::settings(health)),
                budgets: failures::telling(budgets).map(|(class, of)| failures::shown(class, of)).collect(),
                multi_mount_protected_storages: protected.map(|storage| storage.name.to_string()).collect(),
                $($api: $name.shown(),)+
            }
        }

        /// Returns the requests that turn the settings `now` into `saved`, each with what it sets. One may be refused
        /// without the others.
        pub fn requests(now: &v1::Settings, saved: &v1::Settings) -> Vec<(&'static str, v1::UpdateSettingsRequest)> {
            let (mut requests, none) = (Vec::new(), v1::UpdateSettingsRequest::default);
            $(if now.$api != saved.$api {
                requests.push(($flag, v1::UpdateSettingsRequest { $api: Some(saved.$api), ..none() }));
            })+
            if ![now.lease_profile, 0].contains(&saved.lease_profile) {
                let lease_profile = Some(saved.lease_profile);
                requests.push(("profile", v1::UpdateSettingsRequest { lease_profile, ..none() }));
            }
            if now.brake != saved.brake {
                requests.push(("brake", v1::UpdateSettingsRequest { brake: saved.brake, ..none() }));
            }
            if now.health != saved.health {
                requests.push(("probes", v1::UpdateSettingsRequest { health: saved.health, ..none() }));
            }
            let dropped = now.budgets.iter().filter(|it| saved.budgets.iter().all(|kept| kept.class != it.class));
            let dropped = dropped.map(|it| v1::Budgets { class: it.class, ..Default::default() });
            let budgets = saved.budgets.iter().filter(|it| !now.budgets.contains(it)).copied().chain(dropped);
            requests.extend(budgets.map(|it| ("budgets", v1::UpdateSettingsRequest { budgets: Some(it), ..none() })));
            requests
        }

        /// Returns the change that a request asks for. Settings that it leaves out stay.
        pub(super) fn change(request: v1::UpdateSettingsRequest) -> Result<Command> {
            let v1::UpdateSettingsRequest { request_id: _, lease_profile, brake, health, budgets, $($api),+ } = request;
            let terms = match lease_profile {
                None => None,
                Some(given) => {
                    let profile = profile("lease_profile", given)?;
                    Some(profile.ok_or_else(|| ConvertError::invalid("lease_profile", "names no profile"))?.terms())
                }
            };
            let health = health::settings_change(health.unwrap_or_default());
            let change = SettingsChange {
                terms,
                brake: brake.map(asked_brake).transpose().map_err(|error| error.under("brake"))?,
                health: health.map_err(|error| error.under("health"))?,
                budgets: budgets.map(failures::asked).transpose().map_err(|error| error.under("budgets"))?,
                $($name: $api.map(|asked| Plain::asked(stringify!($api), asked)).transpose()?,)+
            };
            if change == SettingsChange::default() {
                return Err(ConvertError::invalid("", "there is nothing to change").hint("give at least one setting"));
            }
            Ok(Command::UpdateSettings { settings: Box::new(change) })
        }
    };
}
cluster::plain_settings!(conversions);

pub fn lease_terms(terms: LeaseTerms) -> v1::LeaseTerms {
    let LeaseTerms { lease, heartbeat, kill, margin, drift_ppm } = terms;
    v1::LeaseTerms {
        lease_ms: lease.as_millis(),
        heartbeat_ms: heartbeat.as_millis(),
        kill_ms: kill.as_millis(),
        margin_ms: margin.as_millis(),
        drift_ppm,
        wait_ms: terms.wait().as_millis(),
    }
}

nested! { SettingsChange = wire::SettingsChange }

same_fields! {
    BrakeSettings = wire::BrakeSettings { enabled, nodes_min, percent, quiet: quiet_ns, longest: longest_ns }
}

fn shown_brake(brake: &BrakeSettings) -> v1::BrakeSettings {
    let BrakeSettings { enabled, nodes_min, percent, quiet, longest } = *brake;
    v1::BrakeSettings { enabled, nodes_min, percent, quiet_ms: quiet.as_millis(), longest_ms: longest.as_millis() }
}

fn asked_brake(brake: v1::BrakeSettings) -> Result<BrakeSettings> {
    let v1::BrakeSettings { enabled, nodes_min, percent, quiet_ms, longest_ms } = brake;
    let (quiet, longest) = (millis("quiet_ms", quiet_ms)?, millis("longest_ms", longest_ms)?);
    Ok(BrakeSettings { enabled, nodes_min, percent, quiet, longest })
}

/// Returns the brake, or `None` while it is off.
pub fn brake(brake: Brake) -> Option<v1::Brake> {
    match brake {
        Brake::Off => None,
        Brake::On { since, silent, of } => Some(v1::Brake { silent, of, since_revision: since.0 }),
    }
}
