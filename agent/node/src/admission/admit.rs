//! The seed's side of the join protocol.
//!
//! The policy is in [`peerage_cluster::admission`]. This module gathers its inputs: how often other
//! members have used an invitation, and whether the joiner can be dialled back. Nothing is written
//! until the joiner reports that it is ready.

use std::net::SocketAddr;
use std::sync::Arc;

use peerage_access_proto::succession::{replacement_edits, takeover_edits};
use peerage_backups::jobs::retarget_edits;
use peerage_base::log_throttle::KeyedLogThrottle;
use peerage_base::resolver::Resolver;
use peerage_cluster::admission::exchange::{JoinerFrame, MemberFrame, join_batch_delay};
use peerage_cluster::admission::refusal::Refusal;
use peerage_cluster::admission::verdict::ValidatedJoin;
use peerage_cluster::preauth::Source;
use peerage_cluster::roster::{Roster, VIA_JOIN, member_path};
use peerage_crdt::sync::{ProvenVector, chunks, watermark_fragments};
use peerage_crdt::{Actor, ReplicaSnapshot};
use peerage_host::clock::Clock;
use peerage_mesh::{PendingJoin, widen_window_for_snapshot};
use peerage_types::id::{DataCenterId, NodeId};
use quinn::{Connection, RecvStream, SendStream};
use tokio::time::timeout;
use tracing::info;

use super::dial_back::dial_back;
use super::exchange::{
    AdmissionError, FRAME_TIMEOUT, read_join_request, read_joiner_frame, send_refusal,
    with_preauth_timeout, write_member_frame,
};
use super::pending::{PendingAdmissionGuard, PendingAdmissions};
use super::transport::AdmissionTransport;
use super::validate::{AdmissionContext, JoinAttempt};
use crate::replica::{ReplicaHandle, TransactionError};

/// The server side of the join protocol: admits joining nodes to this member's cluster.
pub struct Admitter<S> {
    /// This node.
    pub me: NodeId,
    /// The id of this node's cluster.
    pub datacenter: DataCenterId,
    /// This node's replica of the cluster state.
    pub replica: ReplicaHandle,
    /// Access to the mesh.
    pub transport: Arc<S>,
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
        let (request, binding) = match read_join_request(connection, &mut recv).await? {
            Ok(request) => request,
            Err(refusal) => return send_refusal(&mut send, refusal).await,
        };
        let Some(_serving) = self.pending.try_register_joiner(joiner, connection.remote_address())
        else {
            let cause = "another host with this node's key is being admitted right now".to_owned();
            return send_refusal(&mut send, Refusal::Busy(cause)).await;
        };
        let attempt = JoinAttempt { request, joiner, binding, remote: connection.remote_address() };
        let is_dry_run = attempt.request.only_looks;
        if is_dry_run {
            match self.dry_run_join(&attempt, pending_join).await {
                Ok(member) => {
                    write_member_frame(&mut send, &MemberFrame::Welcome { member }).await?
                }
                Err(refusal) => return send_refusal(&mut send, refusal).await,
            }
            let _ = send.finish();
            let _ = timeout(FRAME_TIMEOUT, connection.closed()).await;
            return Ok(());
        }

