//! Validates a join request against the current roster and builds the edits that admit the joiner.

use std::net::SocketAddr;

use peerage_cluster::admission::refusal::Refusal;
use peerage_cluster::admission::verdict::{
    Binding, JoinRequest, JoinValidator, ValidatedJoin, validate_join,
};
use peerage_cluster::invitation::Invitation;
use peerage_cluster::roster::{Roster, invite_path, member_path};
use peerage_cluster::wire::{WIRE_VERSION, WIRE_VERSION_OLDEST};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::skew::ClockOff;

use crate::replica::Edits;

/// A join request with its connection details.
#[derive(Clone)]
pub(super) struct JoinAttempt {
    pub(super) request: JoinRequest,
    pub(super) joiner: NodeId,
    pub(super) binding: Binding,
    /// The source address of the joiner's packets.
    pub(super) remote: SocketAddr,
}

/// The inputs for validating a join request, other than the roster.
pub(super) struct AdmissionContext {
    pub(super) me: NodeId,
    pub(super) datacenter: DataCenterId,
    pub(super) wall_ms: u64,
    pub(super) clock_off: Option<ClockOff>,
}

impl AdmissionContext {
    /// Decides whether to admit the joiner, and under which name.
    pub(super) fn validate_attempt(
        &self,
        roster: &Roster,
        attempt: &JoinAttempt,
    ) -> Result<ValidatedJoin, Refusal> {
        let validator = JoinValidator {
            me: self.me,
            name: &roster.name_of(&self.me),
            datacenter: self.datacenter,
            roster,
            wire_version: WIRE_VERSION,
            wire_version_oldest: WIRE_VERSION_OLDEST,
            wall_ms: self.wall_ms,
            clock_off: self.clock_off,
        };
        validate_join(&validator, &attempt.request, attempt.joiner, &attempt.binding)
    }

    /// Returns the edits of an admission: the invitation if it is not recorded yet, the removal of
    /// a replaced member, and the admission itself.
    pub(super) fn admission_edits(
        &self,
        roster: &Roster,
        validated: &ValidatedJoin,
        attempt: &JoinAttempt,
        observed_addresses: &[SocketAddr],
    ) -> Edits {
        let JoinAttempt { request, joiner, .. } = attempt;
        // A node that is already a member gets a new admission record, because it could have left
        // without this node knowing and the later record wins. It keeps its original invitation, so
        // that no use of the new one is consumed.
        let member = roster.member(joiner).filter(|member| member.is_current());
        let invite = match member {
            Some(member) => member.invite,
            None => Some(validated.terms.invite),
        };
        let at_ms = self.wall_ms;
        let edit = roster.admission(joiner, &validated.name, &request.addresses, invite, at_ms);
        let edit = roster.with_observed_addresses(joiner, observed_addresses, edit);
        let mut edits = Edits::new();
        if let Some(invitation) = unrecorded_invitation(roster, request) {
            let path = invite_path(&invitation.terms().invite);
            edits.push((path, Roster::invite_edit(&invitation)));
        }
        let edit = match &validated.replaces {
            Some(replaced) => {
                // The removal must come directly before the admission, or the joining node would
                // not get the replaced member's name.
                edits.push((member_path(replaced), roster.removal(self.me, at_ms)));
                Roster::in_place_of(replaced, edit)
            }
            None => edit,
        };
        edits.push((member_path(joiner), edit));
        edits
    }
}

/// Returns the request's invitation if the roster has no record of it, so that it can be recorded.
/// That happens if the issuing node disappeared before replicating it. All members need the record
/// to enforce the use limit.
fn unrecorded_invitation(roster: &Roster, request: &JoinRequest) -> Option<Invitation> {
    let signature = request.terms_signature.as_slice().try_into().ok()?;
    let invitation = Invitation::verify(&request.terms, signature).ok()?;
    let record = roster.invite(&invitation.terms().invite);
    let is_recorded = record.is_some_and(|record| record.terms.is_some());
    if is_recorded { None } else { Some(invitation) }
}
