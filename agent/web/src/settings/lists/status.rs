//! The state of each listed document on its nodes.

use std::collections::BTreeMap;

use maud::{Markup, html};
use peerage_api::cluster::members::MemberState;
use peerage_api::settings::section_status::{DocumentState, ListSectionStatus};
use peerage_api::storage::{ListStorage, StorageState};
use peerage_settings::Section;

use crate::view::View;

/// Maximum number of nodes in the details of a document.
const DETAILS_MAX: usize = 50;

/// Maximum number of nodes that a page asks every second while one of them is pending.
const POLLED_NODES_MAX: usize = 32;

/// The state of a document on one node.
pub(super) struct NodeStatus {
    pub(super) node: String,
    state: DocumentState,
    /// The state of a storage, which also says whether it can be written.
    storage_state: Option<StorageState>,
    reason: Option<String>,
    /// The used and the total bytes of a storage.
    pub(super) usage: Option<(u64, u64)>,
}

/// The states of a section's documents, by path.
pub(super) struct Statuses {
    by_path: BTreeMap<String, Vec<NodeStatus>>,
    /// The path and the name of each field that is in conflict.
    conflicts: Vec<(String, String)>,
}

impl Statuses {
    /// Asks the nodes, or only `node`.
    pub(super) async fn load(view: &View, section: &Section, node: Option<&str>) -> Self {
        let mut statuses = BTreeMap::new();
        match section.name {
            // The options are in effect as soon as a node has them.
            "options" => {}
            // Storage has a report of its own, which includes the usage.
            "storage" => {
                for storage in view.visible_items(ListStorage::default()).await {
                    let nodes = storage.nodes.into_iter().map(|status| NodeStatus {
                        node: status.node,
                        state: to_document_state(&status.state),
                        storage_state: Some(status.state),
                        reason: status.reason,
                        usage: status.used.zip(status.total),
                    });
                    statuses.insert(storage.path, nodes.collect());
                }
            }
            name => {
                let node = node.map(str::to_owned);
                let request = ListSectionStatus { section: name.to_owned(), node };
                for document in view.visible_items(request).await {
                    let nodes = document.nodes.into_iter().map(|status| NodeStatus {
                        node: status.node,
                        state: status.state,
                        storage_state: None,
                        reason: status.reason,
                        usage: None,
                    });
                    statuses.insert(document.path, nodes.collect());
                }
            }
        }
        Self { by_path: statuses, conflicts: view.list_conflicts().await.collect() }
    }

    /// Returns the fields of a document that are in conflict.
    pub(super) fn conflicts_of(&self, path: &str) -> Vec<&str> {
        let conflicts = self.conflicts.iter().filter(|(document, _)| document == path);
        conflicts.map(|(_, field)| field.as_str()).collect()
    }

    /// Returns a node that reports the usage of a storage: `preferred`, or else the first.
    pub(super) fn measuring_node(&self, path: &str, preferred: &str) -> Option<String> {
        let measuring = self.of(path).iter().filter(|status| status.usage.is_some());
        measuring.min_by_key(|status| status.node != preferred).map(|status| status.node.clone())
    }

    /// Returns the names of the nodes on which a document has failed.
    pub(super) fn failing_nodes<'s>(
        &'s self,
        path: &str,
    ) -> impl Iterator<Item = &'s str> + use<'s> {
        let failed = self.of(path).iter().filter(|status| status.state == DocumentState::Failed);
        failed.map(|status| status.node.as_str())
    }

    pub(super) fn of(&self, path: &str) -> &[NodeStatus] {
        self.by_path.get(path).map_or(&[], Vec::as_slice)
    }
}

fn to_document_state(state: &StorageState) -> DocumentState {
    match state {
        _ if state.is_readable() => DocumentState::Active,
        StorageState::Pending => DocumentState::Pending,
        StorageState::Failed => DocumentState::Failed,
        StorageState::Disabled => DocumentState::Disabled,
        _ => DocumentState::Unknown,
    }
}

