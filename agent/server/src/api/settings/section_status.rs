//! Handler that summarizes where the documents of a section are in effect.

use std::collections::{BTreeMap, BTreeSet};

use peerage_access_proto::Caller;
use peerage_api::settings::Fields;
use peerage_api::settings::apply_status::Use;
use peerage_api::settings::section_status::{
    DocumentOnNode, DocumentState, DocumentStatus, ListSectionStatus,
};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_crdt::Path;
use peerage_settings::{Section, TYPE, effective_fields};
use serde_json::Value;

use super::apply_status::{STORED_ONLY, redact_hidden_documents};
use crate::api::failure::{read_replica, require_membership};
use crate::api::{Agent, List, Serve};

impl Serve<ListSectionStatus> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: ListSectionStatus,
    ) -> ApiResult<List<DocumentStatus>> {
        let section =
            Section::of(&request.section).filter(|section| section.name == request.section);
        let section = section.ok_or_else(|| {
            ApiError::new(
                ErrorCode::NotFound,
                format!("there is no section {:.80?}", request.section),
            )
            .hint("`peerage settings schema` lists the sections")
        })?;

        let membership = require_membership(&self.node)?;
        let roster = membership.roster();
        let me = membership.me;
        let members = roster.clone();
        let visibility = self.visibility_filter(caller);
        let documents = read_replica(&membership, move |replica| {
            let documents = replica.documents(section.name).filter(|(path, _)| {
                Section::of(path.as_str()).is_some() && visibility.can_read(path.as_str())
            });
            let mut documents = Vec::from_iter(documents.map(|(path, document)| {
                (
                    path.clone(),
                    document.stamp().map(|stamp| stamp.to_string()),
                    effective_fields(path, document, &members),
                )
            }));
            if section.name == "network" {
                let all = peerage_network::read_documents(replica, &members);
                let nodes = peerage_network::nodes_by_document(&all);
                for (path, _, fields) in &mut documents {
                    inherit_scope(path, fields, &nodes, section);
                }
            }
            documents
        })
        .await?;

        let is_forwarded = matches!(caller, Caller::Forwarded(_));
        let asked = roster.current().filter(|member| {
            if is_forwarded {
                member.id == me
            } else {
                request.node.as_ref().is_none_or(|name| *name == member.name)
            }
        });
        let asked =
            BTreeMap::from_iter(asked.map(|member| (member.name.as_str(), member.id.to_string())));
        let documents = Vec::from_iter(
            documents
                .into_iter()
                .map(|(path, stamp, fields)| (path, stamp, unreported_nodes(&fields, &asked))),
        );
        let named = documents
            .iter()
            .flat_map(|(_, _, nodes)| nodes)
            .filter(|status| status.state != DocumentState::Disabled);
        let named = BTreeSet::from_iter(named.map(|status| status.node.clone()));

        let mut reports = BTreeMap::new();
        let mut answered = BTreeSet::new();
        if !named.is_empty() {
            let request = ListSectionStatus { section: section.name.to_owned(), node: None };
            for (from, status) in self
                .list_from_members(caller, &request, |member| named.contains(&member.name))
                .await
            {
                let Ok(name) = from.parse().map(|id| roster.name_of(&id)) else { continue };
                // A node is believed only about itself.
                let own = status.nodes.into_iter().find(|status| status.node == name);
                answered.insert(name.clone());
                reports.extend(own.map(|own| ((status.path, name), (status.stamp, own))));
            }
        }

        let own_name = roster.name_of(&me);
        let mut all = Vec::new();
        for (path, stamp, mut nodes) in documents {
            for status in nodes.iter_mut().filter(|status| status.state != DocumentState::Disabled)
            {
                if status.node == own_name {
                    (status.state, status.reason) =
                        summarize(self.visible_uses(caller, &path).await?);
                } else if let Some((_, report)) = reports
                    .remove(&(path.to_string(), status.node.clone()))
                    .filter(|report| report.0 == stamp)
                {
                    *status = report;
                } else if answered.contains(&status.node) {
                    // The node has another version of the document, or none yet.
                    (status.state, status.reason) = (DocumentState::Pending, None);
                }
            }
            all.push(DocumentStatus { path: path.to_string(), stamp, nodes });
        }
        Ok(List::from_vec(all))
    }
}

impl Agent {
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
fn inherit_scope(
    path: &Path,
    fields: &mut Fields,
    nodes: &BTreeMap<&str, Option<Vec<String>>>,
    section: &Section,
) {
    let type_name = fields.get(TYPE).and_then(Value::as_str);
    match section.id_in(path.as_str()).and_then(|id| nodes.get(id)) {
        Some(nodes) => fields.extend(nodes.clone().map(|nodes| ("nodes".to_owned(), nodes.into()))),
        None if type_name.is_none_or(|name| section.is_type_stored_only(name)) => {}
        None => drop(fields.insert("disable".to_owned(), true.into())),
    }
}

/// Returns the nodes that a document names, before any has reported. `asked` maps names to IDs.
fn unreported_nodes(fields: &Fields, asked: &BTreeMap<&str, String>) -> Vec<DocumentOnNode> {
    let (state, reason) = match fields.get("disable").is_some_and(|value| value == true) {
        true => (DocumentState::Disabled, None),
        false => (DocumentState::Unknown, Some("the node does not answer")),
    };
    let listed = fields.get("nodes").and_then(Value::as_array);
    let listed = listed.map(|nodes| BTreeSet::from_iter(nodes.iter().filter_map(Value::as_str)));
    let named = asked.iter().filter(|(name, id)| {
        listed.as_ref().is_none_or(|nodes| nodes.contains(**name) || nodes.contains(id.as_str()))
    });
    named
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
