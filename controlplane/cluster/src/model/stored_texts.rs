//! Plain words for the texts that `apply` stores.
//!
//! Such a text is part of the state hash, so all versions must write it alike: why a container is held, the name of a run,
//! and below feature level 13 a remembered refusal. These tables have what people read instead. A new text needs no row:
//! write it plainly at once.

use crate::model::time::Span;

/// The stored text and the text that is shown. Each `{}` stands for the same part in both, in order.
const TABLE: &[(&str, &str)] = &[
    // Specs and other commands.
    (
        "{} is none, as `uname -m` prints it",
        "{} is not an architecture; give the output of `uname -m`, for example x86_64",
    ),
    (
        "{} names no image of a registry, as host/name@sha256:…",
        "{} is not an image reference; write it as host/name@sha256:…",
    ),
    ("the program's name is empty", "the first word is empty; it must be the program"),
    ("an argument holds a NUL", "an argument contains a NUL byte, which programs cannot receive"),
    ("{} cannot name a variable", "{} is not a variable name; a name is not empty and has no `=`"),
    ("the value of {} holds a NUL", "the value of {} contains a NUL byte, which programs cannot receive"),
    ("{}: a program that is run is named", "{}: the program is missing; write exec:PROGRAM"),
    ("{}: there is no port 0", "{}: port 0 does not exist; give 1 to 65535"),
    ("there is no port 0", "port 0 does not exist; give 1 to 65535"),
    (
        "{}: a path begins with / and has neither spaces nor what a URL has to escape",
        "{}: the path must begin with / and must not contain spaces or characters that a URL escapes",
    ),
    (
        "it has no address that they could lead to; create it with a network (`--network`)",
        "published ports need an address of the container; attach it to a network (`--network`)",
    ),
    ("port {} is that of member {}; publish another one", "port {} is used by member {}; publish another port"),
    ("port {} of the node is named twice", "port {} of the node is published twice"),
    (
        "failovers are counted in a period of at most 30 days, not of nothing",
        "the period must be longer than 0 and at most 30 days",
    ),
    ("restarts are counted in a period; it cannot be zero", "the period must be longer than 0"),
    (
        "at most {}, in a period of at most 30 days and not of nothing",
        "at most {} are allowed, in a period longer than 0 and at most 30 days",
    ),
    (
        "{} is an application template; they are laid over one of an OS",
        "{} is an application template; name an OS template here, and this one under application_templates",
    ),
    (
        "{} is the template of an OS; only those of applications are laid over one",
        "{} is an OS template; only application templates can be laid over another",
    ),
    (
        "storage {} is of kind {}, which gives areas no size; loop does",
        "storage {} is of kind {}, which cannot limit the size of volumes; use a storage of kind loop",
    ),
    ("a container begins running or stopped", "a new container can be running or stopped"),
    ("stopping takes time", "must be longer than 0, because stopping a container takes time"),
    ("ending everything takes time", "must be longer than 0, because killing all containers takes time"),
    // Networks.
    ("{} is private: containers keep out", "{} is a private network, which takes no containers; name a public one"),
    ("{} is no address of {}", "{} is not an address of {}"),
    ("{} has no room for two machines", "{} is too small: it must have addresses for two machines"),
    ("{} ends before it begins", "the last address of {} comes before the first"),
    (
        "{} cannot name an interface; at most 15 letters and digits do",
        "{} is not an interface name; use at most 15 letters and digits",
    ),
    ("{} servers; resolvers ask the first {}", "{} DNS servers; at most {} are allowed, because resolvers ask no more"),
    (
        "nobody answers containers at {}; give an address they can reach",
        "containers cannot reach {}; give the address of a DNS server that they can reach",
    ),
    ("{} is no domain; one looks like example.org", "{} is not a domain; write it as example.org"),
    // Containers.
    ("{} is wanted stopped; start it first", "{} is stopped; start it first"),
    ("{} is wanted deleted; start it first", "{} is being deleted"),
    ("{} is wanted running; stop it first", "{} is running; stop it first"),
    ("{} is wanted {}: nothing starts it anyway", "{} is {}, so nothing starts it; a hold has no effect"),
    ("{} is held; unhold it", "{} is held; run `quoratectl container unhold {0}` first"),
    ("{} is assigned to nobody", "{} has no node"),
    (
        "no node would take {} as it is to be now: {}; it runs on as it is",
        "no node could run {} with this spec: {}. The running container is unchanged",
    ),
    (
        "its addresses are its own until it is deleted; create another container",
        "the networks of a container cannot change, because it keeps its addresses until it is deleted; create another container",
    ),
    (
        "its private area lies on {} and stays there; create another container",
        "the volume is on storage {} and cannot move; create another container",
    ),
    (
        "{} has other templates by now than when snapshot {} was taken: give it {} again first",
        "{} has other templates now than when snapshot {} was taken; change it back to {} first",
    ),
    // Nodes and fencing.
    ("with fewer than {} voters time alone fences nobody", "with fewer than {} voters, silence alone fences no node"),
    ("only a recovery begins this", "only a recovery can begin this"),
    (
        "in class F0 the end of a lease proves nothing; confirm that it is off",
        "in fencing class F0 the end of a lease proves nothing; confirm that the machine is off",
    ),
    (
        "it may serve an earlier generation; let it cross over, or confirm that it is down",
        "it may still serve an earlier generation; run `quorate-agent cross-over` on it, or confirm that it is down",
    ),
    ("{} is in maintenance and takes nothing anyway", "{} is in maintenance and takes no containers anyway"),
    ("{} is {}, not cordoned; return it instead", "{} is {}, not cordoned; use `quoratectl node return {0}`"),
    ("the target of {} is not ready", "the target node of {} is not ready"),
    // Why a node cannot take a container.
    (
        "its agent has not said that it knows all that the container asks for: upgrade it, if it is older",
        "its agent is too old for this container, or has not reported its version yet; upgrade it if it is older",
    ),
    ("no runtime works there", "the node has no working container runtime"),
    ("its ports lead to no container: {}", "the node cannot forward ports to containers: {}"),
    (
        "another of group {} is there, and one of the two insists on being apart",
        "another container of anti-affinity group {} is there, and one of the two insists on a node of its own",
    ),
    (
        "the programs of template {} are for {}, which it does not run",
        "template {} is for {}, which the node cannot run",
    ),
    ("its private area lies on {} alone, storage {} is local", "its volume is only on {}, because storage {} is local"),
    ("upkeep of {}", "maintenance of {}"),
    ("{} has room for {}; `quoratectl container move`{}", "{} has capacity for {}; `quoratectl container move`{}"),
    ("{} is no member of {}; `quoratectl service show {}", "{} is not a backend of {}; `quoratectl service show {}"),
];

