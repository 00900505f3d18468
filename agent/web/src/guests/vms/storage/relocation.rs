//! The page that gives a storage a new path.

use axum::extract::{Form, Path};
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::html;
use peerage_api::settings::GetDocument;
use peerage_api::storage::relocation::MoveStorage;
use peerage_api::{ApiError, ApiResult};
use serde::Deserialize;
use serde_json::Value;

use crate::guests::vms::job::follow_job;
use crate::menu::Page;
use crate::page::{render_field, with_error_status};
use crate::view::View;

pub(crate) const PATH: &str = "/move/{*path}";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct MoveForm {
    directory: String,
}

pub(crate) async fn show_form(view: View, Path(path): Path<String>) -> Response {
    let request = GetDocument { path: path.clone(), ..GetDocument::default() };
    let fields = match view.call(request).await {
        Ok(document) => document.make().fields,
        Err(error) => return view.render_error_page(&error),
    };
    let directory = fields.get("path").and_then(Value::as_str).unwrap_or_default();
    render_form(&view, &path, directory, None)
}

pub(crate) async fn move_storage(
    view: View,
    Path(path): Path<String>,
    Form(form): Form<MoveForm>,
) -> Response {
    let request = MoveStorage {
        path: path.clone(),
        directory: form.directory.trim().to_owned(),
        ..MoveStorage::default()
    };
    match submit(&view, request).await {
        Ok(next) => next,
        Err(error) => render_form(&view, &path, &form.directory, Some(&error)),
    }
}

async fn submit(view: &View, request: MoveStorage) -> ApiResult<Response> {
    match view.call(request).await?.task {
        Some(task) => follow_job(view, &task).await,
        None => Ok(Redirect::to(Page::Storage.path()).into_response()),
    }
}

fn render_form(view: &View, path: &str, directory: &str, error: Option<&ApiError>) -> Response {
    let labels = &view.messages().lists;
    let input = html! {
        input.mono #directory name="directory" value=(directory) required spellcheck="false" autocomplete="off";
    };
    let content = html! {
        header.head { div { h1 { (labels.change_path) } ul.facts { li { (path) } } } }
        div.stack.page-narrow {
            @if let Some(error) = error { (view.render_error(error)) }
            form.panel method="post" action=(view.current_path()) {
                div.body { (render_field("directory", labels.new_path, labels.new_path_help, &input)) }
                div.foot {
                    button.btn.primary { (labels.change_path) }
                    a.btn href=(Page::Storage.path()) { (view.messages().shell.cancel) }
                }
            }
        }
    };
    with_error_status(error, view.page_with_sidebar(labels.change_path, "settings", None, &content))
}
