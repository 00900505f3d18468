//! The forms that add an image. `assets/upload.js` runs the upload.

use maud::{Markup, html};
use peerage_api::guests::images::catalog::CATALOG;
use peerage_api::guests::images::{
    DownloadImage, ImageLocation, UPLOAD_CHUNK_BYTES, UPLOAD_WINDOW_BYTES,
};
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, ROOT};
use serde::Deserialize;

use super::url_on_node;
use crate::page::{render_checkbox, render_field, with_inline_code};
use crate::view::View;
use crate::widgets::input::non_empty;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct DownloadForm {
    url: String,
    /// The name of an image of the catalog, which its form sends instead of the other fields.
    catalog: String,
    name: String,
    /// Any checksum, or the address of a checksum file.
    sha256: String,
    replace: Option<String>,
}

impl DownloadForm {
    pub(super) fn to_request(&self, storage: &str, node: Option<String>) -> DownloadImage {
        DownloadImage {
            node,
            storage: storage.to_owned().into(),
            url: non_empty(&self.catalog).unwrap_or_else(|| self.url.clone()),
            name: non_empty(&self.name),
            sha256: None,
            checksum: non_empty(&self.sha256),
            replace: self.replace.is_some(),
        }
    }

    /// Renders the form for the catalog. It shows `error` if it was the one that was submitted.
    pub(super) fn render_catalog(
        &self,
        view: &View,
        location: &ImageLocation,
        error: Option<&ApiError>,
    ) -> Markup {
        let labels = &view.messages().images;
        let error = error.filter(|_| !self.catalog.is_empty());
        let select = html! {
            select #catalog-image name="catalog" autofocus[error.is_some()] {
                @for entry in CATALOG {
                    option value=(entry.name) selected[entry.name == self.catalog] { (entry.title) }
                }
            }
        };
        html! {
            form.panel #catalog method="post"
                action=(url_on_node(&location.storage, "", &location.node))
            {
                header { h2 { (labels.catalog_title) } }
                div.body.fields {
                    @if let Some(error) = error { (view.render_error(error)) }
                    (render_field("catalog-image", labels.system, labels.catalog_help, &select))
                    input type="hidden" name="replace" value="on";
                }
                div.foot { button.btn.primary { (labels.download) } }
            }
        }
    }

    /// Renders the form for a URL. It shows `error` if it was the one that was submitted.
    pub(super) fn render(
        &self,
        view: &View,
        location: &ImageLocation,
        error: Option<&ApiError>,
    ) -> Markup {
        let labels = &view.messages().images;
        let error = error.filter(|_| self.catalog.is_empty());
        let url = html! {
            input #download-url name="url" type="url" value=(self.url) placeholder="https://"
                autocomplete="off" required autofocus[error.is_some()];
        };
        html! {
            form.panel #download method="post"
                action=(url_on_node(&location.storage, "", &location.node))
            {
                header { h2 { (labels.download_title) } }
                div.body.fields {
                    @if let Some(error) = error { (view.render_error(error)) }
                    (render_field("download-url", labels.url, labels.url_help, &url))
                    (render_options(view, "download", &self.name, &self.sha256))
                    (render_checkbox("replace", labels.replace, "", self.replace.is_some() && error.is_some()))
                }
                div.foot { button.btn.primary { (labels.download) } }
            }
        }
    }
}

pub(super) fn render_upload_form(view: &View, location: &ImageLocation) -> Markup {
    let labels = &view.messages().images;
    let file = html! { input #upload-file type="file" required; };
    let is_checked = false;
    let fields = html! {
        (render_field("upload-file", labels.file, labels.file_help, &file))
        (render_options(view, "upload", "", ""))
        (render_checkbox("upload-replace", labels.replace, "", is_checked))
    };
    let form = UploadForm {
        route: "images",
        title: labels.upload_title,
        needs_script: labels.needs_script,
        fields,
    };
    render_upload(view, location, &form)
}

/// What differs between the uploads of images and of archives.
pub(super) struct UploadForm<'a> {
    /// The first segment of the API's path.
    pub(super) route: &'a str,
    pub(super) title: &'a str,
    pub(super) needs_script: &'a str,
    pub(super) fields: Markup,
}

pub(super) fn render_upload(
    view: &View,
    location: &ImageLocation,
    form: &UploadForm<'_>,
) -> Markup {
    let labels = &view.messages().images;
    html! {
        form.panel #upload data-keep
            data-url={ (ROOT) (form.route) "/" (url_encoded(&location.storage, false)) }
            data-node=(location.node)
            data-window=(UPLOAD_WINDOW_BYTES) data-chunk=(UPLOAD_CHUNK_BYTES)
            data-verifying=(labels.verifying) data-cancelled=(labels.cancelled)
            data-lost=(labels.lost) data-unreadable=(labels.unreadable)
        {
            header { h2 { (form.title) } }
            p.body.no-js { (with_inline_code(form.needs_script)) }
            div.body.fields.js-only {
                div #upload-error {}
                (form.fields)
            }
            div.foot.js-only {
                button.btn.primary #upload-start { (labels.upload) }
                button.btn #upload-cancel type="button" hidden { (view.messages().shell.cancel) }
                progress #upload-progress aria-label=(view.messages().tasks.progress) hidden {}
                span #upload-status role="status" {}
            }
        }
    }
}

/// Renders the optional fields that both forms have. `form` is the prefix of their IDs.
fn render_options(view: &View, form: &str, name: &str, sha256: &str) -> Markup {
    let labels = &view.messages().images;
    let fields = [
        ("name", labels.name, labels.name_help, name),
        ("sha256", labels.checksum, labels.checksum_help, sha256),
    ];
    html! {
        @for (field, label, help, value) in fields {
            @let id = format!("{form}-{field}");
            @let control = html! {
                input id=(id) name=(field) value=(value) autocomplete="off" spellcheck="false";
            };
            (render_field(&id, label, help, &control))
        }
    }
}
