//! Lists the files of the web page, so that `quorated` embeds them as they are.

use std::path::PathBuf;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=page");
    let mut names = Vec::new();
    for entry in std::fs::read_dir("page")? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    // Editors leave hidden files and backups beside those that they edit.
    names.retain(|name| !name.starts_with('.') && [".html", ".css", ".js", ".svg"].iter().any(|it| name.ends_with(it)));
    names.sort_unstable();
    let row =
        |name| format!("({name:?}, include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/page/\", {name:?}))),");
    let rows: String = names.iter().map(row).collect();
    std::fs::write(PathBuf::from(std::env::var("OUT_DIR")?).join("page_files.inc"), format!("&[{rows}]"))?;
    Ok(())
}
