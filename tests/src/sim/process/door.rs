//! Peer authorization and message dispatch in a simulated process.

use peerage_proto::id::NodeId;
use peerage_proto::replica::SignedChange;
use peerage_proto::roster::{self, Member, Standing};
use peerage_proto::time::Now;

use super::session::Place;
use super::{Effect, Process, Then};
use crate::sim::flaw::Flaw;
use crate::sim::network::Body;

impl Process {
    /// Handles a message from the network. The sender is already authenticated, as it would be by
    /// QUIC.
    pub fn receive(
        &mut self,
        from: NodeId,
        vouched: Vec<SignedChange>,
        body: Body,
        now: Now,
    ) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.meet(from, vouched, body, now, &mut effects);
        self.step(now, &mut effects);
        effects
    }

    /// Merges the admissions that an unknown sender presents, one at a time and only if a member
    /// wrote them. Then handles its message.
    pub(super) fn meet(
        &mut self,
        from: NodeId,
        vouched: Vec<SignedChange>,
        body: Body,
        now: Now,
        effects: &mut Vec<Effect>,
    ) {
        if self.is_parked() {
            return;
        }
        let mut vouched = vouched.into_iter();
        if self.roster.member(&from).is_none()
            && let Some(change) = vouched.find(|change| self.trusts(change.dot.writer.node))
        {
            let change = verified(&change);
            self.shown.insert(change.dot);
            self.desk.merge_proof([change], false, now);
            let vouched = vouched.collect();
            return self.desk.answer_after_commit(Then::Meet { from, vouched, body });
        }
        self.hear(from, body, now, effects);
    }

    fn hear(&mut self, from: NodeId, body: Body, now: Now, effects: &mut Vec<Effect>) {
        let standing = self.roster.member(&from).map(|m| &m.standing);
        match standing {
            Some(Standing::Removed(_)) if self.flaw != Some(Flaw::AdmitsTheRemoved) => {
                // Two nodes that removed each other must not refuse each other's refusals for ever.
                if !matches!(body, Body::Refusal(_)) {
                    self.refuse(from);
                }
                return;
            }
            Some(Standing::Left(_)) => return,
            None if !self.trusts(from) => return,
            _ => {}
        }
        effects.push(Effect::LetIn(from));
        match body {
            Body::Push(change, floor) => {
                if self.replica().floor().rests_on(floor) {
                    self.merge([change], now);
                }
            }
            Body::Refusal(change) => self.merge([change], now),
            Body::Ask(question) => self.answer(from, question),
            Body::Answer(cut, answer) => self.hear_answer(from, cut, answer, now, effects),
            Body::Part { session, from_run, to_run, index, part } => {
                let place = Place { from, session, from_run, to_run, index };
                self.take_part(place, part, now, effects);
            }
        }
    }

    /// Returns whether `node` is trusted, as all current members are. Before joining, unknown nodes
    /// are trusted too, since this node knows no members and dialled the seed itself.
    fn trusts(&self, node: NodeId) -> bool {
        self.roster.member(&node).map_or(!self.joined, Member::is_current)
    }

    /// Sends a removed node the change that removed it, once that is stored here.
    fn refuse(&mut self, to: NodeId) {
        let document = self.replica().document(&roster::member_path(&to));
        let removal = document.and_then(|d| d.fields().find(|(f, _, _)| f.as_str() == "removed"));
        if let Some((_, _, change)) = removal {
            let body = Body::Refusal(change.clone());
            self.desk.answer_after_commit(Then::Send { to, body });
        }
    }

    pub(super) fn merge(&mut self, changes: impl IntoIterator<Item = SignedChange>, now: Now) {
        let changes = changes.into_iter().map(|change| verified(&change));
        // A change that arrives before its dependencies is buffered until they do.
        self.desk.merge(changes, false, now);
    }
}

/// Verifies a received change. Simulated hosts never forge, so a failure is a bug.
fn verified(sent: &SignedChange) -> SignedChange {
    SignedChange::verify(sent.bytes()).expect("what a host sends is signed by its writer")
}
