//! The Content page of a storage: its images with the forms that add and remove them, and the
//! disks and backups of VMs.

pub(crate) mod archives;
mod forms;
mod removal;
mod storages;
mod table;

use axum::Router;
use axum::extract::{Form, Path};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::get;
use maud::{Markup, html};
use peerage_access_proto::Privilege;
use peerage_api::ApiError;
use peerage_api::guests::archives::{ArchiveList, ListArchives};
use peerage_api::guests::images::{
    ImageLocation, ImageStorage, ImageTask, ListImageStorages, ListImages, StorageId,
};
use peerage_api::monitor::jobs::FollowTask;
use peerage_api::monitor::tasks::TaskStatus;
use peerage_api::text::url_encoded;
use peerage_server::api::{Agent, NodeOutline};

use self::forms::DownloadForm;
use super::assets::UPLOAD_SCRIPT;
use super::menu::IMAGE_STORAGES;
use super::page::with_error_status;
use super::tasks::render_status;
use super::view::View;
use crate::widgets::setup::{Need, Survey, notice_for_node};

const GUIDE_TOPIC: &str = "images";

pub(super) fn routes() -> Router<Agent> {
    archives::routes()
        .route(IMAGE_STORAGES, get(storages::show_storages))
        .route("/storage/{storage}/content", get(show_content).post(start_download))
        .route(
            "/storage/{storage}/content/{name}/remove",
            get(removal::show_confirmation).post(removal::remove_image),
        )
}

/// Returns the address of a storage's Content page.
pub(super) fn content_url(storage: &str) -> String {
    format!("/storage/{}/content", url_encoded(storage, false))
}

/// Returns the address of the Content page, or of the page `below` it, for one node.
fn url_on_node(storage: &str, below: &str, node: &str) -> String {
    format!("{}{below}?node={}", content_url(storage), url_encoded(node, false))
}

fn redirect_to_task(ImageTask { location, task, .. }: &ImageTask) -> Response {
    let page = url_on_node(&location.storage, "", &location.node);
    Redirect::to(&format!("{page}&task={}", url_encoded(task, false))).into_response()
}

async fn show_content(view: View, Path(storage): Path<String>) -> Response {
    render_content(&view, &storage, &DownloadForm::default(), None).await
}

async fn start_download(
    view: View,
    Path(storage): Path<String>,
    Form(form): Form<DownloadForm>,
) -> Response {
    match view.call(form.to_request(&storage, view.query_value("node"))).await {
        Ok(started) => redirect_to_task(&started),
        Err(error) => render_content(&view, &storage, &form, Some(&error)).await,
    }
}

async fn render_content(
    view: &View,
    id: &str,
    form: &DownloadForm,
    error: Option<&ApiError>,
) -> Response {
    let labels = &view.messages().images;

    // Read the task before the images, so that the list is never older than the task's state.
    let task = render_task(view).await;
    let request = ListImages { node: view.query_value("node"), storage: id.to_owned() };
    let archives_request =
        ListArchives { node: request.node.clone(), storage: id.to_owned().into() };
    let (list, storages, archives) = tokio::join!(
        view.call(request),
        view.visible_items(ListImageStorages {}),
        view.call(archives_request)
    );

    let storage = storages.iter().find(|storage| storage.id == id);
    // A storage for backups or an LVM pool holds no images.
    if storage.is_none() && list.is_err() && error.is_none() {
        if view.storages().any(|(configured_id, _)| configured_id == id) {
            return render_without_images(view, id, &task, archives.ok()).await;
        }
        if archives.is_ok() {
            return archives::render_page(view, id).await;
        }
    }

    let node = match &list {
        Ok(list) => Some(list.location.node.clone()),
        Err(_) => view.query_value("node"),
    };
    let body = match &list {
        Ok(list) => {
            let storage_id = StorageId::from(id.to_owned());
            let denial =
                view.render_denied_notice(Privilege::SettingsImages.on(storage_id.resource()));
            let is_shared = storage.is_some_and(|storage| storage.shared);
            let vm_data = render_vm_data(view, id, Some(&list.location.node), is_shared).await;
            let can_remove = denial.is_none();
            html! {
                (table::render_images(view, list, can_remove))
                (vm_data)
                @if let Some(found) = archives.ok().filter(|found| !found.archives.is_empty()) {
                    (archives::render_archives(view, &found))
                }
                @match &denial {
                    Some(why) => (why),
                    None => (render_forms(view, &list.location, form, error)),
                }
            }
        }
        Err(error) => {
            let not_set_up = notice_for_storage(view, storage, node.as_deref()).await;
            not_set_up.unwrap_or_else(|| view.render_error(error))
        }
    };

    let content = html! {
        header.head { div {
            h1 { (labels.content) }
            ul.facts {
                li { (id) }
                @if let Some(storage) = storage {
                    li { (if storage.shared { labels.shared } else { labels.not_shared }) }
                }
            }
        } }
        (render_storage_tabs(view, id))
        @if let Some(storage) = storage.filter(|storage| !storage.shared || list.is_err()) {
            (render_node_tabs(view, storage, &content_url(id), node.as_deref()))
        }
        script type="module" src=(UPLOAD_SCRIPT.path()) {}
        div.stack #content { (task) (body) }
    };
    let page = view.page_with_sidebar(labels.content, GUIDE_TOPIC, None, &content);
    with_error_status(error.or(list.as_ref().err()), page)
}

