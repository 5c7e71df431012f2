//! Draws plans about ordinary operation in a quiet cluster. Each has one topic, and plays its episode twice, because
//! what the first time leaves behind often breaks the second. `harm` and `programs` judge them.

use cluster::OnQuorumLoss;

use super::actions::{Action, Ask, Care, RunPlan};
use super::clock::{MS, SECOND};
use super::drains_and_groups::Planned;
use super::episodes::Script;
use super::externals::ExternalsAsk;
use super::net::Site;
use super::programs::{Trouble, UpdateEffect};
use super::random::Chance;

/// What a rename adds to a name.
pub(crate) const RENAMED: &str = "-r";

pub(crate) fn plan(seed: u64) -> RunPlan {
    let mut script = Script::new(seed);
    script.layout.tick_stretch = 4;
    script.ask(Ask::AddNetwork);
    match script.chance.below(11) {
        _ if Chance::new(seed, "failure in planned work").one_in(4) => {
            script.failure_in_planned_work(Chance::new(seed, "network in planned work").one_in(3));
        }
        0 | 1 => script.common_loss(),
        2 | 3 => script.bad_update(),
        4 => script.good_update(),
        5 | 6 => script.replicas(),
        7 => script.failing_home(),
        8 => script.backups(),
        9 => script.missing_folder(),
        _ => script.cuts(),
    }
    script.into_plan(seed)
}

impl Script {
    fn place(&mut self, name: &str, at: Site, policy: OnQuorumLoss) {
        self.ask(Ask::Create { name: name.into(), memory_mib: 64, policy, preferred: Some(at) });
    }

    /// Creates one container on each node, and returns their names.
    fn place_everywhere(&mut self, prefix: &str, policy: OnQuorumLoss) -> Vec<String> {
        let names: Vec<String> = self.layout.nodes().iter().map(|at| format!("{prefix}-{}", at.0)).collect();
        names.iter().zip(self.layout.nodes()).for_each(|(name, at)| self.place(name, at, policy));
        names
    }

    fn maybe_rename(&mut self, name: &mut String) {
        if self.chance.one_in(3) {
            let from = std::mem::replace(name, format!("{name}{RENAMED}"));
            self.ask(Ask::Externals(ExternalsAsk::Rename { from: from.into(), to: name.as_str().into() }));
        }
    }

    fn allow_pauses(&mut self) {
        self.layout.nodes().into_iter().for_each(|at| self.action(Action::RefuseLateWrites(at)));
        self.now += 8 * SECOND;
    }

    /// A switch or a file server reboots, and the nodes get it back one by one. The leader may change in between.
    fn common_loss(&mut self) {
        self.allow_pauses();
        self.place_everywhere("lan-app", OnQuorumLoss::Pause);
        self.rest();
        let (is_switch, is_total) = (!self.chance.one_in(3), self.chance.one_in(2));
        for _ in 0..2 {
            let began = self.now;
            for at in self.layout.nodes() {
                let length = 15 * SECOND + self.chance.below(20 * SECOND);
                self.action(if is_switch {
                    Action::LoseNetwork { at, length }
                } else {
                    Action::LoseStorage { at, length }
                });
            }
            if is_switch && is_total {
                self.all_away(Action::Isolate, Action::Rejoin);
            }
            self.now = began + 25 * SECOND;
            if self.chance.one_in(2) {
                self.action(Action::TransferLeader(None));
            }
            self.rest();
        }
    }

