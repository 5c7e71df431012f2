//! Finds the architecture that the programs of a tree are made for, by the name that `uname -m` prints there. The majority of
//! the first programs decides, because a tree may contain boot loaders or emulators for other machines.

use std::io::Read;

use crate::confined::ConfinedFolder;
use crate::path::TreePath;

/// Maximum number of programs to look at.
pub const ASKED_MAX: usize = 63;
pub const OWN: [&[u8]; 4] = [b"bin/", b"sbin/", b"usr/bin/", b"usr/sbin/"];

/// Returns the architecture, or an empty text if the tree has only scripts or programs of an unknown architecture.
pub fn of(description: &str, root: &mut ConfinedFolder) -> &'static str {
    // Programs elsewhere may be tools for other machines.
    let is_own = |path: &TreePath| OWN.iter().any(|folder| path.bytes().starts_with(folder));
    match most(description.lines().filter_map(program).filter(is_own), root) {
        "" => most(description.lines().filter_map(program), root),
        own => own,
    }
}

fn most(programs: impl Iterator<Item = TreePath>, root: &mut ConfinedFolder) -> &'static str {
    let named = programs.filter_map(|path| {
        let mut head = [0; 20];
        root.file(&path).ok()?.read_exact(&mut head).ok()?;
        made_for(&head)
    });
    let mut votes: Vec<(usize, &str)> = Vec::new();
    for name in named.take(ASKED_MAX) {
        match votes.iter_mut().find(|(_, known)| *known == name) {
            Some((count, _)) => *count += 1,
            None => votes.push((1, name)),
        }
    }
    votes.into_iter().max().map_or("", |(_, name)| name)
}

/// Returns the path of an executable file from its line in the description. Skips names with escaped bytes.
fn program(line: &str) -> Option<TreePath> {
    let mut parts = line.split(' ');
    let (path, kind, mode) = (parts.next()?, parts.next()?, parts.next()?);
    let runs = kind == "f" && u32::from_str_radix(mode, 8).is_ok_and(|mode| mode & 0o111 != 0);
    TreePath::new(path.as_bytes()).ok().filter(|_| runs && !path.contains('\\'))
}

/// Reads the architecture from the start of an ELF file: class, byte order and `e_machine` (System V ABI, chapter 4).
pub fn made_for(head: &[u8; 20]) -> Option<&'static str> {
    let [0x7f, b'E', b'L', b'F', class, order, ..] = *head else { return None };
    let number = [head[18], head[19]];
    let (wide, little) = (class == 2, order == 1);
    let machine = if little { u16::from_le_bytes(number) } else { u16::from_be_bytes(number) };
    Some(match (machine, wide, little) {
        (62, ..) => "x86_64",
        (3, ..) => "i686",
        (183, _, true) => "aarch64",
        (243, true, true) => "riscv64",
        (21, true, true) => "ppc64le",
        (21, true, false) => "ppc64",
        (22, true, false) => "s390x",
        (258, true, true) => "loongarch64",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(class: u8, order: u8, machine: [u8; 2]) -> [u8; 20] {
        let mut head = [0; 20];
        head[..6].copy_from_slice(&[0x7f, b'E', b'L', b'F', class, order]);
        head[18..].copy_from_slice(&machine);
        head
    }

    #[test]
    fn programs_say_what_they_are_for() {
        assert_eq!(made_for(&head(2, 1, [62, 0])), Some("x86_64"));
        assert_eq!(made_for(&head(2, 2, [0, 22])), Some("s390x"));
        assert_eq!(made_for(&head(2, 1, [243, 0])), Some("riscv64"));
        assert_eq!(made_for(&head(1, 1, [40, 0])), None, "arm has names of its own for every generation");
        assert_eq!(made_for(b"#!/bin/sh\nexec tail "), None);
    }

    #[test]
    fn only_executable_files_count() {
        assert!(program("usr/bin/busy f 0755 0 0 9:ab").is_some());
        for other in
            ["usr/lib/x f 0644 0 0 9:ab", "usr/bin d 0755 0 0 -", "bin l ---- 0 0 usr/bin", "a\\x20b f 0755 0 0 9:ab"]
        {
            assert!(program(other).is_none(), "{other}");
        }
    }
}
