//! Writes what a system is told before it boots: its machine id, new SSH keys that may log in, and at its first start
//! its host name.
//! All these files are the system's own afterwards. With the privileges of a system it also gets host keys of
//! its own, and the configuration of its network. A system that is restored or imported under its name stays what it was; a
//! copy under another name gets a new name, machine id and host keys.
//! In: the root file system as mounted, and the spec. Every path is resolved within that root, because the system may have
//! put links there.

use std::fs;
use std::io::{self, Read as _};
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Mode, OFlags, ResolveFlags, mkdirat, open, openat2, readlinkat, unlinkat};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::addresses::Addresses;
use super::rename::Rename;
use super::system::Init;
use super::{getty, names};
use crate::runtime::StartSpec;
use crate::storage::volume::last_start;

/// Larger files of earlier agents do not fit into the arguments of a program.
const KEPT_MAX: usize = 32 << 10;
/// Largest /etc/hosts or authorized_keys that is edited. Lists that block hosts have tens of megabytes.
const EDITED_MAX: u64 = 256 << 20;
/// Longest name that the kernel accepts.
const HOST_NAME_MAX: usize = 64;

/// Settings for services that systems run by default, without which CRIU would refuse them. `systemd-.service` stands for
/// all of systemd's own. Each has the name of its file, because of two files with one name systemd reads only one.
const MOVABLE: [(&str, &str, &str); 2] = [
    ("systemd-.service", "live-moves.conf", "ProtectHostname=no"),
    ("systemd-resolved.service", "live-moves-tmp.conf", "PrivateTmp=yes"),
];

/// The Podman of Debian 12 would ask for 1,048,576 open files for each container of root, and fail.
const PODMAN: &str = "# Written by Quorate if it is missing. Podman may not raise the limits of this system.
[containers]
default_ulimits = []
";

/// What one system is told. Without a machine id it takes its first boot for that of a new installation, and asks questions
/// at its console.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Identity {
    root: PathBuf,
    /// Lowest layer first.
    layers: Vec<PathBuf>,
    machine_id: u128,
    /// The container's name, and the one under which these files were last started, if that is noted.
    #[serde(default)]
    name: String,
    #[serde(default)]
    former_name: Option<String>,
    /// The files were last started as this very container, perhaps under another name.
    #[serde(default)]
    is_same: bool,
    /// Its files were restored as a copy, and it has not started since.
    is_copied: bool,
    first_start: Option<FirstStart>,
    /// Keys that its definition did not have at its last start.
    #[serde(default)]
    new_keys: Vec<String>,
    /// The addresses by which its own lines in /etc/hosts are recognised.
    #[serde(default)]
    own_addresses: Vec<IpAddr>,
    #[serde(default)]
    boots_busybox: bool,
    /// Only with the privileges of a system.
    addresses: Option<Addresses>,
}

/// Content of files that are written once.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct FirstStart {
    hostname: String,
    hosts: String,
    ssh_keys: Vec<String>,
}

impl Identity {
    /// `root` is where its root file system will be mounted.
    pub(super) fn of(spec: &StartSpec, root: &Path) -> Identity {
        // Earlier agents kept both files there, and the system may have changed them.
        let kept = |name: &str| {
            fs::read_to_string(last_start::folder(&spec.volume).join(name)).ok().filter(|it| it.len() <= KEPT_MAX)
        };
        let first_start = (!last_start::is_marked(&spec.volume)).then(|| FirstStart {
            hostname: kept("hostname").unwrap_or_else(|| format!("{}\n", spec.hostname)),
            hosts: kept("hosts").unwrap_or_else(|| names::hosts(&spec.hostname)),
            ssh_keys: spec.ssh_keys.clone(),
        });
        let before = last_start::read(&spec.volume).filter(|before| before.name.len() <= KEPT_MAX);
        let new_keys = spec.ssh_keys.iter().filter(|key| before.as_ref().is_some_and(|it| !it.ssh_keys.contains(key)));
        let last_id = before.as_ref().map(|before| before.machine_id);
        let has_moved_in = last_id == Some(last_start::MOVED_IN);
        let is_foreign = has_moved_in || last_id == Some(last_start::COPY_OF_MOVED_IN);
        let addresses = spec.is_system().then(|| Addresses::of(&spec.interfaces).taking_over(is_foreign));
        Identity {
            root: root.to_owned(),
            layers: spec.layers.clone(),
            machine_id: spec.machine_id,
            name: spec.hostname.clone(),
            new_keys: new_keys.cloned().collect(),
            own_addresses: spec.interfaces.iter().map(|interface| interface.address.0).collect(),
            boots_busybox: spec.command.is_empty()
                && spec.memory.is_none()
                && Init::of_container(&spec.layers, &spec.volume) == Init::Busybox,
            is_same: has_moved_in || last_id.is_some_and(|id| [spec.machine_id, last_start::RESTORED].contains(&id)),
            is_copied: last_id == Some(last_start::COPIED),
            former_name: before.map(|before| before.name),
            first_start,
            addresses,
        }
    }

