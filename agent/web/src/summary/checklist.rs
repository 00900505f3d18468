//! The checklist that leads a new cluster to its first VM, and to that VM's first backup.
//!
//! Each step is observed whenever the list is shown. Only its dismissal is stored, in `options`.

use axum::extract::Form;
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::guests::backups::{BackupCoverage, GetBackupCoverage};
use peerage_api::settings::SetFields;
use serde::Deserialize;
use serde_json::Value;

use crate::guests::render_create_button;
use crate::menu::{JOIN_INFORMATION, Page};
use crate::view::View;
use crate::widgets::setup;
use crate::widgets::setup::{Need, Survey};

/// The path to which the form posts that dismisses or restores the checklist.
pub(crate) const PATH: &str = "/checklist";

/// The field of `options` that is false once the checklist is dismissed. As a parameter of the
/// Summary's URL, it shows the checklist in any case.
const NAME: &str = "checklist";

/// For how long after its creation a cluster is new, in seconds.
const NEW_CLUSTER_SECONDS: u64 = 14 * 24 * 3600;

/// A cluster with more VMs is established, and its backups are not looked up.
const VMS_MAX: usize = 50;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Done,
    Open,
    Unknown,
}

struct Step {
    state: State,
    details: Markup,
    button: Markup,
}

impl Step {
    fn new(state: State, details: Markup) -> Self {
        Self { state, details, button: Markup::default() }
    }

    fn done() -> Self {
        Self::new(State::Done, Markup::default())
    }

    fn with_text(state: State, text: &str) -> Self {
        Self::new(state, html! { p { (text) } })
    }

    fn with_link(self, url: &str, label: &str) -> Self {
        Self { button: html! { a.btn.s-btn href=(url) { (label) } }, ..self }
    }
}

/// Returns whether the user sees all nodes and guests. To anyone else the steps would look open.
fn may_view(view: &View) -> bool {
    [Privilege::GuestAudit, Privilege::MemberAudit]
        .iter()
        .all(|privilege| view.is_allowed(privilege.on(Resource::Root)))
}

fn is_dismissed(view: &View) -> bool {
    view.options.get(NAME) == Some(&Value::Bool(false))
}

/// Returns whether even the first member has joined recently. Former members count too.
fn is_new_cluster(view: &View) -> bool {
    let joined = view.members().iter().filter_map(|member| member.joined.as_deref());
    is_recent(joined.filter_map(|time| view.seconds_since(time)))
}

fn is_recent(mut ages_s: impl Iterator<Item = u64>) -> bool {
    ages_s.all(|age_s| age_s < NEW_CLUSTER_SECONDS)
}

/// Renders the link that shows the checklist when it does not appear by itself.
pub(super) fn render_link(view: &View) -> Markup {
    html! {
        @if may_view(view) && !view.agent.is_demo() {
            a.btn.quiet #open-checklist href={ "/?" (NAME) } { (view.messages().setup.checklist) }
        }
    }
}

