//! Mends the mounts of cgroups in an image. CRIU 4.1 saves each as if it showed the container's whole tree. But systemd
//! mounts single files and folders of that tree onto themselves, such as `memory.pressure` of a service with
//! `ProtectControlGroups=`.

use std::collections::BTreeMap;
use std::fs;
use std::io;

use prost::Message;

use super::image::{HEADER, Image, entries};

/// Numbers of CRIU for the two versions of the file system.
const GROUPS: [u32; 2] = [12, 23];

/// The parts of CRIU's `mnt_entry` that are needed here.
#[derive(Message)]
struct Mount {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(uint32, tag = "2")]
    id: u32,
    #[prost(uint32, tag = "3")]
    device: u32,
    #[prost(uint32, tag = "4")]
    parent: u32,
    /// The part of the file system that it shows.
    #[prost(bytes, tag = "6")]
    root: Vec<u8>,
    #[prost(bytes, tag = "7")]
    point: Vec<u8>,
}

pub(super) fn patch(image: &Image) -> io::Result<()> {
    for name in image.files()?.iter().filter(|name| name.starts_with("mountpoints-")) {
        if let Some(mended) = with_roots(&fs::read(image.0.join(name))?) {
            fs::write(image.0.join(name), mended)?;
        }
    }
    Ok(())
}

/// Returns a file of mounts in which each mount within a tree of groups shows the part that it covers. `None` if it has
/// no such mount.
fn with_roots(bytes: &[u8]) -> Option<Vec<u8>> {
    let of_groups = |entry: &[u8]| Mount::decode(entry).ok().filter(|mount| GROUPS.contains(&mount.kind));
    let all: Vec<&[u8]> = entries(bytes).into_iter().map(|entry| &bytes[entry]).collect();
    let mounts: BTreeMap<u32, Mount> = all.iter().filter_map(|entry| of_groups(entry)).map(|it| (it.id, it)).collect();
    let root = |mount: Mount| {
        let parent = |of: &Mount| mounts.get(&of.parent).filter(|parent| parent.device == of.device);
        let top = std::iter::successors(parent(&mount), |below| parent(below)).take(mounts.len()).last()?;
        mount.point.strip_prefix(&top.point[..]).filter(|below| below.starts_with(b"/")).map(<[u8]>::to_vec)
    };
    let (mut mended, mut is_changed) = (bytes.get(..HEADER)?.to_vec(), false);
    for entry in all {
        // Protobuf takes the last value of a field that appears twice.
        let added = of_groups(entry).and_then(root).map(|root| Mount { root, ..Mount::default() }.encode_to_vec());
        is_changed |= added.is_some();
        let entry = [entry, &added.unwrap_or_default()].concat();
        mended.extend((entry.len() as u32).to_ne_bytes());
        mended.extend(entry);
    }
    is_changed.then_some(mended)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(mounts: &[(u32, u32, u32, &str)]) -> Vec<u8> {
        let entry = |&(kind, id, parent, point): &(u32, u32, u32, &str)| {
            let entry = Mount { kind, id, device: kind, parent, root: "/".into(), point: point.into() }.encode_to_vec();
            [&(entry.len() as u32).to_ne_bytes()[..], &entry].concat()
        };
        [0; HEADER].into_iter().chain(mounts.iter().flat_map(entry)).collect()
    }

    #[test]
    fn a_mount_within_the_groups_shows_what_it_covers() {
        let whole = [(2, 1, 0, "/sys"), (23, 2, 1, "/sys/fs/cgroup"), (23, 3, 2, "/sys/fs/cgroup")];
        assert_eq!(with_roots(&file(&whole)), None);
        let parts = [(23, 4, 3, "/sys/fs/cgroup/a"), (23, 5, 4, "/sys/fs/cgroup/a/b"), (5, 6, 3, "/sys/fs/cgroup/c")];
        let mended = with_roots(&file(&[whole, parts].concat())).expect("mended");
        let roots = entries(&mended).into_iter().map(|entry| Mount::decode(&mended[entry]).expect("a mount").root);
        assert_eq!(roots.collect::<Vec<_>>(), ["/", "/", "/", "/a", "/a/b", "/"].map(str::as_bytes));
    }
}
