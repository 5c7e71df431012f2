//! The options of a container for its shared disks.

use anyhow::Result;
use proto::v1;

use crate::args;
use crate::errors::CliError;

/// The options of a container for its shared disks.
#[derive(clap::Args, Debug)]
pub struct Uses {
    /// Shared disk to be a member of, for example pg=/var/lib/postgresql; up to 4 times. Options: rank=1 to 100 (a free
    /// disk goes to the lowest; default 50), claim=asked (only on request from inside)
    #[arg(long, value_name = "NAME=PATH[,OPTION…]", value_parser = part)]
    shared_disk: Vec<v1::DiskUse>,
    /// Program to run inside after that disk is mounted, for example pg=/usr/local/sbin/pg-up; split at spaces, no shell
    #[arg(long, value_name = "NAME=COMMAND", value_parser = args::pair)]
    disk_up: Vec<(String, String)>,
    /// Program to run inside before that disk is unmounted, for example 'pg=systemctl stop postgresql'
    #[arg(long, value_name = "NAME=COMMAND", value_parser = args::pair)]
    disk_down: Vec<(String, String)>,
}

impl Uses {
    pub fn message(self) -> Result<Vec<v1::DiskUse>, CliError> {
        let (mut ups, mut downs) =
            (args::pairs("--disk-up", self.disk_up)?, args::pairs("--disk-down", self.disk_down)?);
        let words =
            |command: Option<String>| command.iter().flat_map(|it| it.split_whitespace()).map(str::to_owned).collect();
        let mut parts = self.shared_disk;
        for part in &mut parts {
            (part.up, part.down) = (words(ups.remove(&part.name)), words(downs.remove(&part.name)));
        }
        match ups.keys().chain(downs.keys()).next() {
            Some(disk) => Err(CliError::usage(format!("a program for disk {disk} needs --shared-disk {disk}=PATH"))),
            None => Ok(parts),
        }
    }
}

/// Parses a container's part in a disk: `pg=/var/lib/postgresql`, `pg=/srv,rank=1,claim=asked`.
fn part(text: &str) -> Result<v1::DiskUse, String> {
    let mut parts = text.split(',');
    let (name, path) =
        parts.next().and_then(|first| first.split_once('=')).ok_or("is not NAME=PATH, such as pg=/srv")?;
    let mut part = v1::DiskUse { name: name.to_owned(), path: path.to_owned(), ..v1::DiskUse::default() };
    for option in parts {
        match option.split_once('=') {
            Some(("rank", rank)) if let Ok(rank) = rank.parse() => part.rank = Some(rank),
            Some(("claim", "auto")) => part.set_claim(v1::DiskClaim::Auto),
            Some(("claim", "asked")) => part.set_claim(v1::DiskClaim::Asked),
            _ => {
                return Err(format!(
                    "{option:?} is not rank=NUMBER or claim=asked; repeat --shared-disk for further disks"
                ));
            }
        }
    }
    Ok(part)
}

/// Returns a container's part in a disk, for `container show`.
pub fn described(part: &v1::DiskUse) -> String {
    let mut text = format!("{} at {}, rank {}", part.name, part.path, part.rank.unwrap_or_default());
    if part.claim() == v1::DiskClaim::Asked {
        text += ", on request";
    }
    for (name, command) in [("up", &part.up), ("down", &part.down)].into_iter().filter(|(_, it)| !it.is_empty()) {
        text += &format!(", {name}: {}", command.join(" "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn uses(disk: &str, up: &str) -> Result<Vec<v1::DiskUse>, CliError> {
        let (shared_disk, disk_up) = (vec![part(disk).expect("a part")], vec![args::pair(up).expect("a pair")]);
        Uses { shared_disk, disk_up, disk_down: Vec::new() }.message()
    }

    #[test]
    fn programs_belong_to_the_disk_that_they_name() {
        let parts = uses("pg=/srv/my data,claim=asked,rank=1", "pg=run  a=b").expect("they fit");
        assert_eq!(described(&parts[0]), "pg at /srv/my data, rank 1, on request, up: run a=b");
        assert!(uses("pg=/srv", "db=run").is_err_and(|error| error.to_string().contains("--shared-disk db=PATH")));
        assert!(part("pg").is_err() && part("pg=/a,db=/b").is_err_and(|error| error.contains("repeat")));
    }
}
