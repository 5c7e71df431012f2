//! Gives the DNS servers to /etc/resolv.conf and systemd-resolved.

use super::files::{Files, ORIGINALS, own_lines};

const PATH: &str = "etc/resolv.conf";

pub(super) fn write(files: &Files<'_>, resolver: &str) {
    let has_resolved = ["usr/lib", "lib"].iter().any(|it| files.has(&format!("{it}/systemd/systemd-resolved")));
    if has_resolved {
        let [servers, domains] = ["nameserver", "search"].map(|key| values(resolver, key).join(" "));
        let text = format!("[Resolve]\nDNS={servers}\nDomains={domains}\n");
        files.write("etc/systemd/resolved.conf.d/quorate.conf", 0o644, &text);
    }
    // Any other link is replaced, because the program behind it may be missing or know no server.
    if !(has_resolved && files.link(PATH).is_some_and(|target| target.contains("systemd/resolve/"))) {
        files.write(PATH, 0o644, &(imported_settings(files, resolver) + resolver));
    }
}

/// Whether the system has handed resolv.conf to resolvconf, which learns its servers from ifupdown.
pub(super) fn uses_resolvconf(files: &Files<'_>) -> bool {
    files.link(PATH).is_some_and(|target| target.contains("resolvconf/"))
}

/// Returns the values of all lines of a resolv.conf that begin with `key`.
pub(super) fn values<'a>(resolver: &'a str, key: &str) -> Vec<&'a str> {
    let lines = resolver.lines().filter_map(|line| line.trim().strip_prefix(key));
    lines.flat_map(|rest| rest.split(['#', ';']).next().unwrap_or_default().split_whitespace()).collect()
}

/// Returns the options of an imported resolv.conf, and its search list unless `resolver` has one.
fn imported_settings(files: &Files<'_>, resolver: &str) -> String {
    let path = if files.is_marked(PATH) { format!("{ORIGINALS}/{PATH}") } else { PATH.to_owned() };
    // A template has the file of the machine that built it.
    let original = files.read(&path).filter(|_| !files.template_has(PATH)).unwrap_or_default();
    own_lines(&original, |line| match line.split_whitespace().next() {
        Some("options" | "sortlist") => true,
        Some("search" | "domain") => values(resolver, "search").is_empty(),
        _ => false,
    })
}
