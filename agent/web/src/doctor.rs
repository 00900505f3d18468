//! The Doctor page: the findings of `peerage doctor --all`, worst first.

use std::cmp::Reverse;

use axum::response::Response;
use futures_util::future::join_all;
use maud::{Markup, html};
use peerage_access_proto::Resource;
use peerage_api::certs::ListCerts;
use peerage_api::cluster::former_nodes::ListFormerNodes;
use peerage_api::cluster::members::{ListMembers, MemberState};
use peerage_api::cluster_backups::schedule::GetBackupSchedule;
use peerage_api::diagnosis::{self, ClusterAnswers, not_checked};
use peerage_api::guests::backups::{GetBackupCoverage, ListBackupJobs};
use peerage_api::guests::failover::GetFailover;
use peerage_api::monitor::doctor::{CheckNode, Finding, Level};
use peerage_api::settings::approvals::ListPendingApprovals;
use peerage_api::settings::impact::ListImpact;
use peerage_api::{ApiError, ApiResult, ErrorCode, Operation as _};
use peerage_server::api::NodeOutline;

use super::menu::Page;
use super::page::{render_warning, try_page};
use super::view::View;

/// Maximum number of nodes that one request checks. The others can be chosen one at a time.
const NODES_MAX: usize = 16;

pub(super) async fn show_findings(view: View) -> Response {
    let view = view.without_live_updates();
    if let Some(why) = view.denial_reason(CheckNode::PRIVILEGE.on(Resource::Anywhere)) {
        return view.render_error_page(&ApiError::new(ErrorCode::Forbidden, why));
    }
    let labels = &view.messages().summary;
    let mut nodes = Vec::from_iter(view.permitted_nodes());
    nodes.retain(|node| view.is_allowed(CheckNode::PRIVILEGE.on(Resource::Node(&node.id))));
    let chosen = view.query_value("node").filter(|name| !name.is_empty());
    let mut checked = match &chosen {
        Some(name) => vec![try_page!(view, view.find_node(name))],
        None => nodes.iter().copied().filter(|node| node.state == MemberState::Alive).collect(),
    };
    checked.truncate(NODES_MAX);
    let left_out = nodes
        .iter()
        .filter(|node| chosen.is_none() && checked.iter().all(|other| other.id != node.id));
    let left_out = Vec::from_iter(left_out.map(|node| node.name.as_str()));

    let node_checks = Vec::from_iter(checked.iter().map(|node| check_node(&view, node)));
    let (of_cluster, of_nodes) = tokio::join!(check_cluster(&view), join_all(node_checks));
    let cluster = view.messages().shell.cluster;
    let mut rows = Vec::from_iter(of_cluster.into_iter().map(|finding| (cluster, finding)));
    for (node, findings) in checked.iter().zip(of_nodes) {
        rows.extend(findings.into_iter().map(|finding| (node.name.as_str(), finding)));
    }
    rows.sort_by_key(|(_, finding)| Reverse(finding.level));
    let (problems, passed) =
        rows.split_at(rows.partition_point(|(_, finding)| finding.level != Level::Ok));

    let buttons = html! {
        form.acts {
            select name="node" aria-label=(view.messages().nodes.node) {
                option value="" { (view.messages().tasks.all_nodes) }
                @for node in &nodes { option selected[chosen.as_ref() == Some(&node.name)] { (node.name) } }
            }
            button.btn { (labels.check_again) }
        }
    };
    let content = html! {
        div.stack {
            @if !left_out.is_empty() { (render_warning(html! { p { ((labels.not_checked)(&view.list_names(&left_out))) } })) }
            section.panel #problems {
                header { h2 { (labels.problems) } }
                @if problems.is_empty() { p.body { (labels.no_problems) } } @else { (render_findings(&view, problems)) }
            }
            section.panel #passed {
                header { h2 { ((labels.passed)(passed.len())) } }
                (render_findings(&view, passed))
            }
        }
    };
    view.render_section_page(
        Page::Doctor,
        &html! { li { (labels.doctor_fact) } },
        &buttons,
        &content,
    )
}

async fn check_node(view: &View, node: &NodeOutline) -> Vec<Finding> {
    let Some(caller) = view.caller() else { return Vec::new() };
    let findings = view.agent.check_member(caller, &node.id).await;
    findings.unwrap_or_else(|error| vec![not_checked(&node.name, &error)])
}

async fn check_cluster(view: &View) -> Vec<Finding> {
    let now_ms = view.agent.now_ms();
    let fetch_jobs = async {
        let jobs = view.call(ListBackupJobs {}).await?;
        if !jobs.iter().any(|job| job.enabled) {
            return ApiResult::Ok(None);
        }
        Ok(Some((jobs, view.call(GetBackupCoverage::default()).await?)))
    };
    let (members, certs, approvals, backups, schedule, former_nodes, jobs, failover, impacts) = tokio::join!(
        view.try_visible_items(ListMembers {}),
        view.try_visible_items(ListCerts {}),
        view.try_visible_items(ListPendingApprovals::default()),
        view.call(diagnosis::list_last_backup(now_ms)),
        view.call(GetBackupSchedule {}),
        view.try_visible_items(ListFormerNodes {}),
        fetch_jobs,
        view.call(GetFailover::default()),
        view.try_visible_items(ListImpact::default())
    );
    let conflicts = view.status().map_or(0, |status| status.settings.conflicts);
    let answers = ClusterAnswers {
        conflicts,
        members,
        certs,
        approvals,
        backups,
        schedule,
        former_nodes,
        jobs,
        failover,
        impacts,
    };
    let mut findings = diagnosis::check_cluster(answers, now_ms);
    // Whoever sees only a part of the cluster cannot be told that all of it is well.
    if !view.is_allowed(CheckNode::PRIVILEGE.on(Resource::Root)) {
        findings.retain(|finding| finding.level != Level::Ok);
    }
    findings
}

/// Renders findings, each with the node or the cluster that it is about.
fn render_findings(view: &View, rows: &[(&str, Finding)]) -> Markup {
    let messages = view.messages();
    html! {
        ul.checks {
            @for (place, finding) in rows {
                @let (class, level) = match finding.level {
                    Level::Ok => ("pass", messages.summary.nothing),
                    Level::Warning => ("warn", messages.lists.warning),
                    Level::Failed => ("fail", messages.lists.failed),
                };
                li data-check=(finding.check) {
                    i.g.(class) role="img" aria-label=(level) {}
                    div.break {
                        (view.render_message(&finding.message))
                        @if let Some(remedy) = &finding.remedy { p { (view.render_message(remedy)) } }
                    }
                    small { (place) }
                }
            }
        }
    }
}
