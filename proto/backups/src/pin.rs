//! The *pin* of a storage: the digest of its location, which a job and the cluster's schedule store.
//!
//! Backups go only to a storage that matches the pin, so a user who may edit storages cannot redirect
//! them. A write by someone who may manage the backups moves the pin along, in the same commit.
//!
//! A trial ends without a write. So while one is pending, a pin has two digests, separated by a space.

use peerage_crdt::{Edit, Path, Replica};

use crate::jobs::BackupJob;
use crate::location::{PinForm, StoredFields, accepts, digest, stored_fields};
use crate::schedule::BackupSchedule;

/// The backups that the author of a write may redirect.
pub trait PinAuthority {
    /// Returns whether the author may manage the jobs that use this storage.
    fn manages_jobs(&self, storage: &str) -> bool;

    /// Returns whether the author may manage the schedule of the cluster's backups.
    fn manages_schedule(&self) -> bool;
}

/// The authority of the agent, which only updates the form of valid pins.
pub struct NoAuthority;

impl PinAuthority for NoAuthority {
    fn manages_jobs(&self, _: &str) -> bool {
        false
    }

    fn manages_schedule(&self) -> bool {
        false
    }
}

/// Returns the edits that keep valid pins valid when `edits` are written, and that give them `form`.
pub fn repin_edits(
    replica: &Replica,
    edits: &[(Path, Edit)],
    form: PinForm,
    authority: &impl PinAuthority,
) -> Vec<(Path, Edit)> {
    let mut repins = Vec::new();
    for (id, job) in BackupJob::all(replica) {
        let mut repinned = job.clone();
        for (storage, pin) in repinned.pins_mut() {
            let change = StorageChange::new(replica, storage, edits);
            change.repin(pin, form, authority.manages_jobs(storage));
        }
        if repinned != job {
            repins.push(repinned.edit(&id));
        }
    }

    if let Some(schedule) = BackupSchedule::of(replica) {
        let mut repinned = schedule.clone();
        let change = StorageChange::new(replica, &schedule.storage, edits);
        change.repin(&mut repinned.location, form, authority.manages_schedule());
        if repinned != schedule {
            repins.push(repinned.edit());
        }
    }

    // A commit edits each document once.
    repins.retain(|(path, _)| edits.iter().all(|(edited, _)| edited != path));
    repins
}

/// Gives a valid pin the form in which it is saved.
pub fn convert(pin: &mut String, storage: &str, replica: &Replica, form: PinForm) {
    let may_redirect = false;
    StorageChange::new(replica, storage, &[]).repin(pin, form, may_redirect);
}

/// The fields of a storage before and after a write. They are empty if it does not exist.
struct StorageChange {
    /// The fields that are in force.
    current: (StoredFields, StoredFields),
    /// The fields once all trials have ended.
    permanent: (StoredFields, StoredFields),
}

impl StorageChange {
    fn new(replica: &Replica, storage: &str, edits: &[(Path, Edit)]) -> Self {
        let path = Path::setting(&format!("storage/{storage}")).ok();
        let document = path.as_ref().and_then(|path| replica.document(path));
        let current = document.map(stored_fields).unwrap_or_default();
        let permanent = document.and_then(|document| document.after_trials());
        let edit = edits.iter().find(|(edited, _)| Some(edited) == path.as_ref());
        Self::of_fields(current, permanent, edit.map(|(_, edit)| edit))
    }

    fn of_fields(
        current: StoredFields,
        permanent: Option<StoredFields>,
        edit: Option<&Edit>,
    ) -> Self {
        let permanent = permanent.unwrap_or_else(|| current.clone());
        let current_after = apply(&current, edit);
        let permanent_after = apply(&permanent, edit.filter(|edit| edit.until_ms.is_none()));
        Self { current: (current, current_after), permanent: (permanent, permanent_after) }
    }

