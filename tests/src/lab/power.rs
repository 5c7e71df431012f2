//! The lab's power switch. A member's fence method, configured by `[[fence]]`, asks for a node to be switched off. The
//! test learns of it, cuts the power, and then lets the method succeed. They communicate through a folder that every
//! machine sees.

use std::fs;
use std::path::PathBuf;

use super::Lab;
use crate::processes::until;

/// The fence method. A member runs it with the node in its environment, and it waits until it is answered.
const METHOD: &str = r#"cd "${0%/*}" || exit
which=$QUORATE_NODE-$QUORATE_INCARNATION
: >"ask-$which"
until [ -e "off-$which" ]; do sleep 0.02; done
echo "switched off"
"#;

pub struct Switch {
    folder: PathBuf,
}

impl Switch {
    pub fn new(folder: impl Into<PathBuf>) -> Switch {
        Switch { folder: folder.into() }
    }

    fn config(&self) -> PathBuf {
        self.folder.join("quorated.toml")
    }

    /// Returns the environment that makes members use the switch and agents rely on it.
    pub fn environment(&self) -> [(&'static str, String); 2] {
        [("QUORATE_CONFIG", self.config().display().to_string()), ("QUORATE_AGENT_FENCE_BY_POWER", "true".to_owned())]
    }

    /// Writes the configuration. Must be called before any member starts.
    pub fn install(&self) {
        let program = self.folder.join("fence");
        fs::write(&program, METHOD).expect("a script");
        let method = format!("[[fence]]\nname = \"switch\"\ntimeout_ms = 60000\ncommand = [\"sh\", {program:?}]\n");
        fs::write(self.config(), method).expect("a configuration");
    }

    /// Waits until a member wants `node` to be off.
    #[track_caller]
    pub fn is_asked_for(&self, node: &str) -> PowerOffRequest {
        let prefix = format!("ask-{node}-");
        until(&format!("a member asks for the power of {node}"), || {
            let names =
                fs::read_dir(&self.folder).ok()?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
            let mut asked = names.filter_map(|name| name.strip_prefix(&prefix).map(str::to_owned));
            asked
                .next()
                .map(|incarnation| PowerOffRequest { node: node.to_owned(), answer: self.answer(node, &incarnation) })
        })
    }

    fn answer(&self, node: &str, incarnation: &str) -> PathBuf {
        self.folder.join(format!("off-{node}-{incarnation}"))
    }
}

/// A member that waits for a node to be off.
pub struct PowerOffRequest {
    node: String,
    answer: PathBuf,
}

impl PowerOffRequest {
    /// Cuts the power first and answers then.
    pub fn cut(self, lab: &Lab) {
        lab.dev("kill", &[&self.node]);
        fs::write(self.answer, "").expect("an answer");
    }
}
