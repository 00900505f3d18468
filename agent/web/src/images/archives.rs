//! The page with a storage's archives of VMs, where an import starts, and their removal.

use axum::Router;
use axum::extract::Path;
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::get;
use futures_util::future::join_all;
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::guests::archives::{
    ArchiveList, ArchiveName, ListArchiveStorages, ListArchives, RemoveArchive,
};
use peerage_api::guests::images::{ImageLocation, ListImageStorages, StorageId};
use peerage_api::monitor::jobs::FollowTask;
use peerage_api::text::url_encoded;
use peerage_server::api::Agent;

use super::forms::{UploadForm, render_upload};
use super::{notice_for_storage, render_node_tabs, render_task};
use crate::assets::UPLOAD_SCRIPT;
use crate::page::{render_field, with_error_status};
use crate::view::View;
use crate::widgets::table::render_action_table;

pub(crate) const IMPORT_PATH: &str = "/guests/import";
pub(crate) const GUIDE_TOPIC: &str = "import";

/// Maximum number of storages among which the first page looks for one that has archives.
const SEARCHED_STORAGES_MAX: usize = 8;

pub(super) fn routes() -> Router<Agent> {
    Router::new()
        .route(IMPORT_PATH, get(show_first_storage))
        .route("/storage/{storage}/archives", get(show_archives))
        .route(
            "/storage/{storage}/archives/{name}/remove",
            get(show_confirmation).post(remove_archive),
        )
}

pub(crate) fn archives_url(storage: &str) -> String {
    format!("/storage/{}/archives", url_encoded(storage, false))
}

async fn show_first_storage(view: View) -> Response {
    let labels = &view.messages().vm_import;
    let storages = view.visible_items(ListArchiveStorages {}).await;
    let active = storages.iter().filter(|storage| !storage.nodes.is_empty());
    let active: Vec<_> = active.take(SEARCHED_STORAGES_MAX).collect();
    let requests = active
        .iter()
        .map(|storage| ListArchives { node: None, storage: storage.id.clone().into() });
    let lists = join_all(requests.map(|request| view.call(request))).await;
    let first_with_archives =
        lists.iter().position(|list| list.as_ref().is_ok_and(|list| !list.archives.is_empty()));
    let best_active = match first_with_archives {
        Some(index) => active.get(index),
        None => active.first(),
    };
    if let Some(storage) = best_active.copied().or(storages.first()) {
        return Redirect::to(&archives_url(&storage.id)).into_response();
    }
    let content = html! {
        header.head { h1 { (labels.import_vm) } }
        div.panel { p.body.soft { (labels.no_storages) } }
    };
    view.page_with_sidebar(labels.import_vm, GUIDE_TOPIC, None, &content)
}

async fn show_archives(view: View, Path(storage): Path<String>) -> Response {
    render_page(&view, &storage).await
}

pub(super) async fn render_page(view: &View, id: &str) -> Response {
    let labels = &view.messages().vm_import;
    let task = render_task(view).await;
    let request = ListArchives { node: view.query_value("node"), storage: id.to_owned().into() };
    let (list, storages, for_uploads) = tokio::join!(
        view.call(request),
        view.visible_items(ListArchiveStorages {}),
        view.visible_items(ListImageStorages {})
    );
    let storage = storages.iter().find(|storage| storage.id == id);
    let node = match &list {
        Ok(list) => Some(list.location.node.clone()),
        Err(_) => view.query_value("node"),
    };
    // During impersonation, the script would upload as the user who has signed in.
    let can_upload = may_manage(view, id)
        && view.impersonator.is_none()
        && for_uploads.iter().any(|storage| storage.id == id);
    let body = match &list {
        Ok(list) => html! {
            (render_archives(view, list))
            @if can_upload { (render_upload_form(view, &list.location)) }
        },
        Err(error) => notice_for_storage(view, storage, node.as_deref())
            .await
            .unwrap_or_else(|| view.render_error(error)),
    };

    let content = html! {
        header.head { div { h1 { (labels.import_vm) } ul.facts { li { (labels.about) } } } }
        nav.tabs #archive-storages aria-label=(view.messages().shell.storage) {
            @for other in &storages {
                a href=(archives_url(&other.id)) aria-current=[(other.id == id).then_some("page")] {
                    (other.id)
                }
            }
        }
        @if let Some(storage) = storage.filter(|storage| !storage.shared || list.is_err()) {
            (render_node_tabs(view, storage, &archives_url(id), node.as_deref()))
        }
        script type="module" src=(UPLOAD_SCRIPT.path()) {}
        div.stack #content { (task) (body) }
    };
    let page = view.page_with_sidebar(labels.import_vm, GUIDE_TOPIC, None, &content);
    with_error_status(list.as_ref().err(), page)
}

