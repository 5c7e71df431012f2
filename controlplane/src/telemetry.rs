//! Writes the log to standard error, as text or JSON, filtered by `log` or `RUST_LOG`.

use proto::LogFilter;
use tracing_subscriber::EnvFilter;

use crate::config::LogFormat;
use crate::stderr::Stderr;

#[derive(Debug, thiserror::Error)]
#[error("log: {filter:?} is not a filter; use a level, or for example `info,controlplane=debug`")]
pub struct BadFilter {
    pub filter: String,
    source: tracing_subscriber::filter::ParseError,
}

/// Starts logging. Must be called once.
pub fn start(filter: Option<&str>, format: LogFormat) -> Result<(), BadFilter> {
    let parsed = |setting: &str| {
        let LogFilter { directives, warning } = LogFilter::new(setting);
        let filter = EnvFilter::try_new(directives).map_err(|source| BadFilter { filter: setting.to_owned(), source });
        filter.map(|filter| (filter, warning))
    };
    let (filter, warning) = match filter {
        Some(filter) => parsed(filter)?,
        None => parsed(&std::env::var("RUST_LOG").unwrap_or_default()).or_else(|_| parsed("info"))?,
    };
    let colour = std::io::IsTerminal::is_terminal(&std::io::stderr());
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| Stderr).with_ansi(colour);
    // The library would report a failed write on the same stream, and panic when that fails too.
    let subscriber = subscriber.log_internal_errors(false);
    match format {
        LogFormat::Text => subscriber.with_target(false).init(),
        LogFormat::Json => subscriber.json().init(),
    }
    if let Some(warning) = warning {
        tracing::warn!("{warning}");
    }
    Ok(())
}
