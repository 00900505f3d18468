//! Dials a member at addresses given by the operator, instead of its known addresses.

use std::sync::Arc;
use std::time::Duration;

use peerage_base::task::spawn;
use peerage_types::address::Address;
use peerage_types::id::NodeId;

use super::Mesh;
use super::paths::candidates::DialCandidate;
use super::paths::dial::{DialError, DialTiming};
use super::pool::Pool;

/// Timeout for checking that an existing connection is still alive.
const LIVENESS_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

impl Mesh {
    /// Ensures a responsive connection to the node, dialling these addresses if necessary. The
    /// usual key and membership checks apply. Afterwards, the addresses that the node itself
    /// advertises are used.
    ///
    /// # Errors
    /// [`DialError`]; the known addresses are unchanged.
    pub async fn connect_at(&self, peer: NodeId, addresses: &[Address]) -> Result<(), DialError> {
        if peer == self.pool.own_id {
            return Err(DialError::Own);
        }
        if self.is_responsive(peer, LIVENESS_CHECK_TIMEOUT).await {
            return Ok(());
        }
        let pool = self.pool.clone();
        let addresses = addresses.to_vec();
        // Spawned because the hello exchange is not cancel-safe.
        let dial_task = spawn(async move { pool.connect_at(peer, &addresses).await });
        dial_task.await.unwrap_or(Err(DialError::Stopped))
    }
}

impl Pool {
    async fn connect_at(
        self: Arc<Self>,
        id: NodeId,
        addresses: &[Address],
    ) -> Result<(), DialError> {
        let candidates = DialCandidate::from_addresses(addresses);
        let connection = self.race_to_member(id, &candidates, DialTiming::DEFAULT).await?;
        // Any existing connection has just failed to respond, so the new one replaces it.
        let unresponsive_connection = self.peer(id).map(|peer| peer.connection_id);
        let hello_result = self.exchange_hellos(id, connection, unresponsive_connection).await;
        if let Err(DialError::Refused(refusal)) = &hello_result {
            self.gate.refused(id, refusal.clone());
        }
        self.install_connection(hello_result?);
        Ok(())
    }
}