/// Renders the disks and the backups on a storage, as `node` sees them. Without one, or for the disks
/// on a shared storage, all nodes are asked.
async fn render_vm_data(view: &View, id: &str, node: Option<&str>, is_shared: bool) -> Markup {
    let holds = |content_type| view.storages_for(content_type).iter().any(|other| other == id);
    let disks = async {
        if !holds("images") && !holds("rootdir") {
            return Markup::default();
        }
        let only_node = if is_shared { None } else { node };
        view.render_vm_disks(id, only_node).await
    };
    let backups = async {
        if holds("backup") { view.render_stored_backups(id, node).await } else { Markup::default() }
    };
    let (disks, backups) = tokio::join!(disks, backups);
    html! { (disks) (backups) }
}

async fn render_without_images(
    view: &View,
    id: &str,
    task: &Markup,
    archives: Option<ArchiveList>,
) -> Response {
    let title = view.messages().images.content;
    let is_shared = false;
    let vm_data = render_vm_data(view, id, view.query_value("node").as_deref(), is_shared).await;
    let content = html! {
        header.head { div { h1 { (title) } ul.facts { li { (id) } } } }
        (render_storage_tabs(view, id))
        div.stack #content {
            (task)
            (vm_data)
            @if let Some(list) = &archives { (archives::render_archives(view, list)) }
            @if vm_data.0.is_empty() && archives.is_none() {
                section.panel { p.body.soft { (view.messages().guest_pages.no_content) } }
            }
        }
    };
    view.page_with_sidebar(title, GUIDE_TOPIC, None, &content)
}

/// Renders the notice if `node` is not set up for images. Without `node`, all nodes of the storage
/// are checked.
async fn notice_for_storage(
    view: &View,
    storage: Option<&ImageStorage>,
    node: Option<&str>,
) -> Option<Markup> {
    let storage = storage?;
    if let Some(node) = node {
        return notice_for_node(view, Need::Vms, node).await;
    }
    let is_wanted = |node: &NodeOutline| {
        storage.nodes.contains(&node.name) || storage.other_nodes.contains(&node.name)
    };
    Survey::ask(view, Need::Vms, is_wanted).await.render_notice(view)
}

fn render_forms(
    view: &View,
    location: &ImageLocation,
    form: &DownloadForm,
    error: Option<&ApiError>,
) -> Markup {
    html! {
        div.image-forms #add-image {
            (form.render_catalog(view, location, error))
            // No upload during impersonation: the script would upload with the privileges of the
            // user who has signed in.
            @if view.impersonator.is_none() { (forms::render_upload_form(view, location)) }
            (form.render(view, location, error))
        }
    }
}

/// Renders the links between the Summary and the Content of a storage whose settings the user may read.
pub(crate) fn render_storage_tabs(view: &View, id: &str) -> Markup {
    let messages = view.messages();
    html! {
        @if view.storages().any(|(other, _)| other == id) {
            nav.tabs #storage-tabs aria-label=(messages.shell.storage) {
                @for (tab, label) in [("summary", messages.shell.summary), ("content", messages.images.content)] {
                    a href={ "/storage/" (url_encoded(id, false)) "/" (tab) }
                        aria-current=[view.current_path().ends_with(tab).then_some("page")] { (label) }
                }
            }
        }
    }
}

/// Renders a link to `page` for each node of a storage.
pub(crate) fn render_node_tabs(
    view: &View,
    storage: &ImageStorage,
    page: &str,
    current: Option<&str>,
) -> Markup {
    html! {
        nav.tabs #storage-nodes aria-label=(view.messages().nodes.node) {
            @for node in storage.nodes.iter().chain(&storage.other_nodes) {
                a href={ (page) "?node=" (url_encoded(node, false)) }
                    aria-current=[(current == Some(node)).then_some("page")]
                {
                    (node)
                }
            }
        }
    }
}

/// Renders the task that the user has just started.
async fn render_task(view: &View) -> Markup {
    let Some(id) = view.query_value("task") else { return Markup::default() };
    let skipped_lines = 0;
    let details = match view.call(FollowTask::after(&id, skipped_lines)).await {
        Ok(details) => details,
        Err(error) => return view.render_error(&error),
    };
    let record = &details.record;
    html! {
        section.panel #image-task data-live[record.status == TaskStatus::Running] {
            header { h2.break { (record.target) } (render_status(view, &details)) }
            div.body.break {
                @for line in record.output.lines() { p { (view.render_message(line)) } }
            }
        }
    }
}
