//! Byzantine tests. A compromised member can sign anything and lie about other nodes, but must not
//! be able to suppress the writes of honest members.

use peerage_types::time::Hlc;
use serde_json::json;

use super::laws::{
    DC, load_replica, new_replica, node_key, render_state, set_field_edit, set_text_edit,
    test_actor, test_field, test_path, time_at_ms,
};
use crate::change::{REFERENCES_MAX, WALL_MS_MAX};
use crate::sync::ProvenVector;
use crate::*;

/// The index of the compromised member.
const M: u8 = 7;

fn write_and_commit(
    node: &mut Replica,
    document_path: &Path,
    edit: Edit,
    wall_ms: u64,
) -> SignedChange {
    let (written, outputs) =
        node.write(document_path, edit, test_actor(), 1, time_at_ms(wall_ms)).unwrap();
    node.committed(&outputs.commit);
    written.change.expect("it says something new")
}

/// Sets one field of the test document, and commits.
fn set_field(node: &mut Replica, field_index: u8, value: u8, wall_ms: u64) -> SignedChange {
    write_and_commit(node, &test_path(), set_field_edit(field_index, value), wall_ms)
}

fn receive_change(node: &mut Replica, change: &SignedChange) {
    let taken = SignedChange::verify(change.bytes()).expect("an honest node would take it");
    let outputs = node.merge(taken, false, time_at_ms(9000));
    node.committed(&outputs.commit);
}

fn absorb_vector(node: &mut Replica, seen: &ProvenVector) {
    let outputs = node.absorb(seen);
    node.committed(&outputs.commit);
}

/// Writes a valid change, applies `alter` to it, and signs the result as the compromised member.
fn forge_change(node: &mut Replica, edit: Edit, alter: impl FnOnce(&mut Change)) -> SignedChange {
    let honest = write_and_commit(node, &test_path(), edit, 3000);
    let mut change = Change::clone(&honest);
    alter(&mut change);
    SignedChange::sign(change, &node_key(M))
}

fn current_value(node: &Replica) -> Option<&serde_json::Value> {
    node.document(&test_path())?.value("a")
}

/// History is keyed by stamp. A second change with the timestamp of a member's removal must not
/// replace the removal and bring the member back.
#[test]
fn duplicate_timestamp_cannot_undo_a_removal() {
    let at: Path = "@member/x".parse().unwrap();
    let mut attacker = new_replica(M);
    let removal = write_and_commit(&mut attacker, &at, set_text_edit("removed", "by m"), 1000);
    let other = write_and_commit(&mut attacker, &at, set_text_edit("name", "back"), 2000);
    let duplicate =
        SignedChange::sign(Change { at: removal.at, ..Change::clone(&other) }, &node_key(M));
    for order in [[&removal, &duplicate], [&duplicate, &removal]] {
        let mut node = new_replica(0);
        order.into_iter().for_each(|change| receive_change(&mut node, change));
        assert_eq!(node.document(&at).unwrap().value("removed"), Some(&json!("by m")));
    }
}

/// A change must not delete a member's record or its admission. That would expel the member while
/// bypassing the removal procedure, which needs the votes of several members.
#[test]
fn member_record_cannot_be_deleted() {
    let at: Path = "@member/x".parse().unwrap();
    let admitted: Field = "admitted".parse().unwrap();
    let set = [(admitted.clone(), json!(1))].into();
    let admission =
        write_and_commit(&mut new_replica(M), &at, Edit { set, ..Edit::default() }, 1000);
    let ends: [fn(&mut Change, Field); 2] = [
        |change, _| change.remove = true,
        |change, admitted| change.unset = [admitted].into_iter().collect(),
    ];
    for end in ends {
        let mut change = Change { set: [].into_iter().collect(), ..Change::clone(&admission) };
        end(&mut change, admitted.clone());
        let change = SignedChange::sign(change, &node_key(M));
        assert!(SignedChange::verify(change.bytes()).is_err(), "{change:?}");
    }
}

