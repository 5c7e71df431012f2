//! Takes secrets out of answers for callers who may only look: values of environment variables, arguments of processes,
//! and the output of programs that ran in a container. Works on any message, so that a new method cannot forget it.

use prost::Message as _;
use prost_reflect::{DynamicMessage, MessageDescriptor, ReflectMessage as _, Value};

use crate::program_output::{self, HIDDEN};
use crate::rest::POOL;

/// The type of the answers of one method.
#[derive(Clone)]
pub struct Answers(MessageDescriptor);

impl Answers {
    /// Takes a path such as `/quorate.v1.NodeService/List`.
    pub fn of(path: &str) -> Option<Answers> {
        let (service, name) = path.strip_prefix('/')?.split_once('/')?;
        let method = POOL.get_service_by_name(service)?.methods().find(|method| method.name() == name)?;
        Some(Answers(method.output()))
    }

    /// Takes the name of a message of the API, such as `ListNodesReply`.
    pub fn named(message: &str) -> Option<Answers> {
        POOL.get_message_by_name(&format!("quorate.v1.{message}")).map(Answers)
    }

    /// Returns an encoded answer without its secrets.
    pub fn without_secrets(&self, encoded: &[u8]) -> Result<Vec<u8>, prost::DecodeError> {
        let mut message = DynamicMessage::decode(self.0.clone(), encoded)?;
        hide_in_message(&mut message);
        Ok(message.encode_to_vec())
    }
}

/// Returns an error without the output of a program; `None` if it quotes none.
pub fn error_without_secrets(status: &tonic::Status) -> Option<tonic::Status> {
    let (mut problem, mut is_changed) = (crate::Problem::from(status), false);
    for text in std::iter::once(&mut problem.message).chain(&mut problem.hint) {
        if let Some(hidden) = program_output::hidden(text) {
            (*text, is_changed) = (hidden.into(), true);
        }
    }
    is_changed.then(|| problem.into())
}

fn hide_in_message(message: &mut DynamicMessage) {
    let is_process = message.descriptor().name() == "ProcessUsage";
    for (field, value) in message.fields_mut() {
        match (field.name(), value) {
            ("environment", Value::Map(variables)) => {
                variables.values_mut().for_each(|value| *value = Value::String(HIDDEN.to_owned()));
            }
            ("command", Value::String(command)) if is_process => {
                command.truncate(command.find(char::is_whitespace).unwrap_or(command.len()));
            }
            // Users wrote these, and a manifest must keep them whole.
            ("command" | "annotations", _) => {}
            (_, value) => hide(value),
        }
    }
}

fn hide(value: &mut Value) {
    match value {
        Value::Message(message) => hide_in_message(message),
        Value::List(values) => values.iter_mut().for_each(hide),
        Value::Map(values) => values.values_mut().for_each(hide),
        Value::String(text) => {
            if let Some(hidden) = program_output::hidden(text) {
                *text = hidden;
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::hidden::not_hidden;
    use crate::v1;

    fn shown<R: prost::Message + Default>(method: &str, reply: &R) -> R {
        let answers = Answers::of(&format!("/quorate.v1.{method}")).expect("a method");
        R::decode(&answers.without_secrets(&reply.encode_to_vec()).expect("a message")[..]).expect("a message")
    }

    #[test]
    fn output_of_probes_is_hidden_and_their_exit_code_is_not() {
        let lines =
            ["db: exit code 1: login a:secret", "no end within 500 ms: secret", "ended: exit code 3; held: yes"];
        let why = v1::WhyReply { lines: lines.map(str::to_owned).into(), ..Default::default() };
        let hidden = ["db: exit code 1: (hidden)", "no end within 500 ms: (hidden)", lines[2]];
        assert_eq!(shown("ContainerService/Why", &why).lines, hidden);
    }

    #[test]
    fn variables_of_templates_are_hidden_and_cannot_be_written_back() {
        let template = v1::Template { environment: [("PW".into(), "secret".into())].into(), ..Default::default() };
        assert!(not_hidden(&template.environment).is_ok());
        let list =
            shown("TemplateService/List", &v1::ListTemplatesReply { templates: vec![template], ..Default::default() });
        assert_eq!(list.templates[0].environment["PW"], HIDDEN);
        assert!(not_hidden(&list.templates[0].environment).is_err());
    }

    #[test]
    fn processes_are_shown_without_arguments() {
        let process = v1::ProcessUsage { command: "/bin/db --password=secret".into(), ..Default::default() };
        let container = v1::ContainerUsage { processes: vec![process], ..Default::default() };
        let usage =
            shown("ContainerService/Usage", &v1::UsageReply { containers: vec![container], ..Default::default() });
        assert_eq!(usage.containers[0].processes[0].command, "/bin/db");
    }
}
