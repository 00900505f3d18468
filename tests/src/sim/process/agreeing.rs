//! GC rounds of a simulated process: agreeing with all members on what can be garbage-collected.

use std::collections::BTreeSet;

use peerage_proto::id::NodeId;
use peerage_proto::replica::sync::{CutAnswer, CutQuestion};
use peerage_proto::replica::{Agreed, Consent, Cut, Membership, Objection, Writer};
use peerage_proto::time::Now;

use super::{Effect, Process, Then};
use crate::sim::flaw::Flaw;
use crate::sim::network::Body;

/// A GC proposal that is waiting for the other members' responses.
#[derive(Debug)]
pub(super) struct Asking {
    cut: Cut,
    /// The members that have not agreed yet.
    open: BTreeSet<NodeId>,
    /// The members that have agreed, with their signatures.
    consents: Vec<(NodeId, Consent)>,
    /// Writers that members reported as still active.
    writing: BTreeSet<Writer>,
}

impl Process {
    /// Proposes to collect everything possible, replacing any earlier proposal.
    pub fn propose(&mut self, now: Now) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.ask(BTreeSet::new(), now, &mut effects);
        self.step(now, &mut effects);
        effects
    }

    fn ask(&mut self, writing: BTreeSet<Writer>, now: Now, effects: &mut Vec<Effect>) {
        self.asking = None;
        let members = self.membership();
        let (replica, before) = (self.replica(), self.replica().durable_vector());
        let Some(cut) = replica.proposal(&members, before, &writing, true, now) else { return };
        let Ok(own) = self.desk.agree(&cut) else { return };
        let me = self.replica().node_id();
        let open: BTreeSet<NodeId> = members.current.iter().copied().filter(|n| *n != me).collect();
        for member in &open {
            let question = CutQuestion::Agree(cut.clone());
            self.send(*member, Body::Ask(question), effects);
        }
        self.asking = Some(Asking { cut, open, consents: vec![(me, own)], writing });
        self.complete();
    }

    pub(super) fn answer(&mut self, from: NodeId, question: CutQuestion) {
        let (cut, answer) = match question {
            CutQuestion::Agree(cut) => {
                let is_same = cut.members == self.membership().mark();
                let agreed = if is_same { self.desk.agree(&cut) } else { Err(Objection::Members) };
                (cut, agreed.map_or_else(CutAnswer::No, CutAnswer::Agreed))
            }
            CutQuestion::Add(agreed) => {
                self.desk.add(&agreed);
                return;
            }
            // Simulated nodes never lie about their GC watermark.
            CutQuestion::Stand(_) => return,
        };
        self.desk
            .answer_after_commit(Then::Send { to: from, body: Body::Answer(cut.id(), answer) });
    }

    pub(super) fn hear_answer(
        &mut self,
        from: NodeId,
        cut: u64,
        answer: CutAnswer,
        now: Now,
        effects: &mut Vec<Effect>,
    ) {
        let Some(asking) = self.asking.as_mut().filter(|asking| asking.cut.id() == cut) else {
            return;
        };
        match answer {
            CutAnswer::Yes => {}
            CutAnswer::Agreed(consent) => {
                asking.open.remove(&from);
                asking.consents.push((from, consent));
                if self.flaw == Some(Flaw::ForgetsWithoutAll) {
                    asking.open.clear();
                }
                self.complete();
            }
            CutAnswer::No(Objection::Writes(writer)) if asking.writing.insert(writer) => {
                let writing = std::mem::take(&mut asking.writing);
                self.ask(writing, now, effects);
            }
            CutAnswer::No(_) => self.asking = None,
        }
    }

    /// Applies the GC certificate once all members have agreed.
    fn complete(&mut self) {
        let complete = self.asking.take_if(|asking| asking.open.is_empty());
        if let Some(Asking { cut, consents, .. }) = complete {
            let agreed = Agreed { cut, consents };
            if self.desk.add(&agreed) {
                self.desk.answer_after_commit(Then::Agreed(agreed));
            }
        }
    }

    pub(super) fn tell_all(&self, agreed: &Agreed, effects: &mut Vec<Effect>) {
        for peer in self.peers() {
            self.send(peer, Body::Ask(CutQuestion::Add(agreed.clone())), effects);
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