/// The same for phrases that occur within longer texts. Each is long enough not to match a name or a user's words.
const PHRASES: &[(&str, &str)] = &[
    ("for there is work on its private area", "because a job works on its volume"),
    ("it has no private area yet", "it has no volume yet"),
    ("which gives areas no size; loop, mirror and rbd do", "which cannot limit volumes; use loop, mirror or rbd"),
    (", or call it off: ", ", or cancel it: "),
    (" cannot move live: ", " cannot migrate live: "),
    ("cannot move containers live", "cannot do live migrations"),
    ("can move containers live", "can do live migrations"),
    ("it has users of its own, which cannot be saved", "its node cannot checkpoint unprivileged containers"),
    ("containers with users of their own", "unprivileged containers"),
    ("program without own users", "program without --user-namespace"),
    ("another version of control groups", "another version of cgroups"),
    ("it is a member of service ", "it is a backend of service "),
    ("the addresses of a service never change", "the VIPs of a service never change"),
    (" are kept strictly apart by ", " are in the strict anti-affinity group "),
    ("its private area lies on ", "its volume is on "),
    (" is not to be had there: ", " is not available there: "),
    ("its files lie on ", "its volume is on "),
    (" are the same folder", " are the same directory"),
    (" nor a folder above it", " nor a directory above it"),
    ("a program without its folder", "a program without its directory"),
    ("; import it anew under another name", "; `quoratectl template verify` says how to repair it"),
    (" brings it, or says why nobody can", " copies it, or says why it cannot"),
    (" lie within each other", " overlap"),
    (", the most there can be", ", which is the limit"),
];

