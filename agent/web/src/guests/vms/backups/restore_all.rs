//! The page that shows the plan for restoring all guests of a storage, and starts its job.

use axum::extract::{Form, Query};
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::guests::backups::restore_all::{
    PlannedRestore, RestoreAllVms, RestorePlan, RestoreStep,
};

use super::layout::render_page;
use crate::guests::vms::job::follow_job;
use crate::guests::vms::widgets::choices::Choices;
use crate::guests::vms::widgets::entries::{Entries, EntryError};
use crate::guests::vms::widgets::{Widgets, render_warnings};
use crate::view::View;
use crate::widgets::table::Column;

pub(crate) const PATH: &str = "/backup/restore-all";

pub(crate) async fn show_plan(view: View, Query(entries): Query<Entries>) -> Response {
    load_page(&view.without_live_updates(), &entries, None).await
}

pub(crate) async fn restore_all(view: View, Form(entries): Form<Entries>) -> Response {
    let request = RestoreAllVms {
        storage: entries.raw("storage").to_owned(),
        owner_is_off: entries.is_on("owner_is_off"),
        dry_run: false,
    };
    let started = match view.call(request).await {
        Ok(plan) => follow_job(&view, &plan.task.unwrap_or_default()).await,
        Err(error) => Err(error),
    };
    match started {
        Ok(next) => next,
        Err(error) => load_page(&view, &entries, Some(error.into())).await,
    }
}

async fn load_page(view: &View, entries: &Entries, mut error: Option<EntryError>) -> Response {
    let labels = &view.messages().rebuild;
    let mut plan = None;
    if let Some(storage) = entries.text("storage") {
        match view.call(RestoreAllVms { storage, owner_is_off: false, dry_run: true }).await {
            Ok(planned) => plan = Some(planned),
            Err(failure) => error = error.or(Some(failure.into())),
        }
    }

    let documents = view.visible_documents("storage/").await;
    let ids = documents.iter().filter_map(|storage| storage.path.strip_prefix("storage/"));
    let storages = Choices::from_names(&Vec::from_iter(ids.map(str::to_owned)));
    let panels = Widgets::render_form(view, entries, error.as_ref(), |widgets| {
        html! {
            form.panel.form #choose-storage method="get" action=(PATH) {
                div.body.fields.two {
                    (widgets.field("storage", view.messages().vm_backups.storage).select(&storages))
                }
                div.foot { button.btn { (labels.show_plan) } }
            }
            @if let Some(plan) = &plan { (render_plan(widgets, entries.raw("storage"), plan)) }
        }
    });
    render_page(view, labels.restore_all, &panels, error.as_ref())
}

fn render_plan(widgets: &Widgets<'_>, storage: &str, plan: &RestorePlan) -> Markup {
    let view = widgets.view;
    let labels = &view.messages().rebuild;
    let names = &view.messages().vm_backups;
    let columns =
        [names.vm, labels.plan, names.node, labels.backup].map(|label| Column::new("", label));
    html! {
        (render_warnings(view, &plan.warnings))
        form.panel.form #restore-plan method="post" action=(PATH) {
            header { h2 { (labels.plan) } }
            input type="hidden" name="storage" value=(storage);
            @if plan.guests.is_empty() {
                div.body { p.soft { (labels.no_backups) } }
            } @else {
                table.list.cards {
                    thead { tr { (view.render_headings(&columns)) } }
                    tbody { @for guest in &plan.guests { (render_guest(view, guest)) } }
                }
            }
            div.body {
                (widgets.field("owner_is_off", labels.owner_is_off).help(labels.owner_is_off_help).checkbox())
            }
            div.foot { button.btn.primary { (labels.carry_out) } }
        }
    }
}

fn render_guest(view: &View, guest: &PlannedRestore) -> Markup {
    let labels = &view.messages().rebuild;
    let (class, step) = match guest.step {
        RestoreStep::Restore => ("s pass", labels.restore),
        RestoreStep::RestoreIfOff => ("s warn", labels.restore_if_off),
        RestoreStep::Exists => ("soft", labels.exists),
        RestoreStep::Skip => ("soft", labels.skip),
        RestoreStep::Blocked => ("s warn", labels.blocked),
    };
    html! {
        tr data-key=(guest.uuid) {
            td.lead-c.break { (guest.name) }
            td.break {
                span class=(class) { (step) }
                @if guest.starts { span.sub2 { (labels.starts) } }
                @for note in &guest.notes { span.sub2 { (view.render_message(note)) } }
            }
            td data-th=(view.messages().vm_backups.node) { (guest.node.as_deref().unwrap_or_default()) }
            td.break data-th=(labels.backup) { @if let Some(id) = &guest.backup { (id.backup) } }
        }
    }
}