impl NodeStatus {
    /// Returns its rank in a list: failures come first.
    pub(super) fn severity(&self) -> u8 {
        match self.state {
            DocumentState::Failed => 0,
            _ if self.storage_state == Some(StorageState::Full) => 1,
            _ if self.storage_state == Some(StorageState::ReadOnly) => 2,
            DocumentState::Pending => 3,
            DocumentState::Active if self.reason.is_some() => 5,
            DocumentState::Active => 6,
            DocumentState::Disabled | DocumentState::StoredOnly => 7,
            _ => 4,
        }
    }

    /// Returns the CSS class and the label of the state.
    pub(super) fn badge(&self, view: &View) -> (&'static str, &'static str) {
        let labels = &view.messages().lists;
        match self.state {
            _ if self.storage_state == Some(StorageState::Full) => ("fail", labels.full),
            _ if self.storage_state == Some(StorageState::ReadOnly) => ("warn", labels.read_only),
            DocumentState::Active if self.reason.is_some() => ("warn", labels.active),
            DocumentState::Active => ("pass", labels.active),
            DocumentState::Pending => ("due", labels.pending),
            DocumentState::Failed => ("fail", labels.failed),
            DocumentState::Disabled => ("skipped", labels.disabled),
            DocumentState::StoredOnly => ("skipped", labels.stored_only),
            _ => ("stale", labels.unknown),
        }
    }

    fn is_fully_active(&self) -> bool {
        self.state == DocumentState::Active
            && self.storage_state.is_none_or(|state| state == StorageState::Active)
    }

    fn is_offline(&self, view: &View) -> bool {
        let mut nodes = view.permitted_nodes().iter();
        self.state == DocumentState::Unknown
            && nodes.any(|node| node.name == self.node && node.state == MemberState::Down)
    }
}

/// Renders "Active on 2 of 3", as a link that opens or closes the details.
pub(super) fn render_status(view: &View, path: &str, nodes: &[NodeStatus]) -> Markup {
    let labels = &view.messages().lists;
    let Some(worst) = nodes.iter().min_by_key(|status| status.severity()) else {
        return html! { span.s.skipped { (labels.no_nodes) } };
    };
    let (class, word) = worst.badge(view);
    if matches!(worst.state, DocumentState::Disabled | DocumentState::StoredOnly) {
        return html! { span.s.(class) { (word) } };
    }
    let active = nodes.iter().filter(|status| status.is_fully_active()).count();
    let worst_count = nodes.iter().filter(|status| status.severity() == worst.severity()).count();
    let is_open = is_open(view, path);
    let toggle_url =
        view.url_with(&["open", "saved", "undone", "tested"], (!is_open).then_some(("open", path)));
    let should_poll = worst.state == DocumentState::Pending && nodes.len() <= POLLED_NODES_MAX;
    html! {
        a.opener href=(toggle_url) aria-expanded=(is_open) data-again[should_poll] {
            span.s.(class) data-mark { ((labels.active_on)(active, nodes.len())) }
        }
        @if !worst.is_fully_active() {
            span.sub2 { ((labels.state_on)(word, &worst.node, worst_count - 1)) }
        } @else if let Some(warned) = nodes.iter().find(|status| status.reason.is_some()) {
            @let more = nodes.iter().filter(|status| status.reason.is_some()).count() - 1;
            span.sub2 { ((labels.state_on)(labels.warning, &warned.node, more)) }
        }
    }
}

/// Returns whether the URL opens the details of this document.
pub(super) fn is_open(view: &View, path: &str) -> bool {
    view.query_value("open").as_deref() == Some(path)
}

/// Renders the state on each node with its reason, failures first.
pub(super) fn render_details(view: &View, nodes: &[NodeStatus]) -> Markup {
    let mut nodes = Vec::from_iter(nodes);
    nodes.sort_by_key(|status| status.severity());
    html! {
        ul.per-node {
            @for status in nodes.iter().take(DETAILS_MAX) {
                @let (class, word) = status.badge(view);
                li data-key=(status.node) {
                    b { (status.node) }
                    span.s.(class) { (word) }
                    div.break {
                        @if status.is_offline(view) { (view.messages().lists.node_is_offline) }
                        @else if let Some(reason) = &status.reason { (view.render_message(reason)) }
                        @else if let Some((used, total)) = status.usage { (view.format_share(used, total)) }
                    }
                }
            }
            @if nodes.len() > DETAILS_MAX { li { ((view.messages().guests.more)(nodes.len() - DETAILS_MAX)) } }
        }
    }
}
