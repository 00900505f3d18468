//! The table of a storage's images.

use maud::{Markup, html};
use peerage_api::guests::images::{Image, ImageList, ImageLocation};
use peerage_api::text::url_encoded;

use super::removal::removal_url;
use crate::view::View;
use crate::widgets::table::{Column, SortKey};

pub(super) fn render_images(view: &View, list: &ImageList, can_remove: bool) -> Markup {
    let labels = &view.messages().images;
    let mut images: Vec<&Image> = list.all().collect();
    view.sort_rows(&mut images, |image, column| {
        Some(match column {
            "size" => SortKey::number(Some(image.size.0 as f64)),
            "age" => SortKey::number(Some(age_s(view, image))),
            _ => SortKey::text(image.name.as_str()),
        })
    });

    let node = &list.location.node;
    let can_create = view.can_create_vm_on(node);
    let columns = [
        Column::new("name", labels.name),
        Column::new("", labels.format),
        Column::new("size", labels.size),
        Column::new("", labels.disk_size),
        Column::new("", labels.used_by),
        Column::new("age", labels.age),
        Column::actions(view),
    ];
    html! {
        section.panel #images aria-label=(labels.images) {
            header { h2 { (labels.images) } }
            @if images.is_empty() {
                div.body { p.soft { (labels.none) } }
            } @else {
                table.list.cards {
                    thead { tr { (view.render_headings(&columns)) } }
                    tbody { @for image in images {
                        (render_row(view, &list.location, image, can_create, can_remove))
                    } }
                }
            }
        }
    }
}

fn render_row(
    view: &View,
    location: &ImageLocation,
    image: &Image,
    can_create: bool,
    can_remove: bool,
) -> Markup {
    let labels = &view.messages().images;
    let ImageLocation { storage, node, .. } = location;
    html! {
        tr data-key=(image.name) {
            td.lead-c.break {
                b { (image.name) }
                @if let Some(problem) = &image.problem {
                    span.sub2 { (view.render_message(problem)) }
                }
                @if let Some(sha256) = &image.sha256 {
                    details.sub2 { summary { "SHA-256" } code { (sha256) } }
                }
            }
            td {
                @match image.format {
                    Some(format) => (format.as_str()),
                    None => span.s.warn { (labels.unusable) }
                }
            }
            td.nowrap data-th=(labels.size) { (image.size) }
            td.nowrap data-th=(labels.disk_size) {
                @if image.format.is_some() && !image.name.is_rootfs() { (image.virtual_size) }
            }
            td data-th=(labels.used_by) { (image.used_by) }
            td.nowrap data-th=(labels.age) { (view.render_age(age_s(view, image))) }
            td.do {
                @if can_create && image.format.is_some() {
                    @let reference = url_encoded(&format!("{storage}/{}", image.name), false);
                    @let node = url_encoded(node, false);
                    @let texts = view.kind_texts(image.name.guest_kind());
                    a.btn.quiet.s-btn href={ (texts.create_path) "?node=" (node) "&image=" (reference) } {
                        (texts.create_title)
                    }
                }
                @if can_remove {
                    a.btn.quiet.s-btn href=(removal_url(location, &image.name)) { (labels.remove) }
                }
            }
        }
    }
}

/// Returns the seconds since an image was last modified.
fn age_s(view: &View, image: &Image) -> f64 {
    view.agent.now_ms().saturating_sub(image.modified_ms) as f64 / 1e3
}
