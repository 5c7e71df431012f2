//! Carries out the commands of one round of a [`Keeper`](decide::san::Keeper). Before each command the rest of the world
//! may go on, for longer than any wait of the protocol. If the agent ends meanwhile, the rest of its round does nothing.

use cluster::{Moment, Span};
use decide::san::{Array, Registrations};

use super::array::{Kernel, PATHS};
use super::{FAULTS, LEASE, TICK_MS, World};

pub struct Commands<'w> {
    pub world: &'w mut World,
    pub node: usize,
    /// The run of the agent that has begun the round.
    pub run: u64,
}

impl Commands<'_> {
    /// Lets time pass at times. Returns the node's kernel, unless the agent has ended.
    fn begin(&mut self) -> Option<&mut Kernel> {
        let world = &mut *self.world;
        if world.tick < FAULTS && world.agents[self.node].run == self.run && world.chance.one_in(world.pause_every) {
            let until = FAULTS.min(world.tick + world.chance.pick(&[1, 2, 5, 10, 20, 40, 150, 700]));
            while world.tick < until {
                world.advance();
            }
        }
        (world.agents[self.node].run == self.run).then_some(&mut world.kernels[self.node])
    }

    /// Returns the number of the path, if a command reaches the array on it.
    fn reach(&mut self, path: &str) -> Option<usize> {
        let path: usize = path.parse().ok()?;
        (!self.begin()?.paths[path].is_down).then_some(path)
    }

    fn is_registered(&mut self, key: u64) -> bool {
        let (keys, kernel) = (self.world.lun.keys[self.node], &self.world.kernels[self.node]);
        (0..PATHS).any(|path| keys[path] == Some(key) && !kernel.paths[path].is_down)
    }

    fn loses_answer(&mut self) -> bool {
        self.world.tick < FAULTS && self.world.chance.one_in(6)
    }

    /// Waits for the writes that can get an answer. The others stay in the array.
    fn await_writes(&mut self) {
        self.world.send_writes(self.node);
        let (node, paths) = (self.node, self.world.kernels[self.node].paths);
        self.world.lun.land_stalled(|it| it.node == node && !paths[it.path].is_down);
    }
}

impl Array for Commands<'_> {
    fn now(&self) -> Moment {
        Moment(0) + Span::millis(self.world.tick * TICK_MS)
    }

    fn lease_end(&self) -> Option<Moment> {
        let last_renewal = self.world.agents[self.node].silent_since.unwrap_or(self.world.tick);
        Some(Moment(0) + Span::millis((last_renewal + LEASE) * TICK_MS))
    }

    fn gate(&mut self) -> Option<Option<u64>> {
        self.begin().map(|kernel| kernel.gate)
    }

    fn open_gate(&mut self, key: u64, paths: &[String]) -> bool {
        let Some(kernel) = self.begin() else { return false };
        kernel.gate = Some(key);
        for (number, path) in kernel.paths.iter_mut().enumerate() {
            (path.is_held_back, path.was_refused) = (!paths.contains(&number.to_string()), false);
        }
        self.world.note(self.node, || format!("opens the gate of {key:#x} on {paths:?}"));
        true
    }

    fn shut_gate(&mut self, key: u64) -> bool {
        if self.begin().is_none() {
            return false;
        }
        self.await_writes();
        let kernel = &mut self.world.kernels[self.node];
        (kernel.gate, kernel.suspended_for, kernel.queue) = (None, None, Vec::new());
        self.world.note(self.node, || format!("shuts the gate of {key:#x}"));
        true
    }

    fn suspend_gate(&mut self, _key: u64, path: &str) -> bool {
        if self.begin().is_none() {
            return false;
        }
        self.await_writes();
        let kernel = &mut self.world.kernels[self.node];
        kernel.suspended_for = path.parse().ok();
        kernel.queue.is_empty()
    }

    fn resume_gate(&mut self, _key: u64, added: Option<&str>) -> bool {
        let Some(kernel) = self.begin() else { return false };
        if let Some(path) = kernel.suspended_for.take().filter(|_| added.is_some()) {
            kernel.paths[path].is_held_back = false;
        }
        true
    }

    fn unfinished_path(&mut self, _key: u64) -> Option<String> {
        self.begin()?.suspended_for.map(|path| path.to_string())
    }

    fn paths(&mut self) -> Vec<String> {
        let Some(kernel) = self.begin() else { return Vec::new() };
        (0..PATHS).filter(|path| !kernel.paths[*path].is_down).map(|path| path.to_string()).collect()
    }

    fn has_active_path(&mut self) -> bool {
        !self.paths().is_empty()
    }

    fn paths_without(&mut self, key: u64) -> Vec<(String, bool)> {
        let Some(paths) = self.begin().map(|kernel| kernel.paths) else { return Vec::new() };
        let lacks = |path: &usize| !paths[*path].is_down && self.world.lun.keys[self.node][*path] != Some(key);
        (0..PATHS).filter(lacks).map(|path| (path.to_string(), paths[path].was_refused)).collect()
    }

    fn has_key(&mut self, path: &str, key: u64) -> Option<bool> {
        self.reach(path).map(|path| self.world.lun.keys[self.node][path] == Some(key))
    }

    fn register(&mut self, path: &str, key: u64) -> Option<bool> {
        let path = self.reach(path)?;
        self.world.lun.keys[self.node][path] = Some(key);
        self.world.note(self.node, || format!("registers {key:#x} on path {path}"));
        (!self.loses_answer()).then_some(true)
    }

    fn reserve(&mut self, key: u64) {
        self.world.lun.is_reserved |= self.begin().is_some() && self.is_registered(key);
    }

    fn preempt(&mut self, key: u64, victim: u64) -> bool {
        if self.begin().is_none() || !self.is_registered(key) || !self.world.lun.registered().contains(&victim) {
            return false;
        }
        let (is_answered, lun) = (!self.loses_answer(), &mut self.world.lun);
        let keys = lun.keys;
        lun.remove_key(victim);
        // At best the array aborts the writes of the paths that have the key now.
        let aborts = is_answered && lun.aborts_writes;
        lun.stalled.retain(|it| !aborts || keys[it.node][it.path] != Some(victim));
        self.world.note(self.node, || format!("preempts {victim:#x}; answered: {is_answered}"));
        is_answered
    }

    fn read_keys(&mut self) -> Option<Registrations> {
        let has_path = self.begin()?.paths.iter().any(|path| !path.is_down);
        has_path.then(|| Registrations { keys: self.world.lun.registered(), is_reserved: self.world.lun.is_reserved })
    }
}
