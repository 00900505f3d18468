//! The Logs pages of a guest and of a node's agent.

mod colors;

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::{Duration, UNIX_EPOCH};

use axum::Router;
use axum::extract::Path;
use axum::response::Response;
use axum::routing::get;
use maud::{Markup, html};
use peerage_api::ApiResult;
use peerage_api::guests::{Engine, GetGuest, Guest};
use peerage_api::monitor::logs::{GetAgentLog, GetGuestLog, LINES_MAX, LogLine, LogPage};
use peerage_server::api::Agent;

use crate::menu::Page;
use crate::page::{try_page, with_error_status};
use crate::state::guest_url;
use crate::view::View;
use crate::widgets::setup::{Need, notice_for_node};

/// The number of lines on a page.
const LINES: usize = 200;

/// The number of lines on the summary of a guest, and how long that page waits for them.
const RECENT_LINES: u32 = 6;
const RECENT_TIMEOUT: Duration = Duration::from_secs(1);

/// The level of a line is looked for among this many words at its start.
const LEVEL_WORDS: usize = 8;

pub(crate) fn routes() -> Router<Agent> {
    Router::new()
        .route("/nodes/{node}/logs", get(show_agent_log))
        .route("/guests/{node}/{engine}/{key}/logs", get(show_guest_log))
}

async fn show_agent_log(view: View, Path(node): Path<String>) -> Response {
    let node = try_page!(view, view.find_node(&node));
    let tail = Some(Selection::of(&view).lines_needed());
    let page = view.call(GetAgentLog { node: node.id.clone(), tail, ..Default::default() }).await;
    let title = view.messages().tasks.logs;
    let response = view.render_node_page(title, Page::Tasks, node, &render_log(&view, &page));
    with_error_status(page.as_ref().err(), response)
}

async fn show_guest_log(
    view: View,
    Path((node, engine, key)): Path<(String, Engine, String)>,
) -> Response {
    let request = GetGuest { node: node.clone(), engine, key: key.clone() };
    let guest = try_page!(view, view.load_guest(request).await).guest;
    let tail = Some(Selection::of(&view).lines_needed());
    let page = view.call(GetGuestLog { node, engine, key, tail, since: None, after: None }).await;
    let not_set_up = match guest.engine {
        Engine::Libvirt if page.is_err() => {
            notice_for_node(&view, Need::Logs, &guest.node_id).await
        }
        _ => None,
    };
    let content = not_set_up.unwrap_or_else(|| render_log(&view, &page));
    with_error_status(page.as_ref().err(), view.render_guest_layout(&guest, &content))
}

/// The lines that the URL asks for.
#[derive(Debug, Default)]
struct Selection {
    /// Lowercase text that the lines contain.
    filter: String,
    /// Later lines are left out, so that new ones do not shift the pagination.
    until_ms: Option<u64>,
    /// The number of pages of newer lines.
    page: usize,
}

impl Selection {
    fn of(view: &View) -> Self {
        Self {
            filter: view.query_value("q").unwrap_or_default().trim().to_lowercase(),
            until_ms: view.query_value("until").and_then(|text| text.parse().ok()),
            page: view.query_value("page").and_then(|text| text.parse().ok()).unwrap_or(0),
        }
    }

    fn is_following(&self) -> bool {
        self.until_ms.is_none() && self.page == 0
    }

    /// Returns how many lines to read. One more than a page shows whether there are older ones.
    fn lines_needed(&self) -> u32 {
        let shows_only_tail = self.is_following() && self.filter.is_empty();
        let count = if shows_only_tail { LINES + 1 } else { LINES_MAX };
        count as u32
    }

    /// Returns the lines of the page, and whether there are older ones.
    fn apply<'l>(&self, lines: &'l [LogLine]) -> (Vec<&'l LogLine>, bool) {
        let mut lines = Vec::from_iter(lines.iter().filter(|line| {
            let is_too_new =
                line.time_ms.zip(self.until_ms).is_some_and(|(time, until)| time > until);
            if is_too_new {
                return false;
            }
            self.filter.is_empty() || plain_text(line).to_lowercase().contains(&self.filter)
        }));
        lines.truncate(lines.len().saturating_sub(self.page.saturating_mul(LINES)));
        let older_count = lines.len().saturating_sub(LINES);
        (lines.split_off(older_count), older_count > 0)
    }
}

fn plain_text(line: &LogLine) -> String {
    colors::runs(&line.text).into_iter().map(|run| run.text).collect()
}

/// Returns the class of a line that names its level.
fn level_class(line: &LogLine) -> Option<&'static str> {
    let text = plain_text(line);
    let words = text.split_whitespace().take(LEVEL_WORDS);
    words.map(|word| word.trim_matches(['[', ']', ':'])).find_map(|word| match word {
        "ERROR" | "FATAL" => Some("error"),
        "WARN" | "WARNING" => Some("warning"),
        _ => None,
    })
}

