//! Mounts a volume that has a file system of its own (`quorate-agent attach`). The program runs in the starter's mount
//! namespace, and the mount exists only there.

use std::path::PathBuf;

use cluster::VolumeAccess;
use rustix::fs::CWD;
use rustix::mount::{MountAttrFlags, MoveMountFlags, move_mount};
use serde::{Deserialize, Serialize};

use super::{DATA, UPPER, WORK};
use crate::host::error::Step as _;
use crate::host::files::make_folder;
use crate::host::progress::Progress;
use crate::storage::block::image::Image;
use crate::storage::block::{self, Access, Source, ext4};
use crate::storage::error::Result;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AttachPlan {
    pub image: Image,
    /// An agent of 0.6.0 runs this program until it is restarted, and sends none.
    #[serde(default)]
    pub access: VolumeAccess,
    pub target: PathBuf,
    /// The file for [`Watched`](block::watch::Watched).
    pub watched: PathBuf,
    pub progress: Progress,
}

pub fn run(plan: &AttachPlan) -> Result<()> {
    let AttachPlan { image, access, target, watched, progress } = plan;
    make_folder(target, 0o700).step(format_args!("create {}", target.display()))?;
    let (source, attributes) = (&Source::Image(image.clone()), MountAttrFlags::empty());
    let tree = block::mount(&block::Order {
        source,
        access: Access::from(*access),
        attributes,
        hold: None,
        watched,
        progress,
    })?;
    for folder in [DATA, UPPER, WORK] {
        make_folder(&ext4::top_of(&tree).join(folder), 0o755)
            .step(format_args!("create {folder} in {}", image.file.display()))?;
    }
    block::repair::hand_over_orphans(&ext4::top_of(&tree), &ext4::top_of(&tree).join(DATA));
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    Ok(move_mount(&tree, "", CWD, target, flags).step(format_args!("mount {}", target.display()))?)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs::{self, File};
    use std::path::Path;
    use std::sync::mpsc::channel;
    use std::time::{Duration, Instant};

    use rustix::mount::{MountPropagationFlags, mount_change};
    use rustix::thread::{UnshareFlags, unshare_unsafe};

    use super::*;
    use crate::storage::block::image::{self, WRITTEN_WITHIN, await_unused, possible, real};
    use crate::storage::block::{loop_device, watch};
    use crate::storage::contract::{storages_in, unmount_when_idle, with_own_mounts};

    /// A volume, and the folder to mount its image at. The thread has its own mount namespace.
    struct Fixture {
        folder: tempfile::TempDir,
        protected: bool,
    }

    fn plan(image: Image, target: PathBuf) -> AttachPlan {
        let (watched, progress) = (image.claimed.join(watch::WATCHED), Progress::of_area(&image.claimed, "c1-1"));
        AttachPlan { image, access: VolumeAccess::Create, target, watched, progress }
    }

    impl Fixture {
        fn plan(&self, name: &str, bytes: u64) -> AttachPlan {
            let folder = self.folder.path().join(name);
            fs::create_dir_all(&folder).expect("folder");
            let image = Image { protected: self.protected, ..Image::plain(folder.join("area.img"), bytes) };
            plan(image, self.folder.path().join("mounted"))
        }

        fn file(&self) -> PathBuf {
            self.folder.path().join("mounted/data/file")
        }

        fn unmount(&self) {
            unmount_when_idle(&self.folder.path().join("mounted"));
        }

        fn blocks(&self) -> u64 {
            rustix::fs::statvfs(self.folder.path().join("mounted")).expect("mounted").f_blocks
        }
    }

    fn apart(test: fn(Fixture)) {
        apart_with(false, test);
    }

    fn apart_with(protected: bool, test: fn(Fixture)) {
        with_own_mounts(move || test(Fixture { folder: tempfile::tempdir().expect("temporary folder"), protected }));
    }

    #[test]
    fn image_keeps_its_files_grows_and_is_released_when_unmounted() {
        apart(|fixture| {
            let small = fixture.plan("area", 64 << 20);
            run(&small).expect("made and mounted");
            fs::write(fixture.file(), "kept").expect("write");
            let (blocks, image) = (fixture.blocks(), real(&small.image.file).expect("a path"));
            assert!(await_unused(&image, Duration::from_millis(20)).is_err(), "it is mounted");
            fixture.unmount();
            await_unused(&image, WRITTEN_WITHIN).expect("let go of");
            run(&fixture.plan("area", 96 << 20)).expect("mounted");
            assert!(fixture.blocks() > blocks + 7_000, "less than a block group is added too");
            fixture.unmount();
            // First larger, then smaller, which changes nothing.
            for bytes in [512 << 20, 64 << 20] {
                run(&fixture.plan("area", bytes)).expect("mounted");
                assert_eq!(fs::read_to_string(fixture.file()).expect("read"), "kept");
                assert!(fixture.blocks() > 7 * blocks, "{} after {blocks}", fixture.blocks());
                fixture.unmount();
            }
        });
    }

    #[test]
    fn file_system_with_an_error_is_noticed_and_repaired_at_the_next_mount() {
        apart(|fixture| {
            let plan = fixture.plan("area", 64 << 20);
            run(&plan).expect("made and mounted");
            assert_eq!(watch::fault(&plan.watched), None);
            let device = device_of(&plan);
            let trigger = Path::new("/sys/fs/ext4").join(device.file_name().expect("a name")).join("trigger_fs_error");
            fs::write(trigger, "a test").expect("an error");
            assert!(watch::fault(&plan.watched).is_some_and(|fault| fault.contains("has failed")));
            fixture.unmount();
            run(&plan).expect("repaired and mounted");
            assert_eq!(watch::fault(&plan.watched), None);
            let findings = crate::host::progress::findings(&plan.image.claimed);
            assert_eq!(findings.values().map(|it| &*it.repaired).collect::<Vec<_>>(), ["its file system"]);
            fixture.unmount();
        });
    }

    fn device_of(plan: &AttachPlan) -> PathBuf {
        loop_device::holder_of(&real(&plan.image.file).expect("a path")).expect("a look").expect("mounted")
    }

    #[test]
    fn synced_files_outlast_starts_on_a_full_storage() {
        apart(|fixture| {
            let share = fixture.folder.path().join("share");
            fs::create_dir(&share).expect("folder");
            rustix::mount::mount("tmpfs", &share, "tmpfs", rustix::mount::MountFlags::empty(), c"size=48m")
                .expect("a small storage");
            let plan = fixture.plan("share", 64 << 20);
            run(&plan).expect("made and mounted");
            let boxes = ["one", "two", "three"].map(|name| fixture.file().with_file_name(name));
            for folder in &boxes {
                fs::write(folder.with_extension("mail"), "kept").expect("write");
            }
            rustix::fs::syncfs(File::open(&plan.target).expect("its top")).expect("sync");
            // The journal has its blocks, as after some use.
            let allocate = rustix::fs::FallocateFlags::empty();
            let image = File::options().write(true).open(&plan.image.file).expect("the image");
            let journal =
                std::process::Command::new("debugfs").args(["-R", "blocks <8>"]).arg(&plan.image.file).output();
            for block in String::from_utf8(journal.expect("debugfs runs").stdout).expect("text").split_whitespace() {
                rustix::fs::fallocate(&image, allocate, block.parse::<u64>().expect("a block") * 4096, 4096)
                    .expect("room");
            }
            drop(image);
            fs::write(share.join("ballast"), vec![1; 48 << 20]).expect_err("it fills the storage");
            for folder in &boxes {
                fs::create_dir(folder).expect("only the journal is written");
                fs::rename(folder.with_extension("mail"), folder.join("mail")).expect("rename");
                File::open(folder).and_then(|folder| folder.sync_all()).expect("sync");
            }
            let errors = Path::new("/sys/fs/ext4").join(device_of(&plan).file_name().expect("a name"));
            fs::write(errors.join("trigger_fs_error"), "a test").expect("an error");
            fixture.unmount();

            for access in [VolumeAccess::Open, VolumeAccess::Repair, VolumeAccess::Open] {
                let refused = run(&AttachPlan { access, ..plan.clone() }).expect_err("no repair runs");
                assert!(crate::chain(&refused).contains("takes no writes"), "{refused:?}");
            }
            fs::remove_file(share.join("ballast")).expect("room");
            run(&plan).expect("repaired and mounted");
            for folder in &boxes {
                assert_eq!(fs::read_to_string(folder.join("mail")).expect("read"), "kept");
            }
            fixture.unmount();
            await_unused(&real(&plan.image.file).expect("a path"), WRITTEN_WITHIN).expect("let go of");
            unmount_when_idle(&share);
        });
    }

    #[test]
    fn volume_that_does_not_mount_names_its_repair_which_keeps_the_files() {
        apart(|fixture| {
            let damages: [&[&str]; 3] =
                [&["ssv state 2", "unlink /data/other"], &["zap_block 1"], &["zap_block -o 1024 -l 1024 0"]];
            for (number, damage) in damages.into_iter().enumerate() {
                let plan = fixture.plan(&format!("area-{number}"), 256 << 20);
                run(&plan).expect("made and mounted");
                fs::write(fixture.file(), "kept").expect("write");
                fs::write(fixture.file().with_file_name("other"), "orphan").expect("write");
                fixture.unmount();
                await_unused(&real(&plan.image.file).expect("a path"), WRITTEN_WITHIN).expect("let go of");
                for request in damage {
                    let debugfs = std::process::Command::new("debugfs")
                        .args(["-w", "-R", request])
                        .arg(&plan.image.file)
                        .output();
                    assert!(debugfs.expect("debugfs runs").status.success());
                }
                let refused = run(&AttachPlan { access: VolumeAccess::Open, ..plan.clone() }).expect_err("damaged");
                assert!(crate::chain(&refused).contains("--repair"), "{damage:?}: {refused:?}");
                run(&AttachPlan { access: VolumeAccess::Repair, ..plan }).expect("repaired and mounted");
                assert_eq!(fs::read_to_string(fixture.file()).expect("read"), "kept");
                let orphans = fs::read_dir(fixture.file().with_file_name("lost+found")).into_iter().flatten();
                let orphans: Vec<_> =
                    orphans.flatten().map(|it| fs::read_to_string(it.path()).expect("read")).collect();
                assert_eq!(orphans == ["orphan"], number == 0, "{orphans:?}");
                fixture.unmount();
            }
        });
    }

    /// An agent that ends while it starts a container leaves the image mounted in the starter's namespace. The next agent finds no
    /// container.
    #[test]
    fn area_without_a_container_is_unmounted_where_its_starter_has_it_mounted() {
        if let Err(reason) = possible() {
            return crate::not_run::not_run("", &reason.to_string());
        }
        let leaves = ["c1-1", "c2-2"];
        let folder = tempfile::tempdir().expect("temporary folder");
        let image = |leaf| folder.path().canonicalize().expect("there").join(leaf).join("area.img");
        let (mounted, is_mounted) = channel();
        let (over, is_over) = channel::<()>();
        std::thread::scope(|scope| {
            let (folder, image) = (&folder, &image);
            scope.spawn(move || {
                // SAFETY: no other thread shares what this one leaves.
                unsafe { unshare_unsafe(UnshareFlags::NEWNS) }.expect("a mount namespace");
                mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)
                    .expect("as starters do");
                for leaf in leaves {
                    fs::create_dir_all(folder.path().join(leaf)).expect("folder");
                    let target = folder.path().join("bundles").join(leaf).join("image");
                    run(&plan(Image::plain(image(leaf), 64 << 20), target)).expect("mounted");
                }
                mounted.send(()).expect("somebody waits");
                let _ = is_over.recv();
            });
            is_mounted.recv().expect("they are mounted");
            for leaf in leaves {
                image::note_holder(folder.path(), leaf, &Image::plain(image(leaf), 0)).expect("a link");
            }
            storages_in(folder.path()).sweep(&BTreeSet::from(["c2-2".to_owned()])).expect("swept");
            let held = leaves.map(|leaf| loop_device::holder_of(&image(leaf)).expect("a look").is_some());
            assert_eq!(held, [false, true]);
            drop(over);
        });
    }

    /// Mounts a copy of an image as it was when its machine died. Returns the time from the first mount to the second.
    fn taken_over(fixture: &Fixture) -> Duration {
        let (one, other) = (fixture.plan("one", 64 << 20), fixture.plan("other", 64 << 20));
        run(&one).expect("made and mounted");
        fs::write(fixture.file(), "kept").expect("write");
        File::open(fixture.file()).and_then(|file| file.sync_all()).expect("sync");
        fs::copy(&one.image.file, &other.image.file).expect("copy");
        fixture.unmount();
        let began = Instant::now();
        run(&other).expect("mounted");
        assert_eq!(fs::read_to_string(fixture.file()).expect("read"), "kept");
        fixture.unmount();
        began.elapsed()
    }

    #[test]
    fn image_of_a_dead_machine_is_mounted_after_a_time_without_writes() {
        apart(|fixture| assert!(taken_over(&fixture) >= Duration::from_secs(2), "it was never closed"));
    }

    /// The file system itself waits to see whether another node writes to it.
    #[test]
    #[ignore = "tests/group processes-long"]
    fn image_with_mmp_is_taken_over_after_a_longer_wait() {
        apart_with(true, |fixture| {
            let took = taken_over(&fixture);
            println!("an area with mmp was taken over after {took:?}");
            assert!(took >= Duration::from_secs(10) && took <= Duration::from_secs(60), "{took:?}");
        });
    }
}
