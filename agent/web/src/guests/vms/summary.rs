//! The parts of a guest's Summary that only a libvirt VM or a container of peerage has.

use std::collections::BTreeSet;

use maud::{Markup, html};
use peerage_access_proto::Privilege;
use peerage_api::guests::statistics::{ListVmStatistics, VmStatistics};
use peerage_api::guests::vms::{GetVm, VmDetails};
use peerage_api::guests::{Guest, Kind};
use tokio::time::timeout;

use super::fields::item_label;
use super::offers::ANSWER_TIMEOUT;
use crate::state::guest_url;
use crate::view::View;
use crate::widgets::gauge::{format_memory_size, render_bar, share};

/// What is known of a VM. Both parts are missing for other guests.
#[derive(Default)]
pub(crate) struct VmSummary {
    /// Missing if its node does not answer.
    pub(crate) statistics: Option<VmStatistics>,
    /// Missing unless peerage manages it.
    details: Option<VmDetails>,
}

impl VmSummary {
    pub(crate) async fn load(view: &View, guest: &Guest) -> Self {
        let Ok(uuid) = guest.key.parse() else { return Self::default() };
        let is_stale = guest.age_s.is_some();
        if !guest.is_manageable() || is_stale {
            return Self::default();
        }
        let node = guest.node_id.clone();
        let (statistics, details) = tokio::join!(
            view.visible_items(ListVmStatistics { node: Some(node.clone()) }),
            timeout(ANSWER_TIMEOUT, view.call(GetVm { node, uuid }))
        );
        Self {
            statistics: statistics.into_iter().find(|vm| vm.uuid.as_str() == guest.key),
            details: details.ok().and_then(Result::ok),
        }
    }

    /// Returns the cores and the bytes of memory that the VM has now, or will have at its start.
    fn sizes(&self, guest: &Guest) -> Option<(u32, u64)> {
        let current = self.statistics.as_ref().map(|vm| (vm.cores, vm.memory_bytes));
        let at_start = self.details.as_ref().map(|vm| (vm.cores, vm.memory.0));
        if guest.state.is_off() { at_start.or(current) } else { current.or(at_start) }
    }

    /// Renders the sizes, and how much of them is in use. Returns `None` if they are unknown.
    pub(crate) fn render_usage(&self, view: &View, guest: &Guest) -> Option<Markup> {
        let messages = view.messages();
        let labels = &messages.guest_pages;
        let (cores, memory_bytes) = self.sizes(guest)?;
        let is_on = !guest.state.is_off();
        let used_bytes = match guest.kind {
            Kind::Vm => self.statistics.as_ref().and_then(|vm| vm.memory_used_bytes),
            Kind::Container => guest.memory_bytes,
        };
        let disks = self.details.iter().flat_map(|vm| &vm.disks);
        Some(html! {
            dl.kv.meters #load {
                dt { (messages.guests.cpu) }
                dd {
                    @if let Some(percent) = guest.cpu_percent {
                        (render_bar(percent / 100.0 / f64::from(cores.max(1))))
                        span.soft.nowrap { ((labels.of_cores)(cores)) }
                    } @else {
                        ((messages.vms.core_count)(cores))
                    }
                }
                dt { (messages.guests.memory) }
                dd #memory {
                    @if let Some(used_bytes) = used_bytes.filter(|_| is_on) {
                        (render_bar(share(used_bytes, memory_bytes)))
                        span.soft.nowrap { (view.format_memory_use(used_bytes, memory_bytes)) }
                    } @else {
                        span { (format_memory_size(memory_bytes)) }
                        @if is_on && self.statistics.is_some() {
                            small.soft { (labels.usage_not_reported) }
                        } @else if is_on {
                            small.soft { (labels.usage_unknown) }
                        }
                    }
                }
                @for disk in disks {
                    dt { (messages.vms.disk) " (" (disk.name) ")" }
                    dd {
                        span { (disk.size) }
                        @if let Some(storage) = &disk.storage { span.soft { (storage) } }
                        @if disk.detached { span.tag { (messages.vms.detached) } }
                    }
                }
            }
        })
    }

    /// Renders entries of the description list with the VM's details.
    pub(crate) fn render_facts(&self, view: &View) -> Markup {
        let nets = self.details.iter().flat_map(|vm| &vm.nets);
        let networks = Vec::from_iter(BTreeSet::from_iter(nets.map(|card| card.network.as_str())));
        html! {
            @if !networks.is_empty() {
                dt { (view.messages().vms.network) }
                dd { (view.list_names(&networks)) }
            }
        }
    }

    pub(crate) fn render_pending_notice(&self, view: &View, guest: &Guest) -> Markup {
        let labels = &view.messages().vms;
        let changes = self.details.iter().flat_map(|vm| &vm.pending);
        let items = Vec::from_iter(changes.map(|change| item_label(view, &change.item)));
        html! {
            @if !items.is_empty() {
                div.notice.warned #pending-mark {
                    i.g.warn aria-hidden="true" {}
                    p {
                        a href={ (guest_url(guest)) "/hardware#pending" } { b { (labels.pending) } }
                        ((view.messages().guest_pages.pending_items)(&view.list_names(&items)))
                        span.soft { (labels.pending_help) }
                    }
                }
            }
        }
    }

    pub(crate) fn render_notes(&self, view: &View, guest: &Guest) -> Markup {
        let may_modify = view.is_allowed(Privilege::GuestModify.on(guest.resource()));
        html! {
            @if let Some(notes) = self.details.as_ref().and_then(|vm| vm.notes.as_ref()) {
                section.panel #notes {
                    header {
                        h2 { (view.messages().vm_import.notes) }
                        @if may_modify {
                            a.btn href={ (guest_url(guest)) "/hardware/notes" } { (view.messages().lists.edit) }
                        }
                    }
                    div.body.lines.break { (notes) }
                }
            }
        }
    }
}
