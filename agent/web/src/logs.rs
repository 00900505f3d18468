//! The Logs pages of a guest and of a node's agent.

use std::time::{Duration, UNIX_EPOCH};

use axum::Router;
use axum::extract::Path;
use axum::response::Response;
use axum::routing::get;
use maud::{Markup, html};
use peerage_api::guests::{Engine, GetGuest};
use peerage_api::logs::{GetAgentLog, GetGuestLog, LINES_MAX, LogPage};
use peerage_server::api::{Agent, ApiResult};

use super::menu::Page;
use super::page::with_error_status;
use super::view::View;

/// The number of lines at first. Each request for more multiplies it by five.
const LINES: u32 = 200;

pub(super) fn routes() -> Router<Agent> {
    Router::new()
        .route("/nodes/{node}/logs", get(show_agent_log))
        .route("/guests/{node}/{engine}/{key}/logs", get(show_guest_log))
}

async fn show_agent_log(view: View, Path(node): Path<String>) -> Response {
    let node = match view.find_node(&node) {
        Ok(node) => node,
        Err(error) => return view.render_error_page(&error),
    };
    let page = view
        .call(GetAgentLog {
            node: node.id.clone(),
            tail: Some(line_count(&view)),
            ..GetAgentLog::default()
        })
        .await;
    let content = render_log(&view, &node.name, &page);
    with_error_status(
        page.as_ref().err(),
        view.page_with_sidebar(
            view.messages().tasks.logs,
            Page::Tasks.guide_topic(),
            Some(&node.id),
            &content,
        ),
    )
}

async fn show_guest_log(
    view: View,
    Path((node, engine, key)): Path<(String, Engine, String)>,
) -> Response {
    let guest = match view.call(GetGuest { node: node.clone(), engine, key: key.clone() }).await {
        Ok(detail) => detail.guest,
        Err(error) => return view.render_error_page(&error),
    };
    let page = view
        .call(GetGuestLog {
            node,
            engine,
            key,
            tail: Some(line_count(&view)),
            since: None,
            after: None,
        })
        .await;
    with_error_status(
        page.as_ref().err(),
        view.render_guest_layout(&guest, &render_log(&view, &guest.name, &page)),
    )
}

fn line_count(view: &View) -> u32 {
    view.query_value("lines")
        .and_then(|it| it.parse().ok())
        .unwrap_or(LINES)
        .clamp(1, LINES_MAX as u32)
}

/// Renders the newest line first, so that new lines appear without scrolling.
fn render_log(view: &View, name: &str, page: &ApiResult<LogPage>) -> Markup {
    let (labels, count) = (&view.messages().tasks, line_count(view));
    let time =
        |ms| humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms)).to_string();
    html! {
        header.head { div { h1 { (labels.logs) } ul.facts { li { (name) } } } }
        div.stack {
            @match page {
                Err(error) => (view.render_error(error)),
                Ok(page) => section.panel #log data-live[count <= LINES] {
                    header.ruled { h2 { ((labels.last_lines)(page.lines.len())) } }
                    @if page.lines.is_empty() { div.nil { p { (labels.no_lines) } } }
                    ol.log-lines {
                        @for line in page.lines.iter().rev() { li { @if let Some(ms) = line.time_ms { (view.render_time(&time(ms))) " " } code { (line.text) } } }
                    }
                    div.foot {
                        @if let Some(note) = &page.note { span.why { (view.render_message(note)) } }
                        @if page.lines.len() == count as usize && page.lines.len() < LINES_MAX {
                            a.push href=(view.url_with(&["lines"], Some(("lines", &(count * 5).to_string())))) { (labels.more_lines) }
                        }
                    }
                },
            }
        }
    }
}
