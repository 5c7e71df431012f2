//! The network of a container in a live migration. CRIU leaves much of it out silently, and saves some state that neither
//! node can restore. So each kind of state is restored by CRIU, carried over by this module, or an obstacle.
//! The source adds [`Saved`] to the image. The target puts back what CRIU has left out, and names what is still missing.
//! Modules: `obstacles`, `firewall`, `objects` (interfaces, addresses, routes and the like), `routes` (CRIU's copy of them),
//! `sockets` with `multicast`, and `netlink`.

mod obstacles;
pub(super) mod firewall;
mod objects;
pub(super) mod routes;
mod sockets;
mod multicast;
mod netlink;

use std::fs::{self, File};
use std::io;

use anyhow::Context;
use serde::{Deserialize, Serialize};

pub(super) use self::obstacles::{Namespace, obstacle};
use super::image::Image;
use crate::network::pause;

/// File in the image. An older target ignores it.
const SAVED: &str = "network.json";

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Saved {
    /// Objects in the network namespace of the first process. Empty if the container has the node's users, because the
    /// agent makes that namespace.
    objects: Vec<objects::Saved>,
    sockets: Vec<sockets::Saved>,
}

impl Saved {
    /// Reads the network of a frozen container. `own` is the namespace of its first process, if CRIU saves that. Errs with
    /// an obstacle in a socket.
    pub fn of(processes: &[i32], own: Option<&File>) -> anyhow::Result<Saved> {
        let objects = own.map(|netns| pause::within(netns, objects::list)).transpose().context("read its network")?;
        Ok(Saved { objects: objects.unwrap_or_default(), sockets: sockets::save(processes)? })
    }

    pub fn write(&self, image: &Image) -> io::Result<()> {
        fs::write(image.0.join(SAVED), serde_json::to_vec(self)?)
    }

    /// Takes over from CRIU what this module restores. An image of an older agent has nothing of that.
    pub fn take(image: &Image) -> io::Result<Saved> {
        let saved: Saved = match fs::read(image.0.join(SAVED)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Saved::default(),
            read => serde_json::from_slice(&read?)?,
        };
        if !saved.objects.is_empty() {
            routes::remove(image)?;
        }
        Ok(saved)
    }

    /// Completes the namespace that CRIU has made, and returns what is lost. It must not be connected yet, so that nothing
    /// else changes it, and CRIU needs the routes for the sockets.
    pub fn restore_objects(&self, netns: &File) -> io::Result<Vec<String>> {
        pause::within(netns, || objects::restore(&self.objects))
    }

    /// Completes the sockets of the container with this first process, and returns what is lost. No process may have run.
    pub fn restore_sockets(&self, first: i32) -> Vec<String> {
        sockets::restore(&self.sockets, &super::processes_beside(first))
    }
}

/// Whether a running container has state that an agent before 0.6.0 would lose or fail at. Options of sockets do not count:
/// they can be read only while it is frozen.
pub(super) fn needs_new_target(processes: &[i32], own: Option<&File>) -> bool {
    let has_objects = |netns| pause::within(netns, objects::beyond_criu).is_ok_and(|found| found.is_some());
    multicast::groups_near(processes).iter().any(multicast::Group::is_of_a_program) || own.is_some_and(has_objects)
}

/// Reads a file of this thread's network namespace. It is empty if the kernel lacks the subsystem.
fn proc_net(name: &str) -> io::Result<String> {
    match fs::read(format!("/proc/thread-self/net/{name}")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        read => Ok(String::from_utf8_lossy(&read?).into_owned()),
    }
}
