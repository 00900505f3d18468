//! The seed's side of the join protocol.
//!
//! The policy is in [`peerage_cluster::admission`]. This module gathers its inputs: how often other
//! members have used an invitation, and whether the joiner can be dialled back. Nothing is written
//! until the joiner reports that it is ready.

use std::net::SocketAddr;
use std::sync::Arc;

use peerage_base::log_throttle::KeyedLogThrottle;
use peerage_base::resolver::Resolver;
use peerage_cluster::admission::exchange::{JoinerFrame, MemberFrame, join_batch_delay};
use peerage_cluster::admission::refusal::Refusal;
use peerage_cluster::admission::verdict::ValidatedJoin;
use peerage_cluster::preauth::Source;
use peerage_cluster::roster::{Roster, VIA_JOIN, member_path};
use peerage_crdt::sync::{ProvenVector, chunks, watermark_fragments};
use peerage_crdt::{Actor, Replica, ReplicaSnapshot};
use peerage_host::clock::Clock;
use peerage_mesh::PendingJoin;
use peerage_model::access::Access;
use peerage_types::address::Address;
use peerage_types::id::{DataCenterId, NodeId};
use quinn::{Connection, RecvStream, SendStream};
use tokio::time::timeout;
use tracing::info;

use super::dial_back::dial_back;
use super::exchange::{
    AdmissionError, FRAME_TIMEOUT, read, read_request, refuse, with_preauth_timeout, write,
};
use super::pending::{PendingAdmissionGuard, PendingAdmissions};
use super::transport::AdmissionTransport;
use super::validate::{AdmissionContext, JoinAttempt};
use crate::replica::{ReplicaHandle, TransactionError, Views};

/// The server side of the join protocol: admits joining nodes to this member's cluster.
pub struct Admitter<S> {
    /// This node.
    pub me: NodeId,
    /// The id of this node's cluster.
    pub datacenter: DataCenterId,
    /// This node's replica of the cluster state.
    pub replica: ReplicaHandle,
    /// Access to the mesh.
    pub surroundings: Arc<S>,
    /// The DNS resolver.
    pub names: Resolver,
    /// Admissions in progress here, or announced by other members.
    pub pending: Arc<PendingAdmissions>,
    /// Throttles log messages about rejected joiners.
    pub refusals: Arc<Refusals>,
    /// The clock.
    pub clock: Clock,
}