    fn bad_update(&mut self) {
        use UpdateEffect::{BreaksNetwork, BreaksProbes, BreaksStorage};
        let prefix = *self.chance.pick(&["fragile", "fragile-restless"]);
        let mut names = self.place_everywhere(prefix, OnQuorumLoss::Stop);
        self.rest();
        let (effect, reboots) =
            (*self.chance.pick(&[BreaksProbes, BreaksProbes, BreaksStorage, BreaksNetwork]), self.chance.one_in(3));
        for _ in 0..2 {
            self.action(Action::Trouble(Trouble::Update(effect)));
            self.ask(Ask::Externals(ExternalsAsk::Update { reboots, stops_blocked: false }));
            self.maybe_rename(&mut names[0]);
            self.now += 35 * SECOND;
            self.ask(Ask::Externals(ExternalsAsk::AbortUpdate));
            self.action(Action::Trouble(Trouble::Over));
            // A container that was unready counts as ready again only after a minute.
            names.iter().for_each(|name| self.ask(Ask::Restart(name.as_str().into())));
            names.iter().for_each(|name| self.ask(Ask::Care { name: name.as_str().into(), care: Care::Forgive }));
            self.rest();
        }
    }

    fn good_update(&mut self) {
        let mut names = self.place_everywhere("replica", OnQuorumLoss::Stop);
        self.rest();
        let crashes = self.chance.one_in(2);
        for reboots in [true, crashes] {
            if crashes {
                self.action(Action::Trouble(Trouble::Update(UpdateEffect::CrashInDrain)));
            }
            self.ask(Ask::Externals(ExternalsAsk::Update { reboots, stops_blocked: false }));
            self.maybe_rename(&mut names[0]);
            self.now += names.len() as u64 * if reboots { 30 * SECOND } else { 5 * SECOND };
            self.rest();
        }
    }

    /// Two nodes are open. While an update, a drain or rebalancing moves containers between them, one loses its power or its
    /// network, or a container crashes on it. That lasts for longer than `availability` allows a container to stay down.
    fn failure_in_planned_work(&mut self, loses_network: bool) {
        self.layout.nodes()[2..].iter().for_each(|at| self.ask(Ask::Cordon(*at)));
        self.ask(Ask::Cordon(Site(2)));
        for name in ["replica-1", "restless"].into_iter().chain(loses_network.then_some("lan-app")) {
            self.ask(Ask::Create { name: name.into(), memory_mib: 512, policy: OnQuorumLoss::Stop, preferred: None });
        }
        self.now += 8 * SECOND;
        self.ask(Ask::Uncordon(Site(2)));
        self.rest();
        for _ in 0..2 {
            let (victim, drained) = *self.chance.pick(&[(Site(2), Site(1)), (Site(2), Site(1)), (Site(1), Site(2))]);
            let loses_power = self.chance.one_in(2) && !loses_network;
            if !loses_power && !loses_network {
                self.action(Action::Trouble(Trouble::Crashes("restless".into(), victim)));
            }
            let work = match self.chance.below(4) {
                0 => Ask::Drain(drained),
                1 => Ask::Rebalance,
                _ => Ask::Externals(ExternalsAsk::PatientUpdate),
            };
            self.ask(work.clone());
            self.now += self.chance.below(8 * SECOND);
            if loses_power {
                self.action(Action::PowerOff(victim));
            } else if loses_network {
                self.action(Action::LoseNetwork { at: victim, length: 73 * SECOND });
            }
            self.now += 8 * SECOND;
            if work == Ask::Drain(drained) {
                self.ask(Ask::Return(drained));
            }
            self.now += 65 * SECOND;
            self.ask(Ask::Externals(ExternalsAsk::AbortUpdate));
            self.action(if loses_power { Action::PowerOn(victim) } else { Action::Trouble(Trouble::Over) });
            self.ask(Ask::Care { name: "restless".into(), care: Care::Forgive });
            self.now += 10 * SECOND;
            self.rest();
        }
    }

