//! Which VMs the rules of a replaced node reach.

use peerage_backups::lineage::FormerMember;
use peerage_inventory::affinity::{AffinityKind, AffinityRule};
use peerage_inventory::vm_index;
use peerage_types::id::NodeId;

use super::{ALICE, Side, admin_grant, partition_side};
use crate::succession::{replacement_edits, restore_edits, takeover_edits};
use crate::{Access, Grant, Grantee};

const OWN_VM: &str = "00000000-0000-4000-8000-000000000001";
const FOREIGN_VM: &str = "00000000-0000-4000-8000-000000000002";
const UNLISTED_VM: &str = "00000000-0000-4000-8000-000000000003";

fn list_vm(side: &mut Side, node: NodeId, uuid: &str) {
    let edits = vm_index::listing_edits(&side.replica, node, &[uuid.to_owned()].into(), |_| true);
    for (path, edit) in edits {
        side.write_edit(path, edit);
    }
}

#[test]
fn successor_is_linked_only_to_vms_that_the_old_node_had() {
    let mut side = partition_side(1);
    let old = side.add_member(1, "pve-1");
    let other = side.add_member(2, "pve-2");
    let new = side.add_member(3, "pve-3");
    list_vm(&mut side, old, OWN_VM);
    list_vm(&mut side, other, FOREIGN_VM);
    side.add_user(ALICE, "alice");
    for uuid in [OWN_VM, FOREIGN_VM, UNLISTED_VM] {
        let place = side.resource_path(&format!("/nodes/{old}/guests/libvirt/{uuid}"));
        side.add_grant(&Grant { place, ..admin_grant(Grantee::User(ALICE)) });
    }

    add_vacancy(&mut side, old, "pve-1");
    let access = Access::of(&side.replica);
    for edits in [
        replacement_edits(&side.replica, &access, old, new),
        takeover_edits(&side.replica, &access, new, "pve-1").unwrap(),
    ] {
        let linked: Vec<&str> =
            edits.iter().filter_map(|(path, _)| path.as_str().strip_prefix("@vm/")).collect();
        assert_eq!(linked, [OWN_VM]);
    }
}

#[test]
fn affinity_rule_is_restored_and_follows_the_successor_of_its_node() {
    let mut backup = partition_side(1);
    let old = backup.add_member(1, "pve-1");
    let guests = "tag:db".to_owned();
    let rule = AffinityRule { kind: AffinityKind::Nodes, guests, nodes: vec![old], required: true };
    let (path, edit) = AffinityRule::edit("db", Some(&rule));
    backup.write_edit(path, edit);

    let mut side = partition_side(2);
    let new = side.add_member(2, "pve-1");
    for (path, edit) in restore_edits(&backup.replica) {
        side.write_edit(path, edit);
    }
    for (path, edit) in replacement_edits(&side.replica, &Access::of(&side.replica), old, new) {
        side.write_edit(path, edit);
    }
    assert_eq!(AffinityRule::all(&side.replica)["db"], AffinityRule { nodes: vec![new], ..rule });
}

fn add_vacancy(side: &mut Side, node: NodeId, name: &str) {
    let member = FormerMember { name: name.to_owned(), is_vacant: true, ..FormerMember::default() };
    let (path, edit) = member.edit(&node);
    side.write_edit(path, edit);
}

#[test]
fn namesake_takes_over_the_settings_and_the_rules_once() {
    let mut side = partition_side(1);
    let old = side.add_member(1, "pve-1");
    let new = side.add_member(2, "pve-2");
    side.add_user(ALICE, "alice");
    let place = side.resource_path(&format!("/nodes/{old}"));
    side.add_grant(&Grant { place, forbid: true, ..admin_grant(Grantee::User(ALICE)) });
    let storage = "storage/local".parse().unwrap();
    let (storage, edit) =
        peerage_settings::system_record::set(storage, "nodes", &[old.to_string()]);
    side.write_edit(storage.clone(), edit);
    add_vacancy(&mut side, old, "lost");

    let access = Access::of(&side.replica);
    assert!(takeover_edits(&side.replica, &access, new, "other").is_none());
    for (path, edit) in takeover_edits(&side.replica, &access, new, "LOST").unwrap() {
        side.write_edit(path, edit);
    }

    let nodes = side.replica.document(&storage).unwrap().value("nodes").unwrap();
    assert_eq!(nodes[0], new.to_string());
    let access = Access::of(&side.replica);
    assert_eq!(access.grants().next().unwrap().place.node(), Some(new));
    assert!(takeover_edits(&side.replica, &access, NodeId([9; 32]), "lost").is_none());
}
