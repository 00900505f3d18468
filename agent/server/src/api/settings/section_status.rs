//! Handler that summarizes where the documents of a section are in effect.
//!
//! Each document gets a row for every node to which it applies. A row starts as "unknown", and is
//! replaced by that node's report if the node has the same version of the document.

use std::collections::{BTreeMap, BTreeSet};

use peerage_access_proto::Caller;
use peerage_api::settings::Fields;
use peerage_api::settings::apply_status::Use;
use peerage_api::settings::section_status::{
    DocumentOnNode, DocumentState, DocumentStatus, ListSectionStatus,
};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_cluster::roster::Roster;
use peerage_crdt::{Path, Replica};
use peerage_settings::{Section, TYPE, effective_fields};
use serde_json::Value;

use super::apply_status::{STORED_ONLY, redact_hidden_documents};
use crate::api::failure::{read_replica, require_membership};
use crate::api::{Agent, List, Serve, VisibilityFilter};

/// A document as this node stores it.
struct StoredDocument {
    path: Path,
    stamp: Option<String>,
    fields: Fields,
}

impl Serve<ListSectionStatus> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: ListSectionStatus,
    ) -> ApiResult<List<DocumentStatus>> {
        let section =
            Section::of(&request.section).filter(|section| section.name == request.section);
        let section = section.ok_or_else(|| {
            let message = format!("there is no section {:.80?}", request.section);
            ApiError::new(ErrorCode::NotFound, message)
                .hint("`peerage settings schema` lists the sections")
        })?;

        let membership = require_membership(&self.node)?;
        let roster = membership.roster();
        let me = membership.me;
        let visibility = self.visibility_filter(caller);
        let documents = {
            let roster = roster.clone();
            read_replica(&membership, move |replica| {
                readable_documents(replica, &roster, section, &visibility)
            })
            .await?
        };

        // A forwarded request is about this node alone.
        let selected = roster.current().filter(|member| match caller {
            Caller::Forwarded(_) => member.id == me,
            _ => request.node.as_ref().is_none_or(|name| *name == member.name),
        });
        let ids_by_name = BTreeMap::from_iter(
            selected.map(|member| (member.name.as_str(), member.id.to_string())),
        );
        let mut statuses = Vec::from_iter(documents.iter().map(|document| DocumentStatus {
            path: document.path.to_string(),
            stamp: document.stamp.clone(),
            nodes: unreported_nodes(&document.fields, &ids_by_name),
        }));

        let mut reports = self.collect_reports(caller, &roster, section, &statuses).await;
        let own_name = roster.name_of(&me);
        for (document, status) in documents.iter().zip(&mut statuses) {
            for row in status.nodes.iter_mut().filter(|row| row.state != DocumentState::Disabled) {
                if row.node == own_name {
                    (row.state, row.reason) =
                        summarize(self.visible_uses(caller, &document.path).await?);
                } else if let Some(node_reports) = reports.get_mut(&row.node) {
                    match node_reports.remove(&status.path) {
                        Some((stamp, reported_row)) if stamp == status.stamp => *row = reported_row,
                        // The node has another version of the document, or none yet.
                        _ => (row.state, row.reason) = (DocumentState::Pending, None),
                    }
                }
            }
        }
        Ok(List::from_vec(statuses))
    }
}

/// What one node reports for each path: the stamp of its version of the document, and its row.
type NodeReports = BTreeMap<String, (Option<String>, DocumentOnNode)>;

fn readable_documents(
    replica: &Replica,
    roster: &Roster,
    section: &Section,
    visibility: &VisibilityFilter,
) -> Vec<StoredDocument> {
    let mut documents = Vec::new();
    for (path, document) in replica.documents(section.name) {
        if Section::of(path.as_str()).is_some() && visibility.can_read(path.as_str()) {
            let stamp = document.stamp().map(|stamp| stamp.to_string());
            let fields = effective_fields(path, document, roster);
            documents.push(StoredDocument { path: path.clone(), stamp, fields });
        }
    }
    if section.name == "network" {
        let networks = peerage_network::read_documents(replica, roster);
        let nodes = peerage_network::nodes_by_document(&networks);
        for document in &mut documents {
            inherit_scope(&document.path, &mut document.fields, &nodes, section);
        }
    }
    documents
}

