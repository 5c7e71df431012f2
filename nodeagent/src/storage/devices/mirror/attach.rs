//! Attaches the files of a copy to its DRBD device, through loop devices and a configuration in the run folder.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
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

/// File in the directory of a copy with the path and the inode of the data that is attached.
const ATTACHED: &str = "attached";
const CONFIG: &str = "drbd.conf";
/// drbdadm takes this for the local host, whatever its name is when the kernel calls a handler. Source:
/// `set_me_in_resource` in drbdadm_parser.c.
const THIS_HOST: &str = "_this_host";
/// Writes freeze when the link breaks. A sync keeps so little in flight that it delays no heartbeat on the same link.
const DISK: &str = "fencing resource-and-stonith; on-io-error detach; al-extents 6433; discard-zeroes-if-aligned yes; \
                    c-fill-target 2M;";

impl Resource {
    /// Attaches the files. With `creates`, missing ones are made with that content.
    pub(super) fn up(&self, creates: Option<Content>) -> Result<()> {
        drbd::check()?;
        // The programs keep their locks there, and do not make it.
        let _ = make_folder(Path::new("/run/lock"), 0o755);
        self.check_or_create_files(creates)?;
        self.enlarge_files()?;

        // A loop device lasts only while it is open, so these two stay open until DRBD has them.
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

    /// Errs unless the disk is the copy's own and has both of its files, which `creates` allows to be made.
    fn check_or_create_files(&self, creates: Option<Content>) -> Result<()> {
        // An older image of the disk has the files too, but lacks the log's stamp. It must not pass for the current copy.
        let disk = stamps::read(&self.copies)?;
        let logged_disk = self.order.own.as_ref().map(|own| own.disk).unwrap_or_default();
        if !disk.may_attach(logged_disk) {
            return Err(StorageError::NotItsDisk);
        }

        let data = self.data();
        let has_data = data.try_exists().step(format_args!("check {}", data.display()))?;
        if !has_data {
            // This disk has brought the peer's copy from another node, and a new copy would replace it.
            if self.order.is_peers_disk(&disk) {
                return Err(StorageError::PeersDisk);
            }
            let Some(content) = creates else { return Err(StorageError::CopyMissing(data)) };
            self.create_files(content).step("create its files")?;
        }

        let metadata = self.metadata();
        if !metadata.try_exists()? {
            return Err(StorageError::CopyMissing(metadata));
        }
        Ok(())
    }

    /// Notes the loop device of the data, for a later growth, and the file beneath it, for [`check_attached`].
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

    /// Writes the resource's configuration, and returns its path. The kernel calls drbdadm for its handlers, which
    /// must find the resource there.
    fn write_config(&self, data_device: &Path, metadata_device: &Path) -> Result<PathBuf> {
        let name = self.name();
        let minor = self.minor;
        let sync = self.sync_options().map(|(name, value)| format!("{name} {value};")).join(" ");
        // The addresses are placeholders: the resource gets the real ones when it connects. The handler `fence-peer`
        // fails, which leaves writes frozen. The agent lets them go on, once the log allows that.
        let config = format!(
            "global {{ usage-count no; disable-ip-verification; }}\n\
             resource {name} {{\n  device minor {minor}; disk {}; meta-disk {};\n  disk {{ {DISK} {sync} }}\n  \
             handlers {{ fence-peer \"exit 1\"; }}\n  on \"{THIS_HOST}\" {{ address 127.0.0.1:{minor}; }}\n  \
             on quorate-peer {{ address 127.0.0.2:{minor}; }}\n}}\n",
            data_device.display(),
            metadata_device.display(),
        );
        let file = self.directory.join(CONFIG);
        fs::write(&file, config)?;
        Ok(file)
    }
}

/// Creates a loop device for the file at `path`. Returns a handle that keeps it alive, and its path.
pub fn open_loop_device(path: &Path) -> Result<(File, PathBuf)> {
    let file = File::options().read(true).write(true).open(path).step(format_args!("open {}", path.display()))?;
    // The page cache would acknowledge writes that fail later, and DRBD goes on after a flush that has failed. An error
    // is ignored, because some file systems have no direct I/O.
    let _ = fcntl_setfl(&file, OFlags::DIRECT);
    // Blocks of 4 KiB allow direct I/O on every disk, and are the same on both nodes.
    Ok(loop_device::with_blocks_of(&file, BLOCK_BYTES as u32).step("create a loop device")?)
}

/// Errs if the copy of `directory` belongs below `copies`, and its attached file is no longer the one at its path.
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

/// Takes the host name out of the configuration that an agent before 0.6.0 has written into the `directory` of a copy.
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
