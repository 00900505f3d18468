//! The seed's side of the join protocol.
//!
//! The policy is in [`peerage_cluster::admission`]. This module gathers its inputs: how often other
//! members have used an invitation, and whether the joiner can be dialled back. Nothing is written
//! until the joiner reports that it is ready.

use std::net::SocketAddr;
use std::sync::Arc;

use peerage_base::repeats::Lines;
use peerage_base::resolver::Resolver;
use peerage_cluster::admission::exchange::{JoinerFrame, MemberFrame, wait_for_joiners};
use peerage_cluster::admission::refusal::Refusal;
use peerage_cluster::admission::verdict::Judged;
use peerage_cluster::door::Source;
use peerage_cluster::roster::{JOIN_DOOR, Roster, member_path};
use peerage_crdt::sync::{Seen, chunks, floor_parts};
use peerage_crdt::{Actor, Holdings, Replica};
use peerage_host::clock::Clock;
use peerage_mesh::JoinDoor;
use peerage_model::access::Access;
use peerage_types::address::Address;
use peerage_types::id::{DataCenterId, NodeId};
use quinn::{Connection, RecvStream, SendStream};
use tokio::time::timeout;
use tracing::info;

use super::dialling_back::reach;
use super::exchange::{AdmissionError, FRAME_TIMEOUT, first_request, in_time, read, refuse, write};
use super::judging::{Asks, Bench};
use super::pending::{Forgotten, Pending};
use super::surroundings::Surroundings;
use crate::replica::{ReplicaHandle, Untransacted, Views};

/// Admits joiners on a seed node.
pub struct Admitter<S> {
    /// This node.
    pub me: NodeId,
    /// Its Data Center.
    pub datacenter: DataCenterId,
    /// Its replica.
    pub replica: ReplicaHandle,
    /// Access to the mesh.
    pub surroundings: Arc<S>,
    /// The DNS resolver.
    pub names: Resolver,
    /// Admissions in progress here, or announced by other members.
    pub pending: Arc<Pending>,
    /// Throttles log messages about rejected joiners.
    pub refusals: Arc<Refusals>,
    /// The clock.
    pub clock: Clock,
}

