//! The Migrate page of a guest, which shows the checks for each node.

use std::collections::BTreeSet;

use axum::extract::{Form, Path, Query};
use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::guests::images::ListImageStorages;
use peerage_api::guests::migration::{
    CheckKind, CheckResult, MigrateGuest, MigrationCandidate, MigrationCheck, MigrationTask,
};
use peerage_api::guests::{Engine, GetGuest, Guest, Kind};
use peerage_api::{ApiError, ApiResult};
use serde::Deserialize;

use super::vms::follow_job;
use crate::menu::JOIN_INFORMATION;
use crate::page::{render_field, with_error_status};
use crate::state::guest_url;
use crate::view::View;
use crate::widgets::input::{bad_request, non_empty};
use crate::widgets::setup::{Need, Survey};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct MigrateForm {
    /// The only node to check.
    target: String,
    /// The node whose button was pressed.
    chosen: String,
    storage: String,
    bwlimit: String,
}

/// Whether a request only runs the checks, or starts the migration.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Check,
    Migrate,
}

pub(super) async fn show_checks(
    view: View,
    Path(lookup): Path<GetGuest>,
    Query(form): Query<MigrateForm>,
) -> Response {
    match view.load_guest(lookup).await {
        // Each refresh would run the checks again, on every node.
        Ok(detail) => render_page(&view.without_live_updates(), &detail.guest, &form, None).await,
        Err(error) => view.render_error_page(&error),
    }
}

pub(super) async fn migrate_guest(
    view: View,
    Path(lookup): Path<GetGuest>,
    Form(form): Form<MigrateForm>,
) -> Response {
    let guest = match view.load_guest(lookup).await {
        Ok(detail) => detail.guest,
        Err(error) => return view.render_error_page(&error),
    };
    // The user has selected another node since the checks, so the button's node is not the target.
    if !form.target.is_empty() && !form.chosen.is_empty() && form.target != form.chosen {
        return render_page(&view.without_live_updates(), &guest, &form, None).await;
    }
    match start_migration(&view, &guest, &form).await {
        Ok(response) => response,
        Err(error) => render_page(&view.without_live_updates(), &guest, &form, Some(&error)).await,
    }
}

async fn start_migration(view: &View, guest: &Guest, form: &MigrateForm) -> ApiResult<Response> {
    let accepted = submit(view, guest, form, Mode::Migrate).await?;
    follow_job(view, &accepted.task.unwrap_or_default()).await
}

/// Returns whether peerage or its engine can migrate a guest at all.
pub(super) fn can_migrate(guest: &Guest) -> bool {
    [Engine::Libvirt, Engine::Pve, Engine::Incus].contains(&guest.engine)
}

async fn submit(
    view: &View,
    guest: &Guest,
    form: &MigrateForm,
    mode: Mode,
) -> ApiResult<MigrationTask> {
    let dry_run = mode == Mode::Check;
    let bwlimit = parse_bandwidth_limit(view, &form.bwlimit)?;
    let target = non_empty(if dry_run { &form.target } else { &form.chosen });
    if !dry_run && target.is_none() {
        return Err(bad_request("choose the node to migrate the guest to"));
    }

    let request = MigrateGuest {
        node: guest.node_id.clone(),
        engine: guest.engine,
        key: guest.key.clone(),
        target,
        storage: non_empty(&form.storage),
        bwlimit,
        dry_run,
        ignore_affinity: false,
    };
    view.call(request).await
}

/// Parses a limit in MiB/s, and returns it in the API's unit, KiB/s.
fn parse_bandwidth_limit(view: &View, input: &str) -> ApiResult<Option<u64>> {
    let Some(text) = non_empty(input) else { return Ok(None) };
    match text.parse::<u32>() {
        Ok(mib_per_s) => Ok(Some(u64::from(mib_per_s) * 1024)),
        Err(_) => Err(bad_request(view.messages().migration.wrong_bwlimit)),
    }
}