    /// Only a state that was accepted passes its acceptance on. Otherwise an administrator's comment
    /// would accept another user's redirection.
    fn repin(&self, pin: &mut String, form: PinForm, may_redirect: bool) {
        let mut digests = Vec::new();
        for (before, after) in [&self.permanent, &self.current] {
            let is_same_location =
                digest(before, PinForm::Current) == digest(after, PinForm::Current);
            let follows = if before.is_empty() {
                may_redirect
            } else {
                accepts(pin, before) && (may_redirect || is_same_location)
            };
            if !after.is_empty() && (follows || accepts(pin, after)) {
                digests.push(digest(after, form));
            }
        }
        digests.dedup();
        if form == PinForm::Legacy {
            digests.truncate(1);
        }
        if !digests.is_empty() {
            *pin = digests.join(" ");
        }
    }
}

fn apply(fields: &StoredFields, edit: Option<&Edit>) -> StoredFields {
    let mut fields = fields.clone();
    if let Some(edit) = edit {
        fields.retain(|field, _| !edit.remove && !edit.unset.contains(field));
        fields.extend(edit.set.clone());
    }
    fields
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;
    use serde_json::json;
    use sha2::{Digest, Sha256};

    use super::*;

    const ADMINISTRATOR: bool = true;
    const EDITOR: bool = false;

    fn fields(text: &str) -> StoredFields {
        let pairs = text.split_whitespace().map(|pair| pair.split_once('=').unwrap());
        pairs.map(|(name, value)| (name.parse().unwrap(), json!(value))).collect()
    }

    fn set(text: &str) -> Edit {
        Edit { set: fields(text), ..Edit::default() }
    }

    /// Returns the pin of `pinned` in the form of 0.4, after an edit of `before`.
    fn repin(pinned: &str, before: &str, edit: &Edit, form: PinForm, may_redirect: bool) -> String {
        let mut pin = digest(&fields(pinned), PinForm::Legacy);
        let change = StorageChange::of_fields(fields(before), None, Some(edit));
        change.repin(&mut pin, form, may_redirect);
        pin
    }

    #[test]
    fn pin_follows_only_the_writes_that_may_move_it() {
        let pinned = "path=a nodes=1";
        for (before, edit, author, is_valid) in [
            (pinned, "nodes=1,2", EDITOR, true),
            (pinned, "path=b", EDITOR, false),
            (pinned, "path=b", ADMINISTRATOR, true),
            ("path=b nodes=1", "comment=c", ADMINISTRATOR, false),
            ("path=b nodes=1", "path=a", EDITOR, true),
            ("", "path=b", ADMINISTRATOR, true),
            ("", "path=b", EDITOR, false),
        ] {
            for form in [PinForm::Current, PinForm::Legacy] {
                let pin = repin(pinned, before, &set(edit), form, author);
                let after = apply(&fields(before), Some(&set(edit)));
                assert_eq!(pin == digest(&after, form), is_valid, "{before} and {edit}");
                assert_eq!(accepts(&pin, &after), is_valid, "{before} and {edit}");
            }
        }
    }

    #[test]
    fn pin_is_valid_during_and_after_an_administrators_trial() {
        let trial = Edit { until_ms: Some(1), ..set("path=b") };
        let mut pin = repin("path=a", "path=a", &trial, PinForm::Current, ADMINISTRATOR);
        assert!(accepts(&pin, &fields("path=a")) && accepts(&pin, &fields("path=b")));

        let expired = StorageChange::of_fields(fields("path=a"), None, None);
        expired.repin(&mut pin, PinForm::Current, EDITOR);
        assert_eq!(pin, digest(&fields("path=a"), PinForm::Current));
    }

    #[test]
    fn legacy_digest_is_that_of_version_0_4() {
        let expected = HEXLOWER.encode(&Sha256::digest(r#"["nodes","1"]["path","a"]"#));
        assert_eq!(digest(&fields("path=a nodes=1 comment=c"), PinForm::Legacy), expected);
    }
}