/// Renders the checklist if the URL asks for it, or if the cluster is new and has no backup of a VM.
/// It appears by itself only for users who can dismiss it.
pub(super) async fn render_checklist(view: &View) -> Option<Markup> {
    if !may_view(view) || view.agent.is_demo() {
        return None;
    }
    let is_requested = view.query_value(NAME).is_some();
    let may_dismiss = view.can_modify_setting("options");
    let summaries = view.current_members().filter_map(|member| member.guests);
    let has_many_vms = summaries.map(|summary| summary.vms as usize).sum::<usize>() > VMS_MAX;
    let is_due = may_dismiss && !is_dismissed(view) && !has_many_vms && is_new_cluster(view);
    if !is_requested && !is_due {
        return None;
    }

    let coverage = match has_many_vms {
        true => None,
        false => view.call(GetBackupCoverage::default()).await.ok(),
    };
    let backup = match &coverage {
        Some(coverage) => observe_backup(view, coverage),
        None => Step::with_text(State::Unknown, view.messages().setup.see_backup_page),
    };
    if backup.state == State::Done && !is_requested {
        return None;
    }
    let hosts = Survey::ask(view, Need::Vms, |_| true).await;
    let vm = match &coverage {
        Some(coverage) => observe_vm(view, coverage, &hosts),
        None if has_many_vms => Step::done(),
        None => Step::new(State::Unknown, Markup::default()),
    };

    let labels = &view.messages().setup;
    let steps = [
        ("hosts", labels.step_hosts, observe_hosts(view, &hosts)),
        ("node", labels.step_node, observe_second_node(view)),
        ("storage", labels.step_storage, observe_storage(view, &hosts)),
        ("network", labels.step_network, observe_network(view, &hosts)),
        ("vm", labels.step_vm, vm),
        ("backup", labels.step_backup, backup),
    ];
    let done = steps.iter().filter(|(_, _, step)| step.state == State::Done).count();
    Some(html! {
        section.panel #checklist {
            header.ruled {
                h2 { (labels.checklist) }
                small { ((labels.progress)(done, steps.len())) }
                form method="post" action=(PATH) {
                    @if may_dismiss && is_dismissed(view) {
                        button.btn.quiet.s-btn name="show" value="true" { (labels.restore) }
                    } @else if may_dismiss {
                        button.btn.quiet.s-btn name="show" value="false" { (labels.dismiss) }
                    }
                }
            }
            ol.todo { @for (id, title, step) in &steps { (render_step(view, id, title, step)) } }
        }
    })
}

fn render_step(view: &View, id: &str, title: &str, step: &Step) -> Markup {
    let labels = &view.messages().setup;
    let (name, glyph, word) = match step.state {
        State::Done => ("done", "pass", labels.done),
        State::Open => ("open", "skipped", labels.open),
        State::Unknown => ("unknown", "stale", labels.unknown),
    };
    html! {
        li id={ "step-" (id) } data-state=(name) {
            i.g.(glyph) role="img" aria-label=(word) {}
            div {
                p.say { (title) @if step.state == State::Unknown { " " span.tag { (word) } } }
                (step.details)
            }
            @if !step.button.0.is_empty() { div.acts { (step.button) } }
        }
    }
}

fn observe_hosts(view: &View, hosts: &Survey<'_>) -> Step {
    let labels = &view.messages().setup;
    let unanswered = html! {
        @if !hosts.unknown.is_empty() {
            p { ((labels.no_answer)(&view.list_names(&hosts.unknown))) }
        }
    };
    if !hosts.lacking.is_empty() {
        let details = html! {
            p { (Need::Vms.describe_lack(view, &hosts.lacking)) }
            (hosts.render_remedy(view))
            (unanswered)
        };
        return Step::new(State::Open, details);
    }
    if hosts.unknown.is_empty() && hosts.not_asked == 0 {
        return Step::done();
    }
    let details = html! {
        (unanswered)
        @if hosts.not_asked > 0 { p { ((labels.not_asked)(hosts.not_asked)) } }
    };
    Step::new(State::Unknown, details)
}

fn observe_second_node(view: &View) -> Step {
    if view.current_members().count() > 1 {
        return Step::done();
    }
    let step = Step::with_text(State::Open, view.messages().setup.node_how);
    match view.denial_reason(Privilege::MemberInvite.on(Resource::Root)) {
        None => step.with_link(JOIN_INFORMATION, view.messages().shell.invite),
        Some(_) => step,
    }
}

/// Returns the step for a storage or a network if it cannot be observed. Only a host that is set up
/// lists them, and only those that the user may use.
fn unobservable(view: &View, hosts: &Survey<'_>, section: &str) -> Option<Step> {
    let has_ready_host = !hosts.ready.is_empty();
    if !has_ready_host && !hosts.lacking.is_empty() {
        return Some(Step::with_text(State::Open, view.messages().setup.comes_with_setup));
    }
    if !has_ready_host {
        return Some(Step::new(State::Unknown, Markup::default()));
    }
    let reason = view.denial_reason(Privilege::SettingsUse.on(Resource::Setting(section)))?;
    Some(Step::new(State::Unknown, html! { p { (view.render_message(&reason)) } }))
}

