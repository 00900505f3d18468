//! The confirmation before an image is deleted.

use axum::extract::Path;
use axum::response::Response;
use maud::html;
use peerage_api::guests::images::{ImageLocation, ImageName, ListImages, RemoveImage};
use peerage_api::monitor::jobs::FollowTask;

use super::{GUIDE_TOPIC, redirect_to_task, url_on_node};
use crate::view::View;

pub(super) fn removal_url(location: &ImageLocation, name: &ImageName) -> String {
    url_on_node(&location.storage, &format!("/{name}/remove"), &location.node)
}

pub(super) async fn show_confirmation(
    view: View,
    Path((storage, name)): Path<(String, ImageName)>,
) -> Response {
    let location = match view.call(ListImages { node: view.query_value("node"), storage }).await {
        Ok(list) => list.location,
        Err(error) => return view.render_error_page(&error),
    };
    let labels = &view.messages().images;
    let ImageLocation { storage, node, shared } = &location;
    let content = html! {
        header.head { h1 { (labels.remove_title) } }
        div.stack.page-narrow {
            form.panel #remove-image method="post" action=(removal_url(&location, &name)) {
                div.body {
                    p.break { b { (storage) "/" (name) } @if !shared { " · " (node) } }
                    p { (labels.remove_means) }
                }
                div.foot {
                    button.btn.danger.primary { (labels.remove_title) }
                    a.btn href=(url_on_node(storage, "", node)) autofocus {
                        (view.messages().shell.cancel)
                    }
                }
            }
        }
    };
    view.page_with_sidebar(labels.remove_title, GUIDE_TOPIC, None, &content)
}

pub(super) async fn remove_image(
    view: View,
    Path((storage, name)): Path<(String, ImageName)>,
) -> Response {
    let request = RemoveImage { node: view.query_value("node"), storage: storage.into(), name };
    match view.call(request).await {
        Ok(started) => {
            // Most removals end within this short wait. The result is not needed here, because the
            // next page reports the outcome.
            let _ = view.call(FollowTask::until_end(&started.task)).await;
            redirect_to_task(&started)
        }
        Err(error) => view.render_error_page(&error),
    }
}
