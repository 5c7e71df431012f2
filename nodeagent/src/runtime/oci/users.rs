//! Looks up users and groups by name in the container's own files.
//! In: names, and the first process of the container. Out: numbers. The container may write these files, so every
//! path is resolved within its root, whatever links are there. `quorate-agent look-up-user` does it, in the starter,
//! which can see that process.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd};

use anyhow::{Context, bail, ensure};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use serde::{Deserialize, Serialize};

use crate::host::error::DriverError;
use crate::runtime::StartSpec;
use crate::storage::volume::Starter;

/// Largest file that is read. Far above any real list of users.
const FILE_MAX: u64 = 16 << 20;
/// Number of attempts. The kernel says "again" while somebody renames folders.
const AGAIN_MAX: usize = 64;

/// A user of the container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    /// Further groups, as `su` would set them.
    pub groups: Vec<u32>,
}

/// Looks up `USER` or `USER:GROUP`, by name or number, in the container whose first process is `pid`.
pub fn look_up(pid: i32, who: &str) -> anyhow::Result<User> {
    let root = format!("/proc/{pid}/root");
    let root = rustix::fs::openat(CWD, root, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
    let root = root.context("open the container's root")?;
    find(who, |path| read(root.as_fd(), path).with_context(|| format!("read the container's /{path}")))
}

/// Returns the user of the container's command, by the names in its templates, and gives it /data and the log.
pub(super) fn prepare(starter: &mut Starter<'_>, spec: &StartSpec) -> Result<User, DriverError> {
    if matches!(&*spec.user, "" | "root") {
        return Ok(User::default());
    }
    let layers = if spec.layers.is_empty() { &["/".into()][..] } else { &spec.layers };
    let uppermost = |path: &str| layers.iter().rev().find_map(|layer| read(File::open(layer).ok()?.as_fd(), path).ok());
    let who = with_groups(&spec.user, &uppermost("etc/passwd").unwrap_or_default());
    let user = find(&who, |path| Ok(uppermost(path).unwrap_or_default())).map_err(|_| {
        let reason = format!("its templates have no user {:?}; give numbers, as in 1000:1000", spec.user);
        DriverError::Runtime { operation: "start", workload: spec.workload, reason }
    })?;
    spec.volume.give_to(starter, user.uid, user.gid)?;
    Ok(user)
}

/// A bare number has the groups of its line in `passwd`, or else group 0, as images expect.
fn with_groups(who: &str, passwd: &str) -> String {
    let name = passwd.lines().find(|line| line.split(':').nth(2) == Some(who)).and_then(|line| line.split(':').next());
    if who.parse::<u32>().is_ok() { name.map_or(format!("{who}:0"), str::to_owned) } else { who.to_owned() }
}

/// `read` returns the text of a file of the container. Only files that are needed are read.
fn find(who: &str, read: impl Fn(&str) -> anyhow::Result<String>) -> anyhow::Result<User> {
    let (user, group) = who.split_once(':').map_or((who, None), |(user, group)| (user, Some(group)));
    let mut found = match user.parse() {
        Ok(uid) => User { uid, gid: uid, ..User::default() },
        Err(_) => {
            let text = read("etc/passwd")?;
            let of = |line: &str| {
                let mut fields = line.split(':');
                let is_it = fields.next() == Some(user);
                let (uid, gid) = (fields.nth(1)?.parse().ok()?, fields.next()?.parse().ok()?);
                is_it.then_some(User { uid, gid, groups: Vec::new() })
            };
            let Some(found) = text.lines().find_map(of) else {
                bail!("there is no user {user:?} in the container's /etc/passwd; `getent passwd` in it lists them");
            };
            let groups = read("etc/group").unwrap_or_default();
            let groups = groups.lines().filter_map(Group::of).filter(|group| group.has(user)).map(|group| group.gid);
            User { groups: groups.filter(|gid| *gid != found.gid).collect(), ..found }
        }
    };
    let Some(group) = group else { return Ok(found) };
    found.gid = match group.parse() {
        Ok(gid) => gid,
        Err(_) => match read("etc/group")?.lines().filter_map(Group::of).find(|it| it.name == group) {
            Some(group) => group.gid,
            None => {
                bail!("there is no group {group:?} in the container's /etc/group; `getent group` in it lists them")
            }
        },
    };
    Ok(found)
}

/// A line of /etc/group.
struct Group<'a> {
    name: &'a str,
    gid: u32,
    members: &'a str,
}

