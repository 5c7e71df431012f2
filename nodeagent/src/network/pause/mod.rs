//! Takes a container out of its bridges for the pause of a live migration, and puts it in again. Its interfaces stay
//! up: they would lose their routes otherwise, and CRIU cannot restore a connection without a route.
//! The alias of an interface says that it is out on purpose, so that `reconcile` leaves it alone.
//! Module: `backlog` (segments that arrive meanwhile).

pub mod backlog;

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::address_prober::AddressProber;
use super::netlink::Netlink;
use super::plug::PlugPlan;
use super::{alias, filter, layout, noted, settings};

/// Stands before the name of the bridge in the alias. No interface has this character in its name.
pub(super) const OUT: &str = "/";

pub fn unplug(run_dir: &Path, leaf: &str) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    for (index, bridge) in ends(&mut netlink, run_dir, leaf)? {
        netlink.note(index, &alias(run_dir, leaf, &format!("{OUT}{bridge}")))?;
        netlink.take_out(index)?;
    }
    Ok(())
}

/// Connects every interface that can be connected. `reconcile` goes on trying with the others.
pub fn plug_in(run_dir: &Path, leaf: &str) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    let mut outcome = Ok(());
    for (index, bridge) in ends(&mut netlink, run_dir, leaf)? {
        netlink.note(index, &alias(run_dir, leaf, &bridge))?;
        outcome = outcome.and(netlink.bridge(&bridge).and_then(|bridge| super::plug_into(&mut netlink, index, bridge)));
    }
    outcome
}

/// Tells switches and neighbours that the addresses of this network namespace are here now. Also switches multipath
/// TCP off: CRIU makes the namespace of a system anew, and does not carry that setting over.
pub fn announce(netns: &File) -> io::Result<()> {
    let voices = within(netns, || {
        // A failure costs only the next live migration.
        let _ = settings::switch_mptcp_off();
        let mut netlink = Netlink::open()?;
        let (cards, mut voices) = (netlink.cards()?, Vec::new());
        for (index, address) in netlink.addresses()? {
            if let Some((_, hardware)) = cards.iter().find(|(card, _)| *card == index) {
                voices.push(AddressProber::open(index, *hardware, address)?);
            }
        }
        voices.iter().try_for_each(AddressProber::announce).map(|()| voices)
    })?;
    // Closing such a socket waits for the kernel, and the container is still paused.
    std::thread::spawn(move || drop(voices));
    Ok(())
}

/// Starts the program that repeats the announcements, in a network namespace that CRIU has made.
pub fn announce_again(netns: &File, plan: &PlugPlan) -> io::Result<()> {
    within(netns, || super::announce::spawn(plan))
}

/// Moves the container's ends of the interfaces from `netns` to the namespace of this thread, where CRIU can take them.
/// Returns for each the name that it had and the name that it has now.
pub fn take_ends(netns: &File, plan: &PlugPlan) -> io::Result<Vec<(String, String)>> {
    let (mut inside, here) = (within(netns, Netlink::open)?, File::open("/proc/thread-self/ns/net")?);
    let take = |(end, card): (&super::plug::End, layout::Card)| {
        let (before, now) = (card.name, end.host.replacen('q', "r", 1));
        let index = inside.index(&before)?;
        inside.move_to(index, here.as_fd(), &now).map(|()| (before, now))
    };
    layout::cables(&plan.ends).into_iter().map(take).collect()
}

/// Returns the first interface that a system was given and no longer has in `netns` under its name.
pub fn missing_end(run_dir: &Path, leaf: &str, netns: &File) -> io::Result<Option<String>> {
    let given = filter::noted(&run_dir.join("bundles").join(leaf)).unwrap_or_default();
    let mut inside = within(netns, Netlink::open)?;
    Ok(layout::names(&given).into_iter().find(|name| inside.index(name).is_err()))
}

/// Calls `work` in a network namespace.
pub fn within<T: Send>(netns: &File, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let enter = || {
        move_into_link_name_space(netns.as_fd(), Some(LinkNameSpaceType::Network))?;
        work()
    };
    // A thread that has changed its namespace cannot be used for anything else.
    let done = std::thread::scope(|scope| scope.spawn(enter).join());
    done.map_err(|_| io::Error::other("the work in its network namespace has failed"))?
}

/// Returns why a container on these bridges cannot pause: a port that is put in again would forward nothing for half a
/// minute.
pub fn obstacle<'a>(mut bridges: impl Iterator<Item = &'a str>) -> Option<String> {
    let learns = |bridge: &&str| {
        fs::read_to_string(format!("/sys/class/net/{bridge}/bridge/stp_state")).is_ok_and(|state| state.trim() != "0")
    };
    bridges
        .find(learns)
        .map(|bridge| format!("bridge {bridge} runs the spanning tree protocol, which would cut it off"))
}

/// Returns the bridges of each workload of this agent.
pub fn bridges(run_dir: &Path) -> io::Result<Vec<(String, String)>> {
    let links = Netlink::open()?.links()?;
    let all = links.iter().filter_map(|link| noted(run_dir, &link.alias));
    Ok(all.map(|(leaf, bridge)| (leaf.to_owned(), bridge.trim_start_matches(OUT).to_owned())).collect())
}

pub fn switch_loopback_on() -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    let loopback = netlink.index("lo")?;
    netlink.switch_on(loopback)
}

/// Returns index and bridge of the node's ends of a workload's interfaces.
fn ends(netlink: &mut Netlink, run_dir: &Path, leaf: &str) -> io::Result<Vec<(u32, String)>> {
    let own = |link: &super::Link| {
        let (_, bridge) = noted(run_dir, &link.alias).filter(|(owner, _)| *owner == leaf)?;
        Some((link.index, bridge.trim_start_matches(OUT).to_owned()))
    };
    Ok(netlink.links()?.iter().filter_map(own).collect())
}
