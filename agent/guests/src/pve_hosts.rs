//! Records which Proxmox VE guests this node has hosted, so that their tags and permissions follow
//! them when they migrate, and do not pass to a new guest with the same VMID.

use std::sync::Arc;
use std::time::Duration;

use peerage_access_proto::{AuditStamp, Subject, reused_vmid_edits};
use peerage_crdt::{Actor, Path};
use peerage_inventory::{Engine, Health, Inventory};
use peerage_monitor_proto::tasks::{TaskRecord, TaskStatus};
use peerage_node::membership::Membership;
use peerage_node::node::Node;
use peerage_node::replica::{TransactionError, Views};
use tokio::sync::watch;
use tokio::time::sleep;

use super::local::LocalGuests;

/// Delay before a failed write is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Keeps this node's records up to date. Writes only when a guest is new to this node, or has changed.
pub(super) async fn record_hosted_guests(
    mut local_guests: watch::Receiver<LocalGuests>,
    node: &Node,
    membership: &Membership,
) {
    let mut views = membership.replica.views();
    let mut recorded = None;
    loop {
        let inventory = local_guests.borrow_and_update().inventory.clone();
        let access = views.borrow_and_update().access.clone();
        let is_recorded = recorded.as_ref().is_some_and(|(guests, rules)| {
            Arc::ptr_eq(guests, &inventory) && Arc::ptr_eq(rules, &access)
        });
        // While the engine fails, the inventory has guests that may be gone.
        let is_current = inventory
            .sources
            .iter()
            .any(|status| status.source.engine == Engine::Pve && status.health == Health::Ok);
        if !is_recorded && is_current {
            if !write_records(inventory.clone(), node, membership).await {
                sleep(RETRY_DELAY).await;
                continue;
            }
            recorded = Some((inventory, access));
        }
        let changed = tokio::select! {
            changed = local_guests.changed() => changed,
            changed = views.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

/// Returns whether the records are up to date.
async fn write_records(inventory: Arc<Inventory>, node: &Node, membership: &Membership) -> bool {
    let stamp = AuditStamp { by: membership.me, actor: Actor::agent(), at_ms: node.now().wall_ms };
    let wants_receipt = false;
    let write =
        membership.replica.transact(Actor::agent(), wants_receipt, move |replica, views| {
            let hosted = views.access.pve_hosts().edit(&stamp.by, &inventory.guests);
            let mut edits = reused_vmid_edits(replica, &views.access, &inventory.guests, &stamp);
            let revoked =
                Vec::from_iter(edits.iter().filter_map(|(path, _)| describe_grant(views, path)));
            edits.extend(hosted);
            // `Err(())` skips the write, and comes back as `TransactionError::Decided`.
            if edits.is_empty() { Err(()) } else { Ok((revoked, edits)) }
        });
    match write.await {
        Ok((revoked, _)) => {
            for grant in revoked {
                let task = TaskRecord::new("grant.remove", &grant, "access".to_owned());
                let reason = "a new Proxmox VE guest has the VMID of the earlier one";
                node.tasks().record(task, TaskStatus::Ok, reason);
            }
            true
        }
        Err(TransactionError::Decided(())) => true,
        Err(TransactionError::Failed(_)) => false,
    }
}

fn describe_grant(Views { access, roster, .. }: &Views, path: &Path) -> Option<String> {
    let Some(Subject::Grant(id)) = Subject::at(path) else { return None };
    let grant = access.grant_named(&id.to_string())?;
    let to = access.name_of_grantee(&grant.to, |node| roster.name_of(node));
    let place = access.format_resource_path(&grant.place, roster);
    Some(format!("{to} {} {}", access.name_of_role(&grant.role), place))
}