impl Group<'_> {
    fn of(line: &str) -> Option<Group<'_>> {
        let mut fields = line.split(':');
        let (name, gid) = (fields.next()?, fields.nth(1)?.parse().ok()?);
        Some(Group { name, gid, members: fields.next().unwrap_or_default() })
    }

    fn has(&self, user: &str) -> bool {
        self.members.split(',').any(|member| member.trim() == user)
    }
}

/// Reads the file at `path` within `root`. No link leads out of it.
fn read(root: BorrowedFd<'_>, path: &str) -> anyhow::Result<String> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let open = || openat2(root, path, flags, Mode::empty(), resolve);
    let opened = (0..AGAIN_MAX).map(|_| open()).find(|opened| !matches!(opened, Err(rustix::io::Errno::AGAIN)));
    let file = File::from(opened.unwrap_or(Err(rustix::io::Errno::AGAIN)).map_err(io::Error::from)?);
    ensure!(file.metadata()?.is_file(), "it is not a file");
    let mut text = Vec::new();
    file.take(FILE_MAX + 1).read_to_end(&mut text)?;
    ensure!(text.len() as u64 <= FILE_MAX, "it has more than {FILE_MAX} bytes");
    // Names in other encodings may stand beside the one that is looked for.
    Ok(String::from_utf8_lossy(&text).into_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nbroken\nwww-data:x:33:33:www:/var/www:/bin/false\n";
    const GROUP: &str = "root:x:0:\nadm:x:4:syslog,www-data\nwww-data:x:33:www-data\nssl:x:110:www-data\n";

    fn found(who: &str) -> Result<(u32, u32, Vec<u32>), String> {
        let read = |path: &str| Ok(if path == "etc/passwd" { PASSWD } else { GROUP }.to_owned());
        find(who, read).map(|it| (it.uid, it.gid, it.groups)).map_err(|error| error.to_string())
    }

    #[test]
    fn names_are_looked_up_and_bring_their_groups() {
        assert_eq!(found("www-data"), Ok((33, 33, vec![4, 110])));
        assert_eq!(found("www-data:adm"), Ok((33, 4, vec![4, 110])));
        assert_eq!(found("www-data:7"), Ok((33, 7, vec![4, 110])));
        assert_eq!(found("5:adm"), Ok((5, 4, vec![])));
        assert!(found("broken").expect_err("no numbers").contains("no user \"broken\""));
        assert!(found("nobody").expect_err("unknown").contains("/etc/passwd"));
        assert!(found("root:wheel").expect_err("unknown").contains("no group \"wheel\""));
        let missing = find("www-data", |path| bail!("read the container's /{path}"));
        assert!(missing.expect_err("no file").to_string().contains("/etc/passwd"));
    }

    #[test]
    fn no_link_leads_out_of_the_container() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let root = folder.path().join("root");
        fs::create_dir_all(root.join("etc")).expect("folder");
        fs::create_dir_all(root.join("usr/lib")).expect("folder");
        fs::write(folder.path().join("secret"), "outside").expect("file");
        fs::write(root.join("usr/lib/passwd"), "inside").expect("file");
        let open = File::open(&root).expect("folder");
        let read = |name: &str, target: &str| {
            symlink(target, root.join("etc").join(name)).expect("link");
            super::read(open.as_fd(), &format!("etc/{name}"))
        };
        // A link means the same as inside the container, absolute or not.
        assert_eq!(read("passwd", "/usr/lib/passwd").expect("a file"), "inside");
        assert_eq!(read("group", "../../../../usr/lib/passwd").expect("a file"), "inside");
        for (name, target) in
            [("up", "../../secret"), ("absolute", "/secret"), ("folder", "/usr"), ("magic", "/proc/1")]
        {
            assert!(read(name, target).is_err(), "{name}");
        }
        let outside = folder.path().join("secret").display().to_string();
        assert!(read("far", &outside).is_err());
    }

    #[test]
    fn the_number_of_an_image_has_its_own_groups_or_those_of_root() {
        let found = ["33", "1001", "33:7", "ann"].map(|who| with_groups(who, "www:x:33:34::/:"));
        assert_eq!(found, ["www", "1001:0", "33:7", "ann"]);
    }
}
