//! Lists the files of the web UI, so that `quorated` embeds them as they are.

use std::path::PathBuf;

/// Licences are embedded too, because they must accompany every copy of the vendored code.
const EXTENSIONS: [&str; 6] = [".html", ".css", ".js", ".mjs", ".svg", ".LICENSE"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=page");
    let mut names = Vec::new();
    for directory in ["", "vendor/"] {
        for entry in std::fs::read_dir(format!("page/{directory}"))? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            // Editors leave hidden files and backups beside those that they edit.
            if !name.starts_with('.') && EXTENSIONS.iter().any(|it| name.ends_with(it)) {
                names.push(format!("{directory}{name}"));
            }
        }
    }
    names.sort_unstable();
    let row =
        |name| format!("({name:?}, include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/page/\", {name:?}))),");
    let rows: String = names.iter().map(row).collect();
    std::fs::write(PathBuf::from(std::env::var("OUT_DIR")?).join("page_files.inc"), format!("&[{rows}]"))?;
    Ok(())
}
