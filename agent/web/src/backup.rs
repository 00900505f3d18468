//! The panel for downloading a backup of the cluster.

use axum::Form;
use axum::extract::rejection::FormRejection;
use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::backup::{MakeBackup, MakeEncryptedBackup, check_passphrase_strength};
use peerage_api::{ApiError, ErrorCode, Operation as _};
use peerage_server::http::file_download_response;
use serde::Deserialize;

use super::page::{render_field, with_inline_code};
use super::view::View;

/// URL path of the download.
pub(super) const PATH: &str = "/backup";

/// The download form. Without a passphrase, the backup is not encrypted.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct BackupForm {
    passphrase: String,
    repeated: String,
}

/// Renders the panel with the backup download button and a description of the backup file.
pub(super) fn render_backup_panel(view: &View) -> Markup {
    let labels = &view.messages().settings;
    let input = |name: &str| {
        html! { input id=(name) name=(name) type="password" autocomplete="new-password"; }
    };
    html! {
        form.panel #backup method="post" action=(PATH) {
            header { h2 { (labels.backup) } }
            @match view.render_denied_notice(MakeBackup::default().right()) {
                Some(why) => { div.body { (why) } }
                None => {
                    div.body { p.soft { (labels.backup_means) " " (with_inline_code(labels.backup_restores)) } }
                    div.body.fields.two {
                        (render_field("passphrase", labels.passphrase, labels.passphrase_help, &input("passphrase")))
                        (render_field("repeated", labels.repeat_passphrase, "", &input("repeated")))
                    }
                    div.foot { button.btn { (labels.backup_save) } }
                }
            }
        }
    }
}

/// Sends the backup file, without this node's private keys.
pub(super) async fn download_backup(
    view: View,
    headers: HeaderMap,
    form: Result<Form<BackupForm>, FormRejection>,
) -> Response {
    let BackupForm { passphrase, repeated } = match form {
        Ok(Form(form)) => form,
        // A request without a body has no content type.
        Err(FormRejection::InvalidFormContentType(_)) if !headers.contains_key(CONTENT_TYPE) => {
            BackupForm::default()
        }
        Err(error) => {
            return view
                .render_error_page(&ApiError::new(ErrorCode::BadRequest, error.body_text()));
        }
    };
    let sent = if passphrase != repeated {
        Err(ApiError::new(ErrorCode::BadRequest, view.messages().settings.passphrases_differ))
    } else if passphrase.is_empty() {
        view.call(MakeBackup::default()).await
    } else if let Err(weak) = check_passphrase_strength(&passphrase) {
        Err(weak)
    } else {
        view.call(MakeEncryptedBackup::new(passphrase)).await
    };
    match sent {
        Ok(sent) => file_download_response(sent),
        Err(error) => view.render_error_page(&error),
    }
}
