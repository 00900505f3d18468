//! Migrations, snapshots and backups of a selection of guests: the preview with its options.

use axum::extract::Form;
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::Privilege;
use peerage_api::cluster::members::MemberState;
use peerage_api::guests::backups::BackUpVm;
use peerage_api::guests::migration::MigrateGuest;
use peerage_api::guests::snapshots::{AddSnapshot, SNAPSHOT_ENGINES};
use peerage_api::guests::{Engine, Guest, Kind};
use peerage_api::{ApiError, ApiResult};

use super::batch::{self, ActionLabel, JobRequest};
use super::components::{Rows, Statistics, TOPIC, guest_list_url, render_guest_table};
use super::migrate::{can_migrate, target_storages};
use super::selection::{Preview, SelectionForm};
use super::vms::render_pause_warning;
use crate::page::{render_checkbox, render_field, with_error_status};
use crate::state::is_template;
use crate::view::View;
use crate::widgets::input::{bad_request, non_empty};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BulkJob {
    Migrate,
    Snapshot,
    Backup,
}

impl BulkJob {
    pub(super) const PATH: &str = "/guests/bulk";
    pub(super) const ALL: [Self; 3] = [Self::Migrate, Self::Snapshot, Self::Backup];

    /// Returns the value of the form's field `action`.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Migrate => "migrate",
            Self::Snapshot => "snapshot",
            Self::Backup => "backup",
        }
    }

    pub(super) fn label(self, view: &View) -> &'static str {
        self.action_label()(view.messages())
    }

    fn action_label(self) -> ActionLabel {
        match self {
            Self::Migrate => |messages| messages.migration.migrate,
            Self::Snapshot => |messages| messages.guest_pages.snapshot,
            Self::Backup => |messages| messages.guest_pages.back_up,
        }
    }

    pub(super) fn privilege(self) -> Privilege {
        match self {
            Self::Migrate => Privilege::GuestMigrate,
            Self::Snapshot => Privilege::GuestSnapshot,
            Self::Backup => Privilege::GuestBackup,
        }
    }

    fn reason_to_skip(self, view: &View, guest: &Guest) -> Option<Markup> {
        let is_supported = match self {
            Self::Migrate => can_migrate(guest),
            Self::Snapshot => SNAPSHOT_ENGINES.contains(&guest.engine),
            Self::Backup => guest.is_manageable(),
        };
        if !is_supported {
            return Some(html! { (view.messages().guest_pages.engine_cannot) });
        }
        if matches!(self, Self::Snapshot) && is_template(guest) {
            return Some(html! { (view.messages().vms.template) });
        }
        if let Some(why) = view.offline_reason(guest) {
            return Some(html! { (why) });
        }
        let why = view.denial_reason(self.privilege().on(guest.resource()))?;
        Some(html! { span { (view.render_message(&why)) } })
    }

    /// Returns the request for one guest, or `None` if it is already on the target node.
    fn request_for(self, guest: &Guest, form: &SelectionForm) -> ApiResult<Option<JobRequest>> {
        let optional = |name| non_empty(form.value(name));
        let node = guest.node_id.clone();
        let engine = guest.engine;
        let key = guest.key.clone();
        // Incus has no descriptions, so only the record of a created container has one.
        let takes_description = engine != Engine::Incus || guest.is_manageable();
        Ok(Some(match self {
            Self::Migrate if form.value("target") == node => return Ok(None),
            Self::Migrate => JobRequest::Migrate(MigrateGuest {
                node,
                engine,
                key,
                target: optional("target"),
                // The other engines have storages of their own.
                storage: optional("storage").filter(|_| guest.is_manageable()),
                bwlimit: None,
                dry_run: false,
                ignore_affinity: false,
            }),
            Self::Snapshot => JobRequest::Snapshot(AddSnapshot {
                node,
                engine,
                key,
                snapshot: form.value("name").trim().parse().map_err(bad_request)?,
                description: optional("description")
                    .filter(|_| takes_description)
                    .unwrap_or_default(),
                memory: optional("memory").is_some() && !guest.state.is_off(),
            }),
            Self::Backup => JobRequest::Backup(BackUpVm {
                stored_on: None,
                node,
                uuid: key.parse().map_err(bad_request)?,
                storage: optional("storage"),
                full: optional("full").is_some(),
                no_freeze: false,
            }),
        }))
    }

    async fn render_options(self, view: &View, form: &SelectionForm) -> Markup {
        let messages = view.messages();
        let backups = &messages.vm_backups;
        match self {
            Self::Migrate => {
                let online =
                    view.permitted_nodes().iter().filter(|node| node.state == MemberState::Alive);
                let nodes = html! {
                    select #target name="target" {
                        option value="" { (messages.guest_pages.best_node) }
                        @for node in online {
                            option value=(node.id) selected[node.id == form.value("target")] { (node.name) }
                        }
                    }
                };
                let mut storages = target_storages(view, Kind::Vm).await;
                storages.extend(view.storages_for("rootdir"));
                storages.sort();
                storages.dedup();
                let storages =
                    render_storage_select(form, Some(messages.guest_pages.same_storage), &storages);
                html! {
                    (render_field("target", messages.migration.target, "", &nodes))
                    (render_field("storage", messages.migration.storage, "", &storages))
                }
            }
            Self::Snapshot => html! {
                (render_field("name", messages.vms.name, backups.snapshot_name_help, &render_text_input(form, "name")))
                (render_field("description", backups.description, "", &render_text_input(form, "description")))
                (render_checkbox("memory", backups.with_memory, backups.with_memory_help, !form.value("memory").is_empty()))
            },
            Self::Backup => {
                // Without a list, each node uses its only storage for backups.
                let storages = view.storages_for("backup");
                html! {
                    @if !storages.is_empty() {
                        (render_field("storage", backups.storage, backups.not_encrypted, &render_storage_select(form, None, &storages)))
                    }
                    div.wide { (render_checkbox("full", backups.force_full, backups.force_full_help, !form.value("full").is_empty())) }
                }
            }
        }
    }
}

