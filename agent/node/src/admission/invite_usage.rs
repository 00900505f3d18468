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
    pub(super) async fn check_invite_has_uses_left(
        &self,
        terms: &Terms,
        joiner: NodeId,
    ) -> Result<(), Refusal> {
        if !terms.needs_usage_query(self.me) {
            return Ok(());
        }
        let request = InviteUsageRequest { invite: terms.invite, joiner };
        let mut members_to_query = self.transport.alive();
        if terms.strict && terms.issuer != self.me {
            members_to_query.insert(terms.issuer);
        }
        let mut queries = tokio::task::JoinSet::new();
        for member in members_to_query {
            let transport = self.transport.clone();
            queries.spawn(async move {
                let response = timeout(USES_TIMEOUT, transport.ask_uses(member, request)).await;
                (member, response.ok().flatten())
            });
        }
        let own_response = record_and_build_usage_response(&self.roster(), &self.pending, request);
        let mut responses = vec![(self.me, Some(own_response))];
        while let Some(Ok(response)) = queries.join_next().await {
            responses.push(response);
        }

        let is_issuer_silent = responses
            .iter()
            .any(|(member, response)| *member == terms.issuer && response.is_none());
        if terms.strict && is_issuer_silent {
            return Err(Refusal::IssuerSilent { issuer: terms.issuer_name.clone() });
        }
        let responses: Vec<_> =
            responses.into_iter().filter_map(|(_, response)| response).collect();
        if responses.iter().any(|response| response.revoked) {
            return Err(Refusal::Revoked);
        }
        let admitted = responses.iter().flat_map(|response| &response.admitted).copied();
        let mut used: BTreeSet<_> = admitted.filter(|id| *id != joiner).collect();
        check_uses_left(terms, used.len())?;
        // When nodes join concurrently, pending joins with a lower node id count as uses, so every
        // member picks the same winner. The winner's join can still fail, so the loser gets a
        // retryable refusal instead of "used up".
        used.extend(
            responses.iter().flat_map(|response| &response.pending).filter(|id| **id < joiner),
        );
        check_uses_left(terms, used.len()).map_err(|_| {
            Refusal::Busy("other nodes are joining with the same Join Information right now".into())
        })
    }
}

/// Builds the response to a use-count query, and records the pending admission.
fn record_and_build_usage_response(
    roster: &Roster,
    pending: &PendingAdmissions,
    request: InviteUsageRequest,
) -> InviteUsageResponse {
    let admitted = roster.admitted_with(&request.invite).take(LISTED_MAX).collect();
    let revoked = roster.invite(&request.invite).is_some_and(|record| record.revoked);
    let pending = pending.record_pending_join(request.invite, request.joiner);
    InviteUsageResponse { admitted, pending, revoked }
}

/// Serves a use-count query on a stream.
pub async fn serve_invite_usage_query(
    roster: &Roster,
    pending: &PendingAdmissions,
    send: &mut SendStream,
    recv: &mut RecvStream,
) -> Result<(), AdmissionError> {
    let bound = StreamKind::InviteUses.frame_bytes_max();
    let frame = with_frame_timeout(read_frame(recv, bound)).await??;
    let frame = frame.ok_or(AdmissionError::Joiner("sent no request"))?;
    let request = InviteUsageRequest::decode(&frame)
        .map_err(|_| AdmissionError::Joiner("sent a malformed request"))?;
    let response = record_and_build_usage_response(roster, pending, request).encode();
    Ok(with_frame_timeout(write_response(send, StreamKind::InviteUses, &response)).await??)
}
