//! The Backup page, with a tab for VMs and one for the configuration, and the download of a backup of the cluster.

mod kit;
mod schedule;

use axum::extract::rejection::FormRejection;
use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Form, Router};
use maud::{Markup, html};
use peerage_api::cluster_backups::{MakeBackup, MakeEncryptedBackup, check_passphrase_strength};
use peerage_api::{ApiError, Operation as _};
use peerage_server::api::Agent;
use peerage_server::http::file_download_response;
use serde::Deserialize;

use self::kit::{KitForm, KitReply};
use self::schedule::ScheduleForm;
use super::guests::render_backup_panels;
use super::menu::Page;
use super::page::{render_checkbox, render_field, with_error_status, with_inline_code};
use super::view::View;
use crate::widgets::input::bad_request;

/// URL path of the page and of the download.
const PATH: &str = "/backup";

#[derive(Default, Deserialize)]
#[serde(default)]
struct BackupForm {
    passphrase: String,
    repeated: String,
    no_secrets: bool,
}

pub(super) fn routes() -> Router<Agent> {
    Router::new()
        .route(PATH, get(show_vms).post(download_backup))
        .route(kit::PATH, get(show_configuration).post(submit_kit))
        .route(schedule::PATH, get(show_configuration).post(save_schedule))
}

async fn save_schedule(view: View, Form(mut form): Form<ScheduleForm>) -> Response {
    let Err(error) = schedule::save_or_remove(&view, &mut form).await else {
        return Redirect::to(schedule::PATH).into_response();
    };
    let panels = schedule::render_panels(&view, Some((form, &error))).await;
    with_error_status(Some(&error), render_page(&view, &panels, None))
}

async fn submit_kit(view: View, Form(form): Form<KitForm>) -> Response {
    match kit::submit(&view, form).await {
        Ok(KitReply::File(response)) => response,
        Ok(KitReply::Panel(panel)) => render_tab(&view, schedule::PATH, &panel),
        Err(error) => {
            let panel = kit::render_panel(&view, Some(&error)).await;
            with_error_status(Some(&error), render_tab(&view, schedule::PATH, &panel))
        }
    }
}

async fn show_vms(view: View) -> Response {
    let panels = render_backup_panels(&view).await;
    // The user may see nothing of the VMs.
    if panels.0.is_empty() {
        return show_configuration(view).await;
    }
    render_tab(&view, PATH, &panels)
}

async fn show_configuration(view: View) -> Response {
    let panels = html! {
        (schedule::render_panels(&view, None).await)
        (kit::render_panel(&view, None).await)
    };
    render_page(&view, &panels, None)
}

/// Renders the tab that has this path.
fn render_tab(view: &View, current: &str, panels: &Markup) -> Response {
    let labels = &view.messages().guest_pages;
    let tabs = [(PATH, labels.backup_vms_tab), (schedule::PATH, labels.backup_configuration_tab)];
    let content = html! {
        nav.tabs #backup-tabs aria-label=(Page::Backup.label(view.language)) {
            @for (path, label) in tabs {
                a href=(path) aria-current=[(path == current).then_some("page")] { (label) }
            }
        }
        div.stack { (panels) }
    };
    let facts = html! { li { (view.messages().backup_schedule.fact) } };
    view.render_section_page(Page::Backup, &facts, &Markup::default(), &content)
}

/// Renders the configuration's tab with the panels of the schedule, and with the error of a download.
fn render_page(view: &View, schedule: &Markup, error: Option<&ApiError>) -> Response {
    let download = render_download_panel(view, error);
    // The panel with the error comes first, so that it is seen.
    let panels = if error.is_some() { [&download, schedule] } else { [schedule, &download] };
    let panels = html! { @for panel in panels { (panel) } };
    with_error_status(error, render_tab(view, schedule::PATH, &panels))
}

fn render_download_panel(view: &View, error: Option<&ApiError>) -> Markup {
    let labels = &view.messages().settings;
    html! {
        form.panel #backup method="post" action=(PATH) {
            header { h2 { (labels.backup_save) } }
            @if let Some(error) = error { div.body { (view.render_error(error)) } }
            @match view.render_denied_notice(MakeBackup::default().requirement()) {
                Some(why) => { div.body { (why) } }
                None => {
                    div.body { p.soft { (labels.backup_means) (view.messages().forms.space) (with_inline_code(labels.backup_restores)) } }
                    div.body.fields.two {
                        (render_field("download-passphrase", labels.passphrase, labels.passphrase_help, &render_passphrase_input("passphrase")))
                        (render_field("download-repeated", labels.repeat_passphrase, "", &render_passphrase_input("repeated")))
                        div.wide { (render_checkbox("no_secrets", labels.no_secrets, labels.no_secrets_help, false)) }
                    }
                    div.foot { button.btn { (labels.backup_save) } }
                }
            }
        }
    }
}

fn render_passphrase_input(name: &str) -> Markup {
    html! { input id={ "download-" (name) } name=(name) type="password" autocomplete="new-password"; }
}

/// Sends the backup file, without this node's private keys.
async fn download_backup(
    view: View,
    headers: HeaderMap,
    form: Result<Form<BackupForm>, FormRejection>,
) -> Response {
    let BackupForm { passphrase, repeated, no_secrets } = match form {
        Ok(Form(form)) => form,
        // A request without a body has no content type.
        Err(FormRejection::InvalidFormContentType(_)) if !headers.contains_key(CONTENT_TYPE) => {
            BackupForm { no_secrets: true, ..BackupForm::default() }
        }
        Err(error) => {
            return view.render_error_page(&bad_request(error.body_text()));
        }
    };
    // The user must either give a passphrase or leave out the secrets, and not both.
    let download = if passphrase != repeated {
        Err(bad_request(view.messages().settings.passphrases_differ))
    } else if no_secrets != passphrase.is_empty() {
        Err(bad_request(view.messages().settings.passphrase_or_no_secrets))
    } else if no_secrets {
        view.call(MakeBackup::default()).await
    } else if let Err(weak) = check_passphrase_strength(&passphrase) {
        Err(weak)
    } else {
        view.call(MakeEncryptedBackup::new(passphrase)).await
    };
    match download {
        Ok(file) => file_download_response(file),
        Err(error) => render_page(&view, &schedule::render_panels(&view, None).await, Some(&error)),
    }
}
