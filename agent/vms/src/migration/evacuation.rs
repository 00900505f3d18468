//! Migrates guests for a drain, and brings them back for a resume.
//!
//! A *drain* empties this node of running guests before maintenance, and a *resume* ends the
//! maintenance. Their code calls this module through the [`Migrator`] trait.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use async_trait::async_trait;
use peerage_api::ApiError;
use peerage_api::guests::migration::explain_no_target;
use peerage_guests::{Departure, Migrator, StopCheck};
use peerage_inventory::{Guest, GuestKey};
use peerage_mesh::BulkRoute;
use peerage_types::id::NodeId;
use tokio::time::timeout;

use super::affinity::AffinityMode;
use super::candidates::Search;
use super::protocol::{Control, Request, Returned, read};
use crate::worker::failed;
use crate::{Shared, Vms};

/// Interval at which a migration checks whether its drain has been stopped.
const STOP_INTERVAL: Duration = Duration::from_millis(250);

/// The drains' handle to the VM service. It is weak because the service also holds the drains.
pub(crate) struct WeakVms(pub(crate) Weak<Shared>);

impl WeakVms {
    fn upgrade(&self) -> Result<Vms, ApiError> {
        self.0.upgrade().map(Vms).ok_or_else(|| failed("the agent is shutting down"))
    }
}

#[async_trait]
impl Migrator for WeakVms {
    fn is_migrating(&self) -> bool {
        self.upgrade().is_ok_and(|vms| vms.0.migrations.is_migrating())
    }

    /// Returns the best target that has not `failed` before. `assigned` has the bytes of memory
    /// that the drain has already assigned to each node.
    async fn choose_target(
        &self,
        guest: &Guest,
        assigned: &BTreeMap<NodeId, u64>,
        planned: &[(GuestKey, NodeId)],
        failed: &[NodeId],
    ) -> Result<NodeId, Departure> {
        let vms = self.upgrade().map_err(|error| Departure::Failed(error.message))?;
        // The order's target is a placeholder, which the search replaces with each candidate.
        let order = vms.default_order(guest.clone(), vms.0.node.id()).await;
        let mut order = order.map_err(|error| Departure::Failed(error.message))?;
        order.affinity = AffinityMode::Drain(planned.to_vec());
        let candidates = vms
            .check_candidates(&order, |node| !failed.contains(node), assigned, Search::First)
            .await;

        let passed = candidates.iter().find(|candidate| candidate.checks.failure().is_none());
        if let Some(candidate) = passed
            && let Ok(target) = candidate.id.parse::<NodeId>()
        {
            return Ok(target);
        }

        let why = explain_no_target(&candidates);
        // After `Failed`, the drain leaves the guest running. After `Impossible`, it stops it.
        let may_pass_later = candidates.first().is_some_and(|best| best.checks.may_pass_later());
        if may_pass_later { Err(Departure::Failed(why)) } else { Err(Departure::Impossible(why)) }
    }

    async fn check_returns(&self, guests: &[(GuestKey, NodeId)]) -> Vec<Option<String>> {
        let Ok(vms) = self.upgrade() else { return Vec::new() };
        vms.plan_returns(guests).await
    }

    async fn migrate(
        &self,
        guest: &Guest,
        target: NodeId,
        by: &str,
        is_stopped: StopCheck<'_>,
    ) -> Result<(), ApiError> {
        let vms = self.upgrade()?;
        let mut order = vms.default_order(guest.clone(), target).await?;
        order.affinity = AffinityMode::Drain(Vec::new());
        let job = vms.start_migration(order, by);
        // Each timeout means that the job is still running.
        while timeout(STOP_INTERVAL, job.clone().wait()).await.is_err() {
            if is_stopped() {
                vms.cancel_job(&job, by).await;
                break;
            }
        }
        job.wait().await.map(drop)
    }

    /// Asks `host` to migrate a guest back to this node, and waits for the result.
    async fn fetch(&self, guest: &GuestKey, host: NodeId, by: &str) -> Result<(), ApiError> {
        let membership =
            self.upgrade()?.0.node.membership().ok_or_else(|| failed("this node is standalone"))?;
        let request = Request::Return { guest: guest.clone(), by: by.to_owned() };
        let name = membership.roster().name_of(&host);
        let mut control = Control::open(&membership, host, BulkRoute::Direct, &request)
            .await
            .map_err(|check| failed(check.message))?;
        let response = read::<Returned>(&mut control.recv).await;
        response.ok_or_else(|| failed(format!("the connection with {name} was lost")))?
    }
}
