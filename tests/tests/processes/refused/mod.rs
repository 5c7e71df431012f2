//! Bad input of every kind, sent to real programs through every interface. Each refusal says what is wrong, where, and
//! what to do, with a reason and a field for programs. It changes nothing, and everything goes on working.

mod interfaces;
mod requests;
mod starts;
mod streams;

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use interfaces::Systems;

use super::configuration;

/// An interface, and the function that tries it.
type Interface = (&'static str, fn(&Systems));

/// All kinds of bad input.
const LIST: [(&str, &[Interface]); 21] = [
    (
        "names: ../x, empty, 300 characters, a line break, -rf, tricks of Unicode",
        &[("REST and gRPC", requests::names), ("quoratectl", requests::names_on_the_command_line)],
    ),
    (
        "negative or absurd resources",
        &[("REST and gRPC", requests::resources), ("quoratectl", requests::resources_on_the_command_line)],
    ),
    ("absurd commands and environments", &[("REST and gRPC", requests::commands_and_environments)]),
    (
        "unknown template, storage, owner, container or member",
        &[("REST, gRPC, quoratectl", requests::unknown_template)],
    ),
    ("unknown fields", &[("REST, a file of quoratectl", requests::unknown_fields)]),
    ("keys given twice", &[("REST, a file of quoratectl", requests::keys_given_twice)]),
    ("text that is no request", &[("REST", requests::no_request_at_all)]),
    ("names that are taken", &[("REST, gRPC, quoratectl", requests::taken_names)]),
    ("owners that contradict each other", &[("REST and gRPC", requests::contradicting_owners)]),
    ("values nobody knows", &[("REST and gRPC", requests::unknown_values)]),
    ("a body of 100 MiB", &[("REST", requests::huge_body), ("gRPC", requests::huge_message)]),
    ("a heartbeat for another node", &[("heartbeats", streams::heartbeat_for_another_node)]),
    ("a registration for another node", &[("session", streams::registration_for_another_node)]),
    ("a stranger among the nodes", &[("heartbeats, session", streams::stranger_among_nodes)]),
    ("a report with an epoch from the future", &[("session", streams::epoch_from_the_future)]),
    ("a peer message from an unknown member", &[("peers", streams::stranger_among_members)]),
    (
        "a configuration with a typo",
        &[("quorated, quorate-agent", |_| configuration::typo_in_a_configuration_names_the_right_key())],
    ),
    (
        "a data folder of another cluster",
        &[("quorated", |_| configuration::data_folder_of_another_cluster_is_refused())],
    ),
    ("a port or a folder in use", &[("quorated, quorate-agent", |_| configuration::port_or_folder_in_use_is_named())]),
    (
        "a full disk",
        &[("at the start", starts::full_disk_at_the_start), ("while it runs", starts::full_disk_while_it_runs)],
    ),
    ("a missing runtime, or one that does not work", &[("quorate-agent", starts::missing_runtime)]),
];

#[test]
fn everything_on_the_list_is_refused_in_words_and_changes_nothing() {
    let systems = Systems::new();
    let mut wrong = Vec::new();
    for (item, interfaces) in LIST {
        for (interface, tried) in interfaces {
            let before = systems.facts();
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| tried(&systems))) {
                wrong.push(format!("{item} ({interface}): {}", words(&*panic)));
            }
            let after = systems.facts();
            if after != before {
                wrong.push(format!("{item} ({interface}): something was changed:\nbefore {before}\nafter  {after}"));
            }
            if let Some(silent) = systems.who_does_not_serve() {
                wrong.push(format!("{item} ({interface}): {silent} serves no more"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

fn words(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("a panic without words")
}
