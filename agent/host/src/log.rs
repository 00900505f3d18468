//! Logging to stderr, formatted for a terminal or for the systemd journal. For the journal, each
//! event and its fields form one line, since `journalctl` hides other fields, with an sd-daemon(3)
//! priority prefix.

mod recent;

use std::fmt::{self, Display};
use std::io::{self, IsTerminal};

use peerage_types::redact::redact;
use recent::append_span_fields;
pub use recent::recent_lines;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::{LevelFilter, ParseError, Targets};
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::fmt::{FmtContext, layer};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, reload};

/// A handle for changing the log filter at runtime.
#[derive(Debug, Clone)]
pub struct Filter(reload::Handle<Targets, Registry>);

impl Filter {
    /// Replaces the log filter.
    ///
    /// # Errors
    /// The filter is invalid; the previous one stays in effect.
    pub fn change(&self, filter: &str) -> Result<(), FilterError> {
        let targets = parse_filter(filter)?;
        // Reloading fails only if the subscriber is gone, at process exit.
        let _ = self.0.reload(targets);
        Ok(())
    }
}

/// Initializes logging with a filter such as `info` or `warn,peerage=debug`. Call it once.
pub fn begin(filter: &str) -> Result<Filter, FilterError> {
    let (targets, handle) = reload::Layer::new(parse_filter(filter)?);
    let registry = tracing_subscriber::registry().with(targets).with(recent::RecentLines);
    let stderr = layer().with_writer(|| RedactedStderr);
    // `try_init` fails if a global subscriber is already installed. That one is then kept.
    let _ = if to_journal() {
        registry.with(stderr.event_format(JournalLine)).try_init()
    } else {
        registry.with(stderr.with_ansi(io::stderr().is_terminal())).try_init()
    };
    Ok(Filter(handle))
}

/// Why a log filter is invalid.
#[derive(Debug, thiserror::Error)]
pub enum FilterError {
    /// A part of the filter cannot be parsed.
    #[error(transparent)]
    Malformed(#[from] ParseError),
    /// The filter contains a bare word that is not a log level. It is rejected because it would be
    /// parsed as a module name and silence all other modules.
    #[error("{0:?} is not a log level")]
    NoLevel(String),
}

/// Checks a log filter without installing it.
pub fn check_filter(filter: &str) -> Result<(), FilterError> {
    parse_filter(filter).map(drop)
}

fn parse_filter(filter: &str) -> Result<Targets, FilterError> {
    let bare_words = filter.split(',').map(str::trim).filter(|part| !part.contains('='));
    for word in bare_words {
        if !word.is_empty() && word.parse::<LevelFilter>().is_err() {
            return Err(FilterError::NoLevel(word.to_owned()));
        }
    }

    // `peerage::NAME` also names the crate `peerage_NAME`.
    let targets: Targets = filter.parse()?;
    let crates = targets.iter().filter_map(|(target, level)| {
        Some((format!("peerage_{}", target.strip_prefix("peerage::")?), level))
    });
    Ok(targets.clone().with_targets(crates))
}

/// Whether stderr is connected to the systemd journal.
pub fn to_journal() -> bool {
    // `JOURNAL_STREAM` is compared with stderr's device and inode, because a process can inherit
    // the variable although its stderr was redirected.
    let journal_stream = std::env::var("JOURNAL_STREAM").ok();
    let stat = rustix::fs::fstat(io::stderr()).ok();
    journal_stream.zip(stat).is_some_and(|(journal_stream, stat)| {
        journal_stream == format!("{}:{}", stat.st_dev, stat.st_ino)
    })
}

/// Writes a fatal error to the journal, for use when the logger is not running.
pub fn log_fatal(message: impl Display) {
    eprintln!("<{}>{}", syslog_priority(&Level::ERROR), join_lines(&redact(&message.to_string())));
}

/// Standard error, without secrets. The subscriber writes each event with one call.
struct RedactedStderr;

impl io::Write for RedactedStderr {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        io::stderr().write_all(redact(&String::from_utf8_lossy(event)).as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Formats an event for the journal: priority, message and fields. The journal adds the timestamp
/// and unit.
struct JournalLine;

impl<S, N> FormatEvent<S, N> for JournalLine
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'w> FormatFields<'w> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut to: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut text = String::new();
        context.field_format().format_fields(Writer::new(&mut text), event)?;
        append_span_fields(&mut text, context.event_scope());
        writeln!(to, "<{}>{}", syslog_priority(event.metadata().level()), join_lines(&text))
    }
}

/// Returns the syslog priority of a level. Trace maps to debug, the lowest priority.
fn syslog_priority(level: &Level) -> u8 {
    match *level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        Level::DEBUG | Level::TRACE => 7,
    }
}

