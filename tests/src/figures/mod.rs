//! Measures the figures of `docs/reference/performance.md`. Each module starts real processes, puts a load on them, and returns
//! one line for people and one JSON object for programs. Every figure comes with the load average, because other work
//! on the machine changes it.
#![expect(clippy::disallowed_methods, reason = "measurements sleep, because they are about real time")]

mod bare;
pub mod crowd;
pub mod failover;
mod etcd;
pub mod heartbeats;
mod heartbeat_stream;
pub mod idle;
pub mod members;
pub mod mirror_loads;
pub mod moves;
mod nodes;
pub mod pacemaker;
pub mod page;
pub mod readme;
pub mod services;
pub mod usage;
pub mod volumes;
pub mod writes;

use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tls::{Connector, PublicKey, Trust};

/// One result, for people and for programs.
pub struct Figure {
    pub text: String,
    pub json: Value,
}

impl Figure {
    /// Adds the time and the machine of the measurement.
    pub fn new(text: String, mut json: Value) -> Figure {
        let load = usage::load_average();
        let cores = std::thread::available_parallelism().map_or(1, |count| count.get());
        if let Some(fields) = json.as_object_mut() {
            fields.insert("load_average".into(), json!(load));
            fields.insert("cores".into(), json!(cores));
        }
        Figure { text: format!("{text}; {cores} cores, load average {load:.1}"), json }
    }
}

/// Returns what connects to members: with encryption if the key of an authority is given.
fn connector(authority: &str) -> Result<Connector> {
    if authority.is_empty() {
        return Ok(Connector::default());
    }
    let key = hex::decode(authority).ok().and_then(|key| key.try_into().ok()).context("the key of an authority")?;
    Ok(Connector::new(Trust::of(vec![PublicKey(key)])))
}

/// Returns the middle one of at least one value; of two, the lower.
fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values[(values.len() - 1) / 2]
}

/// Durations of many equal operations.
#[derive(Default, Serialize, Deserialize)]
pub struct Sample {
    micros: Vec<u32>,
}

impl Sample {
    pub fn add(&mut self, took: Duration) {
        self.micros.push(took.as_micros().try_into().unwrap_or(u32::MAX));
    }

    pub fn absorb(&mut self, other: Sample) {
        self.micros.extend(other.micros);
    }

    pub fn len(&self) -> usize {
        self.micros.len()
    }

    pub fn is_empty(&self) -> bool {
        self.micros.is_empty()
    }

    /// Returns the smallest duration, in milliseconds, that `share` of all do not exceed (nearest rank); 0 if there are
    /// none.
    pub fn quantile_ms(&mut self, share: f64) -> f64 {
        if self.micros.is_empty() {
            return 0.0;
        }
        self.micros.sort_unstable();
        let rank = (share * self.micros.len() as f64).ceil().max(1.0) as usize;
        f64::from(self.micros[rank.min(self.micros.len()) - 1]) / 1_000.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_of_the_nearest_rank() {
        let mut sample = Sample::default();
        (1..=100).rev().for_each(|ms| sample.add(Duration::from_millis(ms)));
        assert_eq!([0.5, 0.99, 1.0].map(|share| sample.quantile_ms(share)), [50.0, 99.0, 100.0]);
        assert_eq!(Sample::default().quantile_ms(0.5), 0.0);
    }
}
