//! Finds the programs that the agent runs.

use std::path::{Path, PathBuf};

/// The folder of the programs of a rescue. It lies in memory, so it needs no room on the volume and leaves no trace.
pub const RESCUE_FOLDER: &str = "/dev/rescue";

/// Finds a program in the agent's `PATH` or in the usual folders for administrators.
pub fn find(name: &str) -> Option<PathBuf> {
    find_in(name, &search_path())
}

pub fn search_path() -> String {
    std::env::var("PATH").unwrap_or_default()
}

pub fn find_in(name: &str, path: &str) -> Option<PathBuf> {
    // These folders are often missing from a user's path, and runc is in one of them.
    let folders = path.split(':').chain(["/usr/local/sbin", "/usr/sbin", "/sbin", "/usr/bin"]);
    let mut candidates = folders.filter(|folder| folder.starts_with('/')).map(|folder| Path::new(folder).join(name));
    candidates.find(|program| program.is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_is_found_in_the_absolute_folders_of_a_path() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let path = format!("relative:{}", folder.path().display());
        assert_eq!(find_in("no-such-runtime", &path), None);
        std::fs::write(folder.path().join("no-such-runtime"), "").expect("a file");
        assert_eq!(find_in("no-such-runtime", &path), Some(folder.path().join("no-such-runtime")));
    }
}