        match self.admit_joiner(connection, &mut send, &mut recv, &attempt, pending_join).await {
            Ok(validated) => {
                info!(name = %validated.name, node = %joiner.short(), "admitted");
                // Wait for the joining node to close the connection, which it does once it has
                // stored the last frame.
                let _ = timeout(FRAME_TIMEOUT, connection.closed()).await;
                Ok(())
            }
            Err(AdmitAbort::Refused(refusal)) => {
                let source = Source::from(connection.remote_address().ip());
                if let Some(repeated) = self.refusals.record((source, refusal.code())) {
                    let name = &attempt.request.name;
                    let node = joiner.short();
                    info!(name, %node, cause = %refusal, "not admitted{repeated}");
                }
                send_refusal(&mut send, refusal).await
            }
            Err(AdmitAbort::Failed(error)) => Err(error),
        }
    }

    /// Checks a join request without admitting the node, and returns this member's name. Other
    /// members are not notified of the attempt, so it does not delay real joins.
    async fn dry_run_join(
        &self,
        attempt: &JoinAttempt,
        pending_join: PendingJoin,
    ) -> Result<String, Refusal> {
        let validated = self.validate_attempt(attempt)?;
        let _join_permit = pending_join.wait_for_join_permit().await.ok_or_else(too_many_joins)?;
        self.check_replaced_member_is_gone(&validated).await?;
        self.check_joiner_reachable(attempt).await?;
        Ok(self.roster().name_of(&self.me))
    }

    /// Checks the joiner, sends it the replica, waits until it is ready, and writes its admission.
    async fn admit_joiner(
        &self,
        connection: &Connection,
        send: &mut SendStream,
        recv: &mut RecvStream,
        attempt: &JoinAttempt,
        pending_join: PendingJoin,
    ) -> Result<ValidatedJoin, AdmitAbort> {
        let joiner = attempt.joiner;
        let validated = self.validate_attempt(attempt)?;
        let _join_permit = pending_join.wait_for_join_permit().await.ok_or_else(too_many_joins)?;
        let _pending = PendingAdmissionGuard {
            pending: &self.pending,
            invite: validated.terms.invite,
            joiner,
        };
        let is_already_member = validated.already;
        if is_already_member {
            self.check_not_cloned(joiner).await?;
        } else {
            self.check_invite_has_uses_left(&validated.terms, joiner).await?;
        }
        self.check_replaced_member_is_gone(&validated).await?;

        // An admission that queries the other members is not batched.
        let skips_batching = validated.terms.needs_usage_query(self.me);
        let batch_ticket = (!skips_batching).then(|| self.pending.batch.add_joiner());
        widen_window_for_snapshot(connection);
        // Neither is cancelled, because a refusal cannot follow half of a frame.
        let (reached, prepared) =
            tokio::join!(self.check_joiner_reachable(attempt), self.prepare_joiner(send, recv));
        let observed_addresses = reached?;
        let gc_rounds_at_snapshot = prepared?;

        if let Some(batch_ticket) = batch_ticket {
            batch_ticket.wait_for_batch(join_batch_delay(self.roster().count())).await;
            // Stop if the joining node closed the connection during the wait.
            if let Some(reason) = connection.close_reason() {
                return Err(reason.into());
            }
        }
        if !is_already_member {
            // Check again right before the write, because another member could have admitted a node
            // in the meantime.
            self.check_invite_has_uses_left(&validated.terms, joiner).await?;
            self.check_replaced_member_is_gone(&validated).await?;
        }
        let validated = self
            .write_admission(validated, attempt, &observed_addresses, gc_rounds_at_snapshot)
            .await?;

        self.send_admission(send, joiner, validated.replaces).await?;
        Ok(validated)
    }

    /// Sends the whole replica, and waits until the joiner is ready. Returns the number of GC rounds
    /// that the replica reflects.
    async fn prepare_joiner(
        &self,
        send: &mut SendStream,
        recv: &mut RecvStream,
    ) -> Result<u64, AdmissionError> {
        let member = self.roster().name_of(&self.me);
        write_member_frame(send, &MemberFrame::Welcome { member }).await?;
        let (ReplicaSnapshot { changes, vector, tallies, floor: gc_watermark }, gc_rounds) =
            self.replica.read(|replica| (replica.snapshot(), replica.gc_round_count())).await?;
        for chunk in chunks(&changes) {
            write_member_frame(send, &MemberFrame::Changes(chunk)).await?;
        }
        for part in watermark_fragments(&gc_watermark) {
            write_member_frame(send, &MemberFrame::Floor(part)).await?;
        }
        write_member_frame(send, &MemberFrame::Done(ProvenVector { vector, tallies })).await?;

        if read_joiner_frame(recv).await? != JoinerFrame::Ready {
            return Err(AdmissionError::Joiner("sent an unexpected message"));
        }
        Ok(gc_rounds)
    }

    /// Sends the joiner's roster record as the last frame. That of the replaced member is sent too,
    /// so that the joiner sees that the name is now its own.
    async fn send_admission(
        &self,
        send: &mut SendStream,
        joiner: NodeId,
        replaced: Option<NodeId>,
    ) -> Result<(), AdmissionError> {
        let paths = Vec::from_iter([joiner].iter().chain(&replaced).map(member_path));
        let admission = self.replica.read(move |replica| {
            let documents = paths.iter().filter_map(|path| replica.document(path));
            let history = documents.flat_map(|document| document.history());
            history.map(|(change, _)| change.clone()).collect::<Vec<_>>()
        });
        let changes = chunks(&admission.await?).flatten().collect();
        write_member_frame(send, &MemberFrame::Admitted(changes)).await?;
        let _ = send.finish();
        Ok(())
    }

    pub(super) fn roster(&self) -> Arc<Roster> {
        self.replica.views().borrow().roster.clone()
    }

    fn validate_attempt(&self, attempt: &JoinAttempt) -> Result<ValidatedJoin, Refusal> {
        self.admission_context().validate_attempt(&self.roster(), attempt)
    }

    /// Returns the current inputs for validation, other than the roster.
    fn admission_context(&self) -> AdmissionContext {
        AdmissionContext {
            me: self.me,
            datacenter: self.datacenter,
            wall_ms: self.clock.now().wall_ms,
            clock_off: self.transport.clock_off(),
        }
    }

    /// Checks that this node can connect to the joining node. Returns the addresses, other than its
    /// advertised ones, at which it responded.
    async fn check_joiner_reachable(
        &self,
        attempt: &JoinAttempt,
    ) -> Result<Vec<SocketAddr>, Refusal> {
        let JoinAttempt { request, joiner, remote, .. } = attempt;
        let transport = self.transport.clone();
        let joiner = *joiner;
        let reached = dial_back(&request.addresses, *remote, &self.names, move |address| {
            let transport = transport.clone();
            async move { transport.dial_back(joiner, address).await }
        })
        .await;
        reached.map_err(|error| Refusal::Unreachable {
            member: self.roster().name_of(&self.me),
            addresses: request
                .addresses
                .iter()
                .map(|at| at.clone().canonical().to_string())
                .collect(),
            cause: error.to_string(),
        })
    }

    /// Validates the request again and writes the admission in one transaction, so that two joining
    /// nodes cannot take the same name here. `observed_addresses` are the extra addresses at which
    /// the node responded. `gc_rounds_at_snapshot` is the number of GC rounds that were complete
    /// when it received its snapshot.
    async fn write_admission(
        &self,
        validated: ValidatedJoin,
        attempt: &JoinAttempt,
        observed_addresses: &[SocketAddr],
        gc_rounds_at_snapshot: u64,
    ) -> Result<ValidatedJoin, AdmitAbort> {
        let context = self.admission_context();
        let attempt = attempt.clone();
        let replaces = validated.replaces;
        let observed_addresses = observed_addresses.to_vec();
        let actor = Actor { who: validated.terms.issuer_name.clone(), via: VIA_JOIN.into() };

        let wants_receipt = false;
        let transaction = self.replica.transact(actor, wants_receipt, move |replica, views| {
            let validated = context.validate_attempt(&views.roster, &attempt)?;
            if validated.replaces != replaces {
                // The requested name now belongs to a different member, which has not been checked
                // for being offline.
                return Err(Refusal::Busy(
                    "another node is joining with the same name right now".into(),
                ));
            }
            if replica.gc_round_count() != gc_rounds_at_snapshot {
                // A garbage-collection round completed after the snapshot was sent, so the joining
                // node could lack changes that have since been discarded.
                return Err(Refusal::Busy(
                    "the members have just discarded old deleted settings".into(),
                ));
            }
            let mut edits =
                context.admission_edits(&views.roster, &validated, &attempt, &observed_addresses);
            if let Some(replaced) = validated.replaces {
                edits.extend(replacement_edits(replica, &views.access, replaced, attempt.joiner));
            } else if let Some(takeover) =
                takeover_edits(replica, &views.access, attempt.joiner, validated.name.as_str())
            {
                edits.extend(takeover);
            } else if let Some(former) = views.roster.member(&attempt.joiner)
                && views.roster.holder_of(&former.name).is_none()
            {
                // A node that has left can return under another name.
                edits.extend(retarget_edits(replica, &former.name, validated.name.as_str()));
            }
            Ok((validated, edits))
        });
        let (validated, _) = transaction.await.map_err(|error| match error {
            TransactionError::Decided(refusal) => AdmitAbort::Refused(refusal),
            TransactionError::Failed(failure) => AdmitAbort::Failed(AdmissionError::Own(failure)),
        })?;
        if let Some(replaced) = validated.replaces {
            info!(name = %validated.name, old = %replaced.short(), "replaced");
        }
        Ok(validated)
    }
}

fn too_many_joins() -> Refusal {
    Refusal::Busy("too many nodes are joining right now".to_owned())
}
