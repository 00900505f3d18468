//! The panels that create the recovery kit, download it, and confirm that it is saved.

use axum::http::header::{CACHE_CONTROL, CONTENT_DISPOSITION};
use axum::response::{IntoResponse, Response};
use maud::{Markup, html};
use peerage_api::cluster_backups::kit::{ConfirmRecoveryKit, MakeRecoveryKit};
use peerage_api::{ApiError, ApiResult, Operation as _};
use serde::Deserialize;

use crate::page::render_field;
use crate::view::View;

pub(super) const PATH: &str = "/backup/recovery-kit";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct KitForm {
    storage: String,
    download: bool,
    /// The fingerprint of the kit that the user has saved.
    saved: Option<String>,
}

pub(super) enum KitReply {
    File(Response),
    Panel(Markup),
}

pub(super) async fn submit(view: &View, form: KitForm) -> ApiResult<KitReply> {
    let labels = &view.messages().rebuild;
    if let Some(fingerprint) = form.saved {
        view.call(ConfirmRecoveryKit { fingerprint }).await?;
        return Ok(KitReply::Panel(render_form(
            view,
            &html! { div.body { p { (labels.kit_saved) } } },
        )));
    }

    let storage = Some(form.storage).filter(|storage| !storage.is_empty());
    let kit = view.call(MakeRecoveryKit { storage }).await?;
    if form.download {
        let disposition = "attachment; filename=\"peerage-recovery-kit.toml\"";
        let headers = [(CONTENT_DISPOSITION, disposition), (CACHE_CONTROL, "no-store")];
        return Ok(KitReply::File((headers, kit.text).into_response()));
    }

    let content = html! {
        div.body {
            @for note in &kit.notes { p { (view.render_message(note)) } }
            p { (labels.keep_kit) }
        }
        div.foot {
            button.btn.primary name="download" value="true" { (labels.download) }
            button.btn name="saved" value=(kit.fingerprint) { (labels.confirm_kit) }
        }
    };
    Ok(KitReply::Panel(render_form(view, &content)))
}

/// Renders the first step, for those who may take it.
pub(super) async fn render_panel(view: &View, error: Option<&ApiError>) -> Markup {
    if error.is_none() && !view.is_allowed(MakeRecoveryKit::default().requirement()) {
        return Markup::default();
    }
    let labels = &view.messages().rebuild;
    let storages = view.visible_documents("storage/").await;
    let select = html! {
        select #kit-storage name="storage" {
            option value="" { (labels.automatic) }
            @for id in storages.iter().filter_map(|storage| storage.path.strip_prefix("storage/")) {
                option { (id) }
            }
        }
    };
    let storage_label = view.messages().backup_schedule.storage;
    let content = html! {
        div.body {
            @if let Some(error) = error { (view.render_error(error)) }
            p.soft { (labels.kit_means) }
        }
        div.body.fields.two { (render_field("kit-storage", storage_label, labels.kit_storage_help, &select)) }
        div.foot { button.btn { (labels.create_kit) } }
    };
    render_form(view, &content)
}

fn render_form(view: &View, content: &Markup) -> Markup {
    html! {
        form.panel #recovery-kit method="post" action=(PATH) {
            header { h2 { (view.messages().rebuild.kit) } }
            (content)
        }
    }
}