/// Returns what people read instead of the stored text `text`.
pub fn plain_words(text: &str) -> String {
    let row = TABLE.iter().find_map(|(stored, shown)| Some(filled(shown, &parts(stored, text)?)));
    let mut text = plain_times(row.as_deref().unwrap_or(text));
    for (stored, shown) in PHRASES {
        if text.contains(stored) {
            text = text.replace(stored, shown);
        }
    }
    text
}

/// Rewrites whole seconds in the form of [`Span::stored`]: `1200.0 s` becomes `20 min`.
fn plain_times(text: &str) -> String {
    let (mut plain, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once(" s") {
        let number = before.rsplit(' ').next().unwrap_or_default();
        let seconds = number.strip_suffix(".0").or(number.strip_suffix(".00")).and_then(|it| it.parse::<u32>().ok());
        plain += &match seconds.filter(|_| !after.starts_with(char::is_alphanumeric)) {
            Some(seconds) => format!("{}{}", &before[..before.len() - number.len()], Span::seconds(seconds.into())),
            None => format!("{before} s"),
        };
        rest = after;
    }
    plain + rest
}

/// Returns what stands in `text` in the places of `{}`; `None` if `text` is not made of `pattern`.
fn parts<'t>(pattern: &str, text: &'t str) -> Option<Vec<&'t str>> {
    let mut fixed = pattern.split("{}");
    let mut rest = text.strip_prefix(fixed.next()?)?;
    let mut fixed = fixed.peekable();
    let mut parts = Vec::new();
    while let Some(next) = fixed.next() {
        let end = if fixed.peek().is_none() { rest.len().checked_sub(next.len())? } else { rest.find(next)? };
        let (part, behind) = rest.split_at_checked(end)?;
        parts.push(part);
        rest = behind.strip_prefix(next)?;
    }
    rest.is_empty().then_some(parts)
}

/// Puts `parts` into the places of `{}`, in order; `{0}` stands for the first one again.
fn filled(shown: &str, parts: &[&str]) -> String {
    let mut pieces = shown.split("{}");
    let first = pieces.next().unwrap_or_default().to_owned();
    let text = pieces.zip(parts).fold(first, |text, (piece, part)| text + part + piece);
    text.replace("{0}", parts.first().copied().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_refusals_are_shown_in_plain_words() {
        for (stored, shown) in [
            (
                "\"x-y\" is none, as `uname -m` prints it",
                "\"x-y\" is not an architecture; give the output of `uname -m`, for example x86_64",
            ),
            ("web is held; unhold it", "web is held; run `quoratectl container unhold web` first"),
            (
                "port 80/tcp is that of member m-1; publish another one",
                "port 80/tcp is used by member m-1; publish another port",
            ),
            ("3 restarts in 1200.0 s are spent; so are 2 in 5.00 s", "3 restarts in 20 min are spent; so are 2 in 5 s"),
            ("version 2.0 starts within 1.25 s", "version 2.0 starts within 1.25 s"),
            ("web cannot move live: it does not run", "web cannot migrate live: it does not run"),
            ("4096 is below 1048576 (1 MiB)", "4096 is below 1048576 (1 MiB)"),
        ] {
            assert_eq!(plain_words(stored), shown);
        }
    }

    #[test]
    fn every_row_fills_as_many_places_as_it_finds() {
        for (stored, shown) in TABLE {
            assert!(shown.matches("{}").count() <= stored.matches("{}").count(), "{shown}");
            assert!(plain_words(stored) != *stored, "an earlier row hides {stored}");
        }
    }
}
