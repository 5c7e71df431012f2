//! Appends the addresses to the settings of Gentoo's netifrc. They are a shell script, so the last assignment counts.

use super::family::route_arguments;
use super::files::{Files, block, own_lines};
use crate::network::layout::Card;

const PATH: &str = "etc/conf.d/net";

pub(super) fn write(files: &Files<'_>, cards: &[Card]) {
    let Some(text) = files.read(PATH) else { return };
    let mut ours = String::new();
    for card in cards {
        let name = card.name.replace('-', "_");
        let addresses: Vec<_> = card.addresses.iter().map(|(address, prefix)| format!("{address}/{prefix}")).collect();
        let routes: String = card.routes.iter().map(|route| route_arguments(route) + "\n").collect();
        ours += &format!("config_{name}=\"{}\"\nroutes_{name}=\"{routes}$routes_{name}\"\n", addresses.join("\n"));
    }
    files.write(PATH, 0o644, &(own_lines(&text, |_| true) + &block(&ours)));
}
