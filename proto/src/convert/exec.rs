//! Programs and consoles inside containers, as orders to the node that runs them. Does not check whether the container
//! runs.

use cluster::{ContainerId, Epoch};

use super::{ConvertError, Result};
use crate::{v1, wire};

const SIZE_MAX: u32 = 0xffff;
/// Maximum length of the name of a user or group; no system accepts more.
const NAME_MAX: usize = 256;
const NOBODY: u32 = 65_534;

/// Returns the order to run a program in this epoch of a container.
pub fn run_inside(start: v1::ExecStart, container: ContainerId, epoch: Epoch) -> Result<wire::RunInside> {
    let v1::ExecStart { container: _, command, environment, working_dir, user, terminal } = start;
    Ok(wire::RunInside {
        container: container.0,
        epoch: epoch.0,
        command,
        environment,
        working_dir,
        user: Some(user).filter(|user| !user.is_empty()).map(|user| user_and_group(&user)).transpose()?,
        terminal: terminal.map(|size| window_size("start.terminal", size)).transpose()?,
        copy: None,
    })
}

/// Returns the order to attach to the console of this epoch of a container.
pub fn attach_console(start: v1::ConsoleStart, container: ContainerId, epoch: Epoch) -> Result<wire::AttachConsole> {
    let terminal = start.terminal.map(|size| window_size("attach.terminal", size)).transpose()?;
    Ok(wire::AttachConsole { container: container.0, epoch: epoch.0, terminal })
}

/// Errs for a terminal without rows or columns, and for one that is impossibly large.
pub fn window_size(field: &str, size: v1::TerminalSize) -> Result<wire::WindowSize> {
    let v1::TerminalSize { rows, columns } = size;
    match (1..=SIZE_MAX).contains(&rows) && (1..=SIZE_MAX).contains(&columns) {
        true => Ok(wire::WindowSize { rows, columns }),
        false => Err(ConvertError::invalid(field, format!("{rows} by {columns} is not a valid terminal size"))),
    }
}

/// `33` is user and group 33. Only the container can resolve a name.
fn user_and_group(text: &str) -> Result<wire::UserAndGroup> {
    let (user, group) = text.split_once(':').unwrap_or((text, text));
    if let (Ok(user), Ok(group)) = (user.parse(), group.parse()) {
        return Ok(wire::UserAndGroup { user, group, by_name: String::new() });
    }
    // Refuses what no user file can hold, and what looks like a number out of range.
    let is_name = |word: &str| {
        let is_odd = |it: char| it == ':' || it.is_control() || it.is_whitespace();
        let is_number = word.trim_start_matches(['-', '+']).chars().all(|it| it.is_ascii_digit());
        word.parse::<u32>().is_ok() || !(is_number || word.contains(is_odd) || word.len() > NAME_MAX)
    };
    match is_name(user) && is_name(group) {
        true => Ok(wire::UserAndGroup { user: NOBODY, group: NOBODY, by_name: text.to_owned() }),
        false => Err(ConvertError::invalid("start.user", format!("{text:?} is not a valid user"))
            .hint("give a user, or a user and a group, by name or number: www-data, 33 or www-data:adm")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_numbers_and_terminals_have_room() {
        let numbers = |user, group| Ok(wire::UserAndGroup { user, group, by_name: String::new() });
        assert_eq!(user_and_group("33"), numbers(33, 33));
        assert_eq!(user_and_group("0:5"), numbers(0, 5));
        for name in ["www-data", "www-data:adm", "33:adm", "www-data:33"] {
            let looked_up = wire::UserAndGroup { user: NOBODY, group: NOBODY, by_name: name.to_owned() };
            assert_eq!(user_and_group(name), Ok(looked_up));
        }
        for bad in ["1:", ":1", "-1", "1:2:3", "a:b:c", "4294967296", "a b", "a\n"] {
            assert!(user_and_group(bad).is_err(), "{bad}");
        }
        assert!(window_size("terminal", v1::TerminalSize { rows: 24, columns: 80 }).is_ok());
        assert!(window_size("terminal", v1::TerminalSize { rows: 0, columns: 80 }).is_err());
        assert!(window_size("terminal", v1::TerminalSize { rows: 24, columns: 70_000 }).is_err());
    }
}
