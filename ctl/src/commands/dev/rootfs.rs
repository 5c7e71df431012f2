//! Builds the root file system of the playground's template: this program and the libraries that it needs. Works with
//! OCI runtimes and without one.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// Returns the path of this program. It is the same in the template and on the machine, so that one command works with
/// every runtime.
pub fn program() -> Result<PathBuf> {
    std::env::current_exe().context("find this program")
}

/// Fills the folder `path` below the storage `shared`, and returns `path`.
pub fn lay_out(shared: &Path, path: &str) -> Result<String> {
    let root = shared.join(path);
    for folder in ["bin", "proc", "sys", "dev", "tmp", "etc", "data", "run"] {
        fs::create_dir_all(root.join(folder)).with_context(|| format!("create {}", root.join(folder).display()))?;
    }
    let own = program()?;
    for file in libraries(&own)?.iter().chain([&own]) {
        place(file, &root.join(file.trim_prefix("/")))?;
    }
    Ok(path.to_owned())
}

fn place(from: &Path, to: &Path) -> Result<()> {
    if let Some(folder) = to.parent() {
        fs::create_dir_all(folder)?;
    }
    fs::copy(from, to).with_context(|| format!("copy {} to {}", from.display(), to.display()))?;
    Ok(())
}

/// Returns the dynamic loader and the libraries that it would load for `program`, by asking the loader.
fn libraries(program: &Path) -> Result<Vec<PathBuf>> {
    let loaders = ["/lib64/ld-linux-x86-64.so.2", "/lib/ld-linux-aarch64.so.1"];
    let Some(loader) = loaders.iter().map(Path::new).find(|loader| loader.exists()) else {
        // With another C library the program is static, or the runtime check reports what is missing.
        return Ok(Vec::new());
    };
    let listed = Command::new(loader).arg("--list").arg(program).output().context("ask the dynamic loader")?;
    if !listed.status.success() {
        let said = String::from_utf8_lossy(&listed.stderr);
        ensure!(said.contains("not a dynamic executable") || said.contains("statically"), "dynamic loader: {said}");
        return Ok(Vec::new());
    }
    let text = String::from_utf8_lossy(&listed.stdout).into_owned();
    let path = |line: &str| {
        let found = line.split("=>").last().unwrap_or(line).split_whitespace().next()?;
        found.starts_with('/').then(|| PathBuf::from(found))
    };
    let mut all: Vec<PathBuf> = text.lines().filter_map(path).collect();
    all.push(loader.to_path_buf());
    all.sort();
    all.dedup();
    Ok(all)
}
