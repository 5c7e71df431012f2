//! The options of a container for its backups.

use clap::Args;
use proto::v1;

use crate::output::time;

/// The options of a new container for its backups.
#[derive(Args, Debug)]
pub struct Wishes {
    /// Leave it out of scheduled backups and their alarms
    #[arg(long)]
    no_backup: bool,
    /// Program to run inside before a backup or snapshot; split at spaces, no shell
    #[arg(long, value_name = "COMMAND")]
    backup_before: Option<String>,
    /// Program to run inside after a backup or snapshot, also after a failure
    #[arg(long, value_name = "COMMAND")]
    backup_after: Option<String>,
    /// Path that backups leave out, in which * stands for any part of a name; may be repeated
    #[arg(long, value_name = "PATH")]
    backup_exclude: Vec<String>,
}

impl Wishes {
    pub fn message(self) -> Option<v1::BackupSpec> {
        let [before, after] = [self.backup_before, self.backup_after].map(|it| it.map(words).unwrap_or_default());
        let (off, exclude) = (self.no_backup, self.backup_exclude);
        Some(v1::BackupSpec { off, before, after, exclude, pause_max_ms: None })
            .filter(|it| *it != v1::BackupSpec::default())
    }
}

pub fn words(command: String) -> Vec<String> {
    command.split_whitespace().map(str::to_owned).collect()
}

/// Returns a container's wishes for its backups, one in each line.
pub fn described(wishes: &v1::BackupSpec) -> String {
    let program = |when, words: &[String]| (!words.is_empty()).then(|| format!("{when}: {}", words.join(" ")));
    let off = wishes.off.then(|| "only on request".to_owned());
    let pause = wishes.pause_max_ms.map(|millis| format!("longest pause: {}", time(millis)));
    let lines = [
        off,
        program("before", &wishes.before),
        program("after", &wishes.after),
        program("excluded", &wishes.exclude),
        pause,
    ];
    lines.into_iter().flatten().collect::<Vec<_>>().join("\n")
}
