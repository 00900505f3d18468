//! The Hardware page of a VM.
//!
//! Each row shows a part of the VM, with links to the forms that change it. A change is *pending*
//! if it takes effect only once the VM has been stopped and started.

use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::Privilege;
use peerage_api::guests::Guest;
use peerage_api::guests::vms::fields::fields_in_row;
use peerage_api::guests::vms::{Capabilities, HardwareItem, PendingChange, VmDetails};

use super::row_buttons::render_row_buttons;
use crate::guests::vms::details::{
    Row, VmStage, cloud_init_rows, cloud_init_title, hardware_rows, named_row, option_rows,
    rare_rows,
};
use crate::guests::vms::fields::item_label;
use crate::guests::vms::job::fetch_job_warnings;
use crate::guests::vms::passthrough::may_pass_devices;
use crate::guests::vms::password::may_set_password;
use crate::guests::vms::target::VmView;
use crate::guests::vms::widgets::render_warnings;
use crate::guests::vms::{failover, startup};
use crate::icons::Icon;
use crate::state::{guest_url, is_template};
use crate::view::View;

pub(crate) async fn show_hardware(mut page: VmView) -> Response {
    // After a change, the browser is redirected here with the job's ID in the URL. The warnings of
    // that job are added to the VM's own, without duplicates.
    let mut job_warnings = fetch_job_warnings(&page.view).await.unwrap_or_default();
    job_warnings.retain(|warning| !page.vm.warnings.contains(warning));
    page.vm.warnings.extend(job_warnings);

    let VmView { view, guest, vm } = &page;
    let labels = &view.messages().vms;
    let denied = view.render_denied_notice(Privilege::GuestModify.on(guest.resource()));
    let may_modify = denied.is_none();
    let buttons = render_header_buttons(&page, may_modify);

    let rare = rare_rows(view, vm);
    let content = html! {
        div.stack {
            (render_warnings(view, &vm.warnings))
            @if !vm.pending.is_empty() { (render_pending(&page, may_modify)) }
            section.panel #hardware aria-label=(labels.hardware) {
                (render_table(&page, &hardware_rows(view, vm, VmStage::Existing), may_modify))
                @if !rare.is_empty() {
                    details.advanced #more-hardware {
                        summary { b { (labels.more_hardware) } }
                        (render_table(&page, &rare, may_modify))
                    }
                }
            }
            section.panel #options {
                header { h2 { (labels.options) } }
                (render_table(&page, &all_option_rows(view, vm), may_modify))
            }
            (render_cloud_init(&page, may_modify))
            (render_notes(&page, may_modify))
            @if let Some(why) = &denied { (why) }
        }
    };
    page.render_page_with_header(labels.hardware, &buttons, &content)
}

/// Returns the options, with those that only an existing VM has.
fn all_option_rows(view: &View, vm: &VmDetails) -> Vec<Row> {
    let mut rows = option_rows(view, vm);
    let messages = view.messages();
    let after_onboot = match rows.iter().position(|row| row.item == HardwareItem::Onboot) {
        Some(position) => position + 1,
        None => rows.len(),
    };
    let order = startup::render_value(view, &vm.startup);
    rows.insert(after_onboot, named_row("startup", messages.vm_changes.startup, order));
    if !vm.template && vm.id.capabilities().has_failover {
        rows.push(named_row("failover", messages.failover.title, failover::render_value(view, vm)));
    }
    rows.insert(0, named_row("name", messages.vms.name, html! { (vm.name) }));
    rows
}

/// Renders the link from the panel `title` to its form.
fn render_edit_link(page: &VmView, form_path: &str, title: &str) -> Markup {
    let edit = page.view.messages().lists.edit;
    let url = format!("{}/{form_path}", page.hardware_url());
    html! { a.btn href=(url) aria-label={ (edit) " " (title) } { (edit) } }
}

fn render_notes(page: &VmView, may_modify: bool) -> Markup {
    let messages = page.view.messages();
    let title = messages.vm_import.notes;
    html! {
        section.panel #notes {
            header {
                h2 { (title) }
                @if may_modify { (render_edit_link(page, "notes", title)) }
            }
            @match &page.vm.notes {
                Some(notes) => div.body.lines.break { (notes) },
                None => div.body { p.soft { (messages.vm_changes.no_notes) } },
            }
        }
    }
}

