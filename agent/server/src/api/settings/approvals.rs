//! Handlers that list and approve pending secret destinations. A secret is not sent to a
//! destination until that is approved (`peerage_access_proto::approval`).

use peerage_access_proto::approval::Pending;
use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::settings::WriteOutcome;
use peerage_api::settings::approvals::{ApproveDestination, ListPendingApprovals, PendingApproval};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_certs_proto::{CERTS, Entry, Slot};
use peerage_cluster::roster::Roster;
use peerage_crdt::{Replica, WriteError};
use peerage_node::replica::WriteFailure;
use tokio::sync::oneshot;

use super::{fields_to_api, no_document_error};
use crate::api::failure::{parse_path, read_replica, write_error_to_api};
use crate::api::writes::commit::commit_and_wait;
use crate::api::{Agent, List, Serve, VisibilityFilter};

impl Serve<ListPendingApprovals> for Agent {
    async fn serve(
        &self,
        _: &Caller,
        request: ListPendingApprovals,
    ) -> ApiResult<List<PendingApproval>> {
        let Some(membership) = self.node.membership() else {
            return Ok(List::from_vec(Vec::new()));
        };
        let roster = membership.roster();
        let pending = read_replica(&membership, move |replica| {
            let pending = Pending::all(replica, &request.prefix).into_iter();
            pending.map(|pending| pending_to_api(pending, replica, &roster)).collect()
        });
        Ok(List::from_vec(pending.await?))
    }
}

fn pending_to_api(pending: Pending, replica: &Replica, roster: &Roster) -> PendingApproval {
    // Deduplicate the names: a certificate can have one imported key per node, all with
    // the same name.
    let mut secrets = Vec::from_iter(pending.secrets.iter().map(ToString::to_string));
    secrets.sort();
    secrets.dedup();
    PendingApproval {
        path: pending.path.to_string(),
        secrets,
        destination: fields_to_api(&pending.path, &pending.destination, roster),
        etag: replica.document(&pending.path).map(|document| document.tag()).unwrap_or_default(),
    }
}

impl Serve<ApproveDestination> for Agent {
    async fn serve(&self, caller: &Caller, request: ApproveDestination) -> ApiResult<WriteOutcome> {
        let ApproveDestination { path: named, if_match, wait, timeout } = request;
        let path = parse_path(&named)?;
        let now_ms = self.now_ms();
        let name = path.to_string();
        // `decide` returns only edits, so the document's stamp and ETag leave it through a channel.
        let (sender, receiver) = oneshot::channel();
        let visibility = self.visibility_filter(caller);
        let decide = move |replica: &Replica, _: &_, visibility: &VisibilityFilter| {
            let document = replica.document(&path).filter(|document| document.exists());
            let document = document.ok_or_else(|| no_document_error(&named))?;
            let found = document.tag();
            if let Some(expected) = if_match.filter(|expected| *expected != found) {
                let changed = WriteError::Changed { path, expected, found };
                return Err(write_error_to_api(WriteFailure::Rule(changed)));
            }
            // This fails only if the request was cancelled.
            let _ = sender.send((document.stamp().map(|stamp| stamp.to_string()), found));

            let Some(pending) = Pending::of(replica, &path) else { return Ok(Vec::new()) };
            for secret in &pending.secrets {
                let requirement =
                    Privilege::SecretsAudit.on(Resource::Setting(secret.source(&path)));
                visibility.authorize(requirement)?;
                if secret.is_subtree() && !visibility.can_read_secrets_below(secret.source(&path)) {
                    let message = format!("you may not read all of {secret}");
                    return Err(ApiError::new(ErrorCode::Forbidden, message));
                }
            }

            // For a certificate, also request an immediate retry. A deployment that failed for lack
            // of approval would otherwise wait for its backoff.
            let retry = path.as_str().strip_prefix(CERTS).map(|name| {
                Slot { name: name.to_owned(), node: None }.edit([Entry::Retry(now_ms)])
            });
            Ok(pending.approval_edit(now_ms).into_iter().chain(retry).collect())
        };
        let committed = commit_and_wait(&self.node, &visibility, wait, timeout, decide).await?;

        let (stamp, etag) = receiver.await.unwrap_or_default();
        let changed = committed.has_changes;
        let wait = committed.wait;
        Ok(WriteOutcome { path: name, stamp: stamp.unwrap_or_default(), etag, changed, wait })
    }
}