async fn render_page(
    view: &View,
    guest: &Guest,
    form: &MigrateForm,
    error: Option<&ApiError>,
) -> Response {
    let labels = &view.messages().migration;
    let url = format!("{}/migrate", guest_url(guest));
    let heading = html! { header.head { h2 { (labels.migrate) } } };
    if let Some(denied) = view.render_denied_notice(Privilege::GuestMigrate.on(guest.resource())) {
        let page = view.render_guest_layout(guest, &html! { (heading) (denied) });
        return with_error_status(error, page);
    }

    let mut plan = submit(view, guest, form, Mode::Check).await;
    let survey = survey_failing_nodes(view, guest, plan.as_ref().ok()).await;
    let not_set_up = survey.render_notice(view).unwrap_or_default();
    if survey.lacks(&guest.node) {
        let page = view.render_guest_layout(guest, &html! { (heading) (not_set_up) });
        return with_error_status(error, page);
    }

    let mut panels = Vec::new();
    if let Ok(plan) = &mut plan {
        plan.candidates.retain(|candidate| !survey.lacks(&candidate.node));
        // List the nodes that can take the guest first.
        plan.candidates.sort_by_key(|candidate| candidate.checks.failure().is_some());
        for candidate in &plan.candidates {
            let is_proposed = plan.target.as_ref() == Some(&candidate.node);
            panels.push(render_candidate(view, candidate, is_proposed, &url));
        }
    }
    let storages = target_storages(view, guest.kind).await;
    let content = html! {
        (heading)
        div.stack.page-form {
            @if let Some(error) = error.or(plan.as_ref().err()) { (view.render_error(error)) }
            (not_set_up)
            @if plan.is_ok() && panels.is_empty() && survey.lacking.is_empty() {
                section.panel { div.nil { p { (labels.no_candidates) } (render_invite_button(view)) } }
            }
            // The best node comes before the options, so that its button is in view.
            @if let Some(best) = panels.first() { (best) }
            (render_options(view, guest, form, &storages, &url))
            @for other in panels.iter().skip(1) { (other) }
        }
    };
    with_error_status(error, view.render_guest_layout(guest, &content))
}

/// Asks the nodes that a failed check may be about whether they are set up for migrations.
async fn survey_failing_nodes<'v>(
    view: &'v View,
    guest: &Guest,
    plan: Option<&MigrationTask>,
) -> Survey<'v> {
    let candidates = plan.iter().flat_map(|plan| &plan.candidates);
    let failing = candidates.filter(|candidate| candidate.checks.failure().is_some());
    let failing_ids = BTreeSet::from_iter(failing.map(|candidate| candidate.id.as_str()));
    Survey::ask(view, Need::Migration, |node| {
        let is_source_of_failure = node.id == guest.node_id && !failing_ids.is_empty();
        let is_suspect = plan.is_none() || is_source_of_failure || failing_ids.contains(&*node.id);
        // Proxmox VE and Incus migrate their own guests, and need no `peerage setup`.
        guest.is_manageable() && is_suspect
    })
    .await
}

/// Renders the button that adds a second node.
fn render_invite_button(view: &View) -> Markup {
    let may_invite = view.is_allowed(Privilege::MemberInvite.on(Resource::Root));
    html! {
        @if may_invite && view.current_members().count() == 1 {
            a.btn href=(JOIN_INFORMATION) { (view.messages().shell.invite) }
        }
    }
}

/// Returns the storages that can take the disks of a guest.
pub(super) async fn target_storages(view: &View, kind: Kind) -> Vec<String> {
    let readable = match kind {
        Kind::Vm => view.storages_for("images"),
        Kind::Container => view.storages_for_containers(),
    };
    if !readable.is_empty() {
        return readable;
    }
    // A user can have the privilege to use a storage without the one to read its settings.
    view.visible_items(ListImageStorages {}).await.into_iter().map(|storage| storage.id).collect()
}