/// A log throttle for rejected joiners, keyed by source and reason.
pub type Refusals = Lines<(Source, &'static str)>;

/// Why an admission was aborted. Only `Refused` is sent to the joiner.
enum Stop {
    Refused(Refusal),
    Failed(AdmissionError),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl<E: Into<AdmissionError>> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

impl<S: Surroundings> Admitter<S> {
    /// Serves one joiner until it is admitted or rejected.
    ///
    /// # Errors
    /// [`AdmissionError`] if not even a refusal could be sent.
    pub async fn serve(
        &self,
        connection: &Connection,
        joiner: NodeId,
        at_door: JoinDoor,
    ) -> Result<(), AdmissionError> {
        let (mut send, mut recv) = in_time(connection.accept_bi()).await??;
        let (request, binding) = match first_request(connection, &mut recv).await? {
            Ok(request) => request,
            Err(refusal) => return refuse(&mut send, refusal).await,
        };
        let Some(_served) = self.pending.serve(joiner, connection.remote_address()) else {
            let cause = "another host with this node's key is being admitted right now".to_owned();
            return refuse(&mut send, Refusal::Busy(cause)).await;
        };
        let asks = Asks { request, joiner, binding, remote: connection.remote_address() };
        if asks.request.only_looks {
            return match self.would_admit(&asks, at_door).await {
                Ok(member) => {
                    write(&mut send, &MemberFrame::Welcome { member }).await?;
                    let _ = send.finish();
                    let _ = timeout(FRAME_TIMEOUT, connection.closed()).await;
                    Ok(())
                }
                Err(refusal) => refuse(&mut send, refusal).await,
            };
        }
        match self.admit(connection, &mut send, &mut recv, &asks, at_door).await {
            Ok(judged) => {
                info!(name = %judged.name, node = %joiner.short(), "admitted");
                // The joiner closes once it has the last frame on disk.
                let _ = timeout(FRAME_TIMEOUT, connection.closed()).await;
                Ok(())
            }
            Err(Stop::Refused(refusal)) => {
                let source = Source::from(connection.remote_address().ip());
                if let Some(repeated) = self.refusals.come((source, refusal.code())) {
                    let (name, node) = (&asks.request.name, joiner.short());
                    info!(name, %node, cause = %refusal, "not admitted{repeated}");
                }
                refuse(&mut send, refusal).await
            }
            Err(Stop::Failed(error)) => Err(error),
        }
    }

    /// Performs a dry run with local knowledge only. Other members are not notified, so no other
    /// joiner has to wait. Returns this member's name.
    async fn would_admit(&self, asks: &Asks, at_door: JoinDoor) -> Result<String, Refusal> {
        let judged = self.judge(asks)?;
        let busy = || Refusal::Busy("too many nodes are joining right now".to_owned());
        let _turn = at_door.proven().await.ok_or_else(busy)?;
        self.check_gone(&judged).await?;
        self.check_reachable(asks).await?;
        Ok(self.roster().name_of(&self.me))
    }

    async fn admit(
        &self,
        connection: &Connection,
        send: &mut SendStream,
        recv: &mut RecvStream,
        asks: &Asks,
        at_door: JoinDoor,
    ) -> Result<Judged, Stop> {
        let joiner = asks.joiner;
        let judged = self.judge(asks)?;
        let busy = || Refusal::Busy("too many nodes are joining right now".to_owned());
        let _turn = at_door.proven().await.ok_or_else(busy)?;
        let _pending = Forgotten { pending: &self.pending, invite: judged.terms.invite, joiner };
        if judged.already {
            self.check_copy(joiner).await?;
        } else {
            self.check_uses(&judged.terms, joiner).await?;
        }
        self.check_gone(&judged).await?;
        let seen = self.check_reachable(asks).await?;
        let comes_alone = judged.terms.needs_asking(self.me);
        let preparing = (!comes_alone).then(|| self.pending.together.prepare());
        let member = self.roster().name_of(&self.me);
        write(send, &MemberFrame::Welcome { member }).await?;
        let given = |replica: &Replica| (replica.holdings(), replica.agreements());
        let (Holdings { changes, vector, tallies, floor }, agreements) =
            self.replica.read(given).await?;
        for changes in chunks(&changes) {
            write(send, &MemberFrame::Changes(changes)).await?;
        }
        for part in floor_parts(&floor) {
            write(send, &MemberFrame::Floor(part)).await?;
        }
        write(send, &MemberFrame::Done(Seen { vector, tallies })).await?;
        if read(recv).await? != JoinerFrame::Ready {
            return Err(AdmissionError::Joiner("said something out of turn").into());
        }
        if let Some(preparing) = preparing {
            preparing.ready(wait_for_joiners(self.roster().count())).await;
            // The joiner may have given up meanwhile.
            connection.close_reason().map_or(Ok(()), Err)?;
        }
        if !judged.already {
            // Check again right before the write: another member may have admitted a node
            // meanwhile.
            self.check_uses(&judged.terms, joiner).await?;
            self.check_gone(&judged).await?;
        }
        let judged = self.write_admission(judged, asks, &seen, agreements).await?;
        // Include the removal of the replaced member, so that the joiner sees that it holds the
        // name.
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

    fn judge(&self, asks: &Asks) -> Result<Judged, Refusal> {
        self.bench().judge(&self.roster(), asks)
    }

    /// Returns the current inputs for validation, other than the roster.
    fn bench(&self) -> Bench {
        Bench {
            me: self.me,
            datacenter: self.datacenter,
            wall_ms: self.clock.now().wall_ms,
            clock_off: self.surroundings.clock_off(),
        }
    }

    /// Dials the joiner back. Returns the observed addresses at which it responded, in addition to
    /// its advertised ones.
    async fn check_reachable(&self, asks: &Asks) -> Result<Vec<SocketAddr>, Refusal> {
        let Asks { request, joiner, remote, .. } = asks;
        let (surroundings, joiner) = (self.surroundings.clone(), *joiner);
        let dial = move |address| {
            let surroundings = surroundings.clone();
            async move { surroundings.dial_back(joiner, address).await }
        };
        let reached = reach(&request.addresses, *remote, &self.names, dial).await;
        let shown = |at: &Address| at.clone().canonical().to_string();
        reached.map_err(|cause| Refusal::Unreachable {
            member: self.roster().name_of(&self.me),
            addresses: request.addresses.iter().map(shown).collect(),
            cause,
        })
    }

    /// Validates again and writes in one transaction, so that two joiners cannot take the same name
    /// here. `seen` holds the joiner's observed addresses. `agreements` is the value of
    /// [`Replica::agreements`] when the joiner received its snapshot.
    async fn write_admission(
        &self,
        judged: Judged,
        asks: &Asks,
        seen: &[SocketAddr],
        agreements: u64,
    ) -> Result<Judged, Stop> {
        let (bench, asks, replaces) = (self.bench(), asks.clone(), judged.replaces);
        let seen = seen.to_vec();
        let actor = Actor { who: judged.terms.issuer_name.clone(), via: JOIN_DOOR.into() };
        let decide = move |replica: &Replica, views: &Views| {
            let judged = bench.judge(&views.roster, &asks)?;
            if judged.replaces != replaces {
                // Another member has the name now, and nobody has checked whether that one is gone.
                return Err(Refusal::Busy("the name is just being given to another".into()));
            }
            if replica.agreements() != agreements {
                // A GC round has completed, and the joiner may lack changes below the new
                // watermark.
                return Err(Refusal::Busy("the members have just garbage-collected deleted settings".into()));
            }
            let mut edits = bench.admitting(&views.roster, &judged, &asks, &seen);
            if let Some(replaced) = judged.replaces {
                edits.extend(Access::handing_over(replica, replaced, asks.joiner));
            }
            Ok((judged, edits))
        };
        let written = self.replica.transact(actor, false, decide).await;
        let (judged, _) = written.map_err(|why| match why {
            Untransacted::Decided(refusal) => Stop::Refused(refusal),
            Untransacted::Failed(failure) => Stop::Failed(AdmissionError::Own(failure)),
        })?;
        if let Some(replaced) = judged.replaces {
            info!(name = %judged.name, old = %replaced.short(), "replaced");
        }
        Ok(judged)
    }
}
