//! The worker's log. It goes to standard error, which is the helper's stream to the journal.
//! journald files it under the worker's transient unit, with the helper's identifier.
//! Standard output is the channel to the agent.
//!
//! The agent's logger does not fit. The worker's transient unit has no `JOURNAL_STREAM` by which to
//! detect the journal, and its `LogLevelMax=notice` drops lines of a lower priority.

use std::fmt;
use std::sync::OnceLock;

use peerage_guest::vm::{VmContext, VmRequest};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::fmt::{FmtContext, MakeWriter};
use tracing_subscriber::registry::LookupSpan;

/// The prefixes that give a line its priority (sd-daemon(3)).
const WARNING: &str = "<4>";
const NOTICE: &str = "<5>";

/// The end of every line. A worker serves one request, so this holds for all of its threads.
static REQUEST_FIELDS: OnceLock<String> = OnceLock::new();

/// Sends the log of this process to `output`.
pub(crate) fn begin(output: impl for<'w> MakeWriter<'w> + Send + Sync + 'static) {
    // Reporting a failed write to standard error would panic in the middle of an operation.
    let builder = tracing_subscriber::fmt().log_internal_errors(false);
    // This fails only if the process already has a subscriber, which is then kept.
    let _ = builder.with_writer(output).event_format(JournalLine).try_init();
}

/// Makes every later line name the guest and the task of the request.
pub(crate) fn set_request(request: &VmRequest, context: &VmContext) {
    REQUEST_FIELDS.get_or_init(|| request_fields(request, context));
}

fn request_fields(request: &VmRequest, context: &VmContext) -> String {
    let mut fields = match (request, request.guest()) {
        (VmRequest::Create(name, _), _) => format!(" guest={name}"),
        (_, Some(id)) => format!(" guest={id}"),
        (_, None) => String::new(),
    };
    if let Some(task) = &context.task {
        fields += &format!(" task={task}");
    }
    fields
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
        text.extend(REQUEST_FIELDS.get().map(String::as_str));
        writeln!(output, "{priority}{}", text.replace(char::is_control, " "))
    }
}

#[cfg(test)]
mod tests {
    use peerage_guest::vm::VmId;

    use super::*;

    #[test]
    fn request_is_logged_with_its_guest_and_task() {
        let id = VmId::from_random(7);
        let context = VmContext::default().in_task("t1");
        let fields = request_fields(&VmRequest::Adopt(id.clone()), &context);
        assert_eq!(fields, format!(" guest={id} task=t1"));
        assert_eq!(request_fields(&VmRequest::Recover, &VmContext::default()), "");
    }
}
