//! The verdict from outside. Containers run `records.c`, which acknowledges each record after its fsync. The lab notes
//! these acknowledgements, and at the end looks for each in the image, on the server.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::UdpSocket;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use super::network::{Network, OUTSIDE};
use super::vm::Vm;
use super::{PATIENCE, shell, within};

const PORT: u16 = 9999;

/// One acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    pub number: u64,
    pub epoch: u64,
    pub at: Instant,
}

/// Keyed by the name that a writer was given, in the order of arrival.
type Acks = Mutex<BTreeMap<String, Vec<Ack>>>;

pub struct Records(Arc<Acks>);

/// Makes a template of busybox whose init runs `records` on /data, under the host's name.
pub fn make_template(folder: &Path, busybox: &Path) {
    fs::create_dir_all(folder).expect("a folder");
    let script = r#"mkdir bin etc sbin shared tmp
        cp "$1" bin/; ln -s busybox bin/sh; ln -s ../bin/busybox sbin/init
        cc -O1 -static -x c -o bin/records - <<<"$2"
        cc -O1 -static -x c -o bin/memory - <<<"$3"
        cc -O1 -static -x c -o bin/loads - <<<"$4"
        echo '::once:/bin/records $(/bin/busybox hostname) /data' >etc/inittab"#;
    let [records, memory, loads] = [include_str!("records.c"), include_str!("memory.c"), include_str!("loads.c")];
    shell(folder, script, &[busybox.as_os_str(), records.as_ref(), memory.as_ref(), loads.as_ref()]);
}

impl Records {
    pub fn listen() -> Records {
        let socket = UdpSocket::bind((Network::Heartbeats.address(OUTSIDE), PORT)).expect("the port is free");
        socket.set_read_timeout(Some(Duration::from_secs(1))).expect("a time limit");
        let records = Records(Arc::default());
        let acks = Arc::downgrade(&records.0);
        std::thread::spawn(move || note_all(&socket, &acks));
        records
    }

    pub fn acks(&self, writer: &str) -> Vec<Ack> {
        self.0.lock().expect("nobody panics with it").get(writer).cloned().unwrap_or_default()
    }

    /// Waits for the first acknowledgement of `writer` for which `holds` is true.
    #[track_caller]
    pub fn first(&self, writer: &str, holds: impl Fn(&Ack) -> bool) -> Ack {
        within(PATIENCE, &format!("{writer} acknowledges a record"), || self.acks(writer).into_iter().find(&holds))
    }

    /// Waits until `writer` acknowledges `count` more records, and returns the last.
    #[track_caller]
    pub fn more(&self, writer: &str, count: usize) -> Ack {
        let place = self.acks(writer).len() + count - 1;
        within(PATIENCE, &format!("{writer} acknowledges {count} more records"), || {
            self.acks(writer).get(place).copied()
        })
    }

    /// Judges a writer that still runs. It goes on after the last record that it finds, so a loss repeats a number.
    pub fn disorder(&self, writer: &str) -> Option<String> {
        disorder(&self.acks(writer)).map(|fault| format!("{writer}: {fault}"))
    }

    /// Returns what is wrong with the records of `writer`, which lie in `folder` of an image that nobody has mounted.
    pub fn faults(&self, writer: &str, server: &Vm, image: &str, folder: &str) -> Vec<String> {
        let output = server.run(&format!(
            "cp --sparse=always {image} /srv/judged; cd /srv
            e2fsck -p -E journal_only judged >/dev/null 2>&1 || true
            e2fsck -fn judged >checked 2>&1 || sed 's/^/e2fsck: /' checked
            debugfs -R 'cat {folder}/records' judged 2>/dev/null; echo
            debugfs -R 'ls -p {folder}/' judged 2>/dev/null"
        ));
        judge(&self.acks(writer), &output)
    }
}

fn note_all(socket: &UdpSocket, acks: &Weak<Acks>) {
    let mut packet = [0; 128];
    while let Some(acks) = acks.upgrade() {
        let Ok(length) = socket.recv(&mut packet) else { continue };
        let text = String::from_utf8_lossy(&packet[..length]);
        if let Some((writer, numbers)) = text.split_once(' ')
            && let Some((number, epoch)) = record(numbers)
        {
            let ack = Ack { number, epoch, at: Instant::now() };
            acks.lock().expect("nobody panics with it").entry(writer.to_owned()).or_default().push(ack);
        }
    }
}

/// Parses the number and the epoch of a record.
fn record(line: &str) -> Option<(u64, u64)> {
    let (number, epoch) = line.split_once(' ')?;
    Some((number.parse().ok()?, epoch.trim().parse().ok()?))
}

/// Compares acknowledgements with the lines of e2fsck, the records and the listed files in `output`.
fn judge(acks: &[Ack], output: &str) -> Vec<String> {
    let stored: BTreeSet<(u64, u64)> = output.lines().filter_map(record).collect();
    let files: BTreeSet<&str> = output.lines().filter_map(|line| line.split('/').nth(5)).collect();
    let is_lost = |ack: &&Ack| {
        !stored.contains(&(ack.number, ack.epoch)) || !files.contains(format!("file-{}", ack.number).as_str())
    };
    let lost: Vec<u64> = acks.iter().filter(is_lost).map(|ack| ack.number).collect();
    let mut faults: Vec<String> =
        output.lines().filter(|line| line.starts_with("e2fsck: ")).take(10).map(str::to_owned).collect();
    if let Some(first) = lost.first() {
        faults.push(format!("{} of {} acknowledged records are lost, the first is {first}", lost.len(), acks.len()));
    }
    if acks.is_empty() {
        faults.push("no record was acknowledged".to_owned());
    }
    faults.extend(disorder(acks));
    faults
}

fn disorder(acks: &[Ack]) -> Option<String> {
    let pair = acks.windows(2).find(|pair| pair[1].number <= pair[0].number)?;
    Some(format!("record {} was acknowledged after record {}", pair[1].number, pair[0].number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_counts_only_with_its_epoch_and_its_file() {
        let acks = [(0, 1), (1, 2)].map(|(number, epoch)| Ack { number, epoch, at: Instant::now() });
        let whole = "0   1  \n1   2  \n/12/100644/0/0/file-0/0/\n/13/100644/0/0/file-1/0/\n";
        assert_eq!(judge(&acks, whole), [""; 0]);
        for damaged in [whole.replace("1   2", "1   1"), whole.replace("file-1", "other")] {
            assert_eq!(judge(&acks, &damaged), ["1 of 2 acknowledged records are lost, the first is 1"]);
        }
        assert_eq!(judge(&acks, &format!("e2fsck: bad inode\n{whole}")), ["e2fsck: bad inode"]);
        assert_eq!(judge(&[acks[1], acks[0]], whole), ["record 0 was acknowledged after record 1"]);
        assert_eq!(judge(&[], whole), ["no record was acknowledged"]);
    }
}
