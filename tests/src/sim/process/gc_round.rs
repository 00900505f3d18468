//! GC rounds of a simulated process: agreeing with all members on what can be garbage-collected.

use std::collections::BTreeSet;

use peerage_proto::id::NodeId;
use peerage_proto::replica::sync::{GcRequest, GcResponse};
use peerage_proto::replica::{GcAck, GcCertificate, GcProposal, GcRejection, Membership, Writer};
use peerage_proto::time::Now;

use super::{DeferredAction, Effect, Process};
use crate::sim::injected_bugs::InjectedBug;
use crate::sim::network::Body;

/// A GC proposal that is waiting for the other members' responses.
#[derive(Debug)]
pub(super) struct PendingGcRound {
    cut: GcProposal,
    /// The members that have not agreed yet.
    awaited: BTreeSet<NodeId>,
    /// The members that have agreed, with their signatures.
    consents: Vec<(NodeId, GcAck)>,
    /// Writers that a member has reported as still active, and that this round must therefore not
    /// close.
    writing: BTreeSet<Writer>,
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

    fn start_gc_round(&mut self, writing: BTreeSet<Writer>, now: Now, effects: &mut Vec<Effect>) {
        self.gc_round = None;
        let members = self.membership();
        let (replica, before) = (self.replica(), self.replica().durable_vector());
        let Some(cut) = replica.propose_gc(&members, before, &writing, true, now) else { return };
        let Ok(own) = self.pipeline.ack_gc(&cut) else { return };
        let me = self.replica().node_id();
        let open: BTreeSet<NodeId> = members.current.iter().copied().filter(|n| *n != me).collect();
        for member in &open {
            let question = GcRequest::Agree(cut.clone());
            self.send(*member, Body::GcRequest(question), effects);
        }
        self.gc_round =
            Some(PendingGcRound { cut, awaited: open, consents: vec![(me, own)], writing });
        self.try_complete_gc_round();
    }

    pub(super) fn handle_gc_request(&mut self, from: NodeId, question: GcRequest) {
        let (cut, answer) = match question {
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
            body: Body::GcResponse(cut.id(), answer),
        });
    }

    pub(super) fn handle_gc_response(
        &mut self,
        from: NodeId,
        cut: u64,
        answer: GcResponse,
        now: Now,
        effects: &mut Vec<Effect>,
    ) {
        let Some(round) = self.gc_round.as_mut().filter(|round| round.cut.id() == cut) else {
            return;
        };
        match answer {
            GcResponse::Yes => {}
            GcResponse::Agreed(consent) => {
                round.awaited.remove(&from);
                round.consents.push((from, consent));
                if self.bug == Some(InjectedBug::CollectsWithoutAllAcks) {
                    round.awaited.clear();
                }
                self.try_complete_gc_round();
            }
            GcResponse::No(GcRejection::Writes(writer)) if round.writing.insert(writer) => {
                let writing = std::mem::take(&mut round.writing);
                self.start_gc_round(writing, now, effects);
            }
            GcResponse::No(_) => self.gc_round = None,
        }
    }

    /// Applies the GC certificate once all members have agreed.
    fn try_complete_gc_round(&mut self) {
        let complete = self.gc_round.take_if(|round| round.awaited.is_empty());
        if let Some(PendingGcRound { cut, consents, .. }) = complete {
            let agreed = GcCertificate { cut, consents };
            if self.pipeline.apply_gc(&agreed) {
                self.pipeline.reply_after_commit(DeferredAction::Agreed(agreed));
            }
        }
    }

    pub(super) fn broadcast_certificate(&self, agreed: &GcCertificate, effects: &mut Vec<Effect>) {
        for peer in self.peers() {
            self.send(peer, Body::GcRequest(GcRequest::Add(agreed.clone())), effects);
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
