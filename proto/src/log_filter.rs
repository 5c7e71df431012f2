//! Reads the log setting of `quorated` and `quorate-agent`. `tracing` takes every word that is not one of its levels
//! for the name of a module, and then logs nothing else; a misspelt level would switch the log off.

const LEVELS: [&str; 12] = ["off", "error", "warn", "info", "debug", "trace", "0", "1", "2", "3", "4", "5"];
/// Levels of syslog and of other programs, each with the nearest one of `tracing`.
const SYNONYMS: [(&str, &str); 7] = [
    ("fatal", "error"),
    ("critical", "error"),
    ("crit", "error"),
    ("err", "error"),
    ("warning", "warn"),
    ("notice", "info"),
    ("verbose", "debug"),
];

/// The targets of our own lines. A bare `debug` or `trace` is for these, because libraries would log every packet.
const OURS: [&str; 4] = ["controlplane", "quorated", "nodeagent", "quorate_agent"];

/// A log setting as `tracing` should get it.
#[derive(Debug, PartialEq, Eq)]
pub struct LogFilter {
    pub directives: String,
    /// A warning to log. A doubtful setting is not refused, because it must not keep a member or an agent down.
    pub warning: Option<String>,
}

impl LogFilter {
    pub fn new(setting: &str) -> LogFilter {
        let level = |word| SYNONYMS.iter().find(|(it, _)| it.eq_ignore_ascii_case(word)).map_or(word, |it| it.1);
        let mut directives: Vec<&str> =
            setting.split(',').map(str::trim).filter(|it| !it.is_empty()).map(level).collect();
        let is_level = |word: &&str| LEVELS.iter().any(|level| level.eq_ignore_ascii_case(word));
        let mut warning = None;
        if !directives.iter().any(is_level) {
            warning = directives.iter().find(|it| !it.contains(['=', '['])).map(|word| {
                format!(
                    "{word:?} is not a log level, so it is taken for a module; levels are {}",
                    LEVELS[..6].join(", ")
                )
            });
            if warning.is_some() || directives.is_empty() {
                directives.insert(0, "info");
            }
        }
        // The later of two directives for one module wins, and that must be the one that names it.
        directives.sort_by_key(|directive| !is_level(directive));
        let directives: Vec<String> = directives.into_iter().map(for_our_crates).collect();
        LogFilter { directives: directives.join(","), warning }
    }
}

fn for_our_crates(directive: &str) -> String {
    if !["debug", "trace", "4", "5"].iter().any(|level| level.eq_ignore_ascii_case(directive)) {
        return directive.to_owned();
    }
    OURS.iter().fold("info".to_owned(), |filter, target| format!("{filter},{target}={directive}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_word_switches_the_log_off_silently() {
        for (setting, directives, warns) in [
            ("warning", "warn", false),
            ("WARNING, raft=debug", "warn,raft=debug", false),
            ("", "info", false),
            ("off", "off", false),
            ("nodeagent=debug", "nodeagent=debug", false),
            ("error,nodeagent", "error,nodeagent", false),
            ("inof", "info,inof", true),
            (
                "nodeagent=warn,debug",
                "info,controlplane=debug,quorated=debug,nodeagent=debug,quorate_agent=debug,nodeagent=warn",
                false,
            ),
            (
                "verbose,h2=trace",
                "info,controlplane=debug,quorated=debug,nodeagent=debug,quorate_agent=debug,h2=trace",
                false,
            ),
        ] {
            let filter = LogFilter::new(setting);
            assert_eq!((&*filter.directives, filter.warning.is_some()), (directives, warns), "{setting:?}");
        }
    }
}
