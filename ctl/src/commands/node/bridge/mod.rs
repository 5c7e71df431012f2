//! `node bridge`: puts this machine's network card into a bridge, or prints how. It needs no cluster. Only `machine`
//! reads the machine, and only `apply` changes it.

mod apply;
mod by_hand;
mod card;
mod ifupdown;
mod machine;
mod netplan;
mod plan;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use clap::Args;
use serde_json::json;

use crate::errors::CliError;
use crate::output::{self, Format};
use card::Card;
use plan::BridgePlan;

#[derive(Args)]
#[command(after_help = "Run this as root on the machine itself. A second run changes nothing and succeeds.")]
pub struct Bridge {
    /// Network interface to put into the bridge [default: that of the default route, or the only one with an address]
    #[arg(long, value_name = "INTERFACE", value_parser = interface_name)]
    card: Option<String>,
    /// Name of the bridge; use the same on all nodes
    #[arg(long, default_value = "br0", value_parser = bridge_name)]
    name: String,
    /// Make the change, and roll it back if the machine is cut off; for a physical interface under ifupdown or netplan
    #[arg(long)]
    apply: bool,
    /// Make the change in this process, and write an error to this file instead of failing
    #[arg(long, value_name = "FILE", hide = true, requires = "apply")]
    report_to: Option<PathBuf>,
}

/// Accepts the names that need no quotes in any configuration.
fn interface_name(name: &str) -> Result<String, &'static str> {
    let is_plain = name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it));
    match is_plain && name.len() <= 15 && name.starts_with(|it: char| it.is_ascii_alphanumeric()) {
        true => Ok(name.to_owned()),
        false => Err("a name has up to 15 letters, digits, `-`, `_` or `.`, and begins with a letter or digit"),
    }
}

fn bridge_name(name: &str) -> Result<String, &'static str> {
    if name.contains('.') { Err("a name with a dot is taken for that of a VLAN") } else { interface_name(name) }
}

pub fn run(format: Format, asked: &Bridge) -> Result<()> {
    let outcome = print_or_apply(format, asked);
    if let (Err(error), Some(path)) = (&outcome, &asked.report_to) {
        // A service that fails and leaves a DHCP client running would stay in the list of failed units.
        eprintln!("{error:#}");
        return Ok(std::fs::write(path, format!("{error:#}"))?);
    }
    outcome
}

fn print_or_apply(format: Format, asked: &Bridge) -> Result<()> {
    if asked.apply && !rustix::process::geteuid().is_root() {
        bail!(CliError::refused("only root can change the network", "run it with sudo"));
    }
    let lock = asked.apply.then(apply::lock).transpose()?;
    let cards = machine::cards()?;
    let card = card::choose(&cards, asked.card.as_deref())?;
    let (name, bridge) = (&card.name, &asked.name);
    let answer = |bridge: &str, state: &str, plan: &BridgePlan, text: String| {
        let BridgePlan { files, commands, obstacles, trial: _ } = plan;
        let programs = || json!({ "bridge": bridge, "state": state, "files": files, "commands": commands, "obstacles": obstacles });
        output::answer(format, programs, || text);
        Ok(())
    };
    if let Some(existing) = existing_bridge(&cards, card, bridge)? {
        let text =
            format!("this machine has the bridge {existing} already; give `--bridge {existing}` to `network add`");
        return answer(existing, "exists", &BridgePlan::default(), text);
    }
    if Path::new(&format!("/sys/class/net/{name}/phy80211")).exists() {
        bail!(CliError::refused(
            format!("{name} is a Wi-Fi interface, which cannot be bridged"),
            "name a wired interface with --card"
        ));
    }
    let plan = machine::plan(&cards, card, bridge)?;
    if !asked.apply {
        return answer(bridge, "planned", &plan, shown(&plan));
    }
    if !plan.obstacles.is_empty() {
        let text = format!("the network was not changed: {}", plan.obstacles.join("; "));
        bail!(CliError::refused(text, "without --apply, this command prints the configuration"));
    }
    if machine::runs_containers() {
        let text = "this node runs containers, and would lose its lease while its network is down";
        bail!(CliError::refused(
            text,
            "run `quoratectl node drain` and `node maintain` first, and `node return` afterwards"
        ));
    }
    if asked.report_to.is_some() {
        apply::carry_out(&plan, card, bridge)?;
    } else {
        if !format.is_for_programs() {
            let limit = apply::SETTLE.as_secs();
            eprintln!("putting {name} into {bridge}; this rolls back unless the network answers within {limit} s");
        }
        drop(lock);
        apply::detached(name, bridge)?;
    }
    answer(bridge, "applied", &plan, applied(&plan, card, &apply::interface(bridge)?))
}

/// Returns the bridge that `card` is, or is a port of. Errs if there is none, and `bridge` cannot be made for it.
fn existing_bridge<'a>(cards: &'a [Card], card: &'a Card, bridge: &str) -> Result<Option<&'a str>, CliError> {
    let (name, another) = (&card.name, "name another interface with --card");
    let top = cards.iter().find(|it| Some(&it.name) == card.master.as_ref()).unwrap_or(card);
    if top.kind() == Some("bridge") {
        Ok(Some(&top.name))
    } else if top.name != *name {
        Err(CliError::refused(format!("{name} is a port of {}", top.name), another))
    } else if card.link_type != "ether" {
        Err(CliError::refused(format!("{name} is not an Ethernet interface"), another))
    } else if let Err(rule) = interface_name(name) {
        Err(CliError::refused(format!("the name of {name} cannot be used: {rule}"), another))
    } else if cards.iter().any(|it| it.name == bridge) {
        Err(CliError::refused(format!("{bridge} exists already, without {name}"), "choose another name with --name"))
    } else {
        Ok(None)
    }
}

fn shown(plan: &BridgePlan) -> String {
    let files = plan.files.iter().map(|file| format!("# {}\n{}\n\n", file.path.display(), file.text.trim_end()));
    let mut text = files.collect::<String>().replace("\r\n", "\n");
    text.extend(plan.commands.iter().map(|command| format!("{command}\n")));
    if plan.obstacles.is_empty() {
        return text + "# Nothing was changed. With --apply, this command makes the change.";
    }
    text += "# Nothing was changed, and --apply would refuse:\n";
    text.extend(plan.obstacles.iter().map(|obstacle| format!("# - {obstacle}\n")));
    text + "# To do it by hand, use the machine's console: a mistake cuts it off. New files take effect with a reboot."
}

fn applied(plan: &BridgePlan, card: &Card, bridge: &Card) -> String {
    let addresses: Vec<String> = bridge.addresses().map(ToString::to_string).collect();
    let mut text = format!("{} is in the bridge {}, which has {}\n", card.name, bridge.name, addresses.join(", "));
    let replaced = card.addresses().filter(|it| !bridge.has_address(it));
    text.extend(replaced.map(|it| format!("note: the automatic address {it} was replaced\n")));
    text.extend(plan.files.iter().map(|file| format!("wrote {}\n", file.path.display())));
    text + "the old configuration is in " + apply::BACKUPS
}
