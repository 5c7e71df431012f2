//! Attaches the files of a copy to its DRBD device, through loop devices and a configuration in the run folder.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use decide::mirror::Content;
use rustix::fs::{OFlags, fcntl_setfl};

use super::drbd::{self, Resource};
use super::stamps;
use crate::host::durable;
use crate::host::error::Step as _;
use crate::host::files::{make_folder, missing_is_fine};
use crate::storage::block::ext4::BLOCK_BYTES;
use crate::storage::block::loop_device;
use crate::storage::error::{Result, StorageError};

/// Name of the file in a copy's run directory that records the path and the inode of the attached data file.
const ATTACHED: &str = "attached";
const CONFIG: &str = "drbd.conf";
/// A host name that drbdadm always treats as the local host. The configuration thus stays valid if the machine is
/// renamed. Source: `set_me_in_resource` in drbdadm_parser.c.
const THIS_HOST: &str = "_this_host";
/// DRBD's disk options. `fencing` freezes writes when the link breaks. `c-fill-target` limits the data that a sync has
/// in flight, so that the sync delays no heartbeat on the same link.
const DISK_OPTIONS: &str = "fencing resource-and-stonith; on-io-error detach; al-extents 6433; \
                            discard-zeroes-if-aligned yes; c-fill-target 2M;";

