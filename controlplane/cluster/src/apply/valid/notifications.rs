//! Limits of notification targets. No refusal repeats a value, because most are secrets.

use crate::apply::invalid;
use crate::command::{RefusalText, Rejected, reworded};
use crate::model::notification::{Channel, Transport};
use crate::model::time::Span;

const TEXT_MAX: usize = 2_048;
const BODY_MAX: usize = 8_192;
const LIST_MAX: usize = 16;
const PING_MIN: Span = Span::seconds(1);
const PING_MAX: Span = Span::seconds(24 * 60 * 60);

fn ensure(holds: bool, field: &'static str, problem: impl Into<RefusalText>) -> Result<(), Rejected> {
    if holds { Ok(()) } else { Err(invalid(field, problem)) }
}

fn is_line(text: &str) -> bool {
    text.len() <= TEXT_MAX && !text.contains(char::is_control)
}

fn is_word(text: &str, also: &str) -> bool {
    !text.is_empty() && is_line(text) && text.chars().all(|it| it.is_ascii_alphanumeric() || also.contains(it))
}

fn is_mailbox(text: &str) -> bool {
    text.split_once('@').is_some_and(|(user, host)| is_word(user, "!#$%&'*+-./=?^_`{|}~") && is_word(host, ".-"))
}

pub(in crate::apply) fn channel(channel: &Channel) -> Result<(), Rejected> {
    let Channel { address, headers, body, from, to, login } = channel;
    let forms = "is none of https://…, http://…, smtp://HOST:PORT, smtps://HOST:PORT and program:NAME";
    let transport = channel.transport().ok_or_else(|| invalid("address", forms))?;
    ensure(is_line(address) && !address.contains(' '), "address", "has spaces, or more than 2,048 bytes")?;
    if let Transport::Program(name) = transport {
        let is_name = is_word(name, "._-") && !name.starts_with('.');
        ensure(
            is_name,
            "address",
            reworded!("names a program without its directory, as in program:page.sh", was "names a program without its folder, as in program:page.sh"),
        )?;
        ensure(login.is_empty(), "login", "is not for programs")?;
    } else {
        ensure(!channel.server().contains('@'), "address", "has a user name; give that as the login")?;
        ensure(is_word(channel.server(), ".-_:[]"), "address", "has no host name, or one that is not ASCII")?;
        ensure(login.is_empty() || is_line(login) && login.contains(':'), "login", "is not one line USER:PASSWORD")?;
    }
    if transport == Transport::Mail {
        let are_mailboxes = (1..=LIST_MAX).contains(&to.len()) && to.iter().all(|it| is_mailbox(it));
        ensure(are_mailboxes, "to", "needs 1 to 16 addresses such as ops@example.org, without a name")?;
        ensure(is_mailbox(from), "from", "needs an address such as quorate@example.org, without a name")?;
    } else {
        ensure(to.is_empty(), "to", "is only for mail")?;
        ensure(from.is_empty(), "from", "is only for mail")?;
    }
    if transport == Transport::Webhook {
        let is_header = |line: &str| is_line(line) && line.split_once(':').is_some_and(|(name, _)| is_word(name, "-_"));
        let are_headers = headers.len() <= LIST_MAX && headers.iter().all(|line| is_header(line));
        ensure(are_headers, "headers", "takes at most 16 lines of the form `Name: value`")?;
        ensure(body.len() <= BODY_MAX, "body", "has more than 8,192 bytes")
    } else {
        ensure(headers.is_empty(), "headers", "are only for webhooks")?;
        ensure(body.is_empty(), "body", "is only for webhooks")
    }
}

pub(in crate::apply) fn ping_every(every: Span) -> Result<(), Rejected> {
    ensure(
        every == Span::ZERO || (PING_MIN..=PING_MAX).contains(&every),
        "ping_every_ms",
        "must be from 1 s to 24 hours",
    )
}
