//! Queries other members for an invitation's use count, so that concurrent joins cannot exceed its
//! limit.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_cluster::admission::exchange::{InviteUsageRequest, InviteUsageResponse, LISTED_MAX};
use peerage_cluster::admission::refusal::Refusal;
use peerage_cluster::admission::verdict::check_uses_left;
use peerage_cluster::invitation::Terms;
use peerage_cluster::roster::Roster;
use peerage_cluster::wire::StreamKind;
use peerage_mesh::{read_frame, write_response};
use peerage_types::id::NodeId;
use quinn::{RecvStream, SendStream};
use tokio::time::timeout;

use super::admit::Admitter;
use super::exchange::{AdmissionError, with_frame_timeout};
use super::pending::PendingAdmissions;
use super::transport::AdmissionTransport;

/// Timeout for a member's response to a use-count query.
const USES_TIMEOUT: Duration = Duration::from_secs(1);

impl<S: AdmissionTransport> Admitter<S> {
    /// Checks with the live members that the invitation has uses left.
    pub(super) async fn check_uses(&self, terms: &Terms, joiner: NodeId) -> Result<(), Refusal> {
        if !terms.needs_usage_query(self.me) {
            return Ok(());
        }
        let question = InviteUsageRequest { invite: terms.invite, joiner };
        let mut asked = self.surroundings.alive();
        if terms.strict && terms.issuer != self.me {
            asked.insert(terms.issuer);
        }
        let mut asking = tokio::task::JoinSet::new();
        for member in asked {
            let transport = self.surroundings.clone();
            asking.spawn(async move {
                let answer = timeout(USES_TIMEOUT, transport.ask_uses(member, question)).await;
                (member, answer.ok().flatten())
            });
        }
        let own = uses_response(&self.roster(), &self.pending, question);
        let mut answers = vec![(self.me, Some(own))];
        while let Some(Ok(answer)) = asking.join_next().await {
            answers.push(answer);
        }
        let silent = |(member, answer): &(NodeId, Option<InviteUsageResponse>)| {
            *member == terms.issuer && answer.is_none()
        };
        if terms.strict && answers.iter().any(silent) {
            return Err(Refusal::IssuerSilent { issuer: terms.issuer_name.clone() });
        }
        let answers: Vec<_> = answers.into_iter().filter_map(|(_, answer)| answer).collect();
        if answers.iter().any(|answer| answer.revoked) {
            return Err(Refusal::Revoked);
        }
        let admitted = answers.iter().flat_map(|answer| &answer.admitted).copied();
        let mut used: BTreeSet<_> = admitted.filter(|id| *id != joiner).collect();
        check_uses_left(terms, used.len())?;
        // When nodes join concurrently, pending joins with a lower node id count as uses, so every
        // member picks the same winner. The winner's join can still fail, so the loser gets a
        // retryable refusal instead of "used up".
        used.extend(answers.iter().flat_map(|a| &a.pending).filter(|id| **id < joiner));
        check_uses_left(terms, used.len()).map_err(|_| {
            Refusal::Busy("other nodes are joining with the same Join Information right now".into())
        })
    }
}

/// Builds the response to a use-count query, and records the pending admission.
fn uses_response(
    roster: &Roster,
    pending: &PendingAdmissions,
    question: InviteUsageRequest,
) -> InviteUsageResponse {
    let admitted = roster.admitted_with(&question.invite).take(LISTED_MAX).collect();
    let revoked = roster.invite(&question.invite).is_some_and(|record| record.revoked);
    let pending = pending.record(question.invite, question.joiner);
    InviteUsageResponse { admitted, pending, revoked }
}

/// Serves a use-count query on a stream.
///
/// # Errors
/// [`AdmissionError`].
pub async fn serve_uses_query(
    roster: &Roster,
    pending: &PendingAdmissions,
    send: &mut SendStream,
    recv: &mut RecvStream,
) -> Result<(), AdmissionError> {
    let bound = StreamKind::InviteUses.frame_bytes_max();
    let frame = with_frame_timeout(read_frame(recv, bound)).await??;
    let frame = frame.ok_or(AdmissionError::Joiner("asked nothing"))?;
    let question = InviteUsageRequest::decode(&frame)
        .map_err(|_| AdmissionError::Joiner("asked what does not read"))?;
    let answer = uses_response(roster, pending, question).encode();
    Ok(with_frame_timeout(write_response(send, StreamKind::InviteUses, &answer)).await??)
}