    /// Writes everything, or reports what it cannot. A template may have no /etc, or a full file system. The system boots
    /// all the same, if less well.
    pub(super) fn write_or_complain(&self) {
        let complain = |what: &str, written: io::Result<()>| {
            if let Err(error) = written {
                guard::say!("quorate-agent: write {what} of the system: {error}");
            }
        };
        let former = self.former_name.clone().or_else(|| self.name_in_hosts());
        let has_other_name = former.as_ref().is_some_and(|former| *former != self.name);
        let known = machine_id(&self.root).filter(|known| known.len() == 32);
        let is_copy = match (&former, known) {
            _ if self.is_same => false,
            (Some(_), known) => {
                (has_other_name || self.is_copied) && known != Some(format!("{:032x}", self.machine_id))
            }
            (None, known) => known.is_some_and(|known| is_of_neighbour(&known, self.machine_id)),
        };
        if let Some(addresses) = &self.addresses {
            // Before the machine id, by which it is known that a copy has its own.
            complain("the SSH host keys", self.renew_host_keys(is_copy));
            complain("the network configuration", addresses.write(&self.root, &self.layers, is_copy));
            complain("the settings for live migrations", self.allow_live_moves());
            complain("the settings of Podman", self.allow_podman());
            if self.first_start.is_some() && has(&self.root, "etc/systemd") {
                // With this folder the journal outlasts a restart.
                complain("/var/log/journal", make_folder(&self.root, "var/log/journal"));
            }
        }
        if self.boots_busybox {
            complain("/etc/inittab", getty::disable_on_virtual_terminals(&self.root));
        }
        complain("the machine id", self.write_machine_id(is_copy));
        let keys = self.first_start.as_ref().map_or(&self.new_keys, |first| &first.ssh_keys);
        if !keys.is_empty() {
            complain("the SSH keys", self.let_in(keys));
        }
        // Without a note, a former name means that an earlier start has written these files.
        let is_named = former.is_some() && self.former_name.is_none();
        if let Some(FirstStart { hostname, hosts, .. }) = self.first_start.as_ref().filter(|_| !is_named) {
            complain("/etc/hostname", write(&self.root, "etc", "hostname", 0o644, hostname));
            complain("/etc/hosts", write(&self.root, "etc", "hosts", 0o644, hosts));
        }
        if let Some(former) = former.filter(|_| has_other_name) {
            let old = read(&self.root, "etc/hostname", 4 << 10).and_then(|text| host_name(&text)).unwrap_or_default();
            let (old_host, domain) = old.split_at(old.find('.').unwrap_or(old.len()));
            let new = host_name(&format!("{}{domain}", self.name)).unwrap_or_else(|| self.name.clone());
            complain("/etc/hosts", self.rename_in_hosts([&former, old_host], domain));
            complain("/etc/hostname", write(&self.root, "etc", "hostname", 0o644, &format!("{new}\n")));
        }
    }

    /// Returns the name that an earlier start has put into /etc/hosts, for a copy that came without notes.
    fn name_in_hosts(&self) -> Option<String> {
        self.first_start.as_ref().filter(|_| !self.name.is_empty())?;
        let hosts = |root: &Path| read_whole(root, "etc/hosts").ok();
        let own =
            hosts(&self.root).filter(|own| !self.layers.iter().any(|layer| hosts(layer).as_ref() == Some(own)))?;
        let known = || names::own_names(&own);
        let name = known().find(|name| *name == self.name).or_else(|| known().min_by_key(|name| name.len()));
        name.map(str::to_owned)
    }

    fn rename_in_hosts(&self, former: [&str; 2], domain: &str) -> io::Result<()> {
        let hosts = read_whole(&self.root, "etc/hosts")?;
        let hosts = if hosts.is_empty() { names::hosts(&self.name).into_bytes() } else { hosts };
        let rename = Rename { former, domain, name: &self.name, addresses: &self.own_addresses };
        write_bytes(&self.root, "etc", "hosts", 0o644, &rename.in_hosts(&hosts))
    }

