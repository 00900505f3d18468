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
use listener::Answers;
use peerage_cluster::wire::{StreamCode, StreamKind};
use peerage_helper::Hands;
use peerage_mesh::{AskError, Session, read_frame, write_answer};
use peerage_model::certs::Plugin;
use peerage_model::certs::challenge::{Question, Reply};
use peerage_node::membership::Membership;
use peerage_types::codec::DecodeError;
use peerage_types::id::NodeId;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

pub use peerage_model::certs::challenge::Claim;
pub use proof::Proof;

const KIND: StreamKind = StreamKind::Challenge;

/// Maximum number of concurrent peer requests. The next constant limits the pre-flight checks among
/// them.
const SESSIONS_MAX: usize = 128;
const CHECKS_MAX: usize = 8;

/// Timeout for transferring a request or a reply.
const FRAME_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a plugin's settings to arrive if a request overtook them.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay before a busy peer is asked again.
const BUSY_PAUSE: Duration = Duration::from_millis(50);

/// Solves challenges for this node's orders, and helps other members with theirs. Cheap to clone.
#[derive(Clone)]
pub struct Prover {
    membership: Arc<Membership>,
    hands: Hands,
    leases: Arc<Leases>,
    checks: Arc<Semaphore>,
}

impl Prover {
    /// Creates a prover without leases. Leases expire only while [`serve`](Self::serve) runs.
    pub fn new(membership: Arc<Membership>, hands: Hands) -> Self {
        let leases = Arc::new(Leases::new(hands.clone()));
        Self { membership, hands, leases, checks: Arc::new(Semaphore::new(CHECKS_MAX)) }
    }

    /// Serves sessions of kind [`StreamKind::Challenge`] and ends expired leases, until the future
    /// is dropped.
    pub async fn serve(&self, sessions: &mut mpsc::Receiver<Session>) {
        let serving = async {
            let mut tasks = JoinSet::new();
            while let Some(session) = sessions.recv().await {
                while tasks.try_join_next().is_some() {}
                if tasks.len() < SESSIONS_MAX {
                    tasks.spawn(self.clone().serve_one(session));
                } else {
                    session.refuse_as_busy();
                }
            }
        };
        tokio::join!(serving, self.leases.expire());
    }

    /// Begins a proof. For http-01 the members start serving now, so call this before placing the
    /// order.
    ///
    /// # Errors
    /// If the plugin cannot prove these names from this node, or no node can serve the challenges.
    pub async fn open(&self, claim: Claim) -> Result<Proof, String> {
        Proof::open(self.clone(), self.plugin(&claim.plugin)?, claim).await
    }

    async fn serve_one(self, Session { from, mut send, mut recv }: Session) {
        let reading = timeout(FRAME_TIMEOUT, read_frame(&mut recv, KIND.frame_bytes_max()));
        let Ok(Ok(Some(frame))) = reading.await else { return };
        let roster = self.membership.roster();
        let is_accepted = roster.is_current(&from) && roster.may_accept(&from);
        // A stream error means that the requester has gone away.
        let reply = match Question::decode(&frame) {
            Ok(question) if is_accepted => self.reply(from, question).await,
            Ok(_) => Reply::Refused("the node that orders is no accepted member".into()),
            Err(DecodeError::Unknown(_)) => {
                let _ = send.reset(StreamCode::Unknown.number().into());
                return;
            }
            Err(_) => return,
        };
        let _ = timeout(FRAME_TIMEOUT, write_answer(&mut send, KIND, &reply.encode())).await;
    }

    async fn reply(&self, from: NodeId, question: Question) -> Reply {
        self.act(from, question).await.unwrap_or_else(Reply::Refused).bounded()
    }

    async fn act(&self, from: NodeId, question: Question) -> Result<Reply, String> {
        let is_ours = |plugin: &Plugin| !plugin.is_dns() && plugin.is_for(&self.membership.me);
        match question {
            Question::Lease { id, plugin, hosts, thumbprint, tokens } => {
                let plugin = self.awaited_plugin(&plugin, is_ours).await?;
                self.leases
                    .grant((from, id), &plugin, Answers { hosts, thumbprint }, tokens)
                    .await?;
            }
            Question::Withdraw { plugin, tokens } => {
                self.leases.withdraw(&self.awaited_plugin(&plugin, is_ours).await?, tokens).await;
            }
            Question::Close(id) => self.leases.close((from, id)).await,
            Question::Check { claim, challenges } => {
                let plugin = self.awaited_plugin(&claim.plugin, |_| true).await?;
                if challenges.is_empty() {
                    return Ok(Reply::Seen(Vec::new()));
                }
                let turn = timeout(preflight::LOOK_TIMEOUT, self.checks.acquire()).await;
                let _turn = turn.map_err(|_| "it runs too many pre-flights")?;
                return Ok(Reply::Seen(preflight::look(&plugin, &claim, &challenges).await));
            }
        }
        Ok(Reply::Done)
    }

    /// Sends a request to a member, which may be this node. A timeout counts as a refusal.
    async fn ask(&self, node: NodeId, question: &Question, patience: Duration) -> Reply {
        if node == self.membership.me {
            return self.reply(node, question.clone()).await;
        }
        let question = question.encode();
        let asking = async {
            loop {
                match self.membership.mesh.dial_and_ask(node, KIND, &question).await {
                    Err(AskError::Declined(StreamCode::Busy)) => sleep(BUSY_PAUSE).await,
                    outcome => return outcome,
                }
            }
        };
        let reply = match timeout(patience, asking).await {
            Ok(Ok(bytes)) => Reply::decode(&bytes).map_err(|_| "its reply cannot be read"),
            Ok(Err(AskError::Declined(StreamCode::UnknownKind | StreamCode::Unknown))) => {
                Err("its agent is too old: upgrade it")
            }
            Ok(Err(_)) | Err(_) => Err("it did not reply in time"),
        };
        reply.unwrap_or_else(|why| Reply::Refused(why.into()))
    }

    fn plugin(&self, name: &str) -> Result<Plugin, String> {
        self.membership.replica.views().borrow().certs.plugin(name).cloned()
    }

    async fn awaited_plugin(
        &self,
        name: &str,
        fits: impl Fn(&Plugin) -> bool,
    ) -> Result<Plugin, String> {
        let mut views = self.membership.replica.views();
        let arrival = views.wait_for(|views| views.certs.plugin(name).is_ok_and(&fits));
        drop(timeout(PLUGIN_TIMEOUT, arrival).await);
        Some(self.plugin(name)?).filter(fits).ok_or_else(|| not_for_this_node(name))
    }
}

fn not_for_this_node(plugin: &str) -> String {
    format!("the plugin {plugin} is not for this node: see its fields `nodes` and `disable`")
}

/// Strips the `*.` of a wildcard name.
fn domain_of(name: &str) -> &str {
    name.strip_prefix("*.").unwrap_or(name)
}