fn render_options(
    view: &View,
    guest: &Guest,
    form: &MigrateForm,
    storages: &[String],
    url: &str,
) -> Markup {
    let labels = &view.messages().migration;
    let targets = html! {
        select #target name="target" {
            option value="" { (labels.any_target) }
            @for node in view.permitted_nodes().iter().filter(|node| node.id != guest.node_id) {
                option value=(node.id) selected[form.target == node.id] { (node.name) }
            }
        }
    };
    let storage_input = html! {
        @if guest.is_manageable() {
            select #storage name="storage" {
                option value="" { (view.messages().guest_pages.same_storage) }
                @for id in storages { option selected[*id == form.storage] { (id) } }
            }
        } @else {
            // Proxmox VE and Incus have storages of their own, which peerage does not know.
            input #storage name="storage" value=(form.storage) maxlength="64" spellcheck="false";
        }
    };
    let bwlimit_input = html! {
        input #bwlimit name="bwlimit" value=(form.bwlimit) inputmode="numeric" maxlength="9";
    };
    html! {
        form.panel #options method="get" action=(url) {
            div.body.fields.two {
                p.wide { (labels.means) }
                (render_field("target", labels.target, "", &targets))
                (render_field("storage", labels.storage, labels.storage_help, &storage_input))
                (render_field("bwlimit", labels.bwlimit, labels.bwlimit_help, &bwlimit_input))
            }
            div.foot {
                button.btn { (labels.check_again) }
                a.btn href=(guest_url(guest)) { (view.messages().shell.cancel) }
            }
        }
    }
}

/// Renders the checks for one target node. The Migrate button submits the options form, so that the
/// migration uses what the user has typed there.
fn render_candidate(
    view: &View,
    candidate: &MigrationCandidate,
    is_proposed: bool,
    url: &str,
) -> Markup {
    let labels = &view.messages().migration;
    let is_possible = candidate.checks.failure().is_none();
    let (passed, others): (Vec<_>, Vec<_>) =
        candidate.checks.checks.iter().partition(|check| check.result == CheckResult::Ok);
    html! {
        section.panel.candidate data-node=(candidate.node) {
            header.ruled {
                h2 { (candidate.node) }
                @if is_proposed {
                    span.s.pass { (labels.proposed) }
                } @else if !is_possible {
                    span.s.fail { (labels.impossible) }
                }
                @if is_possible {
                    button.btn.primary[is_proposed] form="options" formmethod="post"
                        formaction=(url) name="chosen" value=(candidate.id)
                    {
                        ((labels.migrate_to)(&candidate.node))
                    }
                }
            }
            @if !others.is_empty() { (render_checks(view, &others)) }
            @if !passed.is_empty() {
                details {
                    summary.body { ((labels.passed)(passed.len())) }
                    (render_checks(view, &passed))
                }
            }
        }
    }
}

fn render_checks(view: &View, checks: &[&MigrationCheck]) -> Markup {
    html! { ul.checks { @for check in checks { (render_check(view, check)) } } }
}

fn render_check(view: &View, check: &MigrationCheck) -> Markup {
    let MigrationCheck { check: kind, result, message, .. } = check;
    let labels = &view.messages().migration;
    let (glyph, outcome) = match result {
        CheckResult::Ok => ("pass", labels.ok),
        CheckResult::Warning => ("warn", labels.warning),
        CheckResult::Failed => ("fail", labels.failed),
    };
    let label = match kind {
        CheckKind::Permission => labels.permission,
        CheckKind::Connection => labels.connection,
        CheckKind::Versions => labels.versions,
        CheckKind::Snapshots => labels.snapshots,
        CheckKind::Cpu => labels.cpu,
        CheckKind::Machine => labels.machine,
        CheckKind::Memory => labels.memory,
        CheckKind::Storage => labels.disks,
        CheckKind::LinkedClones => labels.linked_clones,
        CheckKind::Network => labels.network,
        CheckKind::Cd => labels.cd,
        CheckKind::Affinity => view.messages().affinity.title,
        CheckKind::State => labels.state,
    };
    html! {
        li.failing[*result == CheckResult::Failed] {
            i.g.(glyph) role="img" aria-label=(outcome) {}
            div { b { (label) } p.break { (view.render_message(message)) } }
        }
    }
}
