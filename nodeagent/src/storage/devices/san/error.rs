//! The errors of the kind san. Each says what an operator can do.

use std::path::PathBuf;

use cluster::Name;

#[derive(Debug, thiserror::Error)]
pub enum SanError {
    #[error("{} is an NVMe device, whose reservations are not supported; use a LUN on iSCSI or Fibre Channel", .0.display())]
    Nvme(PathBuf),
    #[error("{} has no SCSI persistent reservations; use a whole LUN, and turn them on in its array", .0.display())]
    NoReservations(PathBuf),
    #[error("its array forgets the reservations in a power loss; turn on APTPL there, or use another array")]
    KeysDoNotLast,
    #[error("it has several paths and no multipath device; install multipath-tools, and see `multipath -ll`")]
    NoMultipath,
    #[error(
        "multipathd has a reservation_key for it, and would register paths by itself; remove that from multipath.conf"
    )]
    ReservationKey,
    #[error("it is smaller than 3 GiB, of which the labels take one")]
    TooSmall,
    #[error("something on this node uses it; `lsblk {}` shows what; after `storage remove`, try again in a moment", .0.display())]
    InUse(PathBuf),
    #[error(
        "another machine has registered key {0:#x} there; if none uses the LUN any more, remove the keys with `sg_persist`, \
         as the manual shows"
    )]
    ForeignKey(u64),
    #[error("it holds {0}; check that it is the right LUN, and give --format to overwrite that")]
    NotEmpty(String),
    #[error(
        "path {path} cannot {what}; check that the array maps the LUN for writing on all paths, with reservations and APTPL"
    )]
    PathFails { path: String, what: &'static str },
    #[error("the array has not confirmed the preempt of a key, so it cannot fence a node")]
    NoPreempt,
    #[error(
        "path {0} still takes writes after its key was preempted, so the array cannot fence a node; check that each node \
         has an initiator name of its own, and on LIO each path a portal group"
    )]
    NoFence(String),

    #[error("it has no header of Quorate; remove the storage, and add it with `quoratectl storage add`")]
    NoHeader,
    #[error("this node has another LUN there than the others, or a clone of it")]
    OtherLun,
    #[error("it belongs to another cluster; `quoratectl storage adopt {0}` takes it over")]
    OtherCluster(Name),
    #[error("{0}")]
    Obstacle(String),
    #[error("this node has no key for it yet; `sg_persist --read-keys` and `quoratectl events` show the keys")]
    NoKey,
    #[error("its labels are not read yet, because the keys of earlier nodes are being removed")]
    NotSurveyed,
    #[error("it refuses a write: {0}")]
    WriteRefused(String),

    #[error("its volume was not granted in time; this node has waited for {0}")]
    NotGranted(String),
    #[error("this node's key is not registered, or the LUN is not reserved")]
    NotFenced,
    #[error("the LUN has too few free extents; grow it, or discard what `quoratectl storage leftovers {0}` lists")]
    Full(Name),
    #[error("this node sees only a part of the LUN; rescan its paths, and run `multipathd resize map`")]
    NotRescanned,
    #[error(
        "the label of extent {extent} differs from the cluster's records, so the volume is left alone; stop the containers \
         there, and run `quoratectl storage adopt {storage} --old-cluster-is-off` to read all labels anew"
    )]
    LabelDiffers { storage: Name, extent: u32 },
    #[error("the LUN no longer has all of its volume; restore a backup")]
    VolumeLost,
    #[error("its definition is larger than 500 KiB")]
    DefinitionTooLarge,
}
