//! ACME challenges (RFC 8555, section 8): proves to a CA that the cluster controls a name, and runs
//! a pre-flight check before the CA validates.
//!
//! A name may point to any node, so the ordering node asks all members to serve http-01 under a
//! lease. It writes dns-01 records itself. A member acts only on its own copy of the plugin: a
//! request carries no path, port or name server. Without a lease there is no listener and no timer.

mod dns;
mod fetch;
mod leases;
mod listener;
mod preflight;
mod proof;
mod records;
mod transport;
mod update;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use leases::Leases;
use listener::LeasedHosts;
use peerage_certs_proto::Plugin;
pub use peerage_certs_proto::challenge::Claim;
use peerage_certs_proto::challenge::{ChallengeRequest, Reply};
use peerage_cluster::wire::{StreamCode, StreamKind};
use peerage_helper::HelperClient;
use peerage_mesh::{RpcError, Session, read_frame, write_response};
use peerage_node::membership::Membership;
use peerage_types::codec::DecodeError;
use peerage_types::id::NodeId;
pub use proof::Proof;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::CertError;

const KIND: StreamKind = StreamKind::Challenge;

/// Maximum number of concurrent challenge requests from peers.
const SESSIONS_MAX: usize = 128;
const PREFLIGHT_CHECKS_MAX: usize = 8;

/// Timeout for transferring a request or a reply.
const FRAME_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a plugin's settings to replicate to this node, if a request that names the plugin
/// arrives first.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay before a busy peer is asked again.
const BUSY_PAUSE: Duration = Duration::from_millis(50);

/// Solves challenges for this node's orders, and helps other members with theirs. Cheap to clone.
#[derive(Clone)]
pub struct Prover {
    membership: Arc<Membership>,
    helper: HelperClient,
    leases: Arc<Leases>,
    checks: Arc<Semaphore>,
}

impl Prover {
    /// Creates a prover without leases. Leases expire only while [`serve`](Self::serve) runs.
    pub fn new(membership: Arc<Membership>, helper: HelperClient) -> Self {
        let leases = Arc::new(Leases::new(helper.clone()));
        Self { membership, helper, leases, checks: Arc::new(Semaphore::new(PREFLIGHT_CHECKS_MAX)) }
    }

    /// Serves sessions of kind [`StreamKind::Challenge`] and ends expired leases, until the future
    /// is dropped.
    pub async fn serve(&self, sessions: &mut mpsc::Receiver<Session>) {
        let serving = async {
            let mut tasks = JoinSet::new();
            while let Some(session) = sessions.recv().await {
                while tasks.try_join_next().is_some() {}
                if tasks.len() < SESSIONS_MAX {
                    tasks.spawn(self.clone().serve_session(session));
                } else {
                    session.refuse_as_busy();
                }
            }
        };
        tokio::join!(serving, self.leases.run_expiry());
    }

    /// Begins proving control of an order's names. For http-01 the members start serving now, so
    /// call this before placing the order.
    ///
    /// # Errors
    /// If the plugin cannot prove these names from this node, or no node can serve the challenges.
    pub async fn open(&self, claim: Claim) -> Result<Proof, CertError> {
        Proof::begin_proof(self.clone(), self.find_plugin(&claim.plugin)?, claim).await
    }

    async fn serve_session(self, Session { from, mut send, mut recv }: Session) {
        let reading = timeout(FRAME_TIMEOUT, read_frame(&mut recv, KIND.frame_bytes_max()));
        let Ok(Ok(Some(frame))) = reading.await else { return };
        let roster = self.membership.roster();
        let is_accepted = roster.is_current(&from) && roster.may_accept(&from);
        // Stream errors below are ignored, because they only mean that the requester has gone away.
        let reply = match ChallengeRequest::decode(&frame) {
            Ok(request) if is_accepted => self.handle_request(from, request).await,
            Ok(_) => Reply::Refused(
                "the node that orders the certificate is not an accepted member".into(),
            ),
            Err(DecodeError::Unknown(_)) => {
                let _ = send.reset(StreamCode::Unknown.number().into());
                return;
            }
            Err(_) => return,
        };
        let _ = timeout(FRAME_TIMEOUT, write_response(&mut send, KIND, &reply.encode())).await;
    }

