//! One virtual machine with Debian's kernel. It is emulated unless this machine has KVM. Its disks keep what the
//! machine has sent to them, so a power cut loses its memory, and the cache of each [`FaultyDisk`].

use std::fs;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use rustix::process::{Pid, Signal, kill_process};

use super::booted::clock;
use super::disk::FaultyDisk;
use super::network::{self, Network};
use super::{PATIENCE, shell, within};
use crate::processes::{Programs, die_with_test};

/// Beginning of the last line of a script's output. Its exit code follows.
const EXIT: &str = "script: exit ";
const SHELL_PORT: u16 = 23;
/// Before version 8, qemu's `cmpxchg16b` can leave rubbish in the flags register. The slab allocator of Linux 6.5 and
/// later then ends in a double fault, about once in a few hours. Without that instruction it uses another way.
const EMULATED: &str = "-accel tcg -cpu qemu64,-cx16";
/// A machine that hangs in its boot, before any of our programs runs, is reset after this time.
const BOOTS_WITHIN: Duration = Duration::from_secs(60);

/// The files that all machines of a lab share.
pub struct Media {
    /// The folder of [`super::roots::machine`] or [`super::roots::server`].
    pub(super) root: PathBuf,
    /// The lab's folder, which has the disk that machines mount at /opt.
    pub(super) folder: PathBuf,
}

impl Media {
    /// Makes the disk with `programs` in /opt/programs, and with everything that is in `folder`/opt.
    pub fn new(root: PathBuf, folder: &Path, programs: &Programs) -> Media {
        let opt = folder.join("opt");
        add_programs(&opt.join("programs"), programs);
        fs::write(opt.join("boot.sh"), include_str!("boot.sh")).expect("a file");
        let packages = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/packages");
        let script = r#"cp -r "$1" opt/; mkfs.ext4 -q -O ^has_journal -d opt opt.disk 1G; rm -r opt"#;
        shell(folder, script, &[packages.as_os_str()]);
        Media { root, folder: folder.to_owned() }
    }
}

/// Copies the programs of a node to `folder`.
pub fn add_programs(folder: &Path, programs: &Programs) {
    fs::create_dir_all(folder).expect("a folder");
    for name in ["quorated", "quorate-agent", "quorate-guard", "quorate-console", "quoratectl"] {
        shell(folder, r#"strip -o "$1" "$2""#, &[name.as_ref(), programs.path(name).as_os_str()]);
    }
}

/// Returns the rate of the host's time stamp counter, which emulated machines read too. On x86, BogoMIPS are twice its MHz.
fn host_tsc_khz() -> Option<u64> {
    let info = fs::read_to_string("/proc/cpuinfo").ok()?;
    let (_, bogomips) = info.lines().find(|line| line.starts_with("bogomips"))?.split_once(':')?;
    bogomips.trim().parse().ok().map(|bogomips: f64| (bogomips * 500.0) as u64)
}

/// How the clocks of an emulated machine run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Clock {
    Real,
    /// They count instructions, so that slowness ends no lease. For a machine that talks to no other.
    Instructions,
}

