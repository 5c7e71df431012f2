//! The packet path of balanced services: `director` receives an address and passes its packets to members, and `member`
//! makes a container answer at it. `rules` writes the nftables rules of both, and `sockets` reads a member's sockets.
//! Each director and each member is driven by a thread of its own, which stays in its network namespace.
//! See docs/internals/design/services.md.

pub mod director;
pub mod member;
mod rules;
mod sockets;

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};

use super::forwards;
use crate::host::command;

/// Time limit of `nft`. It needs some tens of milliseconds for a whole table.
const NFT_WITHIN: Duration = Duration::from_secs(10);
/// Oldest nftables that is known to load all rules. 1.0.2 refuses raw fields in the key of a hash.
const NFT_OLDEST: [u32; 3] = [1, 0, 6];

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
    let ended = command::output(child, NFT_WITHIN).context("wait for nft")?;
    if !ended.status.success() {
        bail!(explain(&String::from_utf8_lossy(&ended.stderr), version().as_deref().unwrap_or_default()));
    }
    given.transpose().context("write to nft")?;
    Ok(ended.stdout)
}

/// Returns the output of `nft --version`.
fn version() -> Option<String> {
    let mut command = Command::new(forwards::program().ok()?);
    let child = command.arg("--version").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    String::from_utf8(command::output(child.ok()?, NFT_WITHIN).ok()?.stdout).ok()
}

/// Returns the fault for a `complaint` of `nft`. An old version is refused only here, because it loads some services.
fn explain(complaint: &str, version: &str) -> String {
    let lines: Vec<String> = complaint.lines().take(2).map(|line| line.trim().chars().take(200).collect()).collect();
    let (lines, version) = (lines.join(": "), version.split([' ', '\n']).find_map(|word| word.strip_prefix('v')));
    let is_old = |version: &&str| version.split('.').map_while(|part| part.parse::<u32>().ok()).lt(NFT_OLDEST);
    if let Some(old) = version.filter(is_old) {
        let oldest = NFT_OLDEST.map(|part| part.to_string()).join(".");
        format!("this node has nftables {old}, and services need {oldest} or later; upgrade it: {lines}")
    } else if ["No such file or directory", "not supported"].iter().any(|words| lines.contains(words)) {
        format!("nft failed, perhaps because a kernel module is missing: {lines}")
    } else {
        format!("nft failed: {lines}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_of_nft_is_blamed_on_a_module_only_if_the_kernel_has_refused() {
        let concat = "Error: can not use variable sized data types (integer) in concat expressions";
        assert_eq!(
            explain(concat, "nftables v1.0.2 (Lester Gooch)\n"),
            format!("this node has nftables 1.0.2, and services need 1.0.6 or later; upgrade it: {concat}")
        );
        for version in ["nftables v1.0.6 (Lester Gooch #5)\n", "nftables v1.0.10\n", "nftables v1.1.3 (x)", ""] {
            assert_eq!(explain(concat, version), format!("nft failed: {concat}"));
            let refused = explain("Error: Could not process rule: No such file or directory", version);
            assert!(refused.contains("kernel module"), "{refused}");
        }
    }
}