/// Joins lines, since a line break would start a new journal entry without a priority.
fn join_lines(text: &str) -> String {
    text.split('\n').map(str::trim).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use tracing::subscriber::with_default;
    use tracing::{error, info, warn};

    use super::*;

    #[test]
    fn journal_line_has_priority_and_all_fields() {
        let lines = capture_log(|| {
            error!(cause = "no\nroom", "a commit failed");
            warn!("{} is late", "pve-2");
            info!(name = %"pve-3", uses = 2, "admitted");
        });
        assert_eq!(
            lines,
            "<3>a commit failed cause=\"no\\nroom\"\n<4>pve-2 is late\n<6>admitted name=pve-3 uses=2\n"
        );
    }

    /// A misspelt level must not be parsed as a module name, which would silence the whole log.
    #[test]
    fn unknown_level_is_rejected() {
        for valid in ["info", "warn,peerage=debug", "peerage=debug, off", "DEBUG", ""] {
            assert!(parse_filter(valid).is_ok(), "{valid}");
        }
        for invalid in ["inof", "loud,peerage=debug", "info,warm", "peerage=loud"] {
            assert!(parse_filter(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn path_below_peerage_also_names_a_crate() {
        for (filter, target, is_enabled) in [
            ("info,peerage::mesh=debug", "peerage_mesh::pool", true),
            ("info,peerage::mesh=debug", "peerage_node::membership", false),
            ("info,peerage::helper::server=debug", "peerage_helper::server", true),
            ("peerage::mesh=debug,peerage::mesh::pool=warn", "peerage_mesh::pool::replace", false),
            ("info,peerage::node=debug", "peerage_node::node::disk", true),
            ("info,peerage::node=debug", "peerage_node::replica", true),
            ("info,peerage::daemon=debug", "peerage::daemon::signals", true),
            ("info,peerage_mesh=debug", "peerage_mesh::pool", true),
            ("warn,peerage=debug", "peerage_server::http", true),
            ("debug,peerage::node::replica=warn", "peerage_node::replica::sync", false),
            // A target is a prefix, and the longest one wins.
            ("info,peerage::me=debug", "peerage_mesh", true),
            ("peerage::mesh=warn,peerage::=debug", "peerage_mesh", false),
            ("peerage::mesh=warn,peerage::=debug", "peerage_store", true),
        ] {
            let enabled = parse_filter(filter).unwrap().would_enable(target, &Level::DEBUG);
            assert_eq!(enabled, is_enabled, "{filter}: {target}");
        }
    }

    #[test]
    fn multiline_message_is_joined() {
        assert_eq!(capture_log(|| warn!("first\n  second")), "<4>first second\n");
    }

    /// Runs `run` and returns its journal output.
    fn capture_log(run: impl FnOnce()) -> String {
        let lines = Arc::new(Mutex::new(Vec::new()));
        let to = Sink(lines.clone());
        let layer = layer().event_format(JournalLine).with_writer(move || to.clone());
        with_default(tracing_subscriber::registry().with(layer), run);
        let lines = lines.lock().unwrap();
        String::from_utf8(lines.clone()).unwrap()
    }

    #[derive(Clone)]
    struct Sink(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
}
