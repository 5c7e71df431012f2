//! `dev env`: prints the environment variables that point a shell at the practice cluster.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use serde_json::json;

use super::playground::Playground;
use crate::errors::CliError;
use crate::output::{self, Format, shell_word};

pub fn run(format: Format, playground: &Playground) -> Result<()> {
    if !playground.is_up() {
        let text = format!("the practice cluster in {} is not running", playground.dir.display());
        bail!(CliError::missing(
            text,
            "`quoratectl dev power-on` starts a killed machine; `quoratectl dev up` replaces the cluster"
        ));
    }
    let variables = variables(playground);
    let namespace = playground.net.map(|net| net.path());
    output::answer(
        format,
        || json!({ "environment": variables, "networkNamespace": namespace }),
        || exports(&variables),
    );
    if let Some(path) = namespace.filter(|_| !format.is_for_programs()) {
        eprintln!("note: this cluster has its own network; `nsenter --net={path}` opens a shell that reaches it");
    }
    Ok(())
}

/// Returns the command that sets the variables in a shell.
pub fn eval_line(playground: &Playground) -> String {
    let implied = std::env::var_os("QUORATE_DEV_DIR").map_or_else(super::default_dir, Into::into);
    let option = match implied == playground.dir {
        true => String::new(),
        false => format!(" --dir {}", shell_word(&playground.dir.to_string_lossy())),
    };
    format!("eval \"$(quoratectl dev env{option})\"")
}

fn variables(playground: &Playground) -> BTreeMap<&'static str, String> {
    BTreeMap::from([
        ("QUORATE_DEV_DIR", playground.dir.display().to_string()),
        ("QUORATE_SERVERS", playground.apis().join(",")),
        // An empty token counts as none, and replaces one that the shell has for another cluster.
        ("QUORATE_TOKEN", playground.token.clone().unwrap_or_default()),
    ])
}

fn exports(variables: &BTreeMap<&str, String>) -> String {
    variables.iter().map(|(name, value)| format!("export {name}={}\n", shell_word(value))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_each_value_back() {
        for value in ["", "127.0.0.1:1,127.0.0.1:2", "/tmp/it's $HOME; \"a\" \\ *"] {
            let script = exports(&[("VALUE", value.to_owned())].into()) + "printenv VALUE";
            let shell = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&shell.stdout), format!("{value}\n"));
        }
    }
}
