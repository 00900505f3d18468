//! Tests of what a compromised member can write to member records.

use std::time::Duration;

use peerage_crdt::{Actor, AuditScope, Edit, FIELDS_MAX, Replica, SignedChange};
use peerage_types::time::Now;
use serde_json::json;

use super::fields::edit_setting_fields;
use super::tests::{
    merge_change, node_id, replica, replica_with_members, write_as_node, write_edit,
};
use super::{MembershipState, Roster, admission_chain, member_path, unadmitted_signers};

const NOW: Now = Now { mono: Duration::ZERO, wall_ms: 9000 };

/// A member must not be able to block its removal by filling its record up to the document limit.
#[test]
fn member_with_full_record_can_be_removed() {
    let mut honest = replica_with_members(2);
    let record = member_path(&node_id(2));
    for part in 0..8 {
        let junk = (0..FIELDS_MAX / 8).map(|n| (format!("j{part}x{n}").parse().unwrap(), json!(0)));
        let edit = Edit { set: junk.collect(), ..Edit::default() };
        let (written, _) = replica(2).write(&record, edit, Actor::agent(), part, NOW).unwrap();
        merge_change(&mut honest, written.change.unwrap());
    }
    write_edit(&mut honest, &record, Roster::default().removal(node_id(1), 100), 100);
    assert!(!Roster::of(&honest).is_current(&node_id(2)));
}

/// Overwriting an admission must neither hide a member from `remove` nor cost another member its
/// claim to its name.
#[test]
fn admission_cannot_be_overwritten() {
    let mut honest = replica_with_members(3);
    let claims =
        |replica: &Replica| Vec::from_iter(Roster::of(replica).all().map(|m| (m.id, m.claim)));
    let before = claims(&honest);
    for n in 1..=3 {
        write_as_node(
            &mut honest,
            2,
            &member_path(&node_id(n)),
            edit_setting_fields([("admitted", json!(n))]),
            100 + u64::from(n),
        );
    }
    assert_eq!(claims(&honest), before);
}

/// Each member numbers its removal votes, and only the first few numbers remove a node without a
/// second vote. A member must not be able to reuse number 1 by replacing its first vote with a
/// backdated one of another number.
#[test]
fn removal_vote_number_cannot_be_reused() {
    let mut honest = replica_with_members(4);
    for (target, number, wall_ms) in [(3, 1, 200), (3, 9, 100), (4, 1, 300)] {
        let removal = edit_setting_fields([("removed", json!({ "number": number }))]);
        let now = Now { wall_ms, ..NOW };
        let written =
            replica(2).write(&member_path(&node_id(target)), removal, Actor::agent(), wall_ms, now);
        merge_change(&mut honest, written.unwrap().0.change.unwrap());
    }
    let roster = Roster::of(&honest);
    assert!(roster.member(&node_id(4)).unwrap().can_refute());
    assert_eq!(
        roster.member(&node_id(3)).unwrap().removed_alone_by(),
        Some(node_id(2)),
        "it counts as one vote"
    );
}

/// A member signs a setting with the sequence number of an earlier admission or removal. That
/// equivocation must not undo either.
#[test]
fn equivocation_does_not_undo_admission_or_removal() {
    let admission =
        Roster::default().admission(&node_id(4), &"pve-4".parse().unwrap(), &[], None, 50);
    for (n, original_edit) in [(4, admission), (3, Roster::default().removal(node_id(2), 50))] {
        let mut witness = replica_with_members(3);
        let first = write_edit(&mut replica(2), &member_path(&node_id(n)), original_edit, 50);
        merge_change(&mut witness, first.clone());
        let before = membership_states(&witness);

        let conflicting = conflicting_change(&first);
        let proof = witness.merge(conflicting.clone(), false, NOW).testimony;
        assert_ne!(membership_states(&witness), before, "the conflicting change replaced it");
        let written =
            proof.into_iter().map(|(path, edit)| write_edit(&mut witness, &path, edit, 60));
        let written: Vec<SignedChange> = written.collect();

        // This replica receives the proof and the conflicting change, but not the original change.
        let mut late = replica_with_members(3);
        for change in written.iter().chain([&conflicting]) {
            merge_change(&mut late, SignedChange::verify(change.bytes()).unwrap());
        }
        for node in [&witness, &late] {
            assert_eq!(membership_states(node), before);
            assert_eq!(node.equivocators().get(&node_id(2)), Some(&1));
            assert!(
                AuditScope::of(node, node_id(2), 8000, 9000)
                    .changes(node)
                    .any(|entry| entry.hash() == first.hash())
            );
            assert!(!admission_chain(node, &node_id(n), 4).is_empty());
        }
        assert_eq!(witness.content_fingerprint(), late.content_fingerprint());
        assert!(late.merge(first, false, NOW).testimony.is_empty(), "it is said once");
        // The equivocation proof must be rejected when written to another member's record.
        for change in written {
            let set = change.set.clone().into_iter().collect();
            let edit = Edit { set, ..Edit::default() };
            assert!(late.write(&member_path(&node_id(1)), edit, Actor::agent(), 7, NOW).is_err());
        }
    }
}

/// Returns a change by node 2 that has the same sequence number as `first` and wins over it on all
/// nodes.
fn conflicting_change(first: &SignedChange) -> SignedChange {
    let path = "x".parse().unwrap();
    let mut others = (0..)
        .map(|n| write_edit(&mut replica(2), &path, edit_setting_fields([("n", json!(n))]), 50));
    others.find(|conflicting| conflicting.hash() < first.hash()).unwrap()
}

fn membership_states(replica: &Replica) -> Vec<(String, MembershipState)> {
    Roster::of(replica).all().map(|member| (member.name.clone(), member.standing.clone())).collect()
}

/// Changes signed with keys that a member invented must be reverted along with its own.
#[test]
fn changes_by_unadmitted_keys_are_reverted() {
    let mut honest = replica_with_members(2);
    let path = "x".parse().unwrap();
    // The member admits node 3. Keys 20 and 21 admit each other.
    for (by, n) in [(2, 3), (20, 21), (21, 20)] {
        let admission =
            Roster::default().admission(&node_id(n), &"guest".parse().unwrap(), &[], None, 50);
        write_as_node(&mut honest, by, &member_path(&node_id(n)), admission, 50);
    }
    write_as_node(
        &mut honest,
        3,
        &"y".parse().unwrap(),
        edit_setting_fields([("n", json!(1))]),
        60,
    );
    write_as_node(&mut honest, 21, &path, edit_setting_fields([("n", json!(1))]), 60);

    assert_eq!(unadmitted_signers(&honest), [node_id(20), node_id(21)].into());
    let audit =
        AuditScope::of(&honest, node_id(2), 8000, 9000).with_signers(unadmitted_signers(&honest));
    assert_eq!(Vec::from_iter(audit.undo_plans(&honest, None).map(|(path, _)| path)), [&path]);
}
