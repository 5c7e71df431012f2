//! Asks whether a hypervisor may pause this machine, before it becomes a node.

use std::io::{self, IsTerminal as _};

use anyhow::{Context, Result};
use clap::Args;

#[derive(Args, Clone)]
pub struct NeverPaused {
    /// Confirm that no hypervisor ever pauses this machine; otherwise the containers of a virtual machine fail
    /// over only after a power switch or a person has confirmed that it is off [default: ask on a virtual machine]
    #[arg(
        long,
        env = "QUORATE_NEVER_PAUSED",
        value_name = "yes|no",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "yes",
        value_parser = clap::builder::BoolishValueParser::new(),
        hide_possible_values = true,
        hide_env = true
    )]
    pub never_paused: Option<bool>,
}

impl NeverPaused {
    /// Asks the person at the terminal, unless the option has answered or the machine is physical.
    pub fn ask(&mut self, node: &str) -> Result<()> {
        let hypervisor = guard::hypervisor::name();
        if self.never_paused.is_some() || hypervisor.is_empty() {
            return Ok(());
        }
        if io::stdin().is_terminal() && io::stderr().is_terminal() {
            eprintln!(
                "This is a virtual machine of {hypervisor}. If it is paused or suspended, also for a snapshot or a backup, \
                 its containers start on other nodes, and run twice when it continues."
            );
            self.never_paused = read_answer("Do you confirm that it is never paused? [yes/no] ")?;
        }
        if self.never_paused != Some(true) {
            eprintln!(
                "note: the containers of this virtual machine will fail over only after a power switch or a person has \
                 confirmed that it is off; if it is never paused, run `quoratectl node confirm-never-paused {node}`"
            );
        }
        Ok(())
    }
}

/// Returns `None` at the end of the input.
fn read_answer(question: &str) -> Result<Option<bool>> {
    loop {
        eprint!("{question}");
        let mut line = String::new();
        if io::stdin().read_line(&mut line).context("read the answer")? == 0 {
            return Ok(None);
        }
        match line.trim().to_lowercase().as_str() {
            "y" | "yes" => return Ok(Some(true)),
            "n" | "no" => return Ok(Some(false)),
            _ => {}
        }
    }
}
