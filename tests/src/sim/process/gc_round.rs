//! GC rounds of a simulated process: agreeing with all members on what can be garbage-collected.

use std::collections::BTreeSet;

use peerage_crdt::sync::{GcRequest, GcResponse};
use peerage_crdt::{GcAck, GcCertificate, GcProposal, GcRejection, Membership, Writer};
use peerage_types::id::NodeId;
use peerage_types::time::Now;

use super::{DeferredAction, Effect, Process};
use crate::sim::injected_bugs::InjectedBug;
use crate::sim::network::Body;

/// A GC proposal that is waiting for the other members' responses.
#[derive(Debug)]
pub(super) struct PendingGcRound {
    proposal: GcProposal,
    /// The members that have not agreed yet.
    pending_members: BTreeSet<NodeId>,
    /// The members that have agreed, with their signatures.
    acks: Vec<(NodeId, GcAck)>,
    /// Writers that a member has reported as still active, and that this round must therefore not
    /// close.
    active_writers: BTreeSet<Writer>,
}

impl Process {
    /// Starts a GC round that proposes to garbage-collect as much as possible. It replaces any
    /// round that is still pending.
    pub fn propose_gc(&mut self, now: Now) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.start_gc_round(BTreeSet::new(), now, &mut effects);
        self.drive_pipeline(now, &mut effects);
        effects
    }

    fn start_gc_round(
        &mut self,
        active_writers: BTreeSet<Writer>,
        now: Now,
        effects: &mut Vec<Effect>,
    ) {
        self.gc_round = None;
        let members = self.membership();
        let (replica, before) = (self.replica(), self.replica().durable_vector());
        let Some(cut) = replica.propose_gc(&members, before, &active_writers, true, now) else {
            return;
        };
        let Ok(own) = self.pipeline.ack_gc(&cut) else { return };
        let me = self.replica().node_id();
        let open: BTreeSet<NodeId> = members.current.iter().copied().filter(|n| *n != me).collect();
        for member in &open {
            let request = GcRequest::Agree(cut.clone());
            self.send_message(*member, Body::GcRequest(request), effects);
        }
        self.gc_round = Some(PendingGcRound {
            proposal: cut,
            pending_members: open,
            acks: vec![(me, own)],
            active_writers,
        });
        self.try_complete_gc_round();
    }

    pub(super) fn handle_gc_request(&mut self, from: NodeId, request: GcRequest) {
        let (cut, response) = match request {
            GcRequest::Agree(cut) => {
                let is_same = cut.members == self.membership().fingerprint();
                let agreed =
                    if is_same { self.pipeline.ack_gc(&cut) } else { Err(GcRejection::Members) };
                (cut, agreed.map_or_else(GcResponse::No, GcResponse::Agreed))
            }
            GcRequest::Add(agreed) => {
                self.pipeline.apply_gc(&agreed);
                return;
            }
            // Ignore requests to confirm a GC watermark. They guard against lying peers, which the
            // simulation does not have.
            GcRequest::Stand(_) => return,
        };
        self.pipeline.reply_after_commit(DeferredAction::Send {
            to: from,
            body: Body::GcResponse(cut.id(), response),
        });
    }

    pub(super) fn handle_gc_response(
        &mut self,
        from: NodeId,
        round_id: u64,
        response: GcResponse,
        now: Now,
        effects: &mut Vec<Effect>,
    ) {
        let Some(round) = self.gc_round.as_mut().filter(|round| round.proposal.id() == round_id)
        else {
            return;
        };
        match response {
            GcResponse::Yes => {}
            GcResponse::Agreed(consent) => {
                round.pending_members.remove(&from);
                round.acks.push((from, consent));
                if self.bug == Some(InjectedBug::CollectsWithoutAllAcks) {
                    round.pending_members.clear();
                }
                self.try_complete_gc_round();
            }
            GcResponse::No(GcRejection::Writes(writer)) if round.active_writers.insert(writer) => {
                let active_writers = std::mem::take(&mut round.active_writers);
                self.start_gc_round(active_writers, now, effects);
            }
            GcResponse::No(_) => self.gc_round = None,
        }
    }

    /// Applies the GC certificate once all members have agreed.
    fn try_complete_gc_round(&mut self) {
        let complete = self.gc_round.take_if(|round| round.pending_members.is_empty());
        if let Some(PendingGcRound { proposal: cut, acks: consents, .. }) = complete {
            let agreed = GcCertificate { cut, consents };
            if self.pipeline.apply_gc(&agreed) {
                self.pipeline.reply_after_commit(DeferredAction::BroadcastCertificate(agreed));
            }
        }
    }

    pub(super) fn broadcast_certificate(
        &self,
        certificate: &GcCertificate,
        effects: &mut Vec<Effect>,
    ) {
        for peer in self.peers() {
            self.send_message(peer, Body::GcRequest(GcRequest::Add(certificate.clone())), effects);
        }
    }

    fn membership(&self) -> Membership {
        let ids = |current: bool| {
            let members = self.roster.all().filter(move |member| member.is_current() == current);
            members.map(|member| member.id).collect()
        };
        Membership { current: ids(true), ended: ids(false), ..Membership::default() }
    }
}
