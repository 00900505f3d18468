//! Handler that summarizes where the documents of a section are in effect.

use std::collections::BTreeMap;

use peerage_api::apply_status::Use;
use peerage_api::section_status::{
    DocumentOnNode, DocumentState, DocumentStatus, ListSectionStatus,
};
use peerage_api::{ApiError, ErrorCode};
use peerage_cluster::roster::Roster;
use peerage_crdt::{Document, Path, Replica};
use peerage_model::access::Caller;
use peerage_model::settings::{Section, applies_to_node, effective_fields};
use peerage_types::id::NodeId;

use super::apply_status::{STORED_ONLY, redact_hidden_documents};
use super::failure::{require_membership, write_error_to_api};
use super::{Agent, ApiResult, List, Serve};

impl Serve<ListSectionStatus> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: ListSectionStatus,
    ) -> ApiResult<List<DocumentStatus>> {
        let section = Section::of(&request.section).filter(|it| it.name == request.section);
        let section = section.ok_or_else(|| {
            ApiError::new(
                ErrorCode::NotFound,
                format!("there is no section {:.80?}", request.section),
            )
            .hint("`peerage settings schema` lists the sections")
        })?;
        let membership = require_membership(&self.node)?;
        let (roster, me) = (membership.roster(), membership.me);
        let only = matches!(caller, Caller::Forwarded(_)).then_some(me);
        let (members, visibility) = (roster.clone(), self.visibility_filter(caller));
        let read = move |replica: &Replica| {
            let documents = replica.documents(section.name).filter(|(path, _)| {
                Section::of(path.as_str()).is_some() && visibility.can_read(path.as_str())
            });
            Vec::from_iter(
                documents
                    .map(|(path, it)| (path.clone(), unreported_nodes(path, it, &members, only))),
            )
        };
        let documents = membership.replica.read(read).await.map_err(write_error_to_api)?;
        let mut reports = BTreeMap::new();
        if !documents.is_empty() {
            let api_path = format!("section-status/{}", section.name);
            for (from, status) in
                self.list_from_members::<DocumentStatus>(caller, &api_path, |_| true).await
            {
                let Ok(name) = from.parse().map(|id| roster.name_of(&id)) else { continue };
                // A node is believed only about itself.
                let own = status.nodes.into_iter().find(|it| it.node == name);
                reports.extend(own.map(|own| ((status.path, name), own)));
            }
        }
        let (own_name, mut all) = (roster.name_of(&me), Vec::new());
        for (path, mut nodes) in documents {
            for status in nodes.iter_mut().filter(|it| it.state != DocumentState::Disabled) {
                if status.node == own_name {
                    (status.state, status.reason) =
                        summarize(self.visible_uses(caller, &path).await?);
                } else if let Some(report) =
                    reports.remove(&(path.to_string(), status.node.clone()))
                {
                    *status = report;
                }
            }
            all.push(DocumentStatus { path: path.to_string(), nodes });
        }
        Ok(List::from_vec(all))
    }
}

impl Agent {
    async fn visible_uses(&self, caller: &Caller, path: &Path) -> ApiResult<Vec<Use>> {
        let (mut uses, visibility) =
            (self.local_apply_status(path).await?.uses, self.visibility_filter(caller));
        // Templates and hooks that only read the document have a status of their own.
        uses.retain(|usage| {
            usage.by == path.as_str()
                || !["mirror", "hooks/", "templates/"].iter().any(|it| usage.by.starts_with(it))
        });
        let redact = move |replica: &Replica| {
            uses.iter_mut().for_each(|usage| redact_hidden_documents(usage, replica, &visibility));
            uses
        };
        require_membership(&self.node)?.replica.read(redact).await.map_err(write_error_to_api)
    }
}

/// Returns the nodes that a document names, before any of them has reported.
fn unreported_nodes(
    path: &Path,
    document: &Document,
    roster: &Roster,
    only: Option<NodeId>,
) -> Vec<DocumentOnNode> {
    let mut fields = effective_fields(path, document, roster);
    let (state, reason) = match fields.remove("disable").is_some_and(|it| it == true) {
        true => (DocumentState::Disabled, None),
        false => (DocumentState::Unknown, Some("the node does not answer, or runs version 0.1")),
    };
    let named = roster.current().filter(|it| {
        only.is_none_or(|only| only == it.id) && applies_to_node(&fields, roster, &it.id)
    });
    let mut nodes = Vec::from_iter(named.map(|it| DocumentOnNode {
        node: it.name.clone(),
        state,
        reason: reason.map(str::to_owned),
    }));
    nodes.sort_by(|one, other| one.node.cmp(&other.node));
    nodes
}

/// Returns the worst state among the uses of a document, with its reason.
fn summarize(uses: Vec<Use>) -> (DocumentState, Option<String>) {
    if uses.iter().any(|usage| usage.by == STORED_ONLY) {
        return (DocumentState::StoredOnly, None);
    }
    let is_pending = uses.iter().any(Use::is_pending);
    match uses.into_iter().filter(|usage| !usage.is_pending()).find_map(|usage| usage.why) {
        Some(why) => (DocumentState::Failed, Some(why)),
        None if is_pending => (DocumentState::Pending, None),
        None => (DocumentState::Active, None),
    }
}