fn render_text_input(form: &SelectionForm, name: &str) -> Markup {
    html! { input id=(name) name=(name) value=(form.value(name)) required[name == "name"] autocomplete="off"; }
}

/// Renders the choice among the storages `ids`. `blank` is the label of an option for none.
fn render_storage_select(form: &SelectionForm, blank: Option<&str>, ids: &[String]) -> Markup {
    html! {
        select #storage name="storage" {
            @if let Some(label) = blank { option value="" { (label) } }
            @for id in ids { option selected[id == form.value("storage")] { (id) } }
        }
    }
}

pub(super) async fn preview_or_start(view: View, Form(form): Form<SelectionForm>) -> Response {
    let Some(job) = BulkJob::ALL.into_iter().find(|job| job.as_str() == form.value("action"))
    else {
        return view.render_error_page(&bad_request("there is no such action"));
    };
    let guests = form.load_guests(&view).await;
    let preview = Preview::new(guests, |guest| job.reason_to_skip(&view, guest));

    let mut error = None;
    if let Some(batch_id) = form.operation() {
        // A form that is sent again leads to its first results, even if its guests have moved since.
        if batch::exists(&view, batch_id) {
            return Redirect::to(&batch::url(batch_id)).into_response();
        }
        if preview.is_ready() {
            match start(&view, job, &form, batch_id, &preview.chosen) {
                Ok(()) => return Redirect::to(&batch::url(batch_id)).into_response(),
                Err(rejection) => error = Some(rejection),
            }
        }
    }
    let page = render_preview(&view, job, &form, &preview, error.as_ref()).await;
    with_error_status(error.as_ref(), page)
}

fn start(
    view: &View,
    job: BulkJob,
    form: &SelectionForm,
    batch_id: &str,
    guests: &[Guest],
) -> ApiResult<()> {
    let mut requests = Vec::new();
    for guest in guests {
        requests.push((guest.clone(), job.request_for(guest, form)?));
    }
    let missing = form.ticked().len().saturating_sub(guests.len());
    batch::start(view, batch_id, job.action_label(), missing, requests)
}

async fn render_preview(
    view: &View,
    job: BulkJob,
    form: &SelectionForm,
    preview: &Preview,
    error: Option<&ApiError>,
) -> Response {
    let title = (view.messages().guests.do_to)(job.label(view), preview.chosen.len());
    let filter = form.value("q");
    let (options, statistics) =
        tokio::join!(job.render_options(view, form), Statistics::load(view, None));
    let content = html! {
        header.head { h1 { (title) } }
        div.stack {
            @if let Some(error) = error { (view.render_error(error)) }
            (preview.render_error(view))
            @if matches!(job, BulkJob::Backup) { (render_pause_warning(view, &preview.chosen)) }
            form.panel.form #bulk-job method="post" action=(BulkJob::PATH) {
                @if preview.is_ready() {
                    div.body.fields.two { (options) }
                    (render_guest_table(view, preview.chosen.iter(), &statistics, Rows::Plain))
                    (preview.render_inputs(filter))
                }
                div.foot {
                    @if preview.is_ready() {
                        button.btn.primary name="action" value=(job.as_str()) { (title) }
                    }
                    a.btn href=(guest_list_url(filter)) { (view.messages().shell.cancel) }
                }
            }
            (preview.render_skipped(view))
        }
    };
    view.page_with_sidebar(&title, TOPIC, None, &content)
}
