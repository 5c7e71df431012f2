//! Finds the programs under test, builds them if need be, and runs one to its end.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::thread::JoinHandle;

use super::until;

const PACKAGES: [&str; 4] = ["-p=controlplane", "-p=nodeagent", "-p=quorate-guard", "-p=quoratectl"];

/// The folder of today's programs, if nothing is to be built.
static GIVEN: OnceLock<Option<PathBuf>> = OnceLock::new();

fn given() -> Option<PathBuf> {
    GIVEN.get_or_init(named).clone()
}

fn named() -> Option<PathBuf> {
    std::env::var_os("QUORATE_BIN_DIR").map(PathBuf::from)
}

/// Returns Cargo as the user calls it. A Cargo that is started by its own path lets rustup choose the compiler for each
/// crate, and `dhcproto` names another toolchain.
fn cargo() -> Command {
    let mut cargo = Command::new("cargo");
    cargo.args(["build", "--quiet", "--bins"]).args(PACKAGES).current_dir(env!("CARGO_MANIFEST_DIR"));
    cargo
}

/// Where programs are taken from: today's build, or the folder of a released version.
#[derive(Clone, Debug, Default)]
pub struct Programs(Option<PathBuf>);

impl Programs {
    pub fn released(folder: impl Into<PathBuf>) -> Programs {
        Programs(Some(folder.into()))
    }

    /// Takes today's programs from beside this one, unless `QUORATE_BIN_DIR` names a folder. Call it before any is used.
    pub fn never_build() {
        GIVEN.get_or_init(|| named().or_else(|| Some(own_folder())));
    }

    /// Today's programs with optimization, from `QUORATE_BIN_DIR` or else built now. Emulated machines need them.
    pub fn optimized() -> Programs {
        let target = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target");
        let built = || {
            let mut build = cargo();
            build.args(["--release", "--target-dir"]).arg(&target);
            let out = build.env_remove("RUSTC_WORKSPACE_WRAPPER").output().expect("cargo runs");
            assert!(out.status.success(), "the programs were not built:\n{}", String::from_utf8_lossy(&out.stderr));
            target.join("release")
        };
        Programs(Some(given().unwrap_or_else(built)))
    }

    /// The path of the program of that name.
    #[track_caller]
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.as_ref().map_or_else(|| program(name), |folder| folder.join(name))
    }

    /// Runs a program that ends by itself; panics if it does not.
    #[track_caller]
    pub fn run(&self, name: &str, words: &[&str], environment: &[(&str, &str)]) -> Ended {
        let mut command = Command::new(self.path(name));
        command.args(words).envs(environment.iter().copied());
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
        // Read while it runs: a pipe holds no more than 64 KiB.
        let (out, err) = (heard(child.stdout.take()), heard(child.stderr.take()));
        let status = until(&format!("{name} {words:?} ends"), || child.try_wait().expect("a child"));
        let text = |heard: JoinHandle<Vec<u8>>| String::from_utf8_lossy(&heard.join().expect("it reads")).into_owned();
        Ended { code: status.code(), out: text(out), err: text(err) }
    }
}

/// Returns the path of a program: in the folder that `QUORATE_BIN_DIR` names, else beside this test, where it is built
/// if need be. Panics with cargo's message if the build fails.
pub fn program(name: &str) -> PathBuf {
    static FOLDER: OnceLock<PathBuf> = OnceLock::new();
    let folder = FOLDER.get_or_init(|| given().unwrap_or_else(build));
    let path = folder.join(name);
    assert!(path.is_file(), "there is no {}: run `cargo build`, or set QUORATE_BIN_DIR", path.display());
    path
}

fn own_folder() -> PathBuf {
    let own = std::env::current_exe().expect("this program has a path");
    own.parent().expect("a program lies in a folder").to_owned()
}

/// Returns …/target/<profile> for a test, which lies in its build/<crate>/<hash>/out.
pub fn profile_folder() -> PathBuf {
    own_folder().ancestors().nth(4).expect("a test lies below its profile's folder").to_owned()
}

/// Builds outdated programs, in the profile and target folder of this test.
fn build() -> PathBuf {
    let folder = own_folder();
    // `nemesis` lies beside the programs that it tests.
    if !folder.ends_with("out") {
        return folder;
    }
    let folder = profile_folder();
    let profile = folder.file_name().and_then(|name| name.to_str()).expect("a profile");
    let mut build = cargo();
    build.args(["--profile", if profile == "debug" { "dev" } else { profile }]).arg("--target-dir");
    build.arg(folder.parent().expect("a target folder"));
    let out = build.output().expect("cargo runs");
    assert!(out.status.success(), "the programs were not built:\n{}", String::from_utf8_lossy(&out.stderr));
    folder
}

/// How a program ended, and its output.
#[derive(Debug)]
pub struct Ended {
    /// `None` if a signal ended it.
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

fn heard(pipe: Option<impl Read + Send + 'static>) -> JoinHandle<Vec<u8>> {
    let mut pipe = pipe.expect("it is piped");
    std::thread::spawn(move || {
        let mut all = Vec::new();
        pipe.read_to_end(&mut all).expect("a pipe can be read");
        all
    })
}

/// Runs a program of today's build that ends by itself; panics if it does not.
#[track_caller]
pub fn run(name: &str, words: &[&str], environment: &[(&str, &str)]) -> Ended {
    Programs::default().run(name, words, environment)
}
