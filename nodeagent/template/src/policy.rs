//! Rules for the content and the size of templates.

/// The treatment of entries of one kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    /// The import fails with an error that names the entry.
    Refuse,
    /// The entry, or just the bit or attribute in question, is left out and counted.
    LeaveOut,
    Keep,
}

/// How containers use a template.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Layer {
    /// A whole root file system.
    #[default]
    Base,
    /// An application that is laid over an OS: it covers files at the same paths and adds to folders. It cannot remove files of
    /// the OS. Images with whiteouts that would do so are refused, so that a tree means the same over every OS.
    Over,
}

/// The rules by which a source becomes a tree. A digest that an earlier version has printed needs the rules of that version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edition {
    /// ACLs and attributes `user.*` are left out, and an image of Incus is a tree like any other.
    First,
    Current,
}

/// How entries that may be harmful are treated, by kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Set-uid and set-gid bits. Kept by default: `su`, `ping` and `mount` of every distribution have them, and they have no
    /// effect outside a container. On the node only root can enter the folder of a template, which has mode 0700.
    pub set_id: Treatment,
    /// File capabilities. Kept by default: they give a program no more than its container has.
    pub capabilities: Treatment,
    /// ACLs and attributes `user.*`. Kept by default.
    pub attributes: Treatment,
    /// Device nodes. Refused by default: the runtime creates those that a container may use, and on a machine that mounts the
    /// storage without `nodev` they would give access to its hardware.
    pub devices: Treatment,
    /// Device nodes, fifos and sockets below /dev. Left out by default: debootstrap and others write them, and the runtime
    /// mounts a /dev of its own over them.
    pub in_dev: Treatment,
    /// Fifos and sockets. Refused by default: they are leftovers of running programs, and a program on the node that opens a
    /// fifo blocks.
    pub fifos: Treatment,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            set_id: Treatment::Keep,
            capabilities: Treatment::Keep,
            attributes: Treatment::Keep,
            devices: Treatment::Refuse,
            in_dev: Treatment::LeaveOut,
            fifos: Treatment::Refuse,
        }
    }
}

/// Limits of one import, far above any real system and far below what fills a storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub entries: u64,
    /// Maximum size of all files together. Holes do not count.
    pub bytes: u64,
    /// Maximum bytes of content for each compressed byte, checked from `ratio_from` bytes of content on, because a small archive
    /// may contain only zeros. gzip reaches 1,032 at best; distributions have 2 to 5, with xz up to 8.
    pub ratio: u64,
    pub ratio_from: u64,
    /// Space to leave free for containers, in percent of the storage's size, but at most `spare_max` bytes.
    pub spare_percent: u64,
    pub spare_max: u64,
    /// Maximum size of the window of zstd or the dictionary of xz, which the reader holds in memory. `xz -9` needs
    /// 65 MiB; a damaged or hostile header can ask for gigabytes.
    pub window_mib: u32,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            entries: 1_000_000,
            bytes: 64 << 30,
            ratio: 200,
            ratio_from: 256 << 20,
            spare_percent: 5,
            spare_max: 1 << 30,
            window_mib: 128,
        }
    }
}
