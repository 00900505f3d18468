//! The form of a backup job, and the actions on one.

use std::collections::BTreeSet;

use axum::extract::{Form, Query};
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::access::pools::{ListPools, Pool};
use peerage_api::guests::Guest;
use peerage_api::guests::backups::{
    AddBackupJob, BackupJobDetails, GetBackupCoverage, JobOptions, ListBackupJobs, RemoveBackupJob,
    RunBackupJob, SetBackupJob,
};
use peerage_api::guests::vms::{StorageUse, VmStorage};
use peerage_api::{ApiError, ErrorCode};

use super::layout::render_page;
use super::readiness::load_notice;
use super::{job_schedule as schedule, job_selection as selection};
use crate::guests::vms::widgets::Widgets;
use crate::guests::vms::widgets::choices::Choices;
use crate::guests::vms::widgets::entries::{Entries, EntryError};
use crate::menu::Page;
use crate::view::View;
use crate::widgets::merge::{merge_current, record_originals, render_originals};

/// The path of the form. It edits the job that the parameter `job` names, or else adds a job.
pub(crate) const PATH: &str = "/backup/job";

/// What the form of a new job proposes. A job that keeps everything would fill its storage.
const PROPOSED_RETENTION: &str = "keep-daily=7,keep-weekly=4,keep-monthly=3";

/// The intervals between verifications and between boot tests that the form offers, in days.
const INTERVAL_DAYS: [u16; 3] = [7, 30, 90];

/// The buttons in the table of jobs post their action in the field `do`. The form that saves a job
/// has no such field.
const ACTIONS: &[(&str, Action)] =
    &[("run", Action::Run), ("remove", Action::Remove), ("", Action::Save)];

#[derive(Clone, Copy)]
enum Action {
    Run,
    Remove,
    Save,
}

pub(crate) async fn show_form(view: View, Query(query): Query<Entries>) -> Response {
    let view = view.without_live_updates();
    let Some(id) = query.text("job") else {
        let mut entries = Entries::default();
        propose_place(&view, &mut entries);
        let nightly = format!("02:00 {}", schedule::cluster_zone(&view).await);
        schedule::fill(&mut entries, &nightly, PROPOSED_RETENTION);
        return load_form(&view, &entries, None).await;
    };
    let jobs = match view.call(ListBackupJobs {}).await {
        Ok(jobs) => jobs,
        Err(error) => return view.render_error_page(&error),
    };
    let Some(job) = jobs.into_iter().find(|details| details.job == id) else {
        let message = format!(
            "there is no backup job {shown:?}: see `peerage guest backup-job list`",
            shown = id
        );
        return view.render_error_page(&ApiError::new(ErrorCode::NotFound, message));
    };
    let mut entries = to_entries(job, &selection::load_vms(&view).await);
    record_originals(&mut entries.0);
    load_form(&view, &entries, None).await
}

/// Returns a storage for backups that outlasts a host, preferably one without disks of guests.
pub(super) fn shared_storage(view: &View) -> Option<String> {
    let for_backups = view.storages_for("backup");
    let mut shared = Vec::new();
    for (id, fields) in
        view.storages().filter(|(id, _)| for_backups.iter().any(|other| other == id))
    {
        let storage = VmStorage::from_fields(id, &fields.clone().into_iter().collect());
        if storage.is_shared {
            shared.push((storage.check_use(StorageUse::Disks).is_ok(), storage.id));
        }
    }
    shared.into_iter().min().map(|(_, id)| id)
}

/// Proposes a shared storage, or else that two nodes keep each other's backups.
fn propose_place(view: &View, entries: &mut Entries) {
    if let Some(storage) = shared_storage(view) {
        return entries.set("storage", &storage);
    }
    if let [only] = view.storages_for("backup").as_slice() {
        entries.set("storage", only);
    }
    if let [first, second, ..] = view.permitted_nodes() {
        entries.set("nodes", format!("{}, {}", first.name, second.name));
    }
}