    /// Writes [`MOVABLE`]. A file that exists stays as it is, so that the system can empty it.
    fn allow_live_moves(&self) -> io::Result<()> {
        for (unit, name, setting) in MOVABLE.iter().filter(|_| has(&self.root, "etc/systemd")) {
            let folder = format!("etc/systemd/system/{unit}.d");
            if !has(&self.root, &format!("{folder}/{name}")) {
                let text = format!(
                    "# Written by Quorate if it is missing. Live migrations need this.\n[Service]\n{setting}\n"
                );
                make_folder(&self.root, &folder).and_then(|()| write(&self.root, &folder, name, 0o644, &text))?;
            }
        }
        Ok(())
    }

    /// Writes [`PODMAN`] in Debian and its relatives, unless they have the file. Podman may be installed later.
    fn allow_podman(&self) -> io::Result<()> {
        let (folder, name) = ("etc/containers", "containers.conf");
        if !has(&self.root, "etc/debian_version") || has(&self.root, &format!("{folder}/{name}")) {
            return Ok(());
        }
        make_folder(&self.root, folder).and_then(|()| write(&self.root, folder, name, 0o644, PODMAN))
    }

    /// Writes the id if the system has none yet, or one that it shares with its template or with the container it was
    /// cloned from.
    fn write_machine_id(&self, is_copy: bool) -> io::Result<()> {
        let known = machine_id(&self.root);
        let is_shared = || self.layers.iter().any(|layer| machine_id(layer) == known);
        if known.as_deref().and_then(parse_id).is_some() && !is_copy && !is_shared() {
            return Ok(());
        }
        write(&self.root, "etc", "machine-id", 0o444, &format!("{:032x}\n", self.machine_id))
    }

    /// Removes the host keys that the system shares with its template, or with the container it was cloned from. Makes a
    /// new one if none is left, because not every distribution does.
    fn renew_host_keys(&self, is_copy: bool) -> io::Result<()> {
        if !(self.first_start.is_some() || is_copy) || !has(&self.root, "etc/ssh/sshd_config") {
            return Ok(());
        }
        let mut is_one_left = false;
        for name in ["dsa", "ecdsa", "ed25519", "rsa"].map(|kind| format!("ssh_host_{kind}_key")) {
            let key = |root: &Path| read(root, &format!("etc/ssh/{name}"), 64 << 10);
            let Some(known) = key(&self.root) else { continue };
            if is_copy || self.layers.iter().any(|layer| key(layer).as_ref() == Some(&known)) {
                remove(&self.root, "etc/ssh", &name)?;
                remove(&self.root, "etc/ssh", &format!("{name}.pub"))?;
            } else {
                is_one_left = true;
            }
        }
        if is_one_left {
            return Ok(());
        }
        let key = tls::SshHostKey::generate();
        write(&self.root, "etc/ssh", "ssh_host_ed25519_key", 0o600, &key.private)?;
        write(&self.root, "etc/ssh", "ssh_host_ed25519_key.pub", 0o644, &key.public)
    }

