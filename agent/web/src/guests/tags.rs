//! The form for the tags of a node or a guest.

use axum::extract::{Form, Path};
use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::guests::{GetGuest, TagGuest, TagNode};
use peerage_api::text::url_encoded;
use serde::Deserialize;

use crate::page::{render_field, render_panel};
use crate::view::View;
use crate::widgets::layout::Confirmation;
use crate::widgets::tag_style::render_named_tags;

/// The tags form. Only the difference is submitted to the API, so a concurrently added tag is
/// preserved.
#[derive(Deserialize)]
pub(super) struct TagsForm {
    tags: String,
    /// The tags when the form was rendered.
    #[serde(rename = "was")]
    old_tags: String,
}

impl TagsForm {
    /// Returns the tags to add and those to remove.
    fn added_and_removed_tags(&self) -> (Vec<String>, Vec<String>) {
        let new_tags = split_tags(&self.tags);
        let old_tags = split_tags(&self.old_tags);
        let added = new_tags.iter().filter(|tag| !old_tags.contains(tag)).cloned().collect();
        let removed = old_tags.iter().filter(|tag| !new_tags.contains(tag)).cloned().collect();
        (added, removed)
    }
}

/// Splits a list of tags at commas and whitespace.
fn split_tags(text: &str) -> Vec<String> {
    text.replace(',', " ").split_whitespace().map(str::to_owned).collect()
}

/// Renders the tags form, which posts to `{path}/tags`. A user who is not allowed to change the
/// tags sees them read-only.
pub(super) fn render_tags_form(
    view: &View,
    path: &str,
    resource: Resource<'_>,
    tags: &[String],
) -> Markup {
    let labels = &view.messages().guests;
    if !view.is_allowed(Privilege::NodeModify.on(resource)) {
        return html! {
            @if !tags.is_empty() {
                (render_panel(labels.tags, &html! { p { (render_named_tags(view, tags)) } }))
            }
        };
    }
    html! {
        form.panel #tagging method="post" action={ (path) "/tags" } {
            div.body { (render_tags_input(view, tags)) }
            div.foot { button.btn { (labels.save_tags) } }
        }
    }
}

/// Renders a button that opens the tags form, if the user may change the tags.
pub(super) fn render_tags_dialog(
    view: &View,
    path: &str,
    resource: Resource<'_>,
    tags: &[String],
) -> Markup {
    let labels = &view.messages().guests;
    let dialog = Confirmation {
        id: "tagging",
        title: labels.tags,
        action: &format!("{path}/tags"),
        body: render_tags_input(view, tags),
        button: labels.save_tags,
        is_destructive: false,
    };
    html! {
        @if view.is_allowed(Privilege::NodeModify.on(resource)) {
            button.btn.quiet.s-btn #edit-tags popovertarget=(dialog.id) {
                (view.messages().lists.edit)
            }
            (dialog.render(view))
        }
    }
}

fn render_tags_input(view: &View, tags: &[String]) -> Markup {
    let labels = &view.messages().guests;
    let text = tags.join(" ");
    let control = html! { input #tags name="tags" value=(text) spellcheck="false"; };
    html! {
        div data-whole {
            input type="hidden" name="was" value=(text);
            (render_field("tags", labels.tags, labels.tags_help, &control))
        }
    }
}

pub(super) async fn save_node_tags(
    view: View,
    Path(node): Path<String>,
    Form(submitted): Form<TagsForm>,
) -> Response {
    let (add, remove) = submitted.added_and_removed_tags();
    let back = format!("/nodes/{}", url_encoded(&node, false));
    match view.call(TagNode { node, add, remove }).await {
        Ok(tagged) => view.continue_after_warnings(&tagged.vm_warnings, &back),
        Err(error) => view.render_error_page(&error),
    }
}

pub(super) async fn save_guest_tags(
    view: View,
    Path(GetGuest { node, engine, key }): Path<GetGuest>,
    Form(submitted): Form<TagsForm>,
) -> Response {
    let back =
        format!("/guests/{}/{engine}/{}", url_encoded(&node, false), url_encoded(&key, false));
    let (add, remove) = submitted.added_and_removed_tags();
    match view.call(TagGuest { node, engine, key, add, remove }).await {
        Ok(tagged) => view.continue_after_warnings(&tagged.vm_warnings, &back),
        Err(error) => view.render_error_page(&error),
    }
}