/// A log throttle for rejected joiners, keyed by source and reason.
pub type Refusals = KeyedLogThrottle<(Source, &'static str)>;

/// Why an admission was aborted. Only `Refused` is sent to the joiner.
enum AdmitAbort {
    Refused(Refusal),
    Failed(AdmissionError),
}

impl From<Refusal> for AdmitAbort {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl<E: Into<AdmissionError>> From<E> for AdmitAbort {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

impl<S: AdmissionTransport> Admitter<S> {
    /// Serves one joiner until it is admitted or rejected.
    ///
    /// # Errors
    /// [`AdmissionError`] if not even a refusal could be sent.
    pub async fn serve(
        &self,
        connection: &Connection,
        joiner: NodeId,
        pending_join: PendingJoin,
    ) -> Result<(), AdmissionError> {
        let (mut send, mut recv) = with_preauth_timeout(connection.accept_bi()).await??;
        let (request, binding) = match read_request(connection, &mut recv).await? {
            Ok(request) => request,
            Err(refusal) => return refuse(&mut send, refusal).await,
        };
        let Some(_served) = self.pending.try_serve(joiner, connection.remote_address()) else {
            let cause = "another host with this node's key is being admitted right now".to_owned();
            return refuse(&mut send, Refusal::Busy(cause)).await;
        };
        let attempt = JoinAttempt { request, joiner, binding, remote: connection.remote_address() };
        if attempt.request.only_looks {
            return match self.dry_run(&attempt, pending_join).await {
                Ok(member) => {
                    write(&mut send, &MemberFrame::Welcome { member }).await?;
                    let _ = send.finish();
                    let _ = timeout(FRAME_TIMEOUT, connection.closed()).await;
                    Ok(())
                }
                Err(refusal) => refuse(&mut send, refusal).await,
            };
        }
        match self.admit(connection, &mut send, &mut recv, &attempt, pending_join).await {
            Ok(judged) => {
                info!(name = %judged.name, node = %joiner.short(), "admitted");
                // Wait for the joining node to close the connection, which it does once it has
                // stored the last frame.
                let _ = timeout(FRAME_TIMEOUT, connection.closed()).await;
                Ok(())
            }
            Err(AdmitAbort::Refused(refusal)) => {
                let source = Source::from(connection.remote_address().ip());
                if let Some(repeated) = self.refusals.record((source, refusal.code())) {
                    let (name, node) = (&attempt.request.name, joiner.short());
                    info!(name, %node, cause = %refusal, "not admitted{repeated}");
                }
                refuse(&mut send, refusal).await
            }
            Err(AdmitAbort::Failed(error)) => Err(error),
        }
    }

    /// Checks a join request without admitting the node, and returns this member's name. Other
    /// members are not notified of the attempt, so it does not delay real joins.
    async fn dry_run(
        &self,
        attempt: &JoinAttempt,
        pending_join: PendingJoin,
    ) -> Result<String, Refusal> {
        let judged = self.validate(attempt)?;
        let busy = || Refusal::Busy("too many nodes are joining right now".to_owned());
        let _turn = pending_join.into_turn().await.ok_or_else(busy)?;
        self.check_gone(&judged).await?;
        self.check_reachable(attempt).await?;
        Ok(self.roster().name_of(&self.me))
    }

    async fn admit(
        &self,
        connection: &Connection,
        send: &mut SendStream,
        recv: &mut RecvStream,
        attempt: &JoinAttempt,
        pending_join: PendingJoin,
    ) -> Result<ValidatedJoin, AdmitAbort> {
        let joiner = attempt.joiner;
        let judged = self.validate(attempt)?;
        let busy = || Refusal::Busy("too many nodes are joining right now".to_owned());
        let _turn = pending_join.into_turn().await.ok_or_else(busy)?;
        let _pending =
            PendingAdmissionGuard { pending: &self.pending, invite: judged.terms.invite, joiner };
        if judged.already {
            self.check_not_cloned(joiner).await?;
        } else {
            self.check_uses(&judged.terms, joiner).await?;
        }
        self.check_gone(&judged).await?;
        let seen = self.check_reachable(attempt).await?;
        let comes_alone = judged.terms.needs_usage_query(self.me);
        let preparing = (!comes_alone).then(|| self.pending.batch.prepare());
        let member = self.roster().name_of(&self.me);
        write(send, &MemberFrame::Welcome { member }).await?;
        let given = |replica: &Replica| (replica.snapshot(), replica.gc_round_count());
        let (ReplicaSnapshot { changes, vector, tallies, floor }, agreements) =
            self.replica.read(given).await?;
        for changes in chunks(&changes) {
            write(send, &MemberFrame::Changes(changes)).await?;
        }
        for part in watermark_fragments(&floor) {
            write(send, &MemberFrame::Floor(part)).await?;
        }
        write(send, &MemberFrame::Done(ProvenVector { vector, tallies })).await?;
        if read(recv).await? != JoinerFrame::Ready {
            return Err(AdmissionError::Joiner("said something out of turn").into());
        }
        if let Some(preparing) = preparing {
            preparing.wait_for_batch(join_batch_delay(self.roster().count())).await;
            // Stop if the joining node closed the connection during the wait.
            connection.close_reason().map_or(Ok(()), Err)?;
        }
        if !judged.already {
            // Check again right before the write, because another member could have admitted a node
            // in the meantime.
            self.check_uses(&judged.terms, joiner).await?;
            self.check_gone(&judged).await?;
        }
        let judged = self.write_admission(judged, attempt, &seen, agreements).await?;
        // The removal of the replaced member is sent too, so that the joining node sees that the
        // name is now its own.
        let records = [Some(joiner), judged.replaces].map(|node| node.map(|id| member_path(&id)));
        let admission = self.replica.read(move |replica| {
            let documents = records.iter().flatten().filter_map(|path| replica.document(path));
            let history = documents.flat_map(|document| document.history());
            history.map(|(change, _)| change.clone()).collect::<Vec<_>>()
        });
        let changes = chunks(&admission.await?).flatten().collect();
        write(send, &MemberFrame::Admitted(changes)).await?;
        let _ = send.finish();
        Ok(judged)
    }

    /// Returns the current roster.
    pub(super) fn roster(&self) -> Arc<Roster> {
        self.replica.views().borrow().roster.clone()
    }

    fn validate(&self, attempt: &JoinAttempt) -> Result<ValidatedJoin, Refusal> {
        self.admission_context().validate(&self.roster(), attempt)
    }

    /// Returns the current inputs for validation, other than the roster.
    fn admission_context(&self) -> AdmissionContext {
        AdmissionContext {
            me: self.me,
            datacenter: self.datacenter,
            wall_ms: self.clock.now().wall_ms,
            clock_off: self.surroundings.clock_off(),
        }
    }

    /// Checks that this node can connect to the joining node. Returns the addresses, other than its
    /// advertised ones, at which it responded.
    async fn check_reachable(&self, attempt: &JoinAttempt) -> Result<Vec<SocketAddr>, Refusal> {
        let JoinAttempt { request, joiner, remote, .. } = attempt;
        let (transport, joiner) = (self.surroundings.clone(), *joiner);
        let dial = move |address| {
            let transport = transport.clone();
            async move { transport.dial_back(joiner, address).await }
        };
        let reached = dial_back(&request.addresses, *remote, &self.names, dial).await;
        let shown = |at: &Address| at.clone().canonical().to_string();
        reached.map_err(|cause| Refusal::Unreachable {
            member: self.roster().name_of(&self.me),
            addresses: request.addresses.iter().map(shown).collect(),
            cause,
        })
    }

    /// Validates the request again and writes the admission in one transaction, so that two joining
    /// nodes cannot take the same name here. `observed_addresses` are the extra addresses at which
    /// the node responded. `gc_rounds_at_snapshot` is the number of GC rounds that were complete
    /// when it received its snapshot.
    async fn write_admission(
        &self,
        judged: ValidatedJoin,
        attempt: &JoinAttempt,
        seen: &[SocketAddr],
        agreements: u64,
    ) -> Result<ValidatedJoin, AdmitAbort> {
        let (context, attempt, replaces) =
            (self.admission_context(), attempt.clone(), judged.replaces);
        let seen = seen.to_vec();
        let actor = Actor { who: judged.terms.issuer_name.clone(), via: VIA_JOIN.into() };
        let decide = move |replica: &Replica, views: &Views| {
            let judged = context.validate(&views.roster, &attempt)?;
            if judged.replaces != replaces {
                // The requested name now belongs to a different member, which has not been checked
                // for being offline.
                return Err(Refusal::Busy("the name is just being given to another".into()));
            }
            if replica.gc_round_count() != agreements {
                // A garbage-collection round completed after the snapshot was sent, so the joining
                // node could lack changes that have since been discarded.
                return Err(Refusal::Busy(
                    "the members have just garbage-collected deleted settings".into(),
                ));
            }
            let mut edits = context.admission_edits(&views.roster, &judged, &attempt, &seen);
            if let Some(replaced) = judged.replaces {
                edits.extend(Access::replace_node_edits(replica, replaced, attempt.joiner));
            }
            Ok((judged, edits))
        };
        let written = self.replica.transact(actor, false, decide).await;
        let (judged, _) = written.map_err(|why| match why {
            TransactionError::Decided(refusal) => AdmitAbort::Refused(refusal),
            TransactionError::Failed(failure) => AdmitAbort::Failed(AdmissionError::Own(failure)),
        })?;
        if let Some(replaced) = judged.replaces {
            info!(name = %judged.name, old = %replaced.short(), "replaced");
        }
        Ok(judged)
    }
}