    /// Adds keys to those that the template brings.
    fn let_in(&self, keys: &[String]) -> io::Result<()> {
        for (parent, name) in [(".", "root"), ("root", ".ssh")] {
            let parent = beneath(&self.root, parent, OFlags::PATH | OFlags::DIRECTORY)?;
            match mkdirat(parent, name, Mode::from_raw_mode(0o700)) {
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let mut lines = read_whole(&self.root, "root/.ssh/authorized_keys")?;
        for key in keys {
            if !lines.split(|byte| *byte == b'\n').any(|line| line.trim_ascii_end() == key.as_bytes()) {
                lines.extend(lines.last().is_some_and(|last| *last != b'\n').then_some(b'\n'));
                lines.extend(format!("{key}\n").into_bytes());
            }
        }
        write_bytes(&self.root, "root/.ssh", "authorized_keys", 0o600, &lines)
    }
}

/// Puts the name in the system's /etc/hostname into the bundle. Systems set their host name themselves at boot, but not
/// every container may.
pub(super) fn name_host(root: &Path, config: &Path) -> io::Result<()> {
    let Some(name) = read(root, "etc/hostname", 4 << 10).and_then(|text| host_name(&text)) else { return Ok(()) };
    let mut bundle: serde_json::Value = serde_json::from_slice(&fs::read(config)?)?;
    if bundle["hostname"] != *name {
        bundle["hostname"] = name.into();
        fs::write(config, serde_json::to_vec_pretty(&bundle)?)?;
    }
    Ok(())
}

/// The first line that is no comment, if it can name a host.
fn host_name(text: &str) -> Option<String> {
    let name = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'))?;
    let fits = name.len() <= HOST_NAME_MAX && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-.".contains(&it));
    fits.then(|| name.to_owned())
}

/// Opens a path within `root`. Links mean the same as inside the container.
fn beneath(root: &Path, path: &str, flags: OFlags) -> io::Result<OwnedFd> {
    let root = open(root, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    Ok(openat2(root, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve)?)
}

pub(super) fn has(root: &Path, path: &str) -> bool {
    beneath(root, path, OFlags::PATH).is_ok()
}

/// The target of a symbolic link. `None` if this is none.
pub(super) fn link(root: &Path, folder: &str, name: &str) -> Option<String> {
    let folder = beneath(root, folder, OFlags::PATH | OFlags::DIRECTORY).ok()?;
    Some(readlinkat(folder, name, Vec::new()).ok()?.to_string_lossy().into_owned())
}

/// Makes a folder and its parents, as far as they are missing.
pub(super) fn make_folder(root: &Path, path: &str) -> io::Result<()> {
    if has(root, path) {
        return Ok(());
    }
    let (parent, name) = path.rsplit_once('/').unwrap_or((".", path));
    if parent != "." {
        make_folder(root, parent)?;
    }
    mkdirat(beneath(root, parent, OFlags::PATH | OFlags::DIRECTORY)?, name, Mode::from_raw_mode(0o755))?;
    // The umask of the agent is no matter of the container.
    fs::File::from(beneath(root, path, OFlags::RDONLY | OFlags::DIRECTORY)?)
        .set_permissions(fs::Permissions::from_mode(0o755))
}

/// Removes a file. A missing one is no error.
pub(super) fn remove(root: &Path, folder: &str, name: &str) -> io::Result<()> {
    match unlinkat(beneath(root, folder, OFlags::PATH | OFlags::DIRECTORY)?, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Replaces a file, so that a link in its place leads nowhere.
pub(super) fn write(root: &Path, folder: &str, name: &str, mode: u32, text: &str) -> io::Result<()> {
    write_bytes(root, folder, name, mode, text.as_bytes())
}

pub(super) fn write_bytes(root: &Path, folder: &str, name: &str, mode: u32, bytes: &[u8]) -> io::Result<()> {
    let is_same = |old: Vec<u8>| old == bytes && !bytes.is_empty();
    if link(root, folder, name).is_none() && read_whole(root, &format!("{folder}/{name}")).is_ok_and(is_same) {
        return Ok(());
    }
    super::replace::replace(&beneath(root, folder, OFlags::RDONLY | OFlags::DIRECTORY)?, name, mode, bytes)
}

/// At most the first `most` bytes of a file. `None` if there is none, or no text.
pub(super) fn read(root: &Path, path: &str, most: u64) -> Option<String> {
    let file = fs::File::from(beneath(root, path, OFlags::RDONLY | OFlags::NONBLOCK).ok()?);
    let mut text = String::new();
    file.take(most).read_to_string(&mut text).ok()?;
    Some(text)
}

/// Reads a file in order to edit it. A missing one is empty, and one that is too large is an error.
pub(super) fn read_whole(root: &Path, path: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    match beneath(root, path, OFlags::RDONLY | OFlags::NONBLOCK) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(bytes),
        file => match fs::File::from(file?).take(EDITED_MAX).read_to_end(&mut bytes)? as u64 {
            EDITED_MAX => Err(io::ErrorKind::FileTooLarge.into()),
            _ => Ok(bytes),
        },
    }
}

fn machine_id(root: &Path) -> Option<String> {
    read(root, "etc/machine-id", 64).map(|id| id.trim().to_owned())
}

fn parse_id(text: &str) -> Option<u128> {
    u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32)
}

/// Whether `known` is the id of another container of the cluster. Those differ in their lower half.
fn is_of_neighbour(known: &str, id: u128) -> bool {
    parse_id(known).is_some_and(|known| known != id && known >> 64 == id >> 64)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::host::workload::Workload;
    use crate::storage::OWN;
    use crate::storage::volume::Volume;

    const WORKLOAD: Workload = Workload {
        container: cluster::ContainerId(1),
        epoch: cluster::Epoch(1),
        incarnation: cluster::Incarnation(1),
        policy: cluster::OnQuorumLoss::Stop,
    };

    #[test]
    fn keys_are_written_also_if_root_has_no_home() {
        let root = tempfile::tempdir().expect("temporary folder");
        let identity = Identity { root: root.path().to_owned(), ..Identity::default() };
        identity.let_in(&["key".to_owned()]).expect("written");
        assert_eq!(read(root.path(), "root/.ssh/authorized_keys", 64).as_deref(), Some("key\n"));
    }

    #[test]
    fn a_system_has_an_id_of_its_own_and_keeps_one_that_it_was_given() {
        let directory = tempfile::tempdir().expect("temporary folder");
        let [root, template] = ["root", "template"].map(|name| directory.path().join(name));
        [&root, &template].iter().for_each(|it| fs::create_dir_all(it.join("etc")).expect("folder"));
        let (own, other) = (0xabc_u128 << 64 | 7, 0xabc_u128 << 64 | 8);
        let (given, baked) = (format!("{:032x}\n", u128::MAX), format!("{:032x}\n", u128::MAX - 1));
        fs::write(template.join("etc/machine-id"), &baked).expect("written");
        let file = root.join("etc/machine-id");
        let identity = Identity { root, layers: vec![template], machine_id: own, ..Identity::default() };
        let after = |known: Option<&str>| {
            let _ = fs::remove_file(&file);
            if let Some(known) = known {
                fs::write(&file, known).expect("written");
            }
            identity.write_or_complain();
            fs::read_to_string(&file).expect("there")
        };
        let written = format!("{own:032x}\n");
        assert_eq!(after(None), written);
        for known in ["", "uninitialized\n", &baked, &format!("{other:032x}\n")] {
            assert_eq!(after(Some(known)), written, "{known:?}");
        }
        assert_eq!((after(Some(&given)), after(Some(&written))), (given.clone(), written.clone()));
    }

    #[test]
    fn settings_of_podman_are_written_for_debian_and_never_replaced() {
        let directory = tempfile::tempdir().expect("temporary folder");
        let (root, file) = (directory.path().to_owned(), directory.path().join("etc/containers/containers.conf"));
        let identity = Identity { root, layers: Vec::new(), machine_id: 1, ..Identity::default() };
        let after = || identity.allow_podman().ok().and_then(|()| fs::read_to_string(&file).ok());
        assert_eq!(after(), None);
        fs::create_dir(directory.path().join("etc")).expect("folder");
        fs::write(directory.path().join("etc/debian_version"), "12\n").expect("written");
        assert_eq!(after().as_deref(), Some(PODMAN));
        fs::write(&file, "").expect("written");
        assert_eq!(after().as_deref(), Some(""));
    }

    #[test]
    fn names_and_keys_are_written_once() {
        let directory = tempfile::tempdir().expect("temporary folder");
        let (area, root) = (directory.path().join("area"), directory.path().join("root"));
        for folder in [area.join(OWN).join("etc"), root.join("etc"), root.join("root/.ssh")] {
            fs::create_dir_all(folder).expect("folder");
        }
        fs::write(root.join("root/.ssh/authorized_keys"), "ssh-rsa A admin\n").expect("written");
        // What a template has there must not lead out of the root file system.
        symlink(directory.path().join("outside"), root.join("etc/hostname")).expect("link");
        let ssh_keys = ["ssh-rsa A admin", "ssh-ed25519 B me"].map(str::to_owned).to_vec();
        let mut spec =
            StartSpec { volume: Volume::of_folder(&area), ssh_keys, ..StartSpec::new(WORKLOAD, "web".to_owned()) };
        let text = |path: &str| fs::read_to_string(root.join(path)).expect("a file");
        Identity::of(&spec, &root).write_or_complain();
        assert_eq!(text("etc/hostname"), "web\n");
        assert!(text("etc/hosts").contains("127.0.1.1\tweb\n"));
        assert_eq!(text("root/.ssh/authorized_keys"), "ssh-rsa A admin\nssh-ed25519 B me\n");
        assert!(!directory.path().join("outside").exists());

        super::super::note_start(&spec).expect("noted");
        fs::write(root.join("etc/hostname"), "# ours\nmail\n").expect("written");
        Identity::of(&spec, &root).write_or_complain();
        assert_eq!(text("etc/hostname"), "# ours\nmail\n");
        let config = directory.path().join("config.json");
        fs::write(&config, "{\"hostname\": \"web\"}").expect("written");
        name_host(&root, &config).expect("read");
        assert!(fs::read_to_string(&config).expect("a file").contains("\"mail\""));

        // A key that the system has removed returns only if it is given anew.
        for (keys, added) in [(&["C"][..], "C\n"), (&["C"], ""), (&["D"], "D\n"), (&["C", "D"], "C\n")] {
            fs::write(root.join("root/.ssh/authorized_keys"), "").expect("written");
            spec.ssh_keys = keys.iter().map(ToString::to_string).collect();
            Identity::of(&spec, &root).write_or_complain();
            super::super::note_start(&spec).expect("noted");
            assert_eq!(text("root/.ssh/authorized_keys"), added, "{keys:?}");
        }
    }

    #[test]
    fn a_renamed_system_keeps_its_domain() {
        let directory = tempfile::tempdir().expect("temporary folder");
        let (root, etc) = (directory.path().to_owned(), directory.path().join("etc"));
        fs::create_dir(&etc).expect("folder");
        fs::write(etc.join("hostname"), "old.example.org\r\n").expect("written");
        fs::write(etc.join("hosts"), "10.0.0.5 old.example.org old\n").expect("written");
        let (name, former_name, own_addresses) = ("shop".into(), Some("web".into()), vec![[10, 0, 0, 5].into()]);
        Identity { root, name, former_name, own_addresses, ..Identity::default() }.write_or_complain();
        let texts = ["hostname", "hosts"].map(|name| fs::read_to_string(etc.join(name)).expect("a file"));
        assert_eq!(texts, ["shop.example.org\n", "10.0.0.5 shop.example.org shop\n"]);
    }

    #[test]
    fn a_system_that_comes_back_is_the_same_and_a_copy_is_another() {
        // The name and id of the next start, whether notes came along, and the host name, id and own line of hosts then.
        for (name, id, has_notes, expected) in [
            ("web", 1, true, ("mail", 1, "web")),
            ("web", 2, true, ("mail", 1, "web")),
            ("web", 2, false, ("mail", 1, "web")),
            ("shop", 2, true, ("shop", 2, "shop")),
            ("shop", 2, false, ("shop", 2, "shop")),
            ("shop", 1 << 64, true, ("shop", 1 << 64, "shop")),
        ] {
            let directory = tempfile::tempdir().expect("temporary folder");
            let (area, root) = (directory.path().join("area"), directory.path().join("root"));
            for folder in [area.join(OWN), root.join("etc/ssh"), root.join("root")] {
                fs::create_dir_all(folder).expect("folder");
            }
            let put = |path: &str, text: &str| fs::write(root.join(path), text).expect("written");
            let text = |path: &str| fs::read_to_string(root.join(path)).expect("a file");
            let start = |name: &str, machine_id: u128, keys: &[&str]| {
                let (volume, ssh_keys) = (Volume::of_folder(&area), keys.iter().map(ToString::to_string).collect());
                let privileges = cluster::Privileges::System;
                let spec =
                    StartSpec { volume, ssh_keys, machine_id, privileges, ..StartSpec::new(WORKLOAD, name.to_owned()) };
                Identity::of(&spec, &root).write_or_complain();
                super::super::note_start(&spec).expect("noted");
                text("etc/ssh/ssh_host_ed25519_key")
            };
            put("etc/ssh/sshd_config", "");
            let host_key = start("web", 1, &["revoked"]);
            put("etc/hostname", "mail\n");
            put("etc/hosts", "127.0.1.1 web\n192.0.2.7 db\n");
            put("root/.ssh/authorized_keys", "");
            if !has_notes {
                fs::remove_dir_all(area.join(OWN).join(last_start::FOLDER)).expect("removed");
            }
            for _ in 0..2 {
                let keys: &[&str] = if has_notes { &["revoked", "new"] } else { &["new"] };
                assert_eq!(start(name, id, keys) == host_key, name == "web", "{name} {id} {has_notes}");
                assert_eq!(text("etc/hostname"), format!("{}\n", expected.0));
                assert_eq!(parse_id(text("etc/machine-id").trim()), Some(expected.1));
                assert_eq!(text("etc/hosts"), format!("127.0.1.1 {}\n192.0.2.7 db\n", expected.2));
                assert_eq!(text("root/.ssh/authorized_keys"), "new\n");
            }
        }
    }

    #[test]
    fn a_host_name_is_one_word() {
        assert_eq!(host_name("\n# comment\n db-1.example \n").as_deref(), Some("db-1.example"));
        for wrong in ["", "#", "two words", &"x".repeat(65)] {
            assert_eq!(host_name(wrong), None);
        }
    }
}
