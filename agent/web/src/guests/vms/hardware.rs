//! The Hardware page of a VM.

use axum::response::Response;
use maud::{Markup, html};
use peerage_api::guests::{Engine, Guest};
use peerage_api::text::url_encoded;
use peerage_api::vms::fields::fields_in_row;
use peerage_api::vms::{HardwareItem, PendingChange};
use peerage_model::access::{Privilege, Resource};

use super::details::{Row, VmStage, cloud_init_rows, hardware_rows, option_rows, render_warnings};
use super::fields::item_label;
use super::job::fetch_job_warnings;
use super::target::VmView;
use crate::icons::Icon;
use crate::state::guest_url;
use crate::view::View;

pub(super) async fn show_hardware(mut page: VmView) -> Response {
    // After a change, show the warnings of its job too, without repeating those of the VM.
    let mut recent = fetch_job_warnings(&page.view).await.unwrap_or_default();
    recent.retain(|warning| !page.vm.warnings.contains(warning));
    page.vm.warnings.extend(recent);

    let VmView { view, guest, vm } = &page;
    let url = page.hardware_url();
    let labels = &view.messages().vms;
    let denied = view.render_denied_notice(Privilege::GuestModify.on(guest.resource()));
    let buttons = html! {
        div.acts {
            @if vm.template { span.tag #is-template { (labels.template) } }
            @if denied.is_none() {
                @if !vm.template {
                    a.btn href={ (url) "/add-disk" } { (Icon::PLUS) (labels.add_disk) }
                }
                a.btn href={ (url) "/add-net" } { (Icon::PLUS) (labels.add_card) }
            }
            (render_vm_menu(view, guest, vm.template))
        }
    };

    let table = |rows: Vec<Row>| render_table(&page, &rows, denied.is_none());
    let content = html! {
        div.stack {
            (render_warnings(view, vm))
            @if !vm.pending.is_empty() { (render_pending(view, &vm.pending)) }
            section.panel #hardware aria-label=(labels.hardware) {
                (table(hardware_rows(view, vm, VmStage::Existing)))
            }
            section.panel #options {
                header { h2 { (labels.options) } }
                (table(option_rows(view, vm)))
            }
            @if let Some(init) = &vm.cloud_init {
                section.panel #cloud-init {
                    header { h2 { "cloud-init" } }
                    (table(cloud_init_rows(view, init)))
                }
            }
            @if let Some(why) = &denied { (why) }
        }
    };
    page.render_page_with_header(labels.hardware, &buttons, &content)
}

/// Renders the More menu of a libvirt VM, with the actions that the user may take.
pub(crate) fn render_vm_menu(view: &View, guest: &Guest, is_template: bool) -> Markup {
    let labels = &view.messages().vms;
    let url = guest_url(guest);
    let may = |privilege: Privilege, resource| view.denial_reason(privilege.on(resource)).is_none();
    let may_modify = may(Privilege::GuestModify, guest.resource());
    let may_clone = may(Privilege::GuestClone, guest.resource())
        && may(Privilege::GuestCreate, Resource::Node(&guest.node_id));
    html! {
        @if guest.engine == Engine::Libvirt && (may_clone || may_modify) {
            details.pop #vm-menu {
                summary.btn.caret { (view.messages().shell.more) }
                div {
                    @if may_clone { a href={ (url) "/clone" } { (labels.clone) } }
                    @if may_modify {
                        a href={ (url) "/hardware/template" } {
                            (if is_template { labels.to_vm } else { labels.to_template })
                        }
                        a href={ (url) "/remove" } { (view.messages().lists.remove) }
                    }
                }
            }
        }
    }
}

fn render_table(page: &VmView, rows: &[Row], may_modify: bool) -> Markup {
    html! {
        table.list.cards.hardware { tbody {
            @for Row { item, label, value } in rows {
                tr data-key=(item.as_str()) {
                    th scope="row" { (label) }
                    td.break {
                        @if is_pending(&page.vm.pending, item) {
                            span.s.warn { (page.view.messages().vms.pending_badge) }
                            " "
                        }
                        (value)
                    }
                    td.do { @if may_modify { (render_row_buttons(page, item, label)) } }
                }
            }
        } }
    }
}

/// Returns whether a row, or any field that it shows, has a pending change.
fn is_pending(changes: &[PendingChange], row: &HardwareItem) -> bool {
    let has_change = |item: &HardwareItem| changes.iter().any(|change| change.item == *item);
    has_change(row) || fields_in_row(row).iter().any(|field| has_change(&field.item))
}

fn render_row_buttons(page: &VmView, item: &HardwareItem, label: &str) -> Markup {
    html! {
        @for RowButton { form_path, action } in row_buttons(page, item) {
            " "
            a.btn.s-btn href={ (page.hardware_url()) "/" (form_path) }
                aria-label={ (action) " " (label) }
            {
                (action)
            }
        }
    }
}

/// A link from a row to a form that changes it.
struct RowButton {
    /// The address of the form, relative to the Hardware page.
    form_path: String,
    /// The text of the button.
    action: &'static str,
}

fn row_buttons(page: &VmView, item: &HardwareItem) -> Vec<RowButton> {
    let VmView { view, vm, .. } = page;
    let labels = &view.messages().vms;
    let lists = &view.messages().lists;
    let has_form = match item {
        HardwareItem::Cdrom
        | HardwareItem::Boot
        | HardwareItem::Onboot
        | HardwareItem::Protection => true,
        row => fields_in_row(row).iter().any(|field| field.change.is_some()),
    };
    let name = item.as_str();
    if has_form {
        return vec![RowButton { form_path: name.to_owned(), action: lists.edit }];
    }

    // Of the other rows, only disks and network cards have forms.
    let device = url_encoded(name, false);
    let button = |edit: &str, action: &'static str| RowButton {
        form_path: format!("{edit}?device={device}"),
        action,
    };
    let is_card = vm.nets.iter().any(|card| card.name == name);
    match vm.disks.iter().find(|disk| disk.name == name) {
        Some(_) if vm.template => Vec::new(),
        Some(disk) if disk.detached => {
            vec![button("attach-disk", labels.attach), button("remove-disk", lists.remove)]
        }
        Some(_) => vec![button("grow-disk", labels.grow), button("remove-disk", lists.remove)],
        None if is_card => vec![button("set-net", lists.edit), button("remove-net", lists.remove)],
        None => Vec::new(),
    }
}

fn render_pending(view: &View, changes: &[PendingChange]) -> Markup {
    let labels = &view.messages().vms;
    html! {
        section.panel.pending #pending {
            header { i.g.warn aria-hidden="true" {} h2 { (labels.pending) } }
            div.body {
                dl.diff.labelled {
                    @for PendingChange { item, current, next } in changes {
                        dt { (item_label(view, item)) }
                        dd {
                            @if let Some(current) = current { del { (current) } }
                            ins { (next.as_deref().unwrap_or(labels.is_removed)) }
                        }
                    }
                }
                p.soft { (labels.pending_help) }
            }
        }
    }
}
