//! Peer authorization and message dispatch in a simulated process.

use peerage_cluster::roster::{self, Member, MembershipState};
use peerage_crdt::SignedChange;
use peerage_types::id::NodeId;
use peerage_types::time::Now;

use super::session::PartHeader;
use super::{DeferredAction, Effect, Process};
use crate::sim::injected_bugs::InjectedBug;
use crate::sim::network::Body;

impl Process {
    /// Handles a message from the network. The sender is already authenticated, as it would be by
    /// QUIC.
    pub fn receive_message(
        &mut self,
        from: NodeId,
        admissions: Vec<SignedChange>,
        body: Body,
        now: Now,
    ) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.authenticate_sender(from, admissions, body, now, &mut effects);
        self.drive_pipeline(now, &mut effects);
        effects
    }

    /// Checks the sender's membership, then handles its message. If the sender is unknown, the
    /// admission records that it attached are merged first, one at a time and only if a trusted
    /// node wrote them.
    pub(super) fn authenticate_sender(
        &mut self,
        from: NodeId,
        admissions: Vec<SignedChange>,
        body: Body,
        now: Now,
        effects: &mut Vec<Effect>,
    ) {
        if self.knows_it_was_removed() {
            return;
        }
        let mut admissions = admissions.into_iter();
        if self.roster.member(&from).is_none()
            && let Some(change) = admissions.find(|change| self.trusts(change.dot.writer.node))
        {
            let change = verify_change(&change);
            self.proofs.insert(change.dot);
            self.pipeline.merge_proof([change], false, now);
            let admissions = admissions.collect();
            return self.pipeline.reply_after_commit(DeferredAction::Authenticate {
                from,
                vouched: admissions,
                body,
            });
        }
        self.dispatch_message(from, body, now, effects);
    }

    fn dispatch_message(&mut self, from: NodeId, body: Body, now: Now, effects: &mut Vec<Effect>) {
        let standing = self.roster.member(&from).map(|m| &m.standing);
        match standing {
            Some(MembershipState::Removed(_))
                if self.bug != Some(InjectedBug::AdmitsRemovedNodes) =>
            {
                // Do not answer a removal notice with another one. Two nodes that removed each
                // other would otherwise exchange notices forever.
                if !matches!(body, Body::Refusal(_)) {
                    self.send_removal_notice(from);
                }
                return;
            }
            Some(MembershipState::Left(_)) => return,
            None if !self.trusts(from) => return,
            _ => {}
        }
        effects.push(Effect::Admit(from));
        match body {
            Body::Push(change, floor) => {
                if self.replica().gc_watermark().descends_from(floor) {
                    self.merge_changes([change], now);
                }
            }
            Body::Refusal(change) => self.merge_changes([change], now),
            Body::GcRequest(question) => self.handle_gc_request(from, question),
            Body::GcResponse(cut, answer) => {
                self.handle_gc_response(from, cut, answer, now, effects)
            }
            Body::Part { session, from_run, to_run, index, part } => {
                let header = PartHeader { from, session, from_run, to_run, index };
                self.handle_part(header, part, now, effects);
            }
        }
    }

    /// Returns whether `node` is trusted. Current members always are. Until this node has joined,
    /// unknown nodes are trusted too, because it has no roster yet and chose the node that it
    /// connected to.
    fn trusts(&self, node: NodeId) -> bool {
        self.roster.member(&node).map_or(!self.joined, Member::is_current)
    }

    /// Sends a removed node the change that removed it, once that is stored here.
    fn send_removal_notice(&mut self, to: NodeId) {
        let document = self.replica().document(&roster::member_path(&to));
        let removal = document.and_then(|d| d.fields().find(|(f, _, _)| f.as_str() == "removed"));
        if let Some((_, _, change)) = removal {
            let body = Body::Refusal(change.clone());
            self.pipeline.reply_after_commit(DeferredAction::Send { to, body });
        }
    }

    pub(super) fn merge_changes(
        &mut self,
        changes: impl IntoIterator<Item = SignedChange>,
        now: Now,
    ) {
        let changes = changes.into_iter().map(|change| verify_change(&change));
        // A change that arrives before its dependencies is buffered until they do.
        self.pipeline.merge(changes, false, now);
    }
}

/// Verifies a received change. Simulated hosts never forge, so a failure is a bug.
fn verify_change(change: &SignedChange) -> SignedChange {
    SignedChange::verify(change.bytes()).expect("what a host sends is signed by its writer")
}
