//! What is tied to the UUID of a VM: its permissions, tags and history. They apply on each node that
//! it has migrated between, and end when it is removed.
//!
//! Only a worker's report of a removal ends them. A domain that merely vanishes from the list keeps
//! them, and a domain with the same UUID on another node does not get them. Deny rules stay, since
//! they still hide the VM's tasks.

use std::collections::BTreeSet;

use peerage_api::{ApiError, ErrorCode};
use peerage_crdt::{Actor, Replica};
use peerage_guest::vm::VmId;
use peerage_model::access::{AuditStamp, Grant, Subject};
use peerage_model::guests::{Engine, GuestKey};
use peerage_model::vm_backups::BackupRecord;
use peerage_node::membership::Membership;
use peerage_node::replica::{TransactionError, Views, WriteFailure};
use peerage_types::id::NodeId;

use super::Vms;

/// The replica cannot be written.
#[derive(Debug, thiserror::Error)]
#[error("the permissions and tags of a removed VM cannot be deleted yet: {0}")]
pub(super) struct IdentityError(WriteFailure);

pub(super) fn guest_key(id: &VmId) -> GuestKey {
    GuestKey { engine: Engine::Libvirt, key: id.to_string() }
}

impl Vms {
    /// Makes the permissions and the tags of a VM apply on both nodes of a migration.
    pub(super) async fn record_hosts(
        &self,
        membership: &Membership,
        vm: &VmId,
        peer: NodeId,
    ) -> Result<(), ApiError> {
        let vm = vm.clone();
        let me = membership.me;
        let decide = move |_: &Replica, views: &Views| {
            views
                .access
                .pve_hosts()
                .vms()
                .edit(vm.as_str(), me, peer)
                .map(|edit| ((), vec![edit]))
                .ok_or(())
        };
        match membership.replica.transact(Actor::agent(), false, decide).await {
            Ok(_) | Err(TransactionError::Decided(())) => Ok(()),
            Err(TransactionError::Failed(why)) => Err(ApiError::new(
                ErrorCode::Failed,
                format!("the VM's permissions cannot be extended to the target: {why}"),
            )),
        }
    }

    /// Writes nothing if it has been done before.
    pub(super) async fn end_identities(
        &self,
        mut removed: Vec<GuestKey>,
    ) -> Result<(), IdentityError> {
        for guest in &removed {
            self.0.guests.remove_history(guest);
            self.0.resources.remove_guest_history(guest);
        }
        let Some(membership) = self.0.node.membership() else { return Ok(()) };
        let me = membership.me;
        let at_ms = self.0.node.now().wall_ms;
        // After a conflict, an operator removes one of two copies.
        let access = membership.replica.views().borrow().access.clone();
        for guest in removed.clone() {
            let mut others = access.pve_hosts().hosts_of(&me, guest.engine, &guest.key);
            others.retain(|it| *it != me);
            others.iter().for_each(|it| self.0.guests.refresh(*it));
            if !others.is_empty() {
                let all = self.0.guests.fetch_guests(&others).await;
                let is_listed = others.iter().any(|host| {
                    all.get(host).is_some_and(|it| it.inventory.guest(&guest).is_some())
                });
                removed.retain(|it| !is_listed || *it != guest);
            }
        }
        let stamp = AuditStamp { by: me, actor: Actor::agent(), at_ms };
        let decide = move |replica: &Replica, Views { access, marks, .. }: &Views| {
            let hosts = access.pve_hosts();
            let places = removed.iter().flat_map(|it| {
                hosts.hosts_of(&me, it.engine, &it.key).into_iter().map(move |host| (host, it))
            });
            let paths = BTreeSet::from_iter(
                places
                    .clone()
                    .map(|(host, it)| format!("/nodes/{host}/guests/{}/{}", it.engine, it.key)),
            );
            let grants =
                access.grants().filter(|it| !it.forbid && paths.contains(it.place.as_str()));
            let grants = grants
                .filter_map(|it| Some((Subject::Grant(it.id?).path(), Grant::revoke_edit(&stamp))));
            let tags = places.filter_map(|(host, guest)| {
                let tags = marks.tags_of_guest(&host, guest.engine, &guest.key);
                marks.tag_edit(&host, Some(guest), (&[], tags)).ok()?
            });
            let drained = marks.stopped(&me).iter().filter(|it| removed.contains(&it.guest));
            let mut edits = Vec::from_iter(grants.chain(tags));
            let clear = |record: &mut BackupRecord| *record = BackupRecord::default();
            edits.extend(
                removed.iter().filter_map(|it| BackupRecord::update(replica, &it.key, clear)),
            );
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
