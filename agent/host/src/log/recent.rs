//! Keeps the last lines of the log in memory, for an agent that has no journal.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use peerage_monitor_proto::logs::{LogLine, LogPage, LogQuery};
use peerage_types::redact::redact;
use tracing::span::{Attributes, Id};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::{LookupSpan, Scope};

const LINES_MAX: usize = 500;

/// The lines, each with a number that increases, also across restarts.
static LINES: Mutex<VecDeque<(u128, LogLine)>> = Mutex::new(VecDeque::new());

pub(super) struct RecentLines;

/// The fields of a span as plain text, which [`RecentLines`] attaches to it.
struct SpanFields(String);

/// Appends the fields of the spans that an event is in, such as the task and the target of a job.
pub(super) fn append_span_fields<S: for<'a> LookupSpan<'a>>(
    text: &mut String,
    scope: Option<Scope<'_, S>>,
) {
    for span in scope.into_iter().flat_map(Scope::from_root) {
        if let Some(SpanFields(fields)) = span.extensions().get() {
            text.extend([" ", fields]);
        }
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for RecentLines {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let mut fields = String::new();
        let _ = DefaultFields::new().format_fields(Writer::new(&mut fields), attributes);
        if let Some(span) = context.span(id)
            && !fields.is_empty()
        {
            span.extensions_mut().insert(SpanFields(fields));
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let mut text = format!("{} ", event.metadata().level());
        let _ = DefaultFields::new().format_fields(Writer::new(&mut text), event);
        append_span_fields(&mut text, context.event_scope(event));
        let text = redact(&text);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut lines = LINES.lock().unwrap_or_else(PoisonError::into_inner);
        let number_min = lines.back().map_or(0, |(last_number, _)| last_number + 1);
        let number = now.as_nanos().max(number_min);
        if lines.len() == LINES_MAX {
            lines.pop_front();
        }
        lines.push_back((number, LogLine::new(now.as_millis().try_into().ok(), text.as_bytes())));
    }
}

/// Returns lines that this process has logged.
pub fn recent_lines(query: &LogQuery) -> LogPage {
    let lines = LINES.lock().unwrap_or_else(PoisonError::into_inner);
    let after: Option<u128> = query.after.as_ref().and_then(|cursor| cursor.parse().ok());
    let new_lines = lines
        .iter()
        .filter(|(number, _)| after.is_none_or(|after| *number > after))
        .map(|(_, line)| line.clone());
    let next_cursor = lines.back().map(|(number, _)| number.to_string());
    LogPage::new(new_lines.collect(), next_cursor, query)
}
