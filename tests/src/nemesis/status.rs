//! Asks every member for its verdict during the whole run, for the outside judge.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use super::api;
use super::faults::MEMBERS;
use super::hosts::api_of;
use super::recorder::now_ns;

const EVERY: Duration = Duration::from_secs(2);

/// The times at which a member has called the cluster well.
pub struct StatusWatch(Arc<Mutex<Vec<Duration>>>);

impl StatusWatch {
    /// The threads end when the result is dropped.
    pub fn start() -> StatusWatch {
        let watch = StatusWatch(Arc::default());
        for host in MEMBERS {
            let well = Arc::downgrade(&watch.0);
            std::thread::spawn(move || ask_again(api_of(host), &well));
        }
        watch
    }

    pub fn well(&self) -> Vec<Duration> {
        self.0.lock().expect("nobody panics with it").clone()
    }
}

fn ask_again(member: std::net::SocketAddr, well: &Weak<Mutex<Vec<Duration>>>) {
    loop {
        std::thread::sleep(EVERY);
        let Some(well) = well.upgrade() else { return };
        if api::call(member, "GET", "/v1/cluster:overview", None).is_ok_and(|(_, it)| it["verdict"]["tone"] == "good") {
            well.lock().expect("nobody panics with it").push(Duration::from_nanos(now_ns()));
        }
    }
}
