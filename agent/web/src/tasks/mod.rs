//! The Tasks pages of the Data Center, a node and a guest, and the bar at the bottom of each page.

mod actions;
mod status;

use std::num::NonZeroU32;

use axum::Router;
use axum::extract::Path;
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{get, post};
use maud::{Markup, html};
use peerage_api::guests::{Engine, GetGuest};
use peerage_api::monitor::tasks::{GetTask, ListTasks, Task, TaskPage, TaskStatus};
use peerage_server::api::Agent;

use self::actions::OBJECTS;
pub(super) use self::actions::action_label;
use self::status::{CANCEL_PATH, cancel_task, render_badge, render_progress, status_badge};
pub(super) use self::status::{render_status, task_url};
use super::menu::Page;
use super::view::View;
use crate::page::try_page;
use crate::rollout::render_unfinished_rollout;
use crate::widgets::input::non_empty;

/// The number of tasks in the bar.
const BAR_TASKS: u32 = 8;

/// In a larger cluster, the bar loads only while it is open, since it asks every node.
const BAR_NODES_MAX: usize = 32;

pub(super) fn routes() -> Router<Agent> {
    Router::new()
        .route(Page::Tasks.path(), get(show_cluster_tasks))
        .route(CANCEL_PATH, post(cancel_task))
        .route("/task-bar", get(show_bar_contents))
        .route("/nodes/{node}/tasks", get(show_node_tasks))
        .route("/guests/{node}/{engine}/{key}/tasks", get(show_guest_tasks))
}

async fn show_cluster_tasks(view: View) -> Response {
    let rollout = render_unfinished_rollout(&view).await;
    let content = html! { div.stack { (rollout) (render_task_list(&view, None, None).await) } };
    let facts = html! { li { (view.messages().tasks.fact) } };
    view.render_section_page(Page::Tasks, &facts, &Markup::default(), &content)
}

async fn show_node_tasks(view: View, Path(node): Path<String>) -> Response {
    let node = try_page!(view, view.find_node(&node));
    let tasks = render_task_list(&view, Some(&node.id), None).await;
    view.render_node_page(view.messages().tasks.tasks, Page::Tasks, node, &tasks)
}

async fn show_guest_tasks(
    view: View,
    Path((node, engine, key)): Path<(String, Engine, String)>,
) -> Response {
    let guest = try_page!(view, view.load_guest(GetGuest { node, engine, key }).await).guest;
    let access = view.agent.sign_in().rights().policy().access;
    let host_count = guest
        .node_id
        .parse()
        .map(|node| access.pve_hosts().hosts_of(&node, engine, &guest.key).len());
    // A VM that has migrated has tasks on its former nodes too.
    let has_migrated = guest.is_manageable() && host_count.is_ok_and(|count| count > 1);
    let node = if has_migrated { None } else { Some(guest.node_id.as_str()) };
    let subject = format!("guest/{engine}/{}", guest.key);
    view.render_guest_layout(&guest, &render_task_list(&view, node, Some(subject)).await)
}

