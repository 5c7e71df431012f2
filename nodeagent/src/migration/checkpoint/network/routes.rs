//! Mends the routes in an image. `ip route save` keeps the mark of a route whose interface has no carrier, such as a bridge
//! without ports, and the kernel refuses to add a route with that mark.

use std::fs;
use std::io;

use prost::Message;

use crate::migration::checkpoint::image::Image;

/// Bytes of the magic number of `ip`, which netlink messages follow.
const HEADER: usize = 4;
/// Place of `rtm_flags` in a message.
const FLAGS: usize = 24;
/// `RTNH_F_DEAD` and `RTNH_F_LINKDOWN` of linux/rtnetlink.h.
const MARKS: u32 = 1 | 16;

pub fn patch(image: &Image) -> io::Result<()> {
    for name in image.files()?.iter().filter(|name| name.starts_with("route-") || name.starts_with("route6-")) {
        let mut bytes = fs::read(image.0.join(name))?;
        clear_marks(&mut bytes);
        fs::write(image.0.join(name), bytes)?;
    }
    Ok(())
}

/// The part of CRIU's `task_kobj_ids_entry` that is needed here.
#[derive(Message)]
struct Namespaces {
    #[prost(uint32, tag = "6")]
    network: u32,
}

/// Removes the routes of the first process's network namespace from an image. CRIU ends the restore at a route that it
/// cannot add, such as one with a nexthop object.
pub(super) fn remove(image: &Image) -> io::Result<()> {
    let id = image.messages::<Namespaces>("ids-1.img")?.pop().ok_or(io::ErrorKind::NotFound)?.network;
    let names = [format!("route-{id}.img"), format!("route6-{id}.img")];
    image.files()?.iter().filter(|name| names.contains(name)).try_for_each(|name| fs::remove_file(image.0.join(name)))
}

fn clear_marks(bytes: &mut [u8]) {
    let mut rest = bytes.get_mut(HEADER..).unwrap_or_default();
    while let Some(length) = rest.first_chunk().map(|length| u32::from_ne_bytes(*length) as usize)
        && let Some((message, after)) = std::mem::take(&mut rest).split_at_mut_checked(length)
        && let Some(flags) = message.get_mut(FLAGS..).and_then(<[u8]>::first_chunk_mut)
    {
        *flags = (u32::from_ne_bytes(*flags) & !MARKS).to_ne_bytes();
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_loses_its_marks_and_keeps_its_other_flags() {
        let saved = |flags: [u32; 2]| {
            let route = |flags: u32| [&32_u32.to_ne_bytes()[..], &[16; 20], &flags.to_ne_bytes(), &[17; 4]].concat();
            [vec![16; HEADER], route(flags[0]), route(flags[1])].concat()
        };
        let mut bytes = saved([16, 1 | 4]);
        clear_marks(&mut bytes);
        assert_eq!(bytes, saved([0, 4]));
    }
}
