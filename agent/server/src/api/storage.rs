//! Handler that lists the storages with their state on each node.

use std::collections::BTreeMap;

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::cluster::members::Member;
use peerage_api::storage::{ListStorage, StorageOnNode, StorageState, StorageStatus};
use peerage_cluster::roster::Roster;
use peerage_crdt::{Document, Path};
use peerage_settings::{TYPE, applies_to_node, effective_fields};
use peerage_types::features::Feature;
use peerage_types::id::NodeId;

use super::failure::{read_replica, require_membership};
use super::{Agent, List, Serve};

const SECTION: &str = "storage/";

impl Serve<ListStorage> for Agent {
    async fn serve(&self, caller: &Caller, request: ListStorage) -> ApiResult<List<StorageStatus>> {
        let membership = require_membership(&self.node)?;
        let roster = membership.roster();
        let me = membership.me;
        // A node that forwards the request asks only for this node's report.
        let only = matches!(caller, Caller::Forwarded(_)).then_some(me);
        let members = roster.clone();
        let storages = read_replica(&membership, move |replica| {
            let documents = replica.documents(SECTION);
            documents
                .filter_map(|(path, document)| unreported_status(path, document, &members, only))
                .collect()
        });
        let mut storages: Vec<StorageStatus> = storages.await?;
        let mut reports = BTreeMap::new();
        let visibility = self.visibility_filter(caller);
        let probed =
            storages.iter().filter(|storage| !request.cached && visibility.is_visible(*storage));
        let probed = Vec::from_iter(probed.map(|storage| storage.path.clone()));
        // An older node would refuse `cached`, and never probes.
        let is_older = |member: &Member| {
            request.cached
                && member
                    .id
                    .parse()
                    .is_ok_and(|id| membership.lacks_feature(&id, Feature::StorageProbes))
        };
        let plain = ListStorage::default();
        let (newer, older, ()) = tokio::join!(
            self.list_from_members(caller, &request, |member| !is_older(member)),
            self.list_from_members(caller, &plain, is_older),
            self.programs.refresh_storage_usage(&probed)
        );
        for (from, storage) in newer.into_iter().chain(older) {
            // A member reports only for itself.
            let Ok(name) = from.parse().map(|id| roster.name_of(&id)) else { continue };
            let report = storage.nodes.into_iter().find(|status| status.node == name);
            reports.extend(report.map(|status| ((storage.id, name), status)));
        }

        let own_name = roster.name_of(&me);
        for storage in &mut storages {
            for status in
                storage.nodes.iter_mut().filter(|status| status.state != StorageState::Disabled)
            {
                if status.node == own_name {
                    *status = self.programs.storage_report(&storage.path, own_name.clone());
                } else if let Some(report) =
                    reports.remove(&(storage.id.clone(), status.node.clone()))
                {
                    *status = report;
                }
            }
        }
        Ok(List::from_vec(storages))
    }
}

/// Returns the row of a storage before any node has reported, for all its nodes or `only` one.
fn unreported_status(
    path: &Path,
    document: &Document,
    roster: &Roster,
    only: Option<NodeId>,
) -> Option<StorageStatus> {
    let mut fields = effective_fields(path, document, roster);
    let (state, reason) = match fields.remove("disable").is_some_and(|value| value == true) {
        true => (StorageState::Disabled, None),
        false => (StorageState::Unknown, Some("the node does not answer")),
    };

    let mut nodes = Vec::new();
    for member in roster.current() {
        if only.is_none_or(|only| only == member.id) && applies_to_node(&fields, roster, &member.id)
        {
            nodes.push(StorageOnNode::new(member.name.clone(), state, reason.map(str::to_owned)));
        }
    }
    nodes.sort_by(|one, other| one.node.cmp(&other.node));
    Some(StorageStatus {
        id: path.as_str().strip_prefix(SECTION)?.to_owned(),
        type_name: fields.get(TYPE)?.as_str()?.to_owned(),
        nodes,
        path: path.to_string(),
    })
}