async fn render_task_list(view: &View, node: Option<&str>, subject: Option<String>) -> Markup {
    let labels = &view.messages().tasks;
    let status = filter_value(view, "status").unwrap_or_default();
    let request = ListTasks {
        node: node.map(str::to_owned).or_else(|| filter_value(view, "node")),
        user: filter_value(view, "user"),
        action: filter_value(view, "action"),
        subject,
        status: TaskStatus::ALL.into_iter().find(|known| known.as_str() == status),
        since: filter_value(view, "since").and_then(|since| since.parse().ok()),
        before: filter_value(view, "before"),
        ..ListTasks::default()
    };
    let page = match view.call(request).await {
        Ok(page) => page,
        Err(error) => return view.render_error(&error),
    };
    let opened = match filter_value(view, "open") {
        Some(id) => Some(view.call(GetTask { id }).await),
        None => None,
    };
    let (opened, error) = match opened.transpose() {
        Ok(task) => (task, None),
        Err(error) => (None, Some(error)),
    };
    let is_cheap_to_refresh = node.is_some() || view.current_members().count() <= BAR_NODES_MAX;
    let follows_list = is_cheap_to_refresh && page.tasks.iter().any(is_running);
    let is_live = opened.as_ref().is_some_and(is_running) || follows_list;
    // A task that a link opens is shown even if newer ones have pushed it off the page.
    let unlisted = opened
        .iter()
        .filter(|opened| page.tasks.iter().all(|task| task.record.id != opened.record.id));
    html! {
        div.stack {
            @if let Some(error) = error { (view.render_error(&error)) }
            (render_missing(view, &page))
            section.panel #tasks aria-label=(labels.tasks) data-live[is_live] {
                (render_filters(view, node.is_none()))
                @if page.tasks.is_empty() && opened.is_none() { div.nil { p { (labels.none) } } } @else {
                    table.list.cards {
                        thead { tr { @for heading in [labels.time, view.messages().nodes.node, labels.user, labels.action, labels.target, labels.duration, view.messages().lists.status] { th { (heading) } } } }
                        tbody {
                            @for task in unlisted.chain(&page.tasks) {
                                (render_row(view, task, opened.as_ref().filter(|opened| opened.record.id == task.record.id)))
                            }
                        }
                    }
                }
                @if page.next.is_some() || filter_value(view, "before").is_some() {
                    div.foot {
                        @if filter_value(view, "before").is_some() { a href=(view.url_with(&["before", "open"], None)) { (labels.newest) } }
                        @if let Some(next) = &page.next { a.push href=(view.url_with(&["before", "open"], Some(("before", next)))) { (labels.older) } }
                    }
                }
            }
        }
    }
}

fn filter_value(view: &View, name: &str) -> Option<String> {
    non_empty(&view.query_value(name)?)
}

fn is_running(task: &Task) -> bool {
    task.record.status == TaskStatus::Running
}

fn render_missing(view: &View, page: &TaskPage) -> Markup {
    html! {
        @if !page.missing.is_empty() {
            div.notice.warned #missing {
                i.g.warn aria-hidden="true" {}
                div { @for missing in &page.missing { p { (view.render_message(&missing.message)) } } }
            }
        }
    }
}

fn render_filters(view: &View, with_node: bool) -> Markup {
    let labels = &view.messages().tasks;
    let spans = [("1h", labels.last_hour), ("24h", labels.last_day), ("168h", labels.last_week)];
    let nodes = view.permitted_nodes().iter().map(|node| (node.name.as_str(), node.name.clone()));
    let actions = OBJECTS.iter().map(|&(name, ..)| (name, action_label(view, name)));
    let statuses =
        TaskStatus::ALL.map(|status| (status.as_str(), status_badge(view, status).1.to_owned()));
    html! {
        form.tools.task-filters role="search" {
            @if with_node { (render_select(view, "node", view.messages().nodes.node, labels.all_nodes, nodes.collect())) }
            input type="search" name="user" value=[view.query_value("user")] placeholder=(labels.user) aria-label=(labels.user) spellcheck="false";
            (render_select(view, "action", labels.action, labels.any_action, actions.collect()))
            (render_select(view, "status", view.messages().lists.status, labels.any_status, statuses.into()))
            (render_select(view, "since", labels.time, labels.any_time, spans.map(|(span, label)| (span, label.to_owned())).into()))
            button.btn { (view.messages().nodes.apply) }
        }
    }
}

/// Renders a filter. `any` is the label of the option that turns it off.
fn render_select(
    view: &View,
    name: &str,
    label: &str,
    any: &str,
    options: Vec<(&str, String)>,
) -> Markup {
    let chosen = view.query_value(name);
    html! {
        select name=(name) aria-label=(label) {
            option value="" selected[options.iter().all(|(value, _)| chosen.as_deref() != Some(*value))] { (any) }
            @for (value, label) in options { option value=(value) selected[chosen.as_deref() == Some(value)] { (label) } }
        }
    }
}

