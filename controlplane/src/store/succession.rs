//! Replaces a member's store by a new one, prepared in `next/`, atomically. The old store is kept aside.
//!
//! The file `succeeding` marks the moment of the switch. Without it `next/` is unfinished and is removed. With it,
//! whoever locks the folder next completes the remaining steps before reading anything.

use std::fs;
use std::path::PathBuf;

use record::StoreError;

use super::Folder;
use super::durable::{exists, io, make_read_only, remove_file, sync_folder, write_durably};

/// Files that move from `next/`, in this order: the store before the files that say whose it is.
const PARTS: [&str; 3] = ["member", "owner", "member.toml"];

impl Folder {
    /// Returns an empty folder for the next store, after removing an unfinished one.
    pub fn next(&self) -> Result<Folder, StoreError> {
        self.finish_succession()?;
        Folder::lock(&self.next_path())
    }

    /// Path for the identity file of the next store.
    pub fn next_path(&self) -> PathBuf {
        self.path.join("next")
    }

    /// Switches to the store in `next/`. The old one is kept as `aside` and never opened again, because of `why`. Its
    /// disk must be closed. If this errs, one of the two stores is in place and complete.
    pub fn succeed(&self, aside: &str, why: &str) -> Result<PathBuf, StoreError> {
        self.begin_succession(&format!("{aside}\n{why}"))?;
        self.finish_succession()?;
        Ok(self.path.join(aside))
    }

    /// Marks the switch. `told` has the folder name for the old store, and on a second line why it is not used again.
    pub(super) fn begin_succession(&self, told: &str) -> Result<(), StoreError> {
        for part in PARTS {
            let missing = self.next_path().join(part);
            if !exists(&missing)? {
                return Err(io("look for", &missing)(std::io::ErrorKind::NotFound.into()));
            }
        }
        write_durably(&self.succeeding(), told.as_bytes())
    }

    /// Completes an interrupted switch, or removes an unfinished next store.
    pub(super) fn finish_succession(&self) -> Result<(), StoreError> {
        let next = self.next_path();
        if exists(&self.succeeding())? {
            let told = fs::read_to_string(self.succeeding()).map_err(io("read", &self.succeeding()))?;
            let (name, why) = told.split_once('\n').unwrap_or((&told, "another store took its place"));
            let aside = self.path.join(name);
            for part in PARTS {
                self.succeed_part(part, &aside)?;
            }
            if exists(&aside)? && !exists(&aside.join("quarantined"))? {
                write_durably(&aside.join("quarantined"), why.as_bytes())?;
            }
            remove_file(&self.succeeding())?;
            sync_folder(&self.path)?;
            if exists(&aside)? {
                make_read_only(&aside)?;
            }
        }
        if exists(&next)? {
            fs::remove_dir_all(&next).map_err(io("remove the rest of", &next))?;
            sync_folder(&self.path)?;
        }
        Ok(())
    }

    fn succeed_part(&self, part: &str, aside: &std::path::Path) -> Result<(), StoreError> {
        let (new, place) = (self.next_path().join(part), self.path.join(part));
        if !exists(&new)? {
            return Ok(());
        }
        if part == "member" && exists(&place)? {
            fs::rename(&place, aside).map_err(io("move aside", &place))?;
            sync_folder(&self.path)?;
        }
        fs::rename(&new, &place).map_err(io("put in place", &new))?;
        sync_folder(&self.path)
    }

    fn succeeding(&self) -> PathBuf {
        self.path.join("succeeding")
    }
}
