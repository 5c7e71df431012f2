//! Backups through a block snapshot, on the kinds mirror and rbd alike.

use tests::processes::number;

use super::*;

/// Writes each number to a shared disk and then to both ends of a large file. restic reads them in the opposite order.
const DATABASE: &str = "cd /data; until [ -e table ]; do sleep 1; done; n=1000000; while :; do n=$((n+1)); \
    echo $n 1<>/shared/log; echo $n 1<>table; echo $n | dd of=table bs=1M seek=39 conv=notrunc,fsync status=none; sleep 0.1; done";

pub fn busy_files_are_saved_as_of_one_moment(lab: &VmLab) {
    let node = lab.node("node-1");
    lab.ctl(&format!("disk add log --storage {OWN} --size 64MiB"));
    let run = format!(
        "container run busy --storage {OWN} --template records --disk 1GiB --possible-owner node-1 --stop-grace 1s --shared-disk log=/shared -- /bin/sh -c"
    );
    lab.try_words(&run.split(' ').chain([DATABASE]).collect::<Vec<_>>()).expect("it runs");
    lab.await_whole();
    lab.ctl("node cordon node-2");
    node.run("mkdir /var/repository");
    lab.try_ctl("backup target add near /var/repository").expect_err("only node-1 has the folder");
    let data = lab.data_of("busy");
    node.run(&format!("head -c 40M /dev/zero >{data}/new; mv {data}/new {data}/table"));
    for mib in [0, 160] {
        node.run(&format!("head -c {mib}M /dev/zero >>{data}/table"));
        let said = lab.ctl("backup now busy");
        println!("{} MiB: {said}", 40 + mib);
        assert!(!lab.ctl("cluster status").contains("crash-consistent"), "{said}");
    }
    let password = lab.ctl("backup target password near");
    let numbers = node.run(&format!(
        "RESTIC_PASSWORD={} restic -q -r /var/repository restore latest --host busy --sparse --target /var/restored; cd /var/restored
        head -n1 disks/log/log; head -n1 data/table; dd if=data/table bs=1M skip=39 count=1 status=none | head -n1",
        password.trim()
    ));
    let numbers: Vec<u64> = numbers.lines().filter_map(|line| line.parse().ok()).collect();
    assert!(
        matches!(numbers[..], [log, first, last] if last <= first && first <= log && log <= last + 1),
        "{numbers:?}"
    );

    // A snapshot that overflows fails its backup, and nothing else. The next backup does without one.
    node.run("fallocate -l $(($(df -B1 --output=avail /srv | tail -1) - $(df -B1 --output=size /srv | tail -1) / 50 - 90000000)) /srv/ballast");
    let failed = std::thread::scope(|scope| {
        let backup = scope.spawn(|| lab.try_ctl("backup now busy"));
        node.run(&format!(
            "until pkill -STOP -f '^[^ ]*restic .*--host busy'; do sleep 0.5; done
            dd if=/dev/zero of={data}/table bs=1M count=60 conv=notrunc,fsync; pkill -CONT restic || true"
        ));
        backup.join().expect("no panic")
    });
    assert_says(&failed.expect_err("it has overflowed"), "has changed more during the backup");
    lab.ctl("backup now busy");
    node.run("rm /srv/ballast; while dmsetup table | grep -q snapshot; do sleep 1; done");
    assert_eq!((number(&lab.container("busy")["restarts"]), lab.events("mirror-copy-failed").len()), (0, 0));
    lab.ctl("container stop busy --wait");
    assert!(!node.run("dmsetup ls").contains("quorate"));
    lab.ctl("node uncordon node-2");
}
