//! Draws seeded histories of writes, renames, deletions, disk moves, backups and retention, and knows what a restore
//! must bring back. One test plays them on the decisions alone, and one on a cluster with restic.

use std::collections::BTreeMap;

use crate::sim::random::Chance;

/// Few names, so that they are used again.
const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const DISKS: [&str; 2] = ["x", "y"];

type Name = &'static str;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Runs a container that is a member of these disks, and gets them only by [`Step::MoveDisk`].
    Create {
        name: Name,
        disks: Vec<Name>,
    },
    Rename {
        from: Name,
        to: Name,
    },
    Delete(Name),
    Stop(Name),
    Start(Name),
    /// The container writes this number to its own files, and to the disks that it holds.
    Write {
        name: Name,
        disks: Vec<Name>,
        value: u64,
    },
    AddDisk(Name),
    RemoveDisk(Name),
    MoveDisk {
        disk: Name,
        to: Name,
    },
    Save(Name),
    SaveDisk(Name),
    /// Removes what the rules do not keep.
    Tidy,
}

/// The number in the files of a container or disk, and the one in its newest backup. 0 stands for none written.
#[derive(Clone, Copy, Debug, Default)]
pub struct Files {
    pub value: u64,
    pub saved: Option<u64>,
}

#[derive(Debug, Default)]
pub struct Container {
    pub files: Files,
    pub runs: bool,
    pub disks: Vec<Name>,
}

#[derive(Debug, Default)]
pub struct Disk {
    pub files: Files,
    pub holder: Option<Name>,
    /// A member has held it, so it has files.
    pub is_used: bool,
}

/// The containers and disks that exist, by their present names.
pub struct History {
    chance: Chance,
    writes: u64,
    pub containers: BTreeMap<Name, Container>,
    pub disks: BTreeMap<Name, Disk>,
}

impl History {
    pub fn new(seed: u64) -> History {
        let chance = Chance::new(seed, "backup history");
        History { chance, writes: 0, containers: BTreeMap::new(), disks: BTreeMap::new() }
    }

    /// Returns the next step, and counts it as done.
    pub fn step(&mut self) -> Step {
        let step = std::iter::repeat_with(|| self.draw()).flatten().next().expect("some step is always possible");
        self.note(&step);
        step
    }

    pub fn held_by(&self, name: Name) -> Vec<Name> {
        self.disks.iter().filter(|(_, disk)| disk.holder == Some(name)).map(|(name, _)| *name).collect()
    }

    /// Returns `None` for a step that is not possible now.
    fn draw(&mut self) -> Option<Step> {
        let (name, other, disk) = (*self.chance.pick(&NAMES), *self.chance.pick(&NAMES), *self.chance.pick(&DISKS));
        let (container, shared) = (self.containers.get(name), self.disks.get(disk));
        match self.chance.below(24) {
            0..2 if container.is_none() => {
                let disks = self.disks.keys().copied().filter(|_| !self.chance.one_in(4)).collect();
                Some(Step::Create { name, disks })
            }
            2..4 if !self.containers.contains_key(other) => container.map(|_| Step::Rename { from: name, to: other }),
            4 => container.map(|_| Step::Delete(name)),
            5..7 => container.map(|it| if it.runs { Step::Stop(name) } else { Step::Start(name) }),
            7..12 if container?.runs => Some(Step::Write { name, disks: self.held_by(name), value: self.writes + 1 }),
            12..14 if shared.is_none() => Some(Step::AddDisk(disk)),
            14 if self.containers.values().all(|it| !it.disks.contains(&disk)) => {
                shared.map(|_| Step::RemoveDisk(disk))
            }
            15..19 if container?.runs && container?.disks.contains(&disk) && shared?.holder != Some(name) => {
                Some(Step::MoveDisk { disk, to: name })
            }
            19..22 => container.map(|_| Step::Save(name)),
            22 if shared?.is_used => Some(Step::SaveDisk(disk)),
            23 if name == other => Some(Step::Tidy),
            _ => None,
        }
    }

    /// Counts `step` as done.
    pub fn note(&mut self, step: &Step) {
        let mut pass_disks = |from: Name, to: Option<Name>| {
            self.disks.values_mut().filter(|it| it.holder == Some(from)).for_each(|it| it.holder = to);
        };
        match *step {
            Step::Rename { from, to } => pass_disks(from, Some(to)),
            Step::Delete(name) | Step::Stop(name) => pass_disks(name, None),
            _ => {}
        }
        match *step {
            Step::Create { name, ref disks } => {
                self.containers.insert(name, Container { runs: true, disks: disks.clone(), ..Container::default() });
            }
            Step::Rename { from, to } => {
                let container = self.containers.remove(from).expect("it exists");
                self.containers.insert(to, container);
            }
            Step::Delete(name) => drop(self.containers.remove(name)),
            Step::Stop(name) | Step::Start(name) => self.containers.get_mut(name).expect("it exists").runs ^= true,
            Step::Write { name, value, .. } => {
                self.writes = value;
                self.files_of(name).for_each(|files| files.value = value);
            }
            Step::AddDisk(name) => drop(self.disks.insert(name, Disk::default())),
            Step::RemoveDisk(name) => drop(self.disks.remove(name)),
            Step::MoveDisk { disk, to } => {
                let disk = self.disks.get_mut(disk).expect("it exists");
                (disk.holder, disk.is_used) = (Some(to), true);
            }
            Step::Save(name) => self.files_of(name).for_each(|files| files.saved = Some(files.value)),
            Step::SaveDisk(name) => {
                let files = &mut self.disks.get_mut(name).expect("it exists").files;
                files.saved = Some(files.value);
            }
            Step::Tidy => {}
        }
    }

    /// Returns the files of a container, and those of the disks that it holds.
    fn files_of(&mut self, name: Name) -> impl Iterator<Item = &mut Files> {
        let disks = self.disks.values_mut().filter(move |it| it.holder == Some(name)).map(|it| &mut it.files);
        disks.chain(self.containers.get_mut(name).map(|it| &mut it.files))
    }
}
