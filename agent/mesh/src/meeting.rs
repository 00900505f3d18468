//! Dials a member at addresses given by the operator, ignoring the known ones.

use std::sync::Arc;
use std::time::Duration;

use peerage_cluster::mesh::DIAL_TIMEOUT;
use peerage_types::address::Address;
use peerage_types::id::NodeId;

use super::Mesh;
use super::paths::dial::{DialError, Pace, STAGGER};
use super::paths::ways::Way;
use super::pool::Pool;

/// Timeout for checking that an existing connection is still alive.
const PROOF_OF_LIFE: Duration = Duration::from_secs(1);

impl Mesh {
    /// Ensures a responsive connection to the node, dialling these addresses if necessary. The
    /// usual key and membership checks apply. Afterwards, the addresses that the node itself
    /// advertises are used.
    ///
    /// # Errors
    /// [`DialError`]; the known addresses are unchanged.
    pub async fn meet(&self, peer: NodeId, addresses: &[Address]) -> Result<(), DialError> {
        if peer == self.pool.own {
            return Err(DialError::Own);
        }
        if self.answers(peer, PROOF_OF_LIFE).await {
            return Ok(());
        }
        let (pool, addresses) = (self.pool.clone(), addresses.to_vec());
        // Spawned because the hello exchange is not cancel-safe.
        let met = tokio::spawn(async move { pool.meet(peer, &addresses).await });
        met.await.unwrap_or(Err(DialError::Stopped))
    }
}

impl Pool {
    async fn meet(self: Arc<Self>, id: NodeId, addresses: &[Address]) -> Result<(), DialError> {
        let ways = Way::to_each(addresses);
        let pace = Pace { timeout: DIAL_TIMEOUT, detours_after: STAGGER };
        let connection = self.race(id, &ways, pace).await?;
        // Any existing connection has just failed to respond, so the new one replaces it.
        let silent = self.peer(id).map(|peer| peer.name);
        let greeted = self.greeted(id, connection, silent).await;
        if let Err(DialError::Refused(refusal)) = &greeted {
            self.gate.refused(id, refusal.clone());
        }
        self.install(greeted?);
        Ok(())
    }
}