impl Agent {
    /// Asks the other nodes that have a row in `statuses`. Returns their reports by node name.
    async fn collect_reports(
        &self,
        caller: &Caller,
        roster: &Roster,
        section: &Section,
        statuses: &[DocumentStatus],
    ) -> BTreeMap<String, NodeReports> {
        let rows = statuses.iter().flat_map(|status| &status.nodes);
        let enabled = rows.filter(|row| row.state != DocumentState::Disabled);
        let names = BTreeSet::from_iter(enabled.map(|row| &row.node));
        let mut reports = BTreeMap::<String, NodeReports>::new();
        if names.is_empty() {
            return reports;
        }

        let request = ListSectionStatus { section: section.name.to_owned(), node: None };
        let responses =
            self.list_from_members(caller, &request, |member| names.contains(&member.name));
        for (from, status) in responses.await {
            let Ok(name) = from.parse().map(|id| roster.name_of(&id)) else { continue };
            // A node is believed only about itself.
            let row = status.nodes.into_iter().find(|row| row.node == name);
            let node_reports = reports.entry(name).or_default();
            node_reports.extend(row.map(|row| (status.path, (status.stamp, row))));
        }
        reports
    }

    async fn visible_uses(&self, caller: &Caller, path: &Path) -> ApiResult<Vec<Use>> {
        let mut uses = self.local_apply_status(path).await?.uses;
        let visibility = self.visibility_filter(caller);
        // Templates and hooks that only read the document have a status of their own.
        uses.retain(|usage| {
            usage.by == path.as_str()
                || !["mirror", "hooks/", "templates/"]
                    .iter()
                    .any(|prefix| usage.by.starts_with(prefix))
        });
        read_replica(&require_membership(&self.node)?, move |replica| {
            for usage in &mut uses {
                redact_hidden_documents(usage, replica, &visibility);
            }
            uses
        })
        .await
    }
}

/// Applies the `nodes` and `disable` of a network document's vnet and zone to its own fields.
/// `nodes` has, by ID, the nodes of each document that takes effect.
fn inherit_scope(
    path: &Path,
    fields: &mut Fields,
    nodes: &BTreeMap<&str, Option<Vec<String>>>,
    section: &Section,
) {
    let type_name = fields.get(TYPE).and_then(Value::as_str);
    match section.id_in(path.as_str()).and_then(|id| nodes.get(id)) {
        Some(Some(nodes)) => drop(fields.insert("nodes".to_owned(), nodes.clone().into())),
        // It takes effect on all nodes.
        Some(None) => {}
        None if type_name.is_none_or(|name| section.is_type_stored_only(name)) => {}
        // The document or a parent is disabled, or a parent is stored only.
        None => drop(fields.insert("disable".to_owned(), true.into())),
    }
}

/// Returns a row for each of the nodes in `ids` (by name) to which a document applies, as it is
/// before the node has reported.
fn unreported_nodes(fields: &Fields, ids: &BTreeMap<&str, String>) -> Vec<DocumentOnNode> {
    let (state, reason) = match fields.get("disable").is_some_and(|value| value == true) {
        true => (DocumentState::Disabled, None),
        false => (DocumentState::Unknown, Some("the node does not answer")),
    };
    // A document without `nodes` applies to all of them.
    let listed = fields.get("nodes").and_then(Value::as_array);
    let listed = listed.map(|nodes| BTreeSet::from_iter(nodes.iter().filter_map(Value::as_str)));
    let nodes = ids.iter().filter(|(name, id)| {
        listed.as_ref().is_none_or(|nodes| nodes.contains(**name) || nodes.contains(id.as_str()))
    });
    nodes
        .map(|(name, _)| DocumentOnNode {
            node: (*name).to_owned(),
            state,
            reason: reason.map(str::to_owned),
        })
        .collect()
}

/// Returns the worst state among the uses of a document, with its reason.
fn summarize(uses: Vec<Use>) -> (DocumentState, Option<String>) {
    if uses.iter().any(|usage| usage.by == STORED_ONLY) {
        return (DocumentState::StoredOnly, None);
    }
    let is_pending = uses.iter().any(Use::is_pending);
    let warning = uses.iter().find(|usage| usage.by == Use::WARNING).map(|usage| usage.at.clone());
    match uses.into_iter().filter(|usage| !usage.is_pending()).find_map(|usage| usage.why) {
        Some(why) => (DocumentState::Failed, Some(why)),
        None if is_pending => (DocumentState::Pending, None),
        None => (DocumentState::Active, warning),
    }
}