/// Every write to the write-once `removed` field is kept, so no node can override another node's
/// vote to remove a member.
#[test]
fn every_removal_vote_is_kept() {
    let at: Path = "@member/x".parse().unwrap();
    let removal = |n: u8, times: u64| {
        let mut node = new_replica(n);
        (0..times)
            .map(|t| {
                write_and_commit(
                    &mut node,
                    &at,
                    set_text_edit("removed", &format!("{n}.{t}")),
                    1000 * t + 1000,
                )
            })
            .collect()
    };
    let ours: Vec<_> = removal(1, 2);
    let theirs: Vec<_> = removal(2, 3);
    let mut node = new_replica(0);
    theirs.iter().rev().chain(&ours).for_each(|change| receive_change(&mut node, change));
    let document = node.document(&at).unwrap();
    assert_eq!(document.siblings("removed").count(), 5);
}

/// If a peer's vector were trusted, an entry of 2^56 for an honest writer would block that writer's
/// later changes, and invented writers would make every sync too large.
#[test]
fn vector_entries_need_the_writers_signature() {
    let mut honest = new_replica(1);
    let mut node = new_replica(0);
    receive_change(&mut node, &set_field(&mut honest, 0, 1, 1000));
    let writer = *honest.vector().iter().next().unwrap().0;
    let invented = (0..1000).map(|n| (Writer { incarnation: 100 + n, ..writer }, 5));
    let vector =
        VersionVector::from([(writer, 1 << 56)].into_iter().chain(invented).collect::<Vec<_>>());
    let claim = ProvenVector { vector, tallies: Vec::new() };
    absorb_vector(&mut node, &claim);
    assert!(node.is_unproven(&claim) && !node.is_unproven(&honest.delta(node.vector()).1));
    assert_eq!(node.vector(), honest.vector());
    receive_change(&mut node, &set_field(&mut honest, 0, 2, 2000));
    assert_eq!(current_value(&node), Some(&json!(2)));
}

/// A malicious change claims to supersede changes that another node has not written yet. It must
/// not suppress that node's later writes.
#[test]
fn change_cannot_supersede_its_successors() {
    let mut honest = new_replica(1);
    let mut attacker = new_replica(M);
    let first = set_field(&mut honest, 0, 1, 1000);
    receive_change(&mut attacker, &first);
    let claim = forge_change(&mut attacker, set_field_edit(0, 2), |change| {
        let all = Dot { seq: 1 << 56, ..first.dot };
        change.based_on = [(test_field(0), [all].into())].into_iter().collect();
    });
    receive_change(&mut honest, &claim);
    assert_eq!(current_value(&honest), Some(&json!(2)));
    let later = set_field(&mut honest, 0, 3, 4000);
    let last = set_field(&mut honest, 0, 4, 5000);
    assert_eq!(current_value(&honest), Some(&json!(4)));
    for order in [[&first, &claim, &later, &last], [&last, &claim, &first, &later]] {
        let mut node = new_replica(0);
        order.into_iter().for_each(|change| receive_change(&mut node, change));
        assert_eq!(current_value(&node), Some(&json!(4)));
        let (kept, seen) = node.delta(&VersionVector::default());
        let again = load_replica(0, Limits::default(), kept, seen.vector, 1);
        assert_eq!(current_value(&again), Some(&json!(4)));
    }
}

/// After a change dated at the end of the year 9999, the next honest write must not get an even
/// later time, which every peer would reject.
#[test]
fn write_after_maximum_timestamp_is_accepted() {
    let mut honest = new_replica(1);
    let mut attacker = new_replica(M);
    let mut node = new_replica(0);
    let last = forge_change(&mut attacker, set_field_edit(0, 1), |change| {
        change.at = Hlc(Hlc::at(WALL_MS_MAX).0 | 0xffff);
    });
    for other in [&mut honest, &mut node] {
        receive_change(other, &last);
    }
    receive_change(&mut node, &set_field(&mut honest, 0, 2, 4000));
    assert_eq!(current_value(&node), Some(&json!(2)));
    assert_eq!(node.conflicts().count(), 0);
}

/// Changes that reference tens of thousands of writers must not make the next honest change too
/// large.
#[test]
fn write_after_huge_causal_context_is_accepted() {
    let mut honest = new_replica(1);
    let mut attacker = new_replica(M);
    let mut node = new_replica(0);
    let naming = |attacker: &mut Replica, from: u64, count: u64| {
        forge_change(attacker, set_field_edit(0, from as u8), |change| {
            let writer = |n| Writer { node: node_key(M).node_id(), incarnation: from + n };
            let dots = (0..count).map(|n| Dot { writer: writer(n), seq: 1 });
            change.based_on = [(test_field(0), dots.collect())].into_iter().collect();
        })
    };
    let most = REFERENCES_MAX as u64;
    let too_much = naming(&mut attacker, 10, most + 1);
    assert!(SignedChange::verify(too_much.bytes()).is_err());
    for from in [1_000_000, 2_000_000, 3_000_000] {
        let much = naming(&mut attacker, from, most);
        receive_change(&mut honest, &much);
        receive_change(&mut node, &much);
    }
    receive_change(&mut node, &set_field(&mut honest, 0, 9, 9000));
    assert_eq!(current_value(&node), Some(&json!(9)));
}

