//! Applies one change of the network, and rolls it back if it cuts this node off from its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use peerage_cluster::roster::Member;
use peerage_crdt::Path;
use peerage_model::helper::{HostRequest, HostResponse};
use peerage_model::network::{Documents, Host, NodePlan, plan_for_host};
use peerage_node::membership::Membership;
use peerage_types::id::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::context::ApplyContext;
use super::snapshot::Fields;

/// Time within which a peer must respond after a change.
const ROLLBACK_AFTER: Duration = Duration::from_secs(10);

const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of peers that are asked.
const WITNESSES_MAX: usize = 16;

const NOT_ALLOWED: &str =
    "this node does not allow network changes: as root, run `peerage helper allow network`";

/// The problems of the documents, by ID.
type Problems = BTreeMap<String, String>;

#[derive(Debug, Default, Serialize, Deserialize)]
struct Checkpoint {
    /// The latest documents with which this node still reached its peers.
    confirmed: Documents,
    /// The versions that were rolled back together; `None` is a removal. They are held back until one
    /// of them changes.
    rejected: BTreeMap<String, Option<Fields>>,
    /// Whether the host may have a state other than the confirmed one.
    is_trying: bool,
}

/// The result of a run.
pub(super) struct Applied {
    /// The IDs of the documents that apply to this node.
    pub(super) documents: BTreeSet<String>,
    pub(super) problems: Problems,
    /// The devices to watch for drift.
    pub(super) devices: BTreeSet<String>,
}

/// The current documents, and what was applied before.
pub(super) struct NetworkChange<'c> {
    documents: Documents,
    checkpoint: Checkpoint,
    checkpoint_key: Path,
    context: &'c ApplyContext,
}

impl<'c> NetworkChange<'c> {
    pub(super) async fn load(
        documents: Documents,
        checkpoint_key: Path,
        context: &'c ApplyContext,
    ) -> Self {
        let mut checkpoint: Checkpoint =
            context.checkpoints.load(&checkpoint_key).await.unwrap_or_default();
        if checkpoint.rejected.iter().any(|(id, fields)| documents.get(id) != fields.as_ref()) {
            checkpoint.rejected.clear();
            context.checkpoints.save(&checkpoint_key, &checkpoint).await;
        }
        Self { documents, checkpoint, checkpoint_key, context }
    }

    pub(super) async fn apply(mut self) -> Applied {
        let (wanted, before) = (self.plan(&self.documents), self.plan(&self.checkpoint.confirmed));
        let is_unused = wanted.documents.is_empty()
            && before.plan.links.is_empty()
            && !self.checkpoint.is_trying;
        let outcome = if is_unused { Ok(Problems::new()) } else { self.try_change(&before).await };
        let after = self.plan(&self.checkpoint.confirmed);
        let links = after.plan.links.iter().filter(|_| outcome.is_ok());
        let devices = links.flat_map(|link| link.lower_devices().chain([&link.name]));
        let devices = devices.map(ToString::to_string).collect();
        let mut problems = outcome.unwrap_or_else(|why| {
            wanted.documents.union(&before.documents).map(|id| (id.clone(), why.clone())).collect()
        });
        let rejected = Vec::from_iter(self.checkpoint.rejected.keys().cloned());
        if !rejected.is_empty() {
            let why = format!(
                "this node rolled the change back, because it then reached none of its peers; it \
                 tries again when one of these changes: {:.300}",
                rejected.join(", ")
            );
            let held_back = rejected.iter().chain(wanted.documents.difference(&after.documents));
            problems.extend(held_back.map(|id| (id.clone(), why.clone())));
        }
        problems.extend(wanted.problems);
        Applied { documents: wanted.documents, problems, devices }
    }