    /// Replicas that get ready late share a node, and must leave it. Some may have been sick for long.
    fn replicas(&mut self) {
        let others = self.layout.nodes()[1..].to_vec();
        let mut names: Vec<String> =
            (1..=self.chance.within(2..=3)).map(|number| format!("replica-{number}")).collect();
        others.iter().for_each(|at| self.ask(Ask::Cordon(*at)));
        for name in &names {
            self.ask(Ask::Create {
                name: name.as_str().into(),
                memory_mib: 64,
                policy: OnQuorumLoss::Stop,
                preferred: None,
            });
        }
        self.now += 8 * SECOND;
        others.iter().for_each(|at| self.ask(Ask::Uncordon(*at)));
        if self.chance.one_in(2) {
            names[1..].iter().for_each(|name| self.action(Action::Trouble(Trouble::Sick(name.as_str().into()))));
            self.now += 40 * SECOND;
        }
        self.maybe_rename(&mut names[0]);
        self.rest();
        for _ in 0..2 {
            let drains = self.chance.one_in(2);
            self.ask(if drains { Ask::Drain(Site(1)) } else { Ask::Rebalance });
            self.now += 12 * SECOND;
            self.ask(Ask::Return(Site(1)));
            self.rest();
        }
    }

    /// A member of a group crashes at home only. An operator lets the cluster try there once more.
    fn failing_home(&mut self) {
        self.ask(Ask::Planned(Planned::AddGroup { preferred: Site(1), failback: "immediate".into() }));
        let mut name = "restless".to_owned();
        for member in [name.as_str(), "cache"].into_iter().take(self.chance.within(1..=2) as usize) {
            self.ask(Ask::Planned(Planned::AddMember { name: member.into(), after: "".into(), memory_mib: 64 }));
        }
        self.rest();
        self.action(Action::Trouble(Trouble::Crashes(name.as_str().into(), Site(1))));
        self.now += 10 * SECOND;
        self.maybe_rename(&mut name);
        self.rest();
        self.ask(Ask::Care { name: name.into(), care: Care::Forgive });
        self.rest();
    }

    /// The copy of a verification may find no room, and the wall clocks may be ahead for a moment. The log is never at
    /// rest, so only the end of the run judges this.
    fn backups(&mut self) {
        for (number, at) in self.layout.nodes().into_iter().enumerate().skip(1) {
            let (name, memory_mib) = (format!("large-{number}").into(), *self.chance.pick(&[64, 2_560, 2_560]));
            self.ask(Ask::Create { name, memory_mib, policy: OnQuorumLoss::Stop, preferred: Some(at) });
        }
        self.ask(Ask::Externals(ExternalsAsk::KeepReserve));
        self.ask(Ask::Externals(ExternalsAsk::AddBackupTarget { verifies: true }));
        let ahead_ms = *self.chance.pick(&[0, 7_200_000]);
        for ms in [ahead_ms, -ahead_ms].repeat(2) {
            self.now += 8 * SECOND;
            self.layout.sites().for_each(|at| self.action(Action::Wall { at, ms }));
        }
        self.now += 40 * SECOND;
    }

    /// Containers that differ only in a folder lose their node while no node has the folder.
    fn missing_folder(&mut self) {
        self.ask(Ask::Externals(ExternalsAsk::AddFolder));
        self.now += 5 * SECOND;
        ["player", "web"].into_iter().for_each(|name| self.place(name, Site(1), OnQuorumLoss::Stop));
        self.rest();
        for at in [Site(1), Site(2)] {
            self.action(Action::Trouble(Trouble::FoldersGone));
            self.now += 5 * SECOND;
            self.action(Action::PowerOff(at));
            self.rest();
            self.action(Action::PowerOn(at));
            self.action(Action::Trouble(Trouble::Over));
            self.rest();
        }
    }

    /// The only container of a node sees power cuts of all machines, or is cut off with a node that it cannot leave.
    fn cuts(&mut self) {
        let is_alone = self.chance.one_in(2);
        self.allow_pauses();
        self.place(if is_alone { "pinned" } else { "web" }, Site(1), OnQuorumLoss::Pause);
        self.rest();
        for at in [Site(1), Site(2)] {
            if is_alone {
                self.action(Action::Isolate(Site(1)));
                self.now += self.chance.within(500 * MS..=12 * SECOND);
                self.action(Action::Rejoin(Site(1)));
            } else {
                self.all_away(Action::PowerOff, Action::PowerOn);
                self.rest();
                self.ask(Ask::Drain(at));
                self.now += 2 * SECOND;
                self.ask(Ask::Return(at));
            }
            self.rest();
        }
    }
}