/// Two changes with the same dot must not leave nodes permanently diverged with equal digests.
#[test]
fn equivocation_converges_and_is_attributed() {
    let mut attacker = new_replica(M);
    let one = set_field(&mut attacker, 0, 1, 1000);
    let other =
        Change { set: [(test_field(0), json!(2))].into_iter().collect(), ..Change::clone(&one) };
    let other = SignedChange::sign(other, &node_key(M));
    let mut here = new_replica(0);
    let mut there = new_replica(1);
    receive_change(&mut here, &one);
    receive_change(&mut there, &other);
    assert_eq!(here.vector(), there.vector());
    assert_ne!(here.digest(), there.digest());
    reconcile_replicas(&mut here, &mut there);
    assert_eq!(render_state(&here), render_state(&there));
    assert_eq!(here.digest(), there.digest());
    for node in [&here, &there] {
        assert_eq!(node.equivocators().keys().collect::<Vec<_>>(), [&node_key(M).node_id()]);
    }
}

/// Sync sessions must not resend an equivocator's changes forever.
#[test]
fn converged_nodes_do_not_resend_equivocators_changes() {
    let one = set_field(&mut new_replica(M), 0, 1, 1000);
    let other = Change { path: "d/other".parse().unwrap(), ..Change::clone(&one) };
    let other = SignedChange::sign(other, &node_key(M));
    let mut here = new_replica(0);
    let mut there = new_replica(1);
    receive_change(&mut here, &one);
    receive_change(&mut there, &other);
    reconcile_replicas(&mut here, &mut there);
    assert_eq!(here.digest(), there.digest());
    assert!(!here.equivocators().is_empty());
    assert!(here.differing_changes(&there.bucket_fingerprints(5), 5, there.vector()).is_empty());
}

/// A malicious writer signs two changes with the same dot, and only one of them overwrites an
/// honest node's value. Replicas must converge even after a later write has superseded both
/// changes.
#[test]
fn superseded_equivocation_still_converges() {
    let both = [(test_field(0), json!(1)), (test_field(1), json!(1))].into();
    let edit = Edit { set: both, ..Edit::default() };
    let honest = write_and_commit(&mut new_replica(1), &test_path(), edit, 1000);
    let mut attacker = new_replica(M);
    let one = set_field(&mut attacker, 0, 2, 400);
    let next = set_field(&mut attacker, 0, 9, 500);
    let based_on = [(test_field(0), [honest.dot].into())].into_iter().collect();
    let other = SignedChange::sign(Change { based_on, ..Change::clone(&one) }, &node_key(M));
    let mut here = new_replica(0);
    let mut there = new_replica(2);
    [&honest, &one, &next].into_iter().for_each(|change| receive_change(&mut here, change));
    [&honest, &other, &next].into_iter().for_each(|change| receive_change(&mut there, change));
    assert_eq!(here.digest(), there.digest());
    assert_ne!(current_value(&here), current_value(&there));
    reconcile_replicas(&mut here, &mut there);
    reconcile_replicas(&mut here, &mut there);
    assert_eq!(current_value(&here), current_value(&there));
    assert!(here.differing_changes(&there.bucket_fingerprints(5), 5, there.vector()).is_empty());
}

#[test]
fn hash_chain_exposes_equivocation() {
    let mut attacker = new_replica(M);
    let one = set_field(&mut attacker, 0, 1, 1000);
    let next = set_field(&mut attacker, 1, 1, 1001);
    let other =
        Change { set: [(test_field(0), json!(2))].into_iter().collect(), ..Change::clone(&one) };
    let other = SignedChange::sign(other, &node_key(M));
    for order in [[&other, &next], [&next, &other]] {
        let mut node = new_replica(0);
        order.into_iter().for_each(|change| receive_change(&mut node, change));
        assert_eq!(node.equivocators().get(&node_key(M).node_id()), Some(&1));
    }
    let mut node = new_replica(0);
    [&one, &next].into_iter().for_each(|change| receive_change(&mut node, change));
    assert!(node.equivocators().is_empty());
}

