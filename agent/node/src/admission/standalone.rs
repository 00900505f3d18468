//! A standalone node's response to a joiner.

use std::sync::Arc;

use peerage_cluster::admission::refusal::Refusal;
use peerage_cluster::invitation::Invitation;
use quinn::Connection;

use super::exchange::{AdmissionError, read_join_request, send_refusal, with_preauth_timeout};
use super::last_membership::LastMembership;

/// Rejects a joining node because this node is not in a cluster. If this node was formerly in the
/// requested cluster, the refusal explains how that membership ended.
pub async fn refuse_as_standalone(
    connection: &Connection,
    last_membership: Option<Arc<LastMembership>>,
) -> Result<(), AdmissionError> {
    let (mut send, mut recv) = with_preauth_timeout(connection.accept_bi()).await??;
    let invitation = match read_join_request(connection, &mut recv).await? {
        Ok((request, _)) => {
            let signature = request.terms_signature.try_into().unwrap_or([0; 64]);
            Invitation::verify(&request.terms, &signature).ok()
        }
        Err(refusal) => return send_refusal(&mut send, refusal).await,
    };
    let terms = invitation.as_ref().map(Invitation::terms);
    let wanted = terms.map_or_else(|| "another".into(), |terms| terms.datacenter_name.clone());
    let last_membership = last_membership.filter(|last_membership| {
        terms.is_some_and(|terms| terms.datacenter == last_membership.datacenter)
    });
    let ended = last_membership.map(|last_membership| last_membership.how.clone());
    send_refusal(&mut send, Refusal::WrongDataCenter { wanted, found: None, ended }).await
}
