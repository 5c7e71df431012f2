//! `quorate-agent announce`: announces the addresses of a container again for a while, and at once when somebody else
//! claims one. A switch or neighbour that missed the first announcement would send to the old place.
//! Runs in the container's network namespace, so it ends when the container loses its interfaces.

use std::io;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::address_prober::AddressProber;
use super::netlink::Netlink;
use super::plug::PlugPlan;

/// Times of the announcements after the first one, which came when the address was taken.
const ROUNDS: [Duration; 4] =
    [Duration::from_millis(200), Duration::from_secs(1), Duration::from_secs(5), Duration::from_secs(15)];
/// Shortest time between two answers to others who claim the address: `DEFEND_INTERVAL` of RFC 5227. Two machines that answer each
/// other at once would fill the network.
const DEFENCE_EVERY: Duration = Duration::from_secs(10);

/// Starts this program in the network namespace of this process and does not wait for it.
pub(super) fn spawn(plan: &PlugPlan) -> io::Result<()> {
    let plan = serde_json::to_string(plan).map_err(io::Error::other)?;
    let mut command = Command::new("/proc/self/exe");
    command.arg("announce").arg(plan).env_clear().current_dir("/");
    command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().map(drop)
}

/// Returns after the last announcement. Fails once the interfaces are gone.
pub fn run(plan: &PlugPlan) -> io::Result<()> {
    let began = Instant::now();
    let mut own = Netlink::open()?;
    let mut speakers = Vec::new();
    for (end, name) in plan.ends.iter().zip(super::layout::names(&plan.ends)) {
        let prober = AddressProber::open(own.index(&name)?, end.hardware, end.address)?;
        speakers.push((prober, end.address, None::<Instant>));
    }
    for round in ROUNDS {
        // Several interfaces take turns.
        let turn = if speakers.len() == 1 { round } else { ROUNDS[0] };
        while began.elapsed() < round {
            for (prober, address, defended) in &mut speakers {
                let until = (began + round).min(Instant::now() + turn);
                let Some(conflict) = prober.listen(until)? else { continue };
                if defended.is_none_or(|at| at.elapsed() >= DEFENCE_EVERY) {
                    guard::say!("quorate-agent: {conflict} claims {address}, which is assigned here");
                    prober.announce()?;
                    *defended = Some(Instant::now());
                }
            }
        }
        speakers.iter().try_for_each(|(prober, ..)| prober.announce())?;
    }
    Ok(())
}