    /// Applies the documents that are not held back, or else the confirmed ones, whose plan is `before`.
    async fn try_change(&mut self, before: &NodePlan) -> Result<Problems, String> {
        let (membership, confirmed) = (&self.context.membership, &self.checkpoint.confirmed);
        let mut documents = self.documents.clone();
        for id in self.checkpoint.rejected.keys() {
            documents.remove(id);
            documents.extend(confirmed.get(id).map(|fields| (id.clone(), fields.clone())));
        }
        let (wanted, mut witnesses) = (self.plan(&documents), Vec::new());
        if wanted.plan != before.plan {
            if !self.context.helper.is_allowed(&HostRequest::CheckNetwork).await? {
                return Err(NOT_ALLOWED.to_owned());
            }
            witnesses = responsive(membership, &candidates(membership)).await;
            if witnesses.is_empty() && self.checkpoint.is_trying {
                // An earlier attempt was interrupted. It may be why no peer responds.
                self.send(before).await?;
                witnesses = wait_for_any(membership, &candidates(membership)).await;
            }
            self.checkpoint.is_trying = true;
            self.save().await;
        }
        let mut outcome = self.send(&wanted).await;
        if !witnesses.is_empty() && wait_for_any(membership, &witnesses).await.is_empty() {
            warn!("no peer responds after a network change; rolling it back");
            let own = wanted.documents.union(&before.documents);
            let changed = own.filter(|id| documents.get(*id) != self.checkpoint.confirmed.get(*id));
            let changed =
                Vec::from_iter(changed.map(|id| (id.clone(), documents.get(id).cloned())));
            self.checkpoint.rejected.extend(changed);
            self.save().await;
            (outcome, documents) = (self.send(before).await, self.checkpoint.confirmed.clone());
        }
        if outcome.is_ok() && (self.checkpoint.is_trying || self.checkpoint.confirmed != documents)
        {
            (self.checkpoint.confirmed, self.checkpoint.is_trying) = (documents, false);
            self.save().await;
        }
        outcome
    }

    async fn save(&self) {
        self.context.checkpoints.save(&self.checkpoint_key, &self.checkpoint).await;
    }

    async fn send(&self, planned: &NodePlan) -> Result<Problems, String> {
        let request = HostRequest::ApplyNetwork(planned.plan.clone());
        match self.context.helper.request_host(&request).await? {
            HostResponse::Network(problems) => Ok(problems),
            _ => Err(NOT_ALLOWED.to_owned()),
        }
    }

    fn plan(&self, documents: &Documents) -> NodePlan {
        if documents.is_empty() {
            return NodePlan::default();
        }
        let (roster, me) = (self.context.membership.roster(), self.context.membership.me);
        let host = |member: &Member| Host {
            name: member.name.clone(),
            addresses: member.all_addresses().iter().filter_map(|it| Some(it.ip()?.ip())).collect(),
        };
        plan_for_host(documents, &Vec::from_iter(roster.current().map(host)), &roster.name_of(&me))
    }
}

fn candidates(membership: &Membership) -> Vec<NodeId> {
    let mut candidates = Vec::from_iter(membership.mesh.peers().into_iter().map(|it| it.peer));
    if candidates.is_empty() {
        candidates.extend(membership.roster().others(membership.me));
    }
    candidates.truncate(WITNESSES_MAX);
    candidates
}

async fn responsive(membership: &Membership, peers: &[NodeId]) -> Vec<NodeId> {
    let ping = async |peer: &NodeId| {
        membership.mesh.is_responsive(*peer, PING_TIMEOUT).await.then_some(*peer)
    };
    join_all(peers.iter().map(ping)).await.into_iter().flatten().collect()
}

/// Returns the first of `peers` that respond, or none after [`ROLLBACK_AFTER`].
async fn wait_for_any(membership: &Membership, peers: &[NodeId]) -> Vec<NodeId> {
    let deadline = Instant::now() + ROLLBACK_AFTER;
    loop {
        let found = responsive(membership, peers).await;
        if !found.is_empty() || peers.is_empty() || Instant::now() >= deadline {
            return found;
        }
        sleep(PING_TIMEOUT / 4).await;
    }
}
