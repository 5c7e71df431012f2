//! Finds processes that a killed runtime had forked and that no task follows yet: their parent is now the starter.
//! For hosts without cgroups, which would tell. Needs a pid namespace, because elsewhere other orphans come to
//! the starter as well.

use std::fs;

/// Living children of this process. None if /proc shows another namespace.
pub(super) fn children() -> Vec<i32> {
    let own = rustix::process::getpid().as_raw_nonzero().get();
    if fs::read_link("/proc/self").ok().as_deref().and_then(|name| name.to_str()) != Some(&own.to_string()) {
        return Vec::new();
    }
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    pids.filter(|pid| fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| lives_below(&stat, own)))
        .collect()
}

/// Reads a line such as `1234 (name) S 1 …`: true if it is no zombie and its parent is `parent`. The name may hold
/// anything.
fn lives_below(stat: &str, parent: i32) -> bool {
    let Some((_, rest)) = stat.rsplit_once(") ") else { return false };
    let mut fields = rest.split(' ');
    !matches!(fields.next(), Some("Z" | "X") | None)
        && fields.next().and_then(|field| field.parse().ok()) == Some(parent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_is_told_by_its_parent_while_it_lives() {
        assert!(lives_below("7 (a) b) S 1 7 7 0", 1));
        for no in ["7 (a) S 2 7 7 0", "7 (a) Z 1 7 7 0", "7 (a", ""] {
            assert!(!lives_below(no, 1), "{no}");
        }
        let mut child = std::process::Command::new("sleep").arg("1000").spawn().expect("sleep");
        assert!(children().contains(&(child.id() as i32)));
        child.kill().and_then(|()| child.wait()).expect("ended");
        assert!(!children().contains(&(child.id() as i32)));
    }
}
