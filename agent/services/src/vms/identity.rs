//! Ends what is tied to the UUID of a removed VM: its permissions, tags and history.
//!
//! Only a worker's report of a removal does that. A domain that merely vanishes from the list keeps
//! them, and a domain with the same UUID on another node does not get them. Deny rules stay, since
//! they still hide the VM's tasks.

use std::collections::BTreeSet;

use peerage_crdt::{Actor, Replica};
use peerage_guest::vm::VmId;
use peerage_model::access::{AuditStamp, Grant, Subject};
use peerage_model::guests::{Engine, GuestKey};
use peerage_node::replica::{TransactionError, Views, WriteFailure};

use super::Vms;

/// The replica cannot be written.
#[derive(Debug, thiserror::Error)]
#[error("the permissions and tags of a removed VM cannot be deleted yet: {0}")]
pub(super) struct IdentityError(WriteFailure);

pub(super) fn guest_key(id: &VmId) -> GuestKey {
    GuestKey { engine: Engine::Libvirt, key: id.to_string() }
}

impl Vms {
    /// Writes nothing if it has been done before.
    pub(super) async fn end_identities(&self, removed: Vec<GuestKey>) -> Result<(), IdentityError> {
        for guest in &removed {
            self.0.guests.remove_history(guest);
            self.0.resources.remove_guest_history(guest);
        }
        let Some(membership) = self.0.node.membership() else { return Ok(()) };
        let (me, at_ms) = (membership.me, self.0.node.now().wall_ms);
        let stamp = AuditStamp { by: me, actor: Actor::agent(), at_ms };
        let decide = move |_: &Replica, Views { access, marks, .. }: &Views| {
            let path = |it: &GuestKey| format!("/nodes/{me}/guests/{}/{}", it.engine, it.key);
            let paths = BTreeSet::from_iter(removed.iter().map(path));
            let grants =
                access.grants().filter(|it| !it.forbid && paths.contains(it.place.as_str()));
            let grants = grants
                .filter_map(|it| Some((Subject::Grant(it.id?).path(), Grant::revoke_edit(&stamp))));
            let tags = removed.iter().filter_map(|guest| {
                let tags = marks.tags_of_guest(&me, guest.engine, &guest.key);
                marks.tag_edit(&me, Some(guest), (&[], tags)).ok()?
            });
            let drained = marks.stopped(&me).iter().filter(|it| removed.contains(&it.guest));
            let mut edits = Vec::from_iter(grants.chain(tags));
            // A transaction edits each document once.
            edits.extend(drained.map(|it| it.end(&me)).reduce(|(path, mut all), (_, edit)| {
                all.unset.extend(edit.unset);
                (path, all)
            }));
            if edits.is_empty() { Err(()) } else { Ok(((), edits)) }
        };
        match membership.replica.transact(Actor::agent(), false, decide).await {
            Ok(_) | Err(TransactionError::Decided(())) => Ok(()),
            Err(TransactionError::Failed(error)) => Err(IdentityError(error)),
        }
    }
}
