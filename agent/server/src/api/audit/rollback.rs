//! Point-in-time rollback of the settings, and verification of the signatures in their history.

use std::collections::{BTreeMap, BTreeSet};

use peerage_access_proto::{Caller, approval};
use peerage_api::settings::rollback::{
    RevertSettings, RollbackOutcome, Verified, VerifyHistory, WrongChange,
};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_base::task::spawn_blocking;
use peerage_cluster::roster::{Roster, unadmitted_signers};
use peerage_crdt::{
    DOCUMENT_BYTES_MAX, Document, Edit, FIELDS_MAX, Field, Path, Replica, SignatureCache,
    SignedChange, TrialMode, take_one_commit,
};
use peerage_host::clock::rfc3339;
use peerage_node::replica::Edits;
use peerage_types::id::NodeId;

use super::parse_path_filter;
use crate::api::agent::run_to_completion;
use crate::api::failure::{read_replica, refused_error, require_membership};
use crate::api::redaction::RevertReport;
use crate::api::writes::commit::{commit_until_unchanged, local_only_wait_outcome};
use crate::api::writes::write_options::WriteOptions;
use crate::api::writes::{secrets, validation};
use crate::api::{Agent, Serve, VisibilityFilter};

/// Maximum number of invalid changes listed in a verification report.
const INVALID_CHANGES_MAX: usize = 100;

impl Serve<RevertSettings> for Agent {
    async fn serve(&self, caller: &Caller, request: RevertSettings) -> ApiResult<RollbackOutcome> {
        let agent = self.clone();
        let caller = caller.clone();
        run_to_completion(async move { roll_back_settings(&agent, &caller, request).await }).await
    }
}

async fn roll_back_settings(
    agent: &Agent,
    caller: &Caller,
    request: RevertSettings,
) -> ApiResult<RollbackOutcome> {
    let RevertSettings { at, path, dry_run, wait, timeout } = request;
    let membership = require_membership(&agent.node)?;
    let now_ms = agent.now_ms();
    let target =
        RollbackTarget { at_ms: at.ms(now_ms), now_ms, below: parse_path_filter(path.as_ref())? };
    let visibility = agent.visibility_filter(caller);

    let preview = {
        let target = target.clone();
        let visibility = visibility.clone();
        read_replica(&membership, move |replica| target.preview(replica, &visibility))
    };
    let RevertReport { documents, lost } = preview.await??;

    let wait_here = local_only_wait_outcome(&membership.roster(), wait);
    let mut outcome = RollbackOutcome { documents, lost, commits: 0, dry_run, wait: wait_here };
    if dry_run {
        return Ok(outcome);
    }
    let decide = move |replica: &Replica, _: &_, visibility: &VisibilityFilter| {
        target.prepare_commit(replica, visibility)
    };
    (outcome.commits, outcome.wait) =
        commit_until_unchanged(&agent.node, &visibility, wait, timeout, decide).await?;
    Ok(outcome)
}

/// The target time and the scope of a rollback.
#[derive(Clone)]
struct RollbackTarget {
    at_ms: u64,
    now_ms: u64,
    below: Option<Path>,
}

impl RollbackTarget {
    /// Reports what the rollback would change, and fails if the caller may not do all of it.
    fn preview(&self, replica: &Replica, visibility: &VisibilityFilter) -> ApiResult<RevertReport> {
        self.check_target_time(replica)?;
        let mut report = RevertReport::default();
        let mut edits = Edits::new();
        for (path, document) in self.documents_in_scope(replica) {
            let (edit, unknown) = self.restore_edit(document);
            if edit.is_none() && unknown.is_empty() {
                continue;
            }
            visibility.authorize_indirect_write(path)?;
            let is_removal = edit.as_ref().is_some_and(|edit| edit.remove);
            let removed = document.fields().map(|(field, ..)| field).filter(|_| is_removal);
            let set = edit.iter().flat_map(|edit| edit.set.keys());
            let unset = removed.chain(edit.iter().flat_map(|edit| &edit.unset));
            report.add_document(path, set, unset, unknown.into_iter(), visibility);
            edits.extend(edit.map(|edit| (path.clone(), edit)));
        }
        secrets::check_revert_of_secrets(replica, edits, WriteOptions::for_revert(visibility))?;
        Ok(report)
    }

    /// Rejects a time before the oldest change, since the rollback would remove every setting.
    fn check_target_time(&self, replica: &Replica) -> Result<(), ApiError> {
        let created_ms = replica.changes().map(|change| change.at.wall_ms()).min().unwrap_or(0);
        if self.at_ms >= created_ms {
            return Ok(());
        }
        let message = format!("this cluster was created at {}", rfc3339(created_ms));
        Err(refused_error(message).hint("choose a later time"))
    }