/// Runs, removes or saves a job, as the field `do` says.
pub(crate) async fn change_job(view: View, Form(entries): Form<Entries>) -> Response {
    let job = entries.raw("job").to_owned();
    let action = match entries.action(ACTIONS) {
        Ok(action) => action,
        Err(rejection) => return view.render_error_page(&rejection.error),
    };
    let outcome = match action {
        Action::Run => view.call(RunBackupJob { job }).await,
        Action::Remove => view.call(RemoveBackupJob { job }).await,
        Action::Save => return save_or_show_form(&view, entries).await,
    };
    match outcome {
        Ok(_) => Redirect::to(Page::Backup.path()).into_response(),
        Err(error) => view.render_error_page(&error),
    }
}

async fn save_or_show_form(view: &View, mut entries: Entries) -> Response {
    match save(view, &mut entries).await {
        Ok(_) => Redirect::to(Page::Backup.path()).into_response(),
        Err(error) => load_form(view, &entries, Some(&error)).await,
    }
}

/// Changes the job whose ID is in the hidden field `job`. If that field is empty, adds a job.
async fn save(view: &View, entries: &mut Entries) -> Result<BackupJobDetails, EntryError> {
    if let Some(id) = entries.text("job") {
        let jobs = view.call(ListBackupJobs {}).await?;
        if let Some(job) = jobs.into_iter().find(|details| details.job == id) {
            let current = to_entries(job, &selection::load_vms(view).await);
            let sets = [schedule::FIELDS, selection::FIELDS];
            merge_current(view.messages(), &mut entries.0, &current.0, &sets)?;
        }
    }

    let options = parse_options(view, entries)?;
    let saved = match entries.text("job") {
        Some(job) => view.call(SetBackupJob { job, options }).await,
        None => {
            let job = entries.require("name", view.messages().vms.enter_value)?;
            view.call(AddBackupJob { job, options }).await
        }
    };
    Ok(saved?)
}

fn parse_options(view: &View, entries: &Entries) -> Result<JobOptions, EntryError> {
    let days = entries
        .parse("verify_days")
        .map_err(|_| EntryError::at("verify_days", view.messages().vm_backups.wrong_days))?;

    let boot_days = entries
        .parse("boot_days")
        .map_err(|_| EntryError::at("boot_days", view.messages().vm_backups.wrong_days))?;
    let storage = entries.require("storage", view.messages().guest_pages.choose_value)?;
    let (target, exclude) = selection::parse(view, entries)?;

    // Every option is sent, so that an emptied field resets the option to its default.
    Ok(JobOptions {
        schedule: Some(schedule::parse_schedule(view, entries)?),
        target: Some(target),
        exclude: Some(exclude),
        storage: Some(storage),
        nodes: Some(entries.raw("nodes").split([',', ' ']).map(str::to_owned).collect()),
        copy_to: Some(entries.text("copy_to").unwrap_or_default()),
        boot_days: Some(boot_days.unwrap_or(0)),
        retention: Some(schedule::parse_retention(view, entries)?.to_string()),
        verify_days: Some(days.unwrap_or(0)),
        freeze: Some(!entries.is_on("no_freeze")),
        enabled: Some(!entries.is_on("disabled")),
        comment: Some(entries.text("comment").unwrap_or_default()),
    })
}

fn to_entries(job: BackupJobDetails, vms: &[Guest]) -> Entries {
    let fields = [
        ("job", job.job),
        ("storage", job.storage),
        ("nodes", job.nodes.join(", ")),
        ("copy_to", job.copy_to.unwrap_or_default()),
        ("boot_days", job.boot_days.to_string()),
        ("verify_days", job.verify_days.to_string()),
        ("no_freeze", (!job.freeze).to_string()),
        ("disabled", (!job.enabled).to_string()),
        ("comment", job.comment),
    ];
    let mut entries = Entries(fields.map(|(name, value)| (name.to_owned(), value)).into());
    schedule::fill(&mut entries, &job.schedule, &job.retention);
    selection::fill(&mut entries, &job.target, &job.exclude, vms);
    entries
}

