//! The packet path of balanced services: `director` receives an address and passes its packets to members, and `member`
//! makes a container answer at it. `rules` writes the nftables rules of both, and `sockets` reads a member's sockets.
//! Each director and each member is driven by a thread of its own, which stays in its network namespace.
//! See docs/design/services.md.

pub mod director;
pub mod member;
mod rules;
mod sockets;

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};

use super::{bounded, forwards};

/// Time limit of `nft`. It needs some tens of milliseconds for a whole table.
const NFT_WITHIN: Duration = Duration::from_secs(10);

/// Runs `script` in the network namespace of this thread, all of it or nothing, and returns the output as JSON.
fn nft(script: &str) -> Result<Vec<u8>> {
    let mut command = Command::new(forwards::program().map_err(|missing| anyhow!(missing))?);
    // `nft --json` would read its input as JSON first, so lists are asked for as arguments.
    match script.starts_with("list ") {
        true => command.arg("--json").args(script.split(' ')).stdin(Stdio::null()),
        false => command.args(["--file", "-"]).stdin(Stdio::piped()),
    };
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().context("start nft")?;
    // If it closes its input early, its error output says why.
    let given = child.stdin.take().map(|mut input| input.write_all(script.as_bytes()));
    let ended = bounded::output(child, NFT_WITHIN).context("wait for nft")?;
    if !ended.status.success() {
        let complaint = String::from_utf8_lossy(&ended.stderr);
        let lines: Vec<String> =
            complaint.lines().take(2).map(|line| line.trim().chars().take(200).collect()).collect();
        bail!("nft failed, perhaps for want of a kernel module: {}", lines.join(": "));
    }
    given.transpose().context("write to nft")?;
    Ok(ended.stdout)
}