fn may_manage(view: &View, storage: &str) -> bool {
    view.is_allowed(Privilege::SettingsImages.on(StorageId::from(storage.to_owned()).resource()))
}

fn render_upload_form(view: &View, location: &ImageLocation) -> Markup {
    let labels = &view.messages().vm_import;
    let file = html! { input #upload-file type="file" required; };
    let fields = render_field("upload-file", view.messages().images.file, labels.file_help, &file);
    let form = UploadForm {
        route: "archives",
        title: labels.upload_title,
        needs_script: labels.needs_script,
        fields,
    };
    render_upload(view, location, &form)
}

pub(super) fn render_archives(view: &View, list: &ArchiveList) -> Markup {
    let labels = &view.messages().vm_import;
    let common = &view.messages().images;
    let ImageLocation { storage, node, .. } = &list.location;
    let can_import = view.is_allowed(Privilege::GuestCreate.on(Resource::Anywhere));
    let can_remove = may_manage(view, storage);
    let guest = view.messages().guests.guest;
    let list_url = archives_url(storage);
    let node = url_encoded(node, false);
    let rows = html! {
        @for archive in &list.archives {
            @let name = &archive.name;
            @let url = format!("{list_url}/{}", url_encoded(name.as_str(), false));
            @let age_ms = view.agent.now_ms().saturating_sub(archive.modified_ms);
            tr data-key=(name) {
                td.lead-c.break {
                    b { (name) }
                    @if archive.backup { span.sub2 { (labels.backup) } }
                }
                td.break data-th=(guest) { (archive.guest_name.as_deref().unwrap_or("–")) }
                td.nowrap data-th=(common.size) { (archive.size) }
                td.nowrap data-th=(common.age) { (view.render_age(age_ms as f64 / 1e3)) }
                td.do {
                    @if can_import {
                        a.btn.quiet.s-btn href={ (url) "/import?node=" (node) } { (labels.import) }
                    }
                    @if can_remove && !archive.backup {
                        a.btn.quiet.s-btn href={ (url) "/remove?node=" (node) } { (common.remove) }
                    }
                }
            }
        }
    };
    html! {
        section.panel #archives {
            header { h2 { (labels.archives) } }
            (render_action_table(view, &[common.name, guest, common.size, common.age], &rows, labels.none))
        }
    }
}

async fn show_confirmation(
    view: View,
    Path((storage, name)): Path<(String, ArchiveName)>,
) -> Response {
    let title = view.messages().vm_import.remove_title;
    let content = html! {
        header.head { h1 { (title) } }
        div.stack.page-narrow {
            form.panel #remove-archive method="post" action=(view.current_url) {
                div.body {
                    p.break { b { (storage) "/" (name) } }
                    p { (view.messages().images.remove_means) }
                }
                div.foot {
                    button.btn.danger.primary { (title) }
                    a.btn href=(archives_url(&storage)) autofocus { (view.messages().shell.cancel) }
                }
            }
        }
    };
    view.page_with_sidebar(title, GUIDE_TOPIC, None, &content)
}

async fn remove_archive(
    view: View,
    Path((storage, name)): Path<(String, ArchiveName)>,
) -> Response {
    let page = archives_url(&storage);
    let request = RemoveArchive { node: view.query_value("node"), storage: storage.into(), name };
    match view.call(request).await {
        Ok(job) => {
            // Most removals end within this short wait, and the next page reports the outcome.
            let _ = view.call(FollowTask::until_end(&job.task)).await;
            let [node, task] = [job.node, job.task].map(|text| url_encoded(&text, false));
            Redirect::to(&format!("{page}?node={node}&task={task}")).into_response()
        }
        Err(error) => view.render_error_page(&error),
    }
}
