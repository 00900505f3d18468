//! The worker's log. It goes to standard error, which is the helper's stream to the journal.
//! journald files it under the worker's transient unit, with the helper's identifier.
//! Standard output is the channel to the agent.
//!
//! The agent's logger does not fit. The worker's transient unit has no `JOURNAL_STREAM` by which to
//! detect the journal, and its `LogLevelMax=notice` drops lines of a lower priority.

use std::fmt;

use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::fmt::{FmtContext, MakeWriter};
use tracing_subscriber::registry::LookupSpan;

/// The prefixes that give a line its priority (sd-daemon(3)).
const WARNING: &str = "<4>";
const NOTICE: &str = "<5>";

/// Sends the log of this process to `output`.
pub(crate) fn begin(output: impl for<'w> MakeWriter<'w> + Send + Sync + 'static) {
    // Reporting a failed write to standard error would panic in the middle of an operation.
    let builder = tracing_subscriber::fmt().log_internal_errors(false);
    // This fails only if the process already has a subscriber, which is then kept.
    let _ = builder.with_writer(output).event_format(JournalLine).try_init();
}

/// Formats an event as one line with its priority. The journal adds the time.
struct JournalLine;

impl<S, N> FormatEvent<S, N> for JournalLine
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'w> FormatFields<'w> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut output: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let priority = match *event.metadata().level() {
            Level::ERROR | Level::WARN => WARNING,
            _ => NOTICE,
        };
        let mut text = String::new();
        context.format_fields(Writer::new(&mut text), event)?;
        writeln!(output, "{priority}{}", text.replace(char::is_control, " "))
    }
}
