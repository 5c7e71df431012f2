//! Describes deeds: a line for people, and the word that counts their kind.

use std::fmt;

use cluster::OnQuorumLoss;

use super::actions::{Action, Ask, Care};
use super::clock::{MS, SECOND};
use super::jobs::Chore;
use super::net::Site;

impl Action {
    /// Returns the word under which it is counted.
    pub fn kind(&self) -> &'static str {
        match self {
            Action::PowerOff(_) => "power off",
            Action::PowerOn(_) => "power on",
            Action::Freeze(_) => "freeze",
            Action::StopClock(_) => "stop clock",
            Action::Wall { .. } => "wall clock",
            Action::FullDisk { .. } => "full disk",
            Action::BreakSnapshots { .. } => "break snapshots",
            Action::Criu(..) => "criu",
            Action::RefuseLateWrites(_) => "fenced storages",
            Action::LyingStarts { .. } => "lying starts",
            Action::Clone(_) => "clone",
            Action::Echo(_) => "echo",
            Action::Recover { .. } => "recover",
            Action::Cross(_) => "cross over",
            Action::Judge => "judge",
            Action::Trouble(_) => "trouble of programs",
            Action::Thaw(_) => "thaw",
            Action::Cut(..) => "cut",
            Action::Mend(..) => "mend",
            Action::Isolate(_) => "isolate",
            Action::Rejoin(_) => "rejoin",
            Action::Slow(..) => "slow link",
            Action::ResetStreams(_) => "reset streams",
            Action::Weather(_) => "weather",
            Action::KillMember { .. } => "kill member",
            Action::CrashMember { .. } => "crash point",
            Action::PauseMember(_) => "pause member",
            Action::ResumeMember(_) => "resume member",
            Action::KillAgent { .. } => "kill agent",
            Action::CrashAgent { .. } => "crash point of an agent",
            Action::PauseAgent(_) => "pause agent",
            Action::ResumeAgent(_) => "resume agent",
            Action::PauseGuard(_) => "pause guard",
            Action::ResumeGuard(_) => "resume guard",
            Action::KillGuard { .. } => "kill guard",
            Action::KillNode { .. } => "kill agent and guard",
            Action::StallDisk { .. } => "stall disk",
            Action::FailSync(_) => "fail sync",
            Action::WipeDisk(_) => "wipe disk",
            Action::RotDisk { .. } => "rot disk",
            Action::Rate { .. } => "clock rate",
            Action::SlowStops { .. } => "slow stops",
            Action::FailStarts { .. } => "failing starts",
            Action::LoseStorage { .. } => "lost storages",
            Action::ForgetWrites { .. } => "forgotten writes",
            Action::LoseNetwork { .. } => "lost networks",
            Action::HangKills { .. } => "hanging kills",
            Action::Suspend(_) => "suspend",
            Action::Exit { .. } => "exit",
            Action::TransferLeader(_) => "transfer leader",
            Action::AddMember(_) => "add member",
            Action::RemoveMember(_) => "remove member",
            Action::OsShutdown(..) => "os-shutdown",
            Action::Leave(_) => "leave",
            Action::RemoveNode(_) => "remove node",
            Action::JoinNode(_) => "join node",
            Action::ConfirmDown(_) => "confirm down",
            Action::Replay(_) => "replay",
            Action::Ask { .. } => "ask",
        }
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 == 0 { f.write_str("the clients") } else { write!(f, "machine {}", self.0) }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |nanos: &u64| format!("{}.{:03} s", nanos / SECOND, nanos % SECOND / MS);
        match self {
            Action::PowerOff(site) => write!(f, "{site} loses power"),
            Action::PowerOn(site) => write!(f, "{site} gets power"),
            Action::Freeze(site) => write!(f, "{site} stands still"),
            Action::Suspend(site) => write!(f, "{site} is suspended"),
            Action::StopClock(site) => write!(f, "{site} stands still, and its clocks"),
            Action::Thaw(site) => write!(f, "{site} goes on"),
            Action::Wall { at, ms } => write!(f, "wall clock of {at} jumps by {ms:+} ms"),
            Action::Cut(from, to) => write!(f, "nothing gets from {from} to {to}"),
            Action::Mend(from, to) => write!(f, "link from {from} to {to} is well"),
            Action::Isolate(site) => write!(f, "{site} is cut off"),
            Action::Rejoin(site) => write!(f, "{site} is connected"),
            Action::Slow(from, to, extra) => write!(f, "link from {from} to {to} is slow by {}", seconds(extra)),
            Action::ResetStreams(site) => write!(f, "streams of {site} break"),
            Action::Weather(_) => f.write_str("the weather of the network changes"),
            Action::KillMember { at, .. } => write!(f, "member on {at} is killed"),
            Action::CrashMember { at, point, after, .. } => {
                write!(f, "member on {at} will die at {point:?} number {after}")
            }
            Action::PauseMember(site) => write!(f, "member on {site} is paused"),
            Action::ResumeMember(site) => write!(f, "member on {site} goes on"),
            Action::KillAgent { at, .. } => write!(f, "agent on {at} is killed"),
            Action::CrashAgent { at, point, after, .. } => {
                write!(f, "agent on {at} will die at {point:?} number {after}")
            }
            Action::PauseAgent(site) => write!(f, "agent on {site} is paused"),
            Action::ResumeAgent(site) => write!(f, "agent on {site} goes on"),
            Action::PauseGuard(site) => write!(f, "guard on {site} stands still"),
            Action::ResumeGuard(site) => write!(f, "guard on {site} goes on"),
            Action::KillGuard { at, .. } => write!(f, "guard on {at} is killed"),
            Action::KillNode { at, .. } => write!(f, "agent and guard on {at} are killed"),
            Action::StallDisk { at, length } => write!(f, "disk of {at} stalls for {}", seconds(length)),
            Action::FailSync(site) => write!(f, "next sync on {site} fails"),
            Action::FullDisk { at, length } => write!(f, "disk of {at} is full for {}", seconds(length)),
            Action::BreakSnapshots { at, length } => write!(f, "snapshots from {at} break for {}", seconds(length)),
            Action::WipeDisk(site) => write!(f, "member on {site} loses its disk"),
            Action::RotDisk { at, .. } => write!(f, "a bit flips on the disk of {at}"),
            Action::Rate { at, ppm } => write!(f, "clock of {at} runs at {ppm:+} ppm"),
            Action::SlowStops { at, stop, .. } => write!(f, "stops on {at} take {}", seconds(stop)),
            Action::HangKills { at, length } => write!(f, "no kill works on {at} for {}", seconds(length)),
            Action::FailStarts { at, length } => write!(f, "starts on {at} fail for {}", seconds(length)),
            Action::LoseStorage { at, length } => write!(f, "no storage answers on {at} for {}", seconds(length)),
            Action::ForgetWrites { at, length } => {
                write!(f, "nothing that {at} writes is kept for {}", seconds(length))
            }
            Action::LoseNetwork { at, length } => write!(f, "{at} has no network for {}", seconds(length)),
            Action::RefuseLateWrites(at) => write!(f, "the storage refuses late writes of {at}"),
            Action::Criu(at, criu) => write!(f, "criu on {at} {}", criu.name().replace('-', " ")),
            Action::LyingStarts { at, length } => write!(f, "starts on {at} are said to fail for {}", seconds(length)),
            Action::Exit { at, code } => write!(f, "a container on {at} exits with {code}"),
            Action::TransferLeader(Some(site)) => write!(f, "leadership is to move to {site}"),
            Action::TransferLeader(None) => f.write_str("leadership is to move"),
            Action::AddMember(site) => write!(f, "a member is to be added on {site}"),
            Action::RemoveMember(site) => write!(f, "the member on {site} is to be removed"),
            Action::OsShutdown(site, cluster::PowerAction::Reboot) => write!(f, "{site} runs reboot"),
            Action::OsShutdown(site, cluster::PowerAction::PowerOff) => write!(f, "{site} runs poweroff"),
            Action::Leave(site) => write!(f, "node on {site} leaves"),
            Action::RemoveNode(site) => write!(f, "the node on {site} is to be removed"),
            Action::JoinNode(site) => write!(f, "a new node is to join on {site}"),
            Action::ConfirmDown(site) => write!(f, "operator confirms that {site} is off"),
            Action::Replay(site) => write!(f, "an old desired set arrives on {site} once more"),
            Action::Clone(site) => write!(f, "a clone of the node on {site} speaks"),
            Action::Echo(site) => write!(f, "old words of the node on {site} arrive once more"),
            Action::Recover { at, with } => {
                write!(f, "the cluster is recovered from {at}, {} read with it", with.len())
            }
            Action::Trouble(trouble) => write!(f, "{trouble:?}"),
            Action::Judge => f.write_str("the cluster must be at rest"),
            Action::Cross(site) => write!(f, "the node on {site} is told to cross over"),
            Action::Ask { client, ask } => write!(f, "client {client} asks: {ask}"),
        }
    }
}

