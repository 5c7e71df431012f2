//! Looks at shared disks, and cuts the power of their holders.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;

use rustix::fs::{major, minor};
use rustix::ioctl::{Opcode, Setter, ioctl};
use serde_json::Value;

use super::{Lab, pids};
use crate::processes::until_so;

/// `EXT4_IOC_SHUTDOWN`, and its flag to write neither data nor journal.
const SHUT_DOWN: Opcode = 0x8004_587D;
const WITHOUT_FLUSH: u32 = 2;

impl Lab {
    pub fn disk(&self, name: &str) -> Value {
        self.try_ctl(&["disk", "show", name]).map_or(Value::Null, |mut reply| reply["disk"].take())
    }

    /// Waits until `member` has mounted the disk and started its programs.
    pub fn await_holder(&self, name: &str, member: &str) {
        until_so(&format!("{member} holds {name}"), || {
            let disk = self.disk(name);
            disk["state"] == "DISK_STATE_HELD" && disk["holder"] == member
        });
    }

    /// Cuts the power of `node`, whose container has the lab's only disk at `path`. The machines of a lab share a kernel,
    /// which would write everything in good order. So the file system is stopped first, and loses what was not synced.
    pub fn cut_power_of_holder(&self, node: &str, path: &str) {
        let is_disk = |top: &File| {
            let device = top.metadata().map_or(0, |found| found.dev());
            let image =
                fs::read_to_string(format!("/sys/dev/block/{}:{}/loop/backing_file", major(device), minor(device)));
            image.is_ok_and(|image| image.ends_with("/disk.img\n"))
        };
        let mut tops = pids().into_iter().filter_map(|pid| File::open(format!("/proc/{pid}/root{path}")).ok());
        let top = tops.find(is_disk).expect("a container has the disk");
        // SAFETY: the kernel reads one number of 32 bits.
        unsafe { ioctl(top, Setter::<SHUT_DOWN, _>::new(WITHOUT_FLUSH)) }.expect("the file system stops");
        self.dev("kill", &[node]);
    }

    pub fn await_standby(&self, name: &str, member: &str) {
        let is_it = |it: &Value| it["container"] == member && it["standby"] == true;
        until_so(&format!("{member} could take {name} over"), || {
            self.disk(name)["members"].as_array().is_some_and(|members| members.iter().any(is_it))
        });
    }
}