pub struct Vm {
    /// Last part of each of its addresses, from 1 to 9.
    pub number: u8,
    arguments: Vec<String>,
    /// The socket of qemu's monitor.
    monitor: PathBuf,
    /// The library that gives qemu the common clock of booted machines.
    preload: Option<PathBuf>,
    qemu: Mutex<Option<Child>>,
    /// Each with its file system. The machine has them from /dev/vdd on.
    pub(super) faulty_disks: Vec<(&'static str, Arc<FaultyDisk>)>,
}

impl Vm {
    /// Makes the disks of a machine that is still off. The files in `srv` become its /srv.
    pub fn new(media: &Media, number: u8, memory_mib: u32, clock: Clock, srv: Option<&Path>) -> Vm {
        let folder = media.folder.display();
        let (disk, srv_disk) = (format!("{folder}/vm{number}.disk"), format!("{folder}/vm{number}-srv.disk"));
        shell(&media.root, r#"cp --sparse=always --reflink=auto disk "$1""#, &[disk.as_ref()]);
        let mut drives = vec![format!("{disk},cache=unsafe"), format!("{folder}/opt.disk,readonly=on")];
        if let Some(srv) = srv {
            shell(srv, r#"mkfs.ext4 -q -d . "$1" 16G"#, &[srv_disk.as_ref()]);
            drives.push(format!("{srv_disk},cache=unsafe"));
        }
        let mut vm = Vm::assemble(
            media,
            number,
            memory_mib,
            clock,
            &drives,
            &Network::ALL,
            "panic=-1 tsc=reliable quorate.throwaway",
        );
        vm.arguments.push("-no-reboot".to_owned());
        vm
    }

    /// Adds the disk of an array, as /dev/vdd.
    pub(super) fn with_array_disk(mut self, disk: &Path) -> Vm {
        let drive = format!("if=virtio,format=raw,cache=unsafe,discard=unmap,file={}", disk.display());
        self.arguments.extend(["-drive".to_owned(), drive]);
        self
    }

    /// Adds a disk with each of these file systems.
    pub(super) fn with_faulty_disks(mut self, file_systems: &[&'static str]) -> Vm {
        for name in file_systems {
            let disk = FaultyDisk::new(&self.monitor.with_extension(format!("{name}.disk")), name);
            self.arguments.extend(["-drive".to_owned(), disk.drive()]);
            self.faulty_disks.push((name, disk));
        }
        self
    }

    /// Returns a machine that can reboot, and has no network for storage. The caller makes its disks.
    pub(super) fn server(media: &Media, number: u8, disks: &[PathBuf]) -> Vm {
        let drives: Vec<_> =
            disks.iter().map(|disk| format!("{},cache=unsafe,discard=unmap", disk.display())).collect();
        // With the security module for BPF, the kernel would spend seconds of each boot on its type information.
        let (networks, words) = (
            [Network::Control, Network::Heartbeats],
            format!("nokaslr lsm=landlock,yama,apparmor {}", clock::KERNEL_OPTION),
        );
        let mut vm = Vm::assemble(media, number, 1536, Clock::Real, &drives, &networks, &words);
        vm.arguments.extend(["-device", "virtio-rng-pci"].map(str::to_owned));
        vm.preload = clock::library(&media.folder);
        vm
    }

    /// `words` are added to the kernel's command line.
    fn assemble(
        media: &Media,
        number: u8,
        memory_mib: u32,
        clock: Clock,
        drives: &[String],
        networks: &[Network],
        words: &str,
    ) -> Vm {
        let (root, folder) = (media.root.display(), media.folder.display());
        let monitor = media.folder.join(format!("vm{number}.monitor"));
        let processor = match (has_kvm(), clock) {
            (true, _) => "-accel kvm -cpu host -smp 2".to_owned(),
            (false, Clock::Real) => EMULATED.to_owned(),
            (false, Clock::Instructions) => format!("{EMULATED} -icount shift=0,sleep=on -rtc clock=vm"),
        };
        let fixed = format!("{processor} -m {memory_mib} -nodefaults -display none");
        let mut arguments: Vec<String> = fixed.split(' ').map(str::to_owned).collect();
        let mut add = |option: &str, value: String| arguments.extend([option.to_owned(), value]);
        add("-kernel", format!("{root}/vmlinuz"));
        add("-initrd", format!("{root}/initrd"));
        // With random addresses the emulator would translate every program again at each of its starts.
        let quick = "mitigations=off norandmaps cryptomgr.notests init_on_alloc=0 no_timer_check";
        // On a busy host the kernel mismeasures the counter, and its clock then runs several times too fast.
        let counter = host_tsc_khz().filter(|_| !has_kvm() && clock == Clock::Real);
        let counter = counter.map(|khz| format!("tsc_early_khz={khz}")).unwrap_or_default();
        add("-append", format!("console=ttyS0 loglevel=5 {quick} {counter} {words} number={number}"));
        add("-chardev", format!("file,id=console,append=on,path={folder}/vm{number}.console"));
        add("-serial", "chardev:console".to_owned());
        add("-monitor", format!("unix:{},server=on,wait=off", monitor.display()));
        for drive in drives {
            add("-drive", format!("if=virtio,format=raw,file={drive}"));
        }
        for network in networks {
            let (id, slot, tap) = (*network as u8, *network as u8 + 1, network.tap(number));
            add("-netdev", format!("tap,id=net{id},ifname={tap},script=no,downscript=no"));
            add(
                "-device",
                format!("virtio-net-pci,netdev=net{id},romfile=,addr=0x1{slot},mac=02:00:00:00:0{id}:0{number}"),
            );
        }
        network::connect(number);
        Vm { number, arguments, monitor, preload: None, qemu: Mutex::default(), faulty_disks: Vec::new() }
    }

    /// Switches the machine on, and returns at once.
    pub fn power_on(&self) {
        let mut qemu = Command::new("qemu-system-x86_64");
        qemu.args(&self.arguments).envs(self.preload.iter().map(|path| ("LD_PRELOAD", path))).stdin(Stdio::null());
        // The emulator spends a third of its time in one large hash table, for which this asks for huge pages.
        qemu.env("GLIBC_TUNABLES", "glibc.malloc.hugetlb=1");
        die_with_test(&mut qemu);
        let qemu = qemu.spawn().expect("qemu starts");
        if self.preload.is_some() {
            clock::watch(qemu.id());
        }
        assert!(self.qemu().replace(qemu).is_none(), "it was on already");
    }

    pub fn await_boot(&self) {
        self.await_shell();
        self.prepare();
    }

    /// Waits until the machine takes commands, and sets its clock.
    pub fn await_shell(&self) {
        let mut since = Instant::now();
        within(PATIENCE, &format!("machine {} boots", self.number), || {
            if since.elapsed() > BOOTS_WITHIN {
                eprintln!("machine {} has not booted, and is reset", self.number);
                self.power_off();
                self.power_on();
                since = Instant::now();
            }
            self.connect().ok()
        });
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("after 1970").as_secs();
        self.run(&format!("date -s @{now}"));
    }

    /// Prepares the kernel of a node as the packages do.
    pub fn prepare(&self) {
        self.run(
            "install -D /opt/packages/modules.conf /usr/lib/modules-load.d/quorate.conf
            install -D /opt/packages/sysctl.conf /usr/lib/sysctl.d/60-quorate.conf
            . <(sed -n '/^prepare_kernel()/,/^}/p' /opt/packages/services)
            prepare_kernel",
        );
    }

    pub fn power_off(&self) {
        if let Some(mut qemu) = self.qemu().take() {
            let _ = qemu.kill();
            let _ = qemu.wait();
        }
    }

    /// Returns false after a power cut, and once the machine has switched itself off.
    pub fn is_on(&self) -> bool {
        let mut qemu = self.qemu();
        qemu.take_if(|qemu| qemu.try_wait().expect("a child").is_some());
        qemu.is_some()
    }

    /// Pulls the cable of a network, so that the machine's card loses its carrier.
    pub fn unplug(&self, network: Network) {
        self.tell_qemu(&format!("set_link net{} off", network as u8));
    }

    pub fn plug(&self, network: Network) {
        self.tell_qemu(&format!("set_link net{} on", network as u8));
    }

    fn tell_qemu(&self, command: &str) {
        let mut monitor = UnixStream::connect(&self.monitor).expect("the machine is on");
        writeln!(monitor, "{command}\ninfo status").expect("qemu listens");
        let mut lines = BufReader::new(monitor).lines().map_while(Result::ok);
        assert!(lines.any(|line| line.starts_with("VM status")), "qemu has ended at `{command}`");
    }

    /// Stops the whole machine until [`Vm::resume`]. Its clocks go on.
    pub fn stall(&self) {
        self.signal(Signal::STOP);
    }

    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Pauses the machine as a hypervisor does, until [`Vm::unpause`]. Only its real-time clock goes on.
    pub fn pause(&self) {
        self.tell_qemu("stop");
    }

    pub fn unpause(&self) {
        self.tell_qemu("cont");
    }

    pub fn cut(&self, networks: &[Network]) {
        networks.iter().for_each(|network| network.cut(self.number));
    }

    pub fn heal(&self, networks: &[Network]) {
        networks.iter().for_each(|network| network.heal(self.number));
    }

    /// Runs a bash script as root and returns its output. Panics at its first command that fails.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        let mut output = String::new();
        let code = self.follow(script, Some(PATIENCE), |line| output.extend([line, "\n"]));
        assert!(matches!(code, Ok(0)), "machine {}: {script}\nended with {code:?}:\n{output}", self.number);
        output
    }

    /// Runs a bash script, passes on each line of its output, and returns its exit code. Errs after a silence of
    /// `patience`.
    pub fn follow(&self, script: &str, patience: Option<Duration>, mut take: impl FnMut(&str)) -> io::Result<i32> {
        let mut stream = self.connect()?;
        stream.set_read_timeout(patience)?;
        write!(stream, "(set -e\n{script}\n) </dev/null\necho \"{EXIT}$?\"; exit\n")?;
        for line in BufReader::new(stream).split(b'\n') {
            let line = String::from_utf8_lossy(&line?).into_owned();
            let Some((rest, code)) = line.rsplit_once(EXIT) else {
                take(&line);
                continue;
            };
            rest.lines().for_each(&mut take);
            return code.parse().map_err(io::Error::other);
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    }

    fn connect(&self) -> io::Result<TcpStream> {
        TcpStream::connect_timeout(&(Network::Control.address(self.number), SHELL_PORT).into(), Duration::from_secs(5))
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(self.qemu().as_ref().expect("it is on")), signal).expect("qemu lives");
    }

    fn qemu(&self) -> MutexGuard<'_, Option<Child>> {
        self.qemu.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Vm {
    fn drop(&mut self) {
        self.power_off();
    }
}

pub(super) fn has_kvm() -> bool {
    let flags = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let is_able = flags.split_whitespace().any(|flag| matches!(flag, "vmx" | "svm"));
    is_able && fs::File::options().write(true).open("/dev/kvm").is_ok()
}