async fn load_form(view: &View, entries: &Entries, error: Option<&EntryError>) -> Response {
    let labels = &view.messages().vm_backups;
    let job_id = entries.raw("job");
    let (vms, pools, zone) = tokio::join!(
        selection::load_vms(view),
        view.visible_items(ListPools {}),
        schedule::cluster_zone(view)
    );
    let form = Widgets::render_form(view, entries, error, |widgets| {
        html! {
            form.panel.form #backup-job method="post" action=(PATH) {
                input type="hidden" name="job" value=(job_id);
                (render_originals(&entries.0))
                (render_fields(widgets, &vms, &pools, &zone))
                div.foot {
                    button.btn.primary { (labels.save) }
                    a.btn href=(Page::Backup.path()) { (view.messages().shell.cancel) }
                    span.why { (labels.not_encrypted) }
                }
            }
        }
    });
    let title = format!("{} {job}", labels.job, job = job_id);
    if let Some(denied) = view.render_denied_notice(Privilege::GuestBackup.on(Resource::Root)) {
        return render_page(view, title.trim_end(), &denied, error);
    }
    let notice = match view.call(GetBackupCoverage::default()).await {
        Ok(coverage) => load_notice(view, &coverage).await,
        Err(_) => Markup::default(),
    };
    render_page(view, title.trim_end(), &html! { (notice) div.stack.page-form { (form) } }, error)
}

fn render_storage(widgets: &Widgets<'_>) -> Markup {
    let view = widgets.view;
    let field = widgets.field("storage", view.messages().vm_backups.storage).required();
    let mut ids = view.storages_for("backup");
    // A user who may not read the storages has to know the name.
    if ids.is_empty() && !view.can_read_setting("storage") {
        return field.help(view.messages().backup_schedule.storage_help).input();
    }
    if let Some(chosen) = widgets.entries.text("storage")
        && !ids.contains(&chosen)
    {
        ids.push(chosen);
    }
    field.select(&Choices::blank(view.messages().guest_pages.choose).names(&ids))
}

fn render_copy(widgets: &Widgets<'_>) -> Markup {
    let labels = &widgets.view.messages().vm_backups;
    let mut choices = Choices::blank(labels.none);
    for (id, fields) in widgets.view.storages() {
        if fields.get("type").is_some_and(|name| name == "restic") {
            choices = choices.option(id, id);
        }
    }
    let chosen = widgets.entries.raw("copy_to");
    let field = widgets.field("copy_to", labels.copy_to).help(labels.copy_to_help);
    field.select(&choices.option_if_missing(chosen, chosen))
}

/// Renders the choice of an interval in days, or of `never`.
fn render_interval(
    widgets: &Widgets<'_>,
    name: &str,
    [label, help, never]: [&str; 3],
    describe: fn(u16) -> String,
) -> Markup {
    let mut intervals = BTreeSet::from(INTERVAL_DAYS);
    if let Ok(current_days) = widgets.entries.raw(name).parse::<u16>()
        && current_days > 0
    {
        intervals.insert(current_days);
    }
    let mut choices = Choices::default().option("0", never);
    for days in intervals {
        choices = choices.option(&days.to_string(), &describe(days));
    }
    widgets.field(name, label).help(help).select(&choices)
}

fn render_fields(
    widgets: &Widgets<'_>,
    vms: &[Guest],
    pools: &[Pool],
    cluster_zone: &str,
) -> Markup {
    let messages = widgets.view.messages();
    let labels = &messages.vm_backups;
    let pages = &messages.guest_pages;
    let verification = [pages.verification, pages.verification_help, pages.never_verify];
    let boot_test = [labels.boot_test, labels.boot_test_help, pages.never_verify];
    let is_new_job = widgets.entries.raw("job").is_empty();
    html! {
        div.body.fields.two {
            @if is_new_job {
                (widgets.field("name", messages.vms.name).help(labels.snapshot_name_help).input())
            }
            (render_storage(widgets))
            (widgets.field("nodes", labels.stored_on).help(labels.job_nodes_help).input())
            (render_copy(widgets))
            (selection::render(widgets, vms, pools))
            (schedule::render_schedule(widgets, cluster_zone))
            (schedule::render_retention(widgets))
            (render_interval(widgets, "verify_days", verification, pages.verify_every))
            (render_interval(widgets, "boot_days", boot_test, labels.boot_every))
            (widgets.field("comment", labels.comment).input())
            div.wide {
                (widgets.field("no_freeze", labels.no_freeze)
                    .help(labels.no_freeze_help)
                    .checkbox())
            }
            div.wide { (widgets.field("disabled", labels.disabled).checkbox()) }
        }
    }
}
