//! Formats a message as JSON or as mail. Its texts may hold what users and their programs wrote, and stay text in both.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cluster::{AlarmKind, Channel, Notification};
use proto::convert::ConvertError;
use proto::convert::notification::fill;
use serde::Serialize;

use crate::member::ActiveMember;

/// Bytes in one encoded word of a header, and in one line of a body. Their lines then have 76 characters at most.
const WORD_BYTES: usize = 39;
const LINE_BYTES: usize = 57;
/// Maximum number of ids of alarms in a short form of a message.
const ALARMS_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Purpose {
    #[serde(rename = "firing")]
    Begin,
    #[serde(rename = "resolved")]
    End,
    Test,
    Ping,
}

/// The fields of the default JSON. Programs rely on their names.
#[derive(Clone, Serialize)]
pub(super) struct Payload {
    /// The same in each attempt, so that a receiver can drop a repetition.
    id: String,
    /// The same for the beginning and the end of an incident.
    incident: String,
    cluster: String,
    state: Purpose,
    severity: &'static str,
    title: String,
    text: String,
    alarms: Vec<String>,
    time: String,
    #[serde(skip)]
    at: SystemTime,
}

impl Payload {
    pub(super) fn new(active: &ActiveMember, message: &Notification, purpose: Purpose) -> Payload {
        let (cluster, generation) = (active.credentials.cluster, active.credentials.generation.number);
        let name = |number| match number {
            0 => format!("{cluster}-{}-{}", active.handle.id, message.at.0),
            _ => format!("{cluster}-{generation}-{number}"),
        };
        Payload::of(name(message.number), name(message.incident), &active.admission.cluster_name, message, purpose)
    }

    /// Ties a message without a number to the one that began its incident.
    pub(super) fn ending(self, begin: Payload) -> Payload {
        Payload { incident: begin.id, ..self }
    }

    fn of(id: String, incident: String, cluster: &str, message: &Notification, state: Purpose) -> Payload {
        let at = UNIX_EPOCH + Duration::from_millis(message.at.0);
        Payload {
            id,
            incident,
            cluster: cluster.to_owned(),
            state,
            severity: message.severity.name(),
            title: message.title.to_string(),
            text: message.text.to_string(),
            alarms: message.alarms.iter().map(ToString::to_string).collect(),
            time: humantime::format_rfc3339_seconds(at).to_string(),
            at,
        }
    }

    /// Returns the message with only its title, and then with only the kind of its worst alarm. A ping has no such
    /// forms.
    pub(super) fn shorter_forms(&self) -> Vec<Payload> {
        let kind_of = |id: &String| id.split('/').next().unwrap_or_default().to_owned();
        let mut alarms = self.alarms.clone();
        alarms.sort_by_key(|id| AlarmKind::ALL.iter().position(|kind| kind.name == kind_of(id)));
        alarms.truncate(ALARMS_MAX);
        let Some(kind) = alarms.first().map(kind_of) else { return Vec::new() };
        let with_title = |title: String| Payload {
            text: format!("{title}; see `quoratectl alarms`"),
            title,
            alarms: alarms.clone(),
            ..self.clone()
        };
        let start = if self.state == Purpose::End { "resolved" } else { self.severity };
        vec![with_title(self.title.clone()), with_title(format!("{start}: {kind}"))]
    }

    /// Returns the default JSON if `body` is empty, and else `body` with its placeholders replaced.
    pub(super) fn json(&self, body: &str) -> Result<String, ConvertError> {
        let fields = serde_json::to_value(self).expect("it has only strings");
        if body.is_empty() {
            return Ok(fields.to_string());
        }
        fill(body, |name| fields[name].as_str().unwrap_or_default().to_owned())
    }

    pub(super) fn mail(&self, channel: &Channel) -> String {
        let reply = match self.state {
            Purpose::End => format!("In-Reply-To: <{}@quorate.invalid>\r\n", self.incident),
            _ => String::new(),
        };
        let text = format!("{}\n\nCluster {}, {}, {}\n", self.text, self.cluster, self.severity, self.time);
        let text = text.replace('\n', "\r\n");
        let body: String = text.as_bytes().chunks(LINE_BYTES).map(|line| BASE64.encode(line) + "\r\n").collect();
        format!(
            "From: {}\r\nTo: {}\r\nSubject: {}\r\nDate: {}\r\nMessage-ID: <{}@quorate.invalid>\r\n{reply}\
             Auto-Submitted: auto-generated\r\nMIME-Version: 1.0\r\nContent-Type: text/plain; charset=utf-8\r\n\
             Content-Transfer-Encoding: base64\r\n\r\n{body}",
            channel.from,
            channel.to.join(",\r\n "),
            header_text(&format!("[{}] {}", self.cluster, self.title)),
            httpdate::fmt_http_date(self.at).replace("GMT", "+0000"),
            self.id,
        )
    }
}

/// Returns `text` as the value of a header: as it is if it is plain, and else in the encoded words of RFC 2047.
fn header_text(text: &str) -> String {
    if text.bytes().all(|byte| (b' '..=b'~').contains(&byte)) && !text.contains("=?") {
        return text.to_owned();
    }
    let (mut words, mut rest) = (Vec::new(), text);
    while !rest.is_empty() {
        let (word, later) = rest.split_at(rest.floor_char_boundary(WORD_BYTES));
        words.push(format!("=?utf-8?B?{}?=", BASE64.encode(word)));
        rest = later;
    }
    words.join("\r\n ")
}

#[cfg(test)]
mod tests {
    use proto::convert::notification::PLACEHOLDERS;

    use super::*;

    fn payload(text: &str) -> Payload {
        let message = Notification { title: text.into(), text: text.into(), ..Notification::default() };
        Payload::of("c-2".into(), "c-1".into(), "prod", &message, Purpose::End)
    }

    #[test]
    fn every_placeholder_has_a_value() {
        for name in PLACEHOLDERS {
            assert_ne!(payload("down").json(&format!("\"{{{{{name}}}}}\"")).expect("JSON"), "\"\"", "{name}");
        }
    }

    #[test]
    fn text_adds_no_header_and_does_not_end_the_mail() {
        let to = ["a@example.org".into(), "b@example.org".into()].into();
        let channel = Channel { from: "q@example.org".into(), to, ..Channel::default() };
        for text in ["x\r\nBcc: c@example.org\r\n.\r\n", "=?utf-8?B?QmNj?=", &"größer als erlaubt ".repeat(8)] {
            let mail = payload(text).mail(&channel);
            assert!(mail.is_ascii() && mail.lines().all(|line| line.len() <= 76), "{mail}");
            assert!(!mail.contains("Bcc") && !mail.contains("\n."), "{mail}");
            let words =
                mail.split("=?utf-8?B?").skip(1).filter_map(|word| BASE64.decode(word.split_once("?=")?.0).ok());
            let subject: String = words.map(|word| String::from_utf8(word).expect("whole characters")).collect();
            assert_eq!(subject, format!("[prod] {text}"));
        }
        assert!(payload("n2 is down").mail(&channel).contains("\r\nSubject: [prod] n2 is down\r\n"));
    }
}