/// Reconciles two replicas with equal version vectors by comparing buckets, as a sync session does.
fn reconcile_replicas(one: &mut Replica, other: &mut Replica) {
    let ours = one.bucket_fingerprints(5);
    let theirs = other.bucket_fingerprints(5);
    let seen = one.vector().clone();
    let seen_there = other.vector().clone();
    let to_other = one.differing_changes(&theirs, 5, &seen_there);
    let to_one = other.differing_changes(&ours, 5, &seen);
    to_other.iter().for_each(|change| receive_change(other, change));
    to_one.iter().for_each(|change| receive_change(one, change));
}

/// A member withholds a change from a new node but claims to have sent everything. The new node
/// must still accept the change from another member.
#[test]
fn withheld_change_is_repaired_by_another_member() {
    let mut honest = new_replica(1);
    let mut late = new_replica(0);
    let changes: Vec<_> = (0..3)
        .map(|n| {
            let path = format!("d/{n}").parse().unwrap();
            write_and_commit(&mut honest, &path, set_field_edit(0, n), 1000)
        })
        .collect();
    receive_change(&mut late, &changes[0]);
    receive_change(&mut late, &changes[2]);
    absorb_vector(&mut late, &honest.delta(&VersionVector::default()).1);
    assert_eq!(late.vector(), honest.vector());
    reconcile_replicas(&mut honest, &mut late);
    assert!(late.document(&"d/1".parse().unwrap()).is_some());
    assert_eq!(honest.digest(), late.digest());
}

/// A single member's claim that everyone acknowledged a GC round must not be accepted.
#[test]
fn gc_round_needs_every_members_signature() {
    let mut one = new_replica(0);
    let mut other = new_replica(1);
    let removal = Edit { remove: true, ..Edit::default() };
    for change in
        [set_field(&mut one, 0, 1, 1), write_and_commit(&mut one, &test_path(), removal, 2)]
    {
        receive_change(&mut other, &change);
    }
    let current: BTreeSet<NodeId> = [0, 1].map(|n| node_key(n).node_id()).into();
    let members = Membership { current: current.clone(), ..Membership::default() };
    let before = one.durable_vector().clone();
    let cut = one.propose_gc(&members, &before, &BTreeSet::new(), true, time_at_ms(9000)).unwrap();
    let own = one.ack_gc(&cut).unwrap();
    let mut certificate =
        GcCertificate { cut, consents: vec![(node_key(0).node_id(), own.clone())] };
    assert!(!certificate.is_unanimous(&node_key(0).node_id(), &current));
    certificate.consents.push((node_key(1).node_id(), own));
    assert!(!certificate.is_unanimous(&node_key(0).node_id(), &current));
    certificate.consents[1].1 = other.ack_gc(&certificate.cut).unwrap();
    assert!(certificate.is_unanimous(&node_key(0).node_id(), &current));
}

/// A change with the maximum timestamp claims to have seen another writer's future changes. It must
/// not win against every later write.
#[test]
fn forged_future_context_does_not_win_forever() {
    let mut honest = new_replica(1);
    let mut attacker = new_replica(M);
    let mut node = new_replica(0);
    let first = set_field(&mut honest, 0, 1, 1000);
    for (of_m, claimed) in [(61, 2), (62, 4000), (63, 1 << 56)] {
        let claim = forge_change(&mut attacker, set_field_edit(0, of_m), |change| {
            change.at = Hlc(Hlc::at(WALL_MS_MAX).0 | 0xffff);
            let named = Dot { seq: claimed, ..first.dot };
            change.based_on = [(test_field(0), [named].into())].into_iter().collect();
        });
        receive_change(&mut honest, &claim);
        receive_change(&mut node, &claim);
        // Like the agent, pass a fresh incarnation with each write. The replica uses it only if it
        // needs a new writer ID.
        let edit = set_field_edit(0, 2);
        let written =
            honest.write(&test_path(), edit, test_actor(), 100 + claimed, time_at_ms(5000));
        let (written, outputs) = written.unwrap();
        honest.committed(&outputs.commit);
        receive_change(&mut node, &written.change.unwrap());
        assert_eq!(current_value(&honest), Some(&json!(2)), "{claimed}");
        assert_eq!(current_value(&node), Some(&json!(2)), "{claimed}");
        set_field(&mut honest, 0, 1, 6000);
    }
}

