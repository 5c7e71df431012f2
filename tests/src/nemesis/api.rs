//! Calls the cluster as any client may: one HTTP call for each connection, with a time limit. Returns the answer, or
//! whether the member can have received the call at all. It does not use the project's client and repeats nothing.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::Value;

use crate::processes::http;

/// A member on the network accepts or refuses at once, and one without a network never does.
const CONNECT: Duration = Duration::from_millis(800);
/// Longer than an election and what follows it, so that most calls learn their outcome.
pub const ANSWER: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub enum NoAnswer {
    /// The call was not sent.
    Unheard(String),
    /// The call may have been received.
    Lost(String),
}

impl std::fmt::Display for NoAnswer {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            NoAnswer::Unheard(why) => write!(out, "not reached: {why}"),
            NoAnswer::Lost(why) => write!(out, "no answer: {why}"),
        }
    }
}

/// The answer to a call.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    /// Null if the answer was no JSON.
    pub body: Value,
    /// The age that a stale answer names.
    pub age_ms: Option<u64>,
}

/// Makes one call and returns its status and JSON.
pub fn call(address: SocketAddr, verb: &str, path: &str, body: Option<&Value>) -> Result<(u16, Value), NoAnswer> {
    call_within(ANSWER, address, verb, path, body)
}

pub fn call_within(
    within: Duration,
    address: SocketAddr,
    verb: &str,
    path: &str,
    body: Option<&Value>,
) -> Result<(u16, Value), NoAnswer> {
    ask(within, address, verb, path, body).map(|answer| (answer.status, answer.body))
}

pub fn ask(
    within: Duration,
    address: SocketAddr,
    verb: &str,
    path: &str,
    body: Option<&Value>,
) -> Result<Answer, NoAnswer> {
    let unheard = |error: std::io::Error| NoAnswer::Unheard(error.to_string());
    let lost = |error: std::io::Error| NoAnswer::Lost(error.to_string());
    let stream = TcpStream::connect_timeout(&address, CONNECT).map_err(unheard)?;
    let body = body.map(Value::to_string).unwrap_or_default();
    let answer = http::call_on(stream, within, verb, path, &body).map_err(lost)?;
    let age_ms = answer.header("quorate-state-age-ms").and_then(|age| age.parse().ok());
    Ok(Answer { status: answer.status, body: serde_json::from_str(&answer.body).unwrap_or(Value::Null), age_ms })
}