    fn documents_in_scope<'r>(
        &'r self,
        replica: &'r Replica,
    ) -> impl Iterator<Item = (&'r Path, &'r Document)> {
        let prefix = self.below.as_ref().map_or("", Path::as_str);
        replica
            .stored_documents(prefix)
            .filter(|(path, _)| self.below.as_ref().is_none_or(|below| path.is_at_or_below(below)))
    }

    /// Returns two things: the edit that restores a document to the target time (`None` if nothing
    /// changes), and the fields whose value at that time is no longer known.
    fn restore_edit<'d>(&self, document: &'d Document) -> (Option<Edit>, BTreeSet<&'d Field>) {
        let (old_fields, unknown) = document.at_time(self.at_ms, self.now_ms, TrialMode::Over);
        if old_fields.is_empty() && unknown.is_empty() {
            let removal = Edit { remove: true, ..Edit::default() };
            return (document.exists().then_some(removal), unknown);
        }
        let size: usize =
            old_fields.iter().map(|(f, v)| f.as_str().len() + v.to_string().len()).sum();
        if old_fields.len() > FIELDS_MAX || size > DOCUMENT_BYTES_MAX {
            // The old document exceeds the size limit of a write, which can happen when edits from
            // both sides of a partition were merged. Report its fields as not restorable.
            return (None, old_fields.keys().filter_map(|field| document.field(field)).collect());
        }

        // A field whose old value is unknown keeps its current one.
        let current: BTreeMap<_, _> =
            document.fields().map(|(field, value, _)| (field, value)).collect();
        let mut edit = Edit::default();
        for &field in current.keys() {
            if !old_fields.contains_key(field) && !unknown.contains(field) {
                edit.unset.insert(field.clone());
            }
        }
        for (field, value) in old_fields {
            if !unknown.contains(&field) && current.get(&field) != Some(&&value) {
                edit.set.insert(field, value);
            }
        }
        let has_changes = !edit.set.is_empty() || !edit.unset.is_empty();
        (has_changes.then_some(edit), unknown)
    }

    fn prepare_commit(&self, replica: &Replica, visibility: &VisibilityFilter) -> ApiResult<Edits> {
        let edits = self.next_commit_edits(replica);
        edits.iter().try_for_each(|(path, _)| visibility.authorize_indirect_write(path))?;
        let options = WriteOptions::for_revert(visibility);
        match self.below {
            // Only a subtree is rolled back. Documents outside it can refer to the reverted ones,
            // so validate references.
            Some(_) => validation::prepare_edits(replica, edits, options),
            None => secrets::encrypt_secrets(replica, edits, options),
        }
    }

    /// Returns as many edits as fit in the next commit.
    fn next_commit_edits(&self, replica: &Replica) -> Edits {
        let all_edits = self.documents_in_scope(replica).filter_map(|(path, document)| {
            let (edit, _unknown) = self.restore_edit(document);
            Some((path.clone(), edit?))
        });
        let other_edit_count = 0;
        let mut edits = take_one_commit(all_edits, other_edit_count);
        approval::truncate_to_fit_commit(&mut edits, other_edit_count);
        edits
    }
}

impl Serve<VerifyHistory> for Agent {
    async fn serve(&self, caller: &Caller, _: VerifyHistory) -> ApiResult<Verified> {
        let membership = require_membership(&self.node)?;
        let roster = membership.roster();
        let history = read_replica(&membership, |replica| {
            (replica.changes().cloned().collect(), unadmitted_signers(replica))
        });
        let (changes, unadmitted) = history.await?;
        // Verifying this many signatures is slow, so keep it off the async runtime.
        let verified = spawn_blocking(move || verify_changes(changes, &roster, &unadmitted)).await;
        let mut verified =
            verified.map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))?;
        let visibility = self.visibility_filter(caller);
        for wrong in &mut verified.wrong {
            wrong.path = visibility.redact_path(&wrong.path).to_owned();
        }
        Ok(verified)
    }
}

fn verify_changes(
    mut changes: Vec<SignedChange>,
    roster: &Roster,
    unadmitted: &BTreeSet<NodeId>,
) -> Verified {
    changes.sort_by_key(|change| change.stamp());
    let mut checked = SignatureCache::default();
    let mut verified = Verified { changes: changes.len(), ..Verified::default() };
    let mut nodes = BTreeSet::new();
    for change in changes {
        let writer = change.dot.writer.node;
        nodes.insert(writer);
        let signed = SignedChange::verify_next(&change.encoded(), &mut checked);
        let why = match signed {
            Err(error) => error.to_string(),
            Ok(_) if roster.member(&writer).is_none() || unadmitted.contains(&writer) => {
                "it is signed by a key that does not belong to any member".to_owned()
            }
            Ok(_) => continue,
        };
        if verified.wrong.len() < INVALID_CHANGES_MAX {
            verified.wrong.push(WrongChange {
                path: change.path.to_string(),
                stamp: change.stamp().to_string(),
                writer: roster.name_of(&writer),
                why,
            });
        }
    }
    verified.nodes = nodes.len();
    verified
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use peerage_crdt::{Actor, Limits};
    use peerage_types::id::DataCenterId;
    use peerage_types::identity::Keypair;
    use peerage_types::time::Now;
    use serde_json::json;

    use super::*;

    #[test]
    fn verification_reports_tampered_change() {
        let mut replica =
            Replica::new(DataCenterId([7; 16]), Keypair::from_seed([1; 32]), Limits::default());
        let actor = Actor { who: "root".into(), via: "socket".into() };
        let now = Now { mono: std::time::Duration::ZERO, wall_ms: 1_000 };
        let set = [("x".parse().unwrap(), json!("harmless"))].into();
        let edit = Edit { set, ..Edit::default() };
        let (written, _) = replica.write(&"a".parse().unwrap(), edit, actor, 1, now).unwrap();
        let bytes = written.change.unwrap().bytes();
        let at = bytes.windows(8).position(|part| part == b"harmless").unwrap();
        let altered = [&bytes[..at], b"harmful!", &bytes[at + 8..]].concat();
        let wrong = |bytes: Arc<[u8]>| {
            verify_changes(
                vec![SignedChange::decode_trusted(bytes).unwrap()],
                &Roster::default(),
                &BTreeSet::new(),
            )
            .wrong
        };
        assert!(wrong(altered.into())[0].why.contains("signature"));
        assert!(wrong(bytes)[0].why.contains("does not belong to any member"));
    }
}