/// A malicious member gets a peer to acknowledge a GC round that retires one of its writers, then
/// writes again as that writer. The peer must not conclude that it has lost data, or it would
/// resync from a snapshot that the attacker supplies.
#[test]
fn extra_changes_after_gc_ack_are_not_data_loss() {
    let mut honest = new_replica(1);
    let mut attacker = new_replica(M);
    receive_change(&mut honest, &set_field(&mut attacker, 0, 1, 1000));
    let own = *attacker.vector().iter().next().unwrap().0;
    let closing = crate::gc::watermark::ClosedWriter { writer: own, seen: 1, beyond: vec![] };
    let cut = GcProposal {
        after: 0,
        vector: VersionVector::default(),
        closes: vec![closing],
        forgets: vec![],
        members: 0,
    };
    let ack = honest.ack_gc(&cut).unwrap();
    let certificate = GcCertificate { cut, consents: vec![(honest.node_id(), ack)] };
    receive_change(&mut honest, &set_field(&mut attacker, 0, 2, 2000));
    assert!(!honest.has_lost_acked_changes(&certificate));
    let mut rolled_back = new_replica(1);
    assert!(rolled_back.has_lost_acked_changes(&certificate));
    receive_change(&mut rolled_back, &set_field(&mut honest, 1, 1, 3000));
    assert!(rolled_back.has_lost_acked_changes(&certificate));
}

/// Writes from many made-up keys to a member's record must not make its removal too large.
#[test]
fn record_with_many_writers_stays_writable() {
    let at: Path = "@member/x".parse().unwrap();
    let mut honest = new_replica(1);
    for n in 0..100 {
        let mut outsider = Replica::new(DC, Keypair::from_seed([n + 100; 32]), Limits::default());
        let values = ["removed", "name"].map(|field| (field.parse().unwrap(), json!(n)));
        let edit = Edit { set: values.into(), ..Edit::default() };
        receive_change(&mut honest, &write_and_commit(&mut outsider, &at, edit, 1));
    }
    let values = ["removed", "name"].map(|field| (field.parse().unwrap(), json!("by honest")));
    write_and_commit(&mut honest, &at, Edit { set: values.into(), ..Edit::default() }, 2000);
    assert_eq!(honest.document(&at).unwrap().value("name"), Some(&json!("by honest")));
}

mod long {
    use super::*;

    /// A document has so many concurrent writes that a new write cannot list them all without exceeding
    /// the reference limit. The document must stay writable.
    #[test]
    #[ignore = "slow: `tests/run --long` runs it"]
    fn document_with_many_siblings_stays_writable() {
        let fields = || (0..2_000).map(|n| format!("f{n}").parse::<Field>().unwrap());
        let values = |value: &'static str| fields().map(move |field| (field, json!(value)));
        let mut attacker = new_replica(M);
        let honest = set_field(&mut attacker, 0, 1, 3000);
        let concurrent: Vec<SignedChange> = (0..40)
            .map(|incarnation| {
                let writer = Writer { incarnation, ..honest.dot.writer };
                let dot = Dot { writer, seq: 1 };
                let set = values("much").collect();
                SignedChange::sign(Change { dot, set, ..Change::clone(&honest) }, &node_key(M))
            })
            .collect();
        let unset = Edit { unset: fields().collect(), ..Edit::default() };
        let over = Edit { set: values("less").collect(), ..Edit::default() };
        let removal = Edit { remove: true, ..Edit::default() };
        for (edit, left) in [(over, 2_000), (unset, 0), (removal, 0)] {
            let mut here = new_replica(0);
            let mut there = new_replica(1);
            concurrent.iter().for_each(|change| receive_change(&mut here, change));
            let change = write_and_commit(&mut here, &test_path(), edit, 9000);
            concurrent
                .iter()
                .chain([&change])
                .for_each(|change| receive_change(&mut there, change));
            for node in [&here, &there] {
                let shown = node.document(&test_path()).unwrap().fields();
                assert_eq!(shown.filter(|(_, value, _)| **value == "less").count(), left);
                assert_eq!(node.document(&test_path()).unwrap().live_field_count(), left);
            }
        }
    }
}