fn observe_storage(view: &View, hosts: &Survey<'_>) -> Step {
    if let Some(step) = unobservable(view, hosts, "storage") {
        return step;
    }
    let without = hosts.ready.iter().filter(|(_, setup)| setup.storages.is_empty());
    let names = Vec::from_iter(without.map(|(name, _)| *name));
    if names.is_empty() {
        return Step::done();
    }
    let text = (view.messages().setup.no_disk_storage)(&view.list_names(&names));
    let step = Step::with_text(State::Open, &text);
    if !view.can_modify_setting("storage") {
        return step;
    }
    step.with_link(Page::Storage.path(), Page::Storage.label(view.language))
}

fn observe_network(view: &View, hosts: &Survey<'_>) -> Step {
    if let Some(step) = unobservable(view, hosts, "network") {
        return step;
    }
    let without =
        Vec::from_iter(hosts.ready.iter().filter(|(_, setup)| !setup::has_working_network(setup)));
    let Some((_, first)) = without.first() else { return Step::done() };

    // One command at a time: hosts that need another one get it once these are done.
    let bridge = setup::best_bridge_to_allow(first);
    let alike = without.iter().filter(|(_, setup)| setup::best_bridge_to_allow(setup) == bridge);
    let names = Vec::from_iter(alike.map(|(name, _)| *name));
    let details = match bridge {
        Some(bridge) => setup::render_bridge_remedy(view, bridge, &names),
        None => html! {
            p { ((view.messages().setup.no_vm_network)(&view.list_names(&names))) }
            (setup::render_network_remedy(view))
        },
    };
    Step::new(State::Open, details)
}

fn describe_missing_nodes(view: &View, coverage: &BackupCoverage) -> String {
    let names = Vec::from_iter(coverage.missing.iter().map(String::as_str));
    (view.messages().setup.no_answer)(&view.list_names(&names))
}

fn observe_vm(view: &View, coverage: &BackupCoverage, hosts: &Survey<'_>) -> Step {
    let labels = &view.messages().setup;
    if !coverage.vms.is_empty() {
        return Step::done();
    }
    let can_create = hosts.ready.iter().any(|(_, setup)| !setup.storages.is_empty());
    let step = if !coverage.missing.is_empty() {
        Step::with_text(State::Unknown, &describe_missing_nodes(view, coverage))
    } else if can_create {
        Step::with_text(State::Open, labels.vm_how)
    } else {
        Step::with_text(State::Open, labels.needs_host)
    };
    if can_create { Step { button: render_create_button(view, None), ..step } } else { step }
}

fn observe_backup(view: &View, coverage: &BackupCoverage) -> Step {
    let labels = &view.messages().setup;
    if coverage.vms.iter().any(|vm| vm.last.is_some()) {
        return Step::done();
    }
    let Some(vm) = coverage.vms.first() else {
        let state = if coverage.missing.is_empty() { State::Open } else { State::Unknown };
        return Step::with_text(state, labels.needs_vm);
    };

    let step = Step::new(State::Open, Markup::default());
    let key = vm.uuid.to_string();
    let engine = vm.uuid.engine().as_str();
    let resource = Resource::Guest { node: &vm.node_id, engine, key: &key };
    if !view.is_allowed(Privilege::GuestBackup.on(resource)) {
        return step;
    }
    let url = format!("/guests/{}/{engine}/{key}/backups", vm.node_id);
    step.with_link(&url, &(labels.back_up)(&vm.name))
}

#[derive(Deserialize)]
pub(crate) struct ChecklistForm {
    show: bool,
}

/// Dismisses the checklist for the whole cluster, or restores it.
pub(crate) async fn dismiss_or_restore(view: View, Form(form): Form<ChecklistForm>) -> Response {
    let mut request = SetFields { path: "options".to_owned(), ..SetFields::default() };
    request.set.insert(NAME.to_owned(), Value::Bool(form.show));
    match view.call(request).await {
        Ok(_) if form.show => Redirect::to(&format!("/?{NAME}")).into_response(),
        Ok(_) => Redirect::to("/").into_response(),
        Err(error) => view.render_error_page(&error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_with_one_old_member_is_not_new() {
        const DAY: u64 = 24 * 3600;
        assert!(is_recent([0, 13 * DAY].into_iter()));
        assert!(!is_recent([60, 400 * DAY, DAY].into_iter()));
    }
}