impl Resource {
    /// Attaches the files of the copy. If they do not exist and `new_content` is given, creates them with that content.
    pub(super) fn up(&self, new_content: Option<Content>) -> Result<()> {
        drbd::check()?;
        // The programs of drbd-utils keep their locks in this folder, but do not create it.
        let _ = make_folder(Path::new("/run/lock"), 0o755);
        self.check_or_create_files(new_content)?;
        self.enlarge_files()?;

        // A loop device exists only while it is open. So both handles are kept until DRBD has opened the devices.
        let (_data_handle, data_device) = open_loop_device(&self.data())?;
        let (_metadata_handle, metadata_device) = open_loop_device(&self.metadata())?;
        self.note_attached_data(&data_device)?;
        let config = self.write_config(&data_device, &metadata_device)?;

        for verb in ["new-resource", "new-minor", "attach"] {
            match drbd::run_program("drbdadm", &["--config-file", &config.to_string_lossy(), verb, &self.name()]) {
                Ok(_) => {}
                // A copy with damaged metadata counts as lost, so that it can be made anew.
                Err(StorageError::Tool { output, .. }) if output.contains("No valid meta data") => {
                    return Err(StorageError::CopyMissing(self.metadata()));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Takes the device down, and with it the loop devices.
    pub(super) fn down(&self) -> Result<()> {
        let _ = fs::remove_file(self.directory.join(ATTACHED));
        drbd::run_program("drbdsetup", &["down", &self.name()])?;
        Ok(())
    }

    /// Checks that this is the disk that the log has recorded for the copy, and that the data and metadata files exist.
    /// If the data file is missing and `new_content` is given, creates both files first.
    fn check_or_create_files(&self, new_content: Option<Content>) -> Result<()> {
        // An older image of the disk also has the files, but lacks the stamp that the log has recorded. Its outdated
        // files must not be attached as the current copy.
        let disk = stamps::read(&self.copies)?;
        let logged_disk = self.order.own.as_ref().map(|own| own.disk).unwrap_or_default();
        if !disk.may_attach(logged_disk) {
            return Err(StorageError::NotItsDisk);
        }

        let data = self.data();
        let has_data = data.try_exists().step(format_args!("check {}", data.display()))?;
        if !has_data {
            // The disk was moved here from the peer's node, and holds the peer's copy. Creating a new copy would delete
            // that one.
            if self.order.is_peers_disk(&disk) {
                return Err(StorageError::PeersDisk);
            }
            let Some(content) = new_content else { return Err(StorageError::CopyMissing(data)) };
            self.create_files(content).step("create its files")?;
        }

        let metadata = self.metadata();
        if !metadata.try_exists()? {
            return Err(StorageError::CopyMissing(metadata));
        }
        Ok(())
    }

    /// Records two things in the run directory: the loop device of the data, which is needed to enlarge it later, and
    /// the inode of the data file, which [`check_attached`] compares.
    fn note_attached_data(&self, data_device: &Path) -> Result<()> {
        let link = self.directory.join("data");
        missing_is_fine(fs::remove_file(&link))?;
        std::os::unix::fs::symlink(data_device, &link)?;

        let data = self.data();
        let inode = inode_of(&data)?;
        let note = serde_json::to_vec(&(&data, inode)).map_err(io::Error::from)?;
        fs::write(self.directory.join(ATTACHED), note)?;
        Ok(())
    }

    /// Writes the resource's configuration file, and returns its path. The kernel runs DRBD's handlers through drbdadm,
    /// which must find the resource in this file.
    fn write_config(&self, data_device: &Path, metadata_device: &Path) -> Result<PathBuf> {
        let name = self.name();
        let minor = self.minor;
        let data_device = data_device.display();
        let metadata_device = metadata_device.display();
        let sync_options = self.sync_options().map(|(name, value)| format!("{name} {value};")).join(" ");
        // The addresses are placeholders: the resource gets the real ones when it connects. The `fence-peer` handler
        // always fails, so writes stay frozen after the link breaks. The agent resumes them once the log allows that.
        let config = format!(
            r#"global {{ usage-count no; disable-ip-verification; }}
resource {name} {{
  device minor {minor}; disk {data_device}; meta-disk {metadata_device};
  disk {{ {DISK_OPTIONS} {sync_options} }}
  handlers {{ fence-peer "exit 1"; }}
  on "{THIS_HOST}" {{ address 127.0.0.1:{minor}; }}
  on quorate-peer {{ address 127.0.0.2:{minor}; }}
}}
"#
        );
        let file = self.directory.join(CONFIG);
        fs::write(&file, config)?;
        Ok(file)
    }
}

/// Creates a loop device for the file at `path`. Returns a handle that keeps it alive, and its path.
pub fn open_loop_device(path: &Path) -> Result<(File, PathBuf)> {
    // ext4 makes a zeroed range durable only for a file that was opened so (`ext4_zero_range`).
    let file = File::options().read(true).write(true).custom_flags(libc::O_DSYNC).open(path);
    let file = file.step(format_args!("open {}", path.display()))?;
    // Use direct I/O. The page cache would acknowledge writes that fail later, in a flush, and DRBD carries on after a
    // failed flush. An error here is ignored, because some file systems have no direct I/O.
    let _ = fcntl_setfl(&file, OFlags::DIRECT);
    // Blocks of 4 KiB allow direct I/O on every disk, and are the same on both nodes.
    Ok(loop_device::with_blocks_of(&file, BLOCK_BYTES as u32).step("create a loop device")?)
}

/// Errs if the attached data file is no longer at its path, for example because another mount hides it. `directory` is
/// the run directory of a copy. A copy whose data is not below `copies` is not checked.
pub fn check_attached(directory: &Path, copies: &Path) -> Result<()> {
    let note = fs::read(directory.join(ATTACHED)).unwrap_or_default();
    let Ok((data, attached_inode)) = serde_json::from_slice::<(PathBuf, (u64, u64))>(&note) else {
        // A copy that is not attached has no such note.
        return Ok(());
    };
    if !data.starts_with(copies) {
        return Ok(());
    }
    match inode_of(&data) {
        Ok(inode) if inode == attached_inode => Ok(()),
        _ => Err(StorageError::CopyHidden(data)),
    }
}

/// Returns the numbers of the file's device and inode.
fn inode_of(file: &Path) -> io::Result<(u64, u64)> {
    let metadata = file.metadata()?;
    Ok((metadata.dev(), metadata.ino()))
}

/// Replaces the host name in the configuration in `directory` with [`THIS_HOST`]. Agents before 0.6.0 wrote the real
/// host name there.
pub fn forget_host_name(directory: &Path) -> io::Result<()> {
    let config = directory.join(CONFIG);
    let text = fs::read_to_string(&config)?;
    // The name stands in the line `on "NAME" {`.
    let Some((_, from_name)) = text.split_once("\n  on \"") else { return Ok(()) };
    let Some((host, _)) = from_name.split_once("\" {") else { return Ok(()) };
    if host == THIS_HOST {
        return Ok(());
    }
    let text = text.replacen(&format!("on \"{host}\""), &format!("on \"{THIS_HOST}\""), 1);
    durable::replace(&config, text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_of_an_older_agent_loses_its_host_name() {
        let directory = tempfile::tempdir().expect("temporary folder");
        let config =
            |host| format!("resource q1 {{\n  on \"{host}\" {{ address 127.0.0.1:1; }}\n  on quorate-peer {{ }}\n}}\n");
        fs::write(directory.path().join(CONFIG), config("pine")).expect("written");
        (0..2).for_each(|_| forget_host_name(directory.path()).expect("changed"));
        assert_eq!(fs::read_to_string(directory.path().join(CONFIG)).expect("read"), config(THIS_HOST));
    }
}
