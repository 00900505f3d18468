//! The Updates pages of the Data Center and of a node.

mod new_rollout;
mod node_power;
mod page;

use axum::Router;
use axum::extract::Path;
use axum::response::Response;
use axum::routing::get;
use maud::{Markup, html};
use peerage_api::Operation as _;
use peerage_api::rollout::updates::{GetUpdates, ListUpdates, NodeUpdates};
use peerage_api::rollout::{GetRollout, StartRollout};
use peerage_api::text::url_encoded;
use peerage_rollout_proto::updates::list_removals;
use peerage_server::api::Agent;

pub(super) use self::node_power::render_power_buttons;
pub(super) use self::page::render_unfinished_rollout;
use super::menu::Page;
use super::view::View;
use crate::page::try_page;

pub(super) fn routes() -> Router<Agent> {
    Router::new()
        .route(Page::Updates.path(), get(show_cluster_updates))
        .route(new_rollout::PATH, get(new_rollout::show_form).post(new_rollout::review_or_start))
        .route(page::PATH, get(page::show_rollout).post(page::control_rollout))
        .route(node_power::PATH, get(node_power::show_plan).post(node_power::start))
        .route("/nodes/{node}/updates", get(show_node_updates))
}

async fn show_cluster_updates(view: View) -> Response {
    let (nodes, latest) =
        tokio::join!(view.visible_items(ListUpdates::default()), view.call(GetRollout {}));
    let is_panel_live = false;
    let content = html! {
        div.stack {
            @if let Ok(Some(latest)) = &latest { (page::render_panel(&view, latest, is_panel_live)) }
            (render_nodes(&view, &nodes))
        }
    };
    let facts = html! { li { (view.messages().updates.fact) } };
    view.render_section_page(Page::Updates, &facts, &render_new_button(&view, ""), &content)
}

async fn show_node_updates(view: View, Path(node): Path<String>) -> Response {
    let updates = try_page!(view, view.call(GetUpdates { node, ..GetUpdates::default() }).await);
    let labels = &view.messages().updates;
    let removals = updates.removals.as_deref().unwrap_or_default();
    let content = html! {
        header.head {
            div { h1 { (labels.updates) } ul.facts { li { (updates.node) } } }
            div.acts { (render_new_button(&view, &format!("?on={}", url_encoded(&updates.node, false)))) }
        }
        div.stack {
            (render_nodes(&view, std::slice::from_ref(&updates)))
            @if !updates.packages.is_empty() || !removals.is_empty() {
                section.panel #packages aria-label=(labels.pending) {
                    table.list.cards {
                        thead { tr { @for heading in [labels.package, labels.installed, labels.available, labels.origin] { th { (heading) } } } }
                        tbody {
                            @for package in removals {
                                tr {
                                    td.lead-c.break { b { (package.name) } }
                                    td.break data-th=(labels.installed) { (package.installed.as_deref().unwrap_or_default()) }
                                    td.break colspan="2" {
                                        span.s.warn { @match &package.replaced_by { Some(new) => ((labels.replaced_by)(new)), None => (labels.removed) } }
                                    }
                                }
                            }
                            @for package in &updates.packages {
                                tr {
                                    td.lead-c.break { b { (package.name) } }
                                    td.break data-th=(labels.installed) { (package.installed.as_deref().unwrap_or_default()) }
                                    td.break data-th=(labels.available) { (package.available) }
                                    td.break { (package.origin) }
                                }
                            }
                        }
                    }
                }
            }
        }
    };
    view.page_with_sidebar(labels.updates, Page::Updates.guide_topic(), Some(&updates.id), &content)
}

fn render_new_button(view: &View, query: &str) -> Markup {
    let is_allowed = view.is_allowed(StartRollout::default().requirement());
    html! { @if is_allowed { a.btn.primary href={ (new_rollout::PATH) (query) } { (view.messages().updates.new_rollout) } } }
}

fn render_nodes(view: &View, nodes: &[NodeUpdates]) -> Markup {
    let labels = &view.messages().updates;
    let headings = [
        view.messages().nodes.node,
        "peerage",
        labels.pending,
        labels.lists,
        labels.reboot,
        labels.rollouts,
    ];
    // What holds for all nodes, such as a missing helper, is said once.
    let common = match nodes {
        [first, _, ..] if nodes.iter().all(|node| node.message == first.message) => {
            first.message.as_ref()
        }
        _ => None,
    };
    html! {
        @if let Some(message) = common {
            div.notice #all-nodes { i.g.info aria-hidden="true" {} p { b { (labels.on_each_node) } (view.messages().forms.space) (view.render_message(message)) } }
        }
        section.panel #updates aria-label=(labels.updates) {
            table.list.cards {
                thead { tr { @for heading in headings { th { (heading) } } } }
                tbody {
                    @for node @ NodeUpdates { removals, .. } in nodes {
                        tr data-key=(node.id) {
                            td.lead-c { a href={ "/nodes/" (node.id) "/updates" } { (node.node) } }
                            td data-th="peerage" { (node.version.as_deref().unwrap_or_default()) }
                            td data-th=(labels.pending) {
                                @match node.pending {
                                    Some(0) => span.s.pass { (labels.up_to_date) },
                                    Some(count) => b { (count) },
                                    None => span.s.stale { (view.messages().tasks.unknown) },
                                }
                                @if let Some(removals) = removals.as_ref().filter(|removals| !removals.is_empty()) { span.sub2 { ((labels.would_remove)(&list_removals(removals))) } }
                                @if let Some(message) = node.message.as_ref().filter(|_| common.is_none()) { span.sub2 { (view.render_message(message)) } }
                            }
                            td data-th=(labels.lists) { @if let Some(age) = node.lists_age_s { (view.render_age(age as f64)) } }
                            td data-th=(labels.reboot) {
                                @match node.reboot_required {
                                    Some(true) => span.s.warn { (labels.required) },
                                    Some(false) => (labels.not_required),
                                    None => {},
                                }
                            }
                            td data-th=(labels.rollouts) {
                                @if let Some(commands) = &node.commands { (if commands.is_empty() { labels.not_allowed } else { labels.allowed }) }
                            }
                        }
                    }
                }
            }
        }
    }
}