    async fn handle_request(&self, from: NodeId, request: ChallengeRequest) -> Reply {
        let reply = self.execute_request(from, request).await;
        reply.unwrap_or_else(|error| Reply::Refused(error.to_string())).bounded()
    }

    async fn execute_request(
        &self,
        from: NodeId,
        request: ChallengeRequest,
    ) -> Result<Reply, CertError> {
        match request {
            ChallengeRequest::Lease { id, plugin, hosts, thumbprint, tokens } => {
                let plugin = self.wait_for_own_http_plugin(&plugin).await?;
                let hosts = LeasedHosts { hosts, thumbprint };
                self.leases.grant_lease((from, id), &plugin, hosts, tokens).await?;
            }
            ChallengeRequest::Withdraw { plugin, tokens } => {
                let plugin = self.wait_for_own_http_plugin(&plugin).await?;
                self.leases.withdraw_tokens(&plugin, tokens).await;
            }
            ChallengeRequest::Close(id) => self.leases.close_lease((from, id)).await,
            ChallengeRequest::Check { claim, challenges } => {
                let plugin = self.wait_for_plugin(&claim.plugin, |_| true).await?;
                if challenges.is_empty() {
                    return Ok(Reply::Seen(Vec::new()));
                }
                let permit = timeout(preflight::CHECK_TIMEOUT, self.checks.acquire()).await;
                let _permit = permit.map_err(|_| {
                    CertError::Challenge("it is running too many pre-flight checks".to_owned())
                })?;
                let results = preflight::check_all_challenges(&plugin, &claim, &challenges).await;
                return Ok(Reply::Seen(results));
            }
        }
        Ok(Reply::Done)
    }

    /// Sends a request to a member, which may be this node. A timeout counts as a refusal.
    async fn send_request(
        &self,
        node: NodeId,
        request: &ChallengeRequest,
        time_limit: Duration,
    ) -> Reply {
        if node == self.membership.me {
            return self.handle_request(node, request.clone()).await;
        }
        let request = request.encode();
        let sending = async {
            loop {
                match self.membership.mesh.dial_and_request(node, KIND, &request).await {
                    Err(RpcError::Declined(StreamCode::Busy)) => sleep(BUSY_PAUSE).await,
                    outcome => return outcome,
                }
            }
        };
        let reply = match timeout(time_limit, sending).await {
            Ok(Ok(bytes)) => Reply::decode(&bytes).map_err(|_| "its reply cannot be read"),
            Ok(Err(_)) | Err(_) => Err("it did not reply in time"),
        };
        reply.unwrap_or_else(|why| Reply::Refused(why.into()))
    }

    fn find_plugin(&self, name: &str) -> Result<Plugin, CertError> {
        Ok(self.membership.replica.views().borrow().certs.plugin(name)?.clone())
    }

    async fn wait_for_own_http_plugin(&self, name: &str) -> Result<Plugin, CertError> {
        self.wait_for_plugin(name, |plugin| !plugin.is_dns() && plugin.is_for(&self.membership.me))
            .await
    }

    async fn wait_for_plugin(
        &self,
        name: &str,
        is_suitable: impl Fn(&Plugin) -> bool,
    ) -> Result<Plugin, CertError> {
        let mut views = self.membership.replica.views();
        let arrival = views.wait_for(|views| views.certs.plugin(name).is_ok_and(&is_suitable));
        // After a timeout, the lookup below says what is wrong.
        drop(timeout(PLUGIN_TIMEOUT, arrival).await);
        let plugin = self.find_plugin(name)?;
        if is_suitable(&plugin) { Ok(plugin) } else { Err(wrong_node_error(name)) }
    }
}

fn wrong_node_error(plugin: &str) -> CertError {
    CertError::Plugin(format!(
        "the plugin {plugin} is not for this node: see its fields `nodes` and `disable`"
    ))
}

/// Strips the `*.` of a wildcard name.
fn strip_wildcard(name: &str) -> &str {
    name.strip_prefix("*.").unwrap_or(name)
}