impl fmt::Display for Ask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Ask::Create { name, .. } => write!(f, "create {name}"),
            Ask::Start(name) => write!(f, "start {name}"),
            Ask::Stop(name) => write!(f, "stop {name}"),
            Ask::Delete(name) => write!(f, "delete {name}"),
            Ask::Restart(name) => write!(f, "restart {name}"),
            Ask::Move { name, to: Some(to) } => write!(f, "move {name} to n{}", to.0),
            Ask::Move { name, to: None } => write!(f, "move {name}"),
            Ask::Annotate { name, key, value } => write!(f, "annotate {name} {key}={value}"),
            Ask::SetPolicy { name, policy: OnQuorumLoss::Stop } => write!(f, "let {name} end with its lease"),
            Ask::SetPolicy { name, policy: OnQuorumLoss::Keep } => write!(f, "let {name} outlive its lease"),
            Ask::SetPolicy { name, policy: OnQuorumLoss::Pause } => write!(f, "let {name} pause without its lease"),
            Ask::Care { name, care: Care::Forgive } => write!(f, "reset the budget of {name}"),
            Ask::Care { name, care: Care::Hold } => write!(f, "hold {name}"),
            Ask::Care { name, care: Care::Unhold } => write!(f, "unhold {name}"),
            Ask::Care { name, care: Care::FailOver } => write!(f, "fail {name} over"),
            Ask::Apply { name, memory_mib, restart: false } => write!(f, "make {name} one of {memory_mib} MiB"),
            Ask::Apply { name, memory_mib, restart: true } => write!(f, "make {name} one of {memory_mib} MiB now"),
            Ask::Job { name, chore: Chore::Take } => write!(f, "take a snapshot of {name}"),
            Ask::Job { name, chore: Chore::Restore } => write!(f, "restore the snapshot of {name}"),
            Ask::Job { name, chore: Chore::Remove } => write!(f, "remove the snapshot of {name}"),
            Ask::Job { name, chore: Chore::Export } => write!(f, "export {name}"),
            Ask::Job { name, chore: Chore::Clone } => write!(f, "clone {name}"),
            Ask::Job { name, chore: Chore::CloneSnapshot } => write!(f, "clone the snapshot of {name}"),
            Ask::Cordon(site) => write!(f, "cordon n{}", site.0),
            Ask::Uncordon(site) => write!(f, "uncordon n{}", site.0),
            Ask::Planned(planned) => planned.fmt(f),
            Ask::Drain(site) => write!(f, "drain n{}", site.0),
            Ask::Fence(site) => write!(f, "fence n{}", site.0),
            Ask::Maintain(site) => write!(f, "maintain n{}", site.0),
            Ask::Return(site) => write!(f, "return n{}", site.0),
            Ask::SetRole(site, role) => write!(f, "make n{} {role}", site.0),
            Ask::SetProfile(profile) => write!(f, "set profile {}", profile.name()),
            Ask::AddNetwork => f.write_str("add a network"),
            Ask::Rebalance => f.write_str("rebalance"),
            Ask::AllowRebalancing => f.write_str("allow rebalancing"),
            Ask::PreferLive => f.write_str("prefer live moves"),
            Ask::Externals(ask) => write!(f, "{ask:?}"),
            Ask::AddService => f.write_str("add a service"),
            Ask::Disk(about) => about.fmt(f),
            Ask::ReleaseBrake => f.write_str("release the brake"),
            Ask::Read => f.write_str("read"),
            Ask::Look { name, stale: false } => write!(f, "look at {name}"),
            Ask::Look { name, stale: true } => write!(f, "look at {name}, stale"),
        }
    }
}