/// Renders lines, oldest first. Each has a key, so that a live update keeps the reader's place.
fn render_lines(view: &View, lines: &[&LogLine]) -> Markup {
    let mut repeats = BTreeMap::<u64, usize>::new();
    html! {
        ol.log-lines {
            @for line in lines {
                @let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((line.time_ms, &line.text));
                @let repeat = *repeats.entry(hash).and_modify(|count| *count += 1).or_default();
                li data-key=(format!("{hash:x}-{repeat}")) class=[level_class(line)] {
                    @if let Some(ms) = line.time_ms {
                        @let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms));
                        (view.render_time(&time.to_string())) " "
                    }
                    code {
                        @for run in colors::runs(&line.text) {
                            @if run.color.is_empty() && !run.is_bold { (run.text) }
                            @else { span.(run.color).bold[run.is_bold] { (run.text) } }
                        }
                    }
                }
            }
        }
    }
}

fn render_log(view: &View, page: &ApiResult<LogPage>) -> Markup {
    html! {
        div.stack {
            @match page {
                Err(error) => (view.render_error(error)),
                Ok(page) => (render_log_panel(view, page)),
            }
        }
    }
}

fn render_log_panel(view: &View, page: &LogPage) -> Markup {
    let labels = &view.messages().tasks;
    let selection = Selection::of(view);
    let (lines, has_older) = selection.apply(&page.lines);
    let newest_ms = page.lines.iter().filter_map(|line| line.time_ms).max();
    let until = selection.until_ms.or(newest_ms).unwrap_or_default().to_string();
    let paused_url = view.url_with(&["until", "page"], Some(("until", &until)));
    html! {
        section.panel #log aria-label=(labels.logs) data-live[selection.is_following() && selection.filter.is_empty()] {
            form.tools.task-filters role="search" {
                input type="search" name="q" value=[view.query_value("q")] placeholder=(labels.search_lines) aria-label=(labels.search_lines) spellcheck="false";
                button.btn { (labels.filter) }
                @if selection.is_following() {
                    span.s.alive { (labels.following) }
                    @if newest_ms.is_some() { a.btn #pause href={ (paused_url) "&page=0" } { (labels.pause) } }
                } @else {
                    a.btn #follow href=(view.url_with(&["until", "page"], None)) { (labels.follow) }
                }
            }
            @if lines.is_empty() { div.nil { p { (if page.lines.is_empty() { labels.no_lines } else { labels.no_match }) } } }
            @else { div.log-window tabindex="0" role="group" aria-label=(labels.logs) { (render_lines(view, &lines)) } }
            div.foot {
                @if has_older { a #older href={ (paused_url) "&page=" (selection.page + 1) } { (labels.older_lines) } }
                @if selection.page > 0 { a #newer href={ (paused_url) "&page=" (selection.page - 1) } { (labels.newer_lines) } }
                @if !has_older && page.lines.len() == LINES_MAX { span.why { ((labels.only_last)(LINES_MAX)) } }
                @if let Some(note) = &page.note { span.why { (view.render_message(note)) } }
            }
        }
    }
}

/// Renders the last lines of a guest's log, or nothing if they cannot be read at once.
pub(crate) async fn render_recent_lines(view: &View, guest: &Guest) -> Markup {
    let node = guest.node_id.clone();
    let engine = guest.engine;
    let key = guest.key.clone();
    let request =
        GetGuestLog { node, engine, key, tail: Some(RECENT_LINES), since: None, after: None };
    let page = tokio::time::timeout(RECENT_TIMEOUT, view.call(request)).await;
    let labels = &view.messages().tasks;
    let lines = page.ok().and_then(Result::ok).unwrap_or_default().lines;
    html! {
        @if !lines.is_empty() {
            section.panel #recent-logs {
                header.ruled { h2 { (labels.recent_logs) } a href={ (guest_url(guest)) "/logs" } { (labels.all_logs) } }
                (render_lines(view, &Vec::from_iter(&lines)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_cover_each_line_once_while_the_log_grows() {
        let mut seen = Vec::new();
        for (page, count) in [(2, 700), (1, 600), (0, 450)] {
            let lines = log(count);
            let selection = Selection { until_ms: Some(449), page, ..Selection::default() };
            let (shown, has_older) = selection.apply(&lines);
            assert_eq!(has_older, page < 2);
            seen.extend(shown.iter().filter_map(|line| line.time_ms));
        }
        assert_eq!(seen, Vec::from_iter(0..450));
        let filter = Selection { filter: "line 7.".to_owned(), ..Selection::default() };
        assert_eq!(filter.apply(&log(900)).0, [&log(8)[7]]);
    }

    fn log(count: u64) -> Vec<LogLine> {
        (0..count)
            .map(|n| LogLine::new(Some(n), format!("\x1b[32mLine\x1b[0m {n}.").as_bytes()))
            .collect()
    }
}