fn render_cloud_init(page: &VmView, may_modify: bool) -> Markup {
    let VmView { view, vm, .. } = page;
    let messages = view.messages();
    let title = cloud_init_title(view, vm);
    html! {
        section.panel #cloud-init {
            header {
                h2 { (title) }
                @if is_pending(&vm.pending, &HardwareItem::CloudInit) {
                    span.s.warn { (messages.vms.pending_badge) }
                }
                @if may_modify { (render_edit_link(page, "cloud-init", title)) }
            }
            @match &vm.cloud_init {
                Some(_) => (render_table(page, &cloud_init_rows(view, vm), may_modify)),
                None => div.body { p.soft { (messages.vms.no_cloud_init) } },
            }
        }
    }
}

fn render_header_buttons(page: &VmView, may_modify: bool) -> Markup {
    let VmView { view, vm, .. } = page;
    let labels = &view.messages().vms;
    let url = page.hardware_url();
    let Capabilities { has_virtual_hardware, has_host_mounts, .. } = *vm.id.capabilities();
    html! {
        div.acts {
            @if let Some(vmid) = vm.vmid { span.tag #vmid { "VMID " (vmid) } }
            @if vm.template { span.tag #is-template { (labels.template) } }
            @if may_modify {
                @if has_virtual_hardware && !vm.template {
                    a.btn href={ (url) "/add-disk" } { (Icon::PLUS) (labels.add_disk) }
                }
                a.btn href={ (url) "/add-net" } { (Icon::PLUS) (labels.add_card) }
                @if has_virtual_hardware {
                    a.btn href={ (url) "/add-cd" } { (Icon::PLUS) (labels.add_cd) }
                }
                @if may_pass_devices(page) {
                    a.btn href={ (url) "/add-device" } {
                        (Icon::PLUS) (view.messages().passthrough.add_device)
                    }
                }
                @if has_host_mounts && may_pass_devices(page) {
                    a.btn href={ (url) "/add-mount" } {
                        (Icon::PLUS) (view.messages().containers.add_directory)
                    }
                }
            }
        }
    }
}

/// Renders the More menu of a VM or a container, with the actions that the user may take.
pub(crate) fn render_vm_menu(view: &View, guest: &Guest) -> Markup {
    let labels = &view.messages().vms;
    let url = guest_url(guest);
    let may_modify =
        guest.is_manageable() && view.is_allowed(Privilege::GuestModify.on(guest.resource()));
    let offers_password = may_set_password(view, guest);
    let may_clone = guest.is_manageable()
        && view.is_allowed(Privilege::GuestClone.on(guest.resource()))
        && view.can_create_vm_on(&guest.node_id);
    html! {
        @if may_clone || may_modify || offers_password {
            details.pop #vm-menu {
                summary.btn.caret { (view.messages().shell.more) }
                div {
                    @if may_clone { a href={ (url) "/clone" } { (labels.clone) } }
                    @if offers_password { a href={ (url) "/password" } { (view.messages().console.reset_password) } }
                    @if may_modify {
                        a href={ (url) "/hardware/name" } { (view.messages().vm_changes.rename) }
                        a href={ (url) "/hardware/notes" } { (view.messages().vm_changes.edit_notes) }
                        a href={ (url) "/hardware/template" } {
                            (if is_template(guest) { view.kind_texts(guest.kind).from_template } else { labels.to_template })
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
    let fields = fields_in_row(row);
    changes
        .iter()
        .any(|change| change.item == *row || fields.iter().any(|field| field.item == change.item))
}

fn render_pending(page: &VmView, may_modify: bool) -> Markup {
    let VmView { view, vm, .. } = page;
    let labels = &view.messages().vms;
    html! {
        section.panel.pending #pending {
            header {
                i.g.warn aria-hidden="true" {}
                h2 { (labels.pending) }
                div.acts {
                    (view.render_restart_button(&page.guest))
                    @if may_modify && vm.id.capabilities().can_revert {
                        a.btn href={ (page.hardware_url()) "/revert" } {
                            (view.messages().vm_changes.revert)
                        }
                    }
                }
            }
            div.body {
                (render_changes(view, &vm.pending))
                p.soft { (labels.pending_help) }
            }
        }
    }
}

pub(crate) fn render_changes(view: &View, changes: &[PendingChange]) -> Markup {
    html! {
        dl.diff.labelled {
            @for PendingChange { item, current, next } in changes {
                dt { (item_label(view, item)) }
                dd {
                    @if let Some(current) = current { del { (render_value(view, item, current)) } }
                    ins { (render_value(view, item, next.as_deref().unwrap_or(view.messages().vms.is_removed))) }
                }
            }
        }
    }
}

/// Renders a value of `item`. Only cloud-init has words in place of its values.
fn render_value(view: &View, item: &HardwareItem, value: &str) -> Markup {
    match item {
        HardwareItem::CloudInit => view.render_phrase(value),
        _ => html! { (value) },
    }
}
