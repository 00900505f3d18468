//! The panels of a storage's Content page with the disks and the backups of VMs.

use futures_util::stream::{self, StreamExt as _};
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::guests::backups::ListVmBackups;
use peerage_api::guests::{Branch, GetTree};
use peerage_api::settings::impact::ListVmUsage;
use tokio::time::timeout;

use crate::guests::vms::backups::table::render_titled_list;
use crate::guests::vms::offers::ANSWER_TIMEOUT;
use crate::guests::vms::widgets::render_warning;
use crate::state::render_node_link;
use crate::view::View;
use crate::widgets::table::Column;

/// How many nodes are asked for their disks at once.
const CONCURRENCY: usize = 16;

impl View {
    /// Renders the disks that VMs have on a storage: those of one node, or of all.
    pub(crate) async fn render_vm_disks(&self, storage: &str, node: Option<&str>) -> Markup {
        let labels = &self.messages().guest_pages;
        let mut nodes = self.visible_items(GetTree::default()).await;
        nodes.retain(|branch| {
            let may_have_vms =
                !branch.known || branch.guests.iter().any(|guest| guest.is_manageable());
            let is_selected = node.is_none_or(|name| name == branch.name);
            may_have_vms && is_selected
        });
        let requests =
            Vec::from_iter(nodes.iter().map(|branch| render_rows(self, storage, branch)));
        let answers: Vec<_> = stream::iter(requests).buffered(CONCURRENCY).collect().await;

        let silent = nodes.iter().zip(&answers).filter(|(_, rows)| rows.is_none());
        let silent = Vec::from_iter(silent.map(|(branch, _)| branch.name.as_str()));
        let rows = html! { @for rows in answers.iter().flatten() { (rows) } };
        let backups = &self.messages().vm_backups;
        let columns = [backups.vm, backups.node, labels.volume, self.messages().images.disk_size]
            .map(|label| Column::new("", label));
        html! {
            section.panel #vm-disks {
                header { h2 { (labels.vm_disks) } }
                @if !silent.is_empty() {
                    div.body { (render_warning(&html! { ((labels.unknown_disks)(&self.list_names(&silent))) })) }
                }
                @if !rows.0.is_empty() {
                    table.list.cards { thead { tr { (self.render_headings(&columns)) } } tbody { (rows) } }
                } @else if silent.is_empty() {
                    div.body { p.soft { (labels.no_vm_disks) } }
                }
            }
        }
    }

    /// Renders the backups that a node sees on a storage, if the user may see backups.
    pub(crate) async fn render_stored_backups(&self, storage: &str, node: Option<&str>) -> Markup {
        if !self.is_allowed(Privilege::GuestBackup.on(Resource::Anywhere)) {
            return Markup::default();
        }
        let request = ListVmBackups {
            node: node.map(str::to_owned),
            storage: Some(storage.to_owned()),
            vm: None,
            all_nodes: node.is_none(),
        };
        render_titled_list(self, &self.call(request).await)
    }
}

/// Renders a row for each disk that a node's VMs have on the storage. Returns `None` if the node does
/// not answer.
async fn render_rows(view: &View, storage: &str, node: &Branch) -> Option<Markup> {
    let request = view.try_visible_items(ListVmUsage { node: node.id.clone() });
    let mut vms = timeout(ANSWER_TIMEOUT, request).await.ok()?.ok()?;
    vms.sort_by(|a, b| a.name.cmp(&b.name));
    let labels = &view.messages().guest_pages;
    Some(html! {
        @for vm in &vms {
            @for disk in vm.volumes.iter().filter(|volume| !volume.is_cd && volume.storage.as_deref() == Some(storage)) {
                @let path = disk.path.as_deref().unwrap_or_default();
                tr {
                    td.lead-c.break {
                        @match &vm.id {
                            Some(id) => a href={ "/guests/" (node.id) "/" (id.engine()) "/" (id) "/hardware" } { b { (vm.name) } },
                            None => span.soft { (labels.hidden_vms) },
                        }
                    }
                    td data-th=(view.messages().guests.node) { (render_node_link(&node.id, &node.name)) }
                    td.break { code title=(path) { (path.rsplit('/').next().unwrap_or_default()) } }
                    td.nowrap data-th=(view.messages().images.disk_size) { @if let Some(size) = disk.size { (size) } }
                }
            }
        }
    })
}