/// Renders a task, and its output if it is `opened`.
fn render_row(view: &View, task: &Task, opened: Option<&Task>) -> Markup {
    let labels = &view.messages().tasks;
    let Task { time, node, record, .. } = task;
    let url = view.url_with(&["open"], opened.is_none().then_some(("open", &record.id)));
    html! {
        tr id={ "t" (record.id) } {
            td.nowrap { (view.render_time(time)) }
            td.nowrap { (node) }
            td { (record.user) @if let Some(via) = &record.via { " " small.soft { ((labels.via)(via)) } } }
            td.lead-c { a.opener href={ (url) "#t" (record.id) } aria-expanded=(opened.is_some()) { (action_label(view, &record.action)) } }
            td.break { code { (view.with_names(&record.target)) } }
            td.nowrap { @if let Some(ms) = record.duration_ms { (view.format_duration(ms.div_ceil(1000))) } }
            td { (render_status(view, task)) }
        }
        @if let Some(task) = opened {
            tr.detail data-key="output" { td colspan="7" {
                @if task.record.output.is_empty() { p.soft { (labels.no_output) } }
                @else { div.task-output { @for line in task.record.output.lines() { p { (view.render_message(line)) } } } }
            } }
        }
    }
}

impl View {
    /// Renders the bar without its tasks. The script loads those, so that no page waits for other nodes.
    pub(super) fn render_task_bar(&self, sync_state: &Markup) -> Markup {
        let labels = &self.messages().tasks;
        let may_list = self.can_open(Page::Tasks);
        let mode = if self.current_members().count() <= BAR_NODES_MAX { "always" } else { "open" };
        html! {
            details.act data-tasks=[may_list.then_some(mode)] {
                summary { b { (labels.tasks) } (sync_state) span.latest.soft #task-summary data-keep {} }
                div #task-rows data-keep {}
                @if may_list { p.body { a href=(Page::Tasks.path()) { (labels.all_tasks) } } }
            }
        }
    }
}

/// Returns the running tasks if the bar is open, since newer tasks soon displace a long job.
async fn running_tasks(view: &View) -> Option<Vec<Task>> {
    view.query_value("open")?;
    let status = Some(TaskStatus::Running);
    let limit = NonZeroU32::new(BAR_TASKS);
    // Without a time limit, each node would search its whole log.
    let request = ListTasks { status, limit, since: "24h".parse().ok(), ..ListTasks::default() };
    Some(view.call(request).await.ok()?.tasks)
}

async fn show_bar_contents(view: View) -> Response {
    let latest = ListTasks { limit: NonZeroU32::new(BAR_TASKS), ..ListTasks::default() };
    let (page, running) = tokio::join!(view.call(latest), running_tasks(&view));
    let page = try_page!(view, page);
    // Add the running tasks that are beyond the page. `next` is its cursor for older tasks.
    let mut older = running.unwrap_or_default();
    older.retain(|task| page.next.as_ref().is_some_and(|last| task.record.id < *last));
    let markup = html! {
        span #task-summary {
            (render_status_count(&view, &page.tasks, TaskStatus::Running))
            (render_status_count(&view, &page.tasks, TaskStatus::Failed))
            @if let Some(task) = page.tasks.first() {
                @let record = &task.record;
                span.newest data-running[record.status == TaskStatus::Running] {
                    (view.messages().tasks.latest) (view.messages().forms.space) (render_badge(&view, task)) " · "
                    (action_label(&view, &record.action)) " " code { (view.with_names(&record.target)) }
                    " " (render_progress(&view, task))
                }
            }
        }
        div #task-rows { table { tbody {
            @for task in page.tasks.iter().chain(&older) {
                @let Task { time, node, record, .. } = task;
                tr data-key=(record.id) {
                    td { (view.render_time(time)) }
                    td.wide { (node) } td.wide { (record.user) }
                    td.break { a.opener href=(task_url(&record.id)) { (action_label(&view, &record.action)) } " " code { (view.with_names(&record.target)) } }
                    td { (render_status(&view, task)) }
                }
            }
        } } }
    };
    Html(markup.into_string()).into_response()
}

fn render_status_count(view: &View, tasks: &[Task], status: TaskStatus) -> Markup {
    let (class, label) = status_badge(view, status);
    let count = tasks.iter().filter(|task| task.record.status == status).count();
    let text = (view.messages().tasks.of_recent)(count, tasks.len(), &label.to_lowercase());
    html! { @if count > 0 { span.s.(class) { (text) } " " } }
}
