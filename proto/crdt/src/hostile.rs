//! Byzantine tests. A compromised member can sign anything and lie about other nodes, but must not
//! be able to suppress the writes of honest members.

use peerage_types::time::Hlc;
use serde_json::json;

use super::change::{NAMED_MAX, WALL_MS_MAX};
use super::laws::{DC, actor, field, key, now, path, replica, set, shown};
use super::sync::Seen;
use super::*;

/// The index of the compromised member.
const M: u8 = 7;

fn write(node: &mut Replica, at: &Path, edit: Edit, wall_ms: u64) -> SignedChange {
    let (written, outputs) = node.write(at, edit, actor(), 1, now(wall_ms)).unwrap();
    node.committed(&outputs.commit);
    written.change.expect("it says something new")
}

fn hear(node: &mut Replica, change: &SignedChange) {
    let taken = SignedChange::verify(change.bytes()).expect("an honest node would take it");
    let outputs = node.merge(taken, false, now(9000));
    node.committed(&outputs.commit);
}

fn absorb(node: &mut Replica, seen: &Seen) {
    let outputs = node.absorb(seen);
    node.committed(&outputs.commit);
}

/// Writes a valid change, applies `alter` to it, and signs the result as the compromised member.
fn forged(node: &mut Replica, edit: Edit, alter: impl FnOnce(&mut Change)) -> SignedChange {
    let honest = write(node, &path(), edit, 3000);
    let mut change = Change::clone(&honest);
    alter(&mut change);
    SignedChange::sign(change, &key(M))
}

fn value(node: &Replica) -> Option<&serde_json::Value> {
    node.document(&path())?.value("a")
}

/// History is keyed by stamp. A second change with the timestamp of a member's removal must not
/// replace the removal and bring the member back.
#[test]
fn no_second_change_with_the_same_stamp_takes_a_removal_back() {
    let at: Path = "@member/x".parse().unwrap();
    let say = |field: &str, value: &str| Edit {
        set: [(field.parse().unwrap(), json!(value))].into(),
        ..Edit::default()
    };
    let mut m = replica(M);
    let removal = write(&mut m, &at, say("removed", "by m"), 1000);
    let other = write(&mut m, &at, say("name", "back"), 2000);
    let twin = SignedChange::sign(Change { at: removal.at, ..Change::clone(&other) }, &key(M));
    for order in [[&removal, &twin], [&twin, &removal]] {
        let mut node = replica(0);
        order.into_iter().for_each(|change| hear(&mut node, change));
        assert_eq!(node.document(&at).unwrap().value("removed"), Some(&json!("by m")));
    }
}

/// Deleting a member's record or admission would expel it without a removal, which needs the votes
/// of more than one member.
#[test]
fn nobody_takes_the_record_of_a_member_away() {
    let at: Path = "@member/x".parse().unwrap();
    let admitted: Field = "admitted".parse().unwrap();
    let set = [(admitted.clone(), json!(1))].into();
    let admission = write(&mut replica(M), &at, Edit { set, ..Edit::default() }, 1000);
    let ends: [fn(&mut Change, Field); 2] = [
        |change, _| change.remove = true,
        |change, admitted| change.unset = [admitted].into_iter().collect(),
    ];
    for end in ends {
        let mut change = Change { set: [].into_iter().collect(), ..Change::clone(&admission) };
        end(&mut change, admitted.clone());
        let change = SignedChange::sign(change, &key(M));
        assert!(SignedChange::verify(change.bytes()).is_err(), "{change:?}");
    }
}

/// Every write to a terminal field is kept, so no node can override another's vote.
#[test]
fn every_word_that_removes_somebody_is_kept() {
    let at: Path = "@member/x".parse().unwrap();
    let removal = |n: u8, times: u64| {
        let say = |text: String| Edit {
            set: [("removed".parse().unwrap(), json!(text))].into(),
            ..Edit::default()
        };
        let mut node = replica(n);
        (0..times)
            .map(|t| write(&mut node, &at, say(format!("{n}.{t}")), 1000 * t + 1000))
            .collect()
    };
    let (ours, theirs): (Vec<_>, Vec<_>) = (removal(1, 2), removal(2, 3));
    let mut node = replica(0);
    theirs.iter().rev().chain(&ours).for_each(|change| hear(&mut node, change));
    let document = node.document(&at).unwrap();
    assert_eq!(document.siblings("removed").count(), 5);
}

/// If a peer's vector were trusted, an entry of 2^56 for an honest writer would block that writer's
/// later changes, and invented writers would make every sync too large.
#[test]
fn nothing_is_believed_of_a_writer_beyond_what_it_signed() {
    let (mut honest, mut node) = (replica(1), replica(0));
    hear(&mut node, &write(&mut honest, &path(), set(0, 1), 1000));
    let writer = *honest.vector().iter().next().unwrap().0;
    let invented = (0..1000).map(|n| (Writer { incarnation: 100 + n, ..writer }, 5));
    let vector = Vector::from([(writer, 1 << 56)].into_iter().chain(invented).collect::<Vec<_>>());
    let claim = Seen { vector, tallies: Vec::new() };
    absorb(&mut node, &claim);
    assert!(node.is_unproven(&claim) && !node.is_unproven(&honest.delta(node.vector()).1));
    assert_eq!(node.vector(), honest.vector());
    hear(&mut node, &write(&mut honest, &path(), set(0, 2), 2000));
    assert_eq!(value(&node), Some(&json!(2)));
}

/// A change may reference only what its writer has seen. One that references future changes of
/// other nodes must not suppress their later writes.
#[test]
fn no_change_supersedes_what_is_written_with_knowledge_of_it() {
    let (mut honest, mut m) = (replica(1), replica(M));
    let first = write(&mut honest, &path(), set(0, 1), 1000);
    hear(&mut m, &first);
    let claim = forged(&mut m, set(0, 2), |change| {
        let all = Dot { seq: 1 << 56, ..first.dot };
        change.based_on = [(field(0), [all].into())].into_iter().collect();
    });
    hear(&mut honest, &claim);
    assert_eq!(value(&honest), Some(&json!(2)));
    let later = write(&mut honest, &path(), set(0, 3), 4000);
    let last = write(&mut honest, &path(), set(0, 4), 5000);
    assert_eq!(value(&honest), Some(&json!(4)));
    for order in [[&first, &claim, &later, &last], [&last, &claim, &first, &later]] {
        let mut node = replica(0);
        order.into_iter().for_each(|change| hear(&mut node, change));
        assert_eq!(value(&node), Some(&json!(4)));
        let (kept, seen) = node.delta(&Vector::default());
        let limits = Limits::default();
        let again = Replica::load(DC, key(0), limits, kept, seen.vector, Floor::default(), now(1));
        assert_eq!(value(&again), Some(&json!(4)));
    }
}

/// After a change dated at the end of the year 9999, the next honest write must not get an even
/// later time, which every peer would reject.
#[test]
fn behind_the_latest_stamp_of_all_an_honest_write_is_taken() {
    let (mut honest, mut m, mut node) = (replica(1), replica(M), replica(0));
    let last = forged(&mut m, set(0, 1), |change| {
        change.at = Hlc(Hlc::at(WALL_MS_MAX).0 | 0xffff);
    });
    for other in [&mut honest, &mut node] {
        hear(other, &last);
    }
    hear(&mut node, &write(&mut honest, &path(), set(0, 2), 4000));
    assert_eq!(value(&node), Some(&json!(2)));
    assert_eq!(node.conflicts().count(), 0);
}

/// Changes that reference tens of thousands of writers must not make the next honest change too
/// large.
#[test]
fn a_write_after_changes_that_name_very_much_is_taken() {
    let (mut honest, mut m, mut node) = (replica(1), replica(M), replica(0));
    let naming = |m: &mut Replica, from: u64, count: u64| {
        forged(m, set(0, from as u8), |change| {
            let writer = |n| Writer { node: key(M).node_id(), incarnation: from + n };
            let dots = (0..count).map(|n| Dot { writer: writer(n), seq: 1 });
            change.based_on = [(field(0), dots.collect())].into_iter().collect();
        })
    };
    let most = NAMED_MAX as u64;
    let too_much = naming(&mut m, 10, most + 1);
    assert!(SignedChange::verify(too_much.bytes()).is_err());
    for from in [1_000_000, 2_000_000, 3_000_000] {
        let much = naming(&mut m, from, most);
        hear(&mut honest, &much);
        hear(&mut node, &much);
    }
    hear(&mut node, &write(&mut honest, &path(), set(0, 9), 9000));
    assert_eq!(value(&node), Some(&json!(9)));
}

/// A write cannot reference all of these siblings without exceeding the limit, but the document
/// must stay writable.
#[test]
fn a_document_with_very_many_concurrent_values_can_be_written_and_removed() {
    let fields = || (0..2_000).map(|n| format!("f{n}").parse::<Field>().unwrap());
    let values = |value: &'static str| fields().map(move |field| (field, json!(value)));
    let mut m = replica(M);
    let honest = write(&mut m, &path(), set(0, 1), 3000);
    let concurrent: Vec<SignedChange> = (0..40)
        .map(|incarnation| {
            let writer = Writer { incarnation, ..honest.dot.writer };
            let dot = Dot { writer, seq: 1 };
            let set = values("much").collect();
            SignedChange::sign(Change { dot, set, ..Change::clone(&honest) }, &key(M))
        })
        .collect();
    let unset = Edit { unset: fields().collect(), ..Edit::default() };
    let over = Edit { set: values("less").collect(), ..Edit::default() };
    let removal = Edit { remove: true, ..Edit::default() };
    for (edit, left) in [(over, 2_000), (unset, 0), (removal, 0)] {
        let (mut here, mut there) = (replica(0), replica(1));
        concurrent.iter().for_each(|change| hear(&mut here, change));
        let change = write(&mut here, &path(), edit, 9000);
        concurrent.iter().chain([&change]).for_each(|change| hear(&mut there, change));
        for node in [&here, &there] {
            let shown = node.document(&path()).unwrap().fields();
            assert_eq!(shown.filter(|(_, value, _)| **value == "less").count(), left);
            assert_eq!(node.document(&path()).unwrap().count(), left);
        }
    }
}

/// Two changes with the same dot must not leave nodes permanently diverged with equal digests.
#[test]
fn of_two_changes_with_one_number_all_keep_the_same_and_know_who_signed_them() {
    let mut m = replica(M);
    let one = write(&mut m, &path(), set(0, 1), 1000);
    let other = Change { set: [(field(0), json!(2))].into_iter().collect(), ..Change::clone(&one) };
    let other = SignedChange::sign(other, &key(M));
    let (mut here, mut there) = (replica(0), replica(1));
    hear(&mut here, &one);
    hear(&mut there, &other);
    assert_eq!(here.vector(), there.vector());
    assert_ne!(here.digest(), there.digest());
    meet(&mut here, &mut there);
    assert_eq!(shown(&here), shown(&there));
    assert_eq!(here.digest(), there.digest());
    for node in [&here, &there] {
        assert_eq!(node.signed_twice().keys().collect::<Vec<_>>(), [&key(M).node_id()]);
    }
}

/// Sync sessions must not resend an equivocator's changes forever.
#[test]
fn nodes_that_hold_the_same_send_nothing_of_a_member_that_signed_twice() {
    let one = write(&mut replica(M), &path(), set(0, 1), 1000);
    let other = Change { path: "d/other".parse().unwrap(), ..Change::clone(&one) };
    let other = SignedChange::sign(other, &key(M));
    let (mut here, mut there) = (replica(0), replica(1));
    hear(&mut here, &one);
    hear(&mut there, &other);
    meet(&mut here, &mut there);
    assert_eq!(here.digest(), there.digest());
    assert!(!here.signed_twice().is_empty());
    assert!(here.differing(&there.parts(5), 5, there.vector()).is_empty());
}

/// Only one of the two changes supersedes an honest value, so they differ in effect even after both
/// are superseded.
#[test]
fn two_changes_with_one_number_are_settled_also_after_they_are_superseded() {
    let both = [(field(0), json!(1)), (field(1), json!(1))].into();
    let honest = write(&mut replica(1), &path(), Edit { set: both, ..Edit::default() }, 1000);
    let mut m = replica(M);
    let (one, next) =
        (write(&mut m, &path(), set(0, 2), 400), write(&mut m, &path(), set(0, 9), 500));
    let based_on = [(field(0), [honest.dot].into())].into_iter().collect();
    let other = SignedChange::sign(Change { based_on, ..Change::clone(&one) }, &key(M));
    let (mut here, mut there) = (replica(0), replica(2));
    [&honest, &one, &next].into_iter().for_each(|change| hear(&mut here, change));
    [&honest, &other, &next].into_iter().for_each(|change| hear(&mut there, change));
    assert_eq!(here.digest(), there.digest());
    assert_ne!(value(&here), value(&there));
    meet(&mut here, &mut there);
    meet(&mut here, &mut there);
    assert_eq!(value(&here), value(&there));
    assert!(here.differing(&there.parts(5), 5, there.vector()).is_empty());
}

#[test]
fn who_gives_one_number_to_two_changes_is_found_out_by_the_next_change() {
    let mut m = replica(M);
    let one = write(&mut m, &path(), set(0, 1), 1000);
    let next = write(&mut m, &path(), set(1, 1), 1001);
    let other = Change { set: [(field(0), json!(2))].into_iter().collect(), ..Change::clone(&one) };
    let other = SignedChange::sign(other, &key(M));
    for order in [[&other, &next], [&next, &other]] {
        let mut node = replica(0);
        order.into_iter().for_each(|change| hear(&mut node, change));
        assert_eq!(node.signed_twice().get(&key(M).node_id()), Some(&1));
    }
    let mut node = replica(0);
    [&one, &next].into_iter().for_each(|change| hear(&mut node, change));
    assert!(node.signed_twice().is_empty());
}

/// Reconciles two replicas with equal version vectors by comparing buckets, as a sync session does.
fn meet(one: &mut Replica, other: &mut Replica) {
    let (ours, theirs) = (one.parts(5), other.parts(5));
    let (seen, seen_there) = (one.vector().clone(), other.vector().clone());
    let to_other = one.differing(&theirs, 5, &seen_there);
    let to_one = other.differing(&ours, 5, &seen);
    to_other.iter().for_each(|change| hear(other, change));
    to_one.iter().for_each(|change| hear(one, change));
}

/// A member withholds a change from a new node but claims to have sent everything. The new node
/// must still accept the change from another member.
#[test]
fn what_a_member_left_out_the_next_one_brings() {
    let (mut honest, mut late) = (replica(1), replica(0));
    let changes: Vec<_> = (0..3)
        .map(|n| write(&mut honest, &format!("d/{n}").parse().unwrap(), set(0, n), 1000))
        .collect();
    hear(&mut late, &changes[0]);
    hear(&mut late, &changes[2]);
    absorb(&mut late, &honest.delta(&Vector::default()).1);
    assert_eq!(late.vector(), honest.vector());
    meet(&mut honest, &mut late);
    assert!(late.document(&"d/1".parse().unwrap()).is_some());
    assert_eq!(honest.digest(), late.digest());
}

/// A single member's claim that everyone acknowledged a GC round must not be accepted.
#[test]
fn a_cut_counts_only_with_the_signature_of_every_member() {
    let (mut one, mut other) = (replica(0), replica(1));
    let removal = Edit { remove: true, ..Edit::default() };
    for change in [write(&mut one, &path(), set(0, 1), 1), write(&mut one, &path(), removal, 2)] {
        hear(&mut other, &change);
    }
    let current: BTreeSet<NodeId> = [0, 1].map(|n| key(n).node_id()).into();
    let members = Membership { current: current.clone(), ..Membership::default() };
    let before = one.durable_vector().clone();
    let cut = one.proposal(&members, &before, &BTreeSet::new(), true, now(9000)).unwrap();
    let own = one.agree(&cut).unwrap();
    let mut agreed = Agreed { cut, consents: vec![(key(0).node_id(), own.clone())] };
    assert!(!agreed.is_by_all(&key(0).node_id(), &current));
    agreed.consents.push((key(1).node_id(), own));
    assert!(!agreed.is_by_all(&key(0).node_id(), &current));
    agreed.consents[1].1 = other.agree(&agreed.cut).unwrap();
    assert!(agreed.is_by_all(&key(0).node_id(), &current));
}

/// A change with the maximum timestamp claims to have seen another writer's future changes. It must
/// not win against every later write.
#[test]
fn what_claims_the_future_with_the_latest_stamp_does_not_show_for_ever() {
    let (mut honest, mut m, mut node) = (replica(1), replica(M), replica(0));
    let first = write(&mut honest, &path(), set(0, 1), 1000);
    for (of_m, claimed) in [(61, 2), (62, 4000), (63, 1 << 56)] {
        let claim = forged(&mut m, set(0, of_m), |change| {
            change.at = Hlc(Hlc::at(WALL_MS_MAX).0 | 0xffff);
            let named = Dot { seq: claimed, ..first.dot };
            change.based_on = [(field(0), [named].into())].into_iter().collect();
        });
        hear(&mut honest, &claim);
        hear(&mut node, &claim);
        // The agent draws a new incarnation for each write, and uses it if it needs a new writer.
        let written = honest.write(&path(), set(0, 2), actor(), 100 + claimed, now(5000));
        let (written, outputs) = written.unwrap();
        honest.committed(&outputs.commit);
        hear(&mut node, &written.change.unwrap());
        assert_eq!(value(&honest), Some(&json!(2)), "{claimed}");
        assert_eq!(value(&node), Some(&json!(2)), "{claimed}");
        write(&mut honest, &path(), set(0, 1), 6000);
    }
}

/// A member gets a peer to acknowledge closing one of its old writers, then writes as that writer.
/// If this looked like data loss, the peer would resync from whatever it was given.
#[test]
fn who_holds_more_than_it_signed_for_has_lost_nothing() {
    let (mut honest, mut m) = (replica(1), replica(M));
    hear(&mut honest, &write(&mut m, &path(), set(0, 1), 1000));
    let own = *m.vector().iter().next().unwrap().0;
    let closing = floor::Closing { writer: own, seen: 1, beyond: vec![] };
    let cut = Cut {
        after: 0,
        vector: Vector::default(),
        closes: vec![closing],
        forgets: vec![],
        members: 0,
    };
    let consent = honest.agree(&cut).unwrap();
    let agreed = Agreed { cut, consents: vec![(honest.node_id(), consent)] };
    hear(&mut honest, &write(&mut m, &path(), set(0, 2), 2000));
    assert!(!honest.has_lost(&agreed));
    let mut rolled_back = replica(1);
    assert!(rolled_back.has_lost(&agreed));
    hear(&mut rolled_back, &write(&mut honest, &path(), set(1, 1), 3000));
    assert!(rolled_back.has_lost(&agreed));
}

/// Writes from many made-up keys to a member's record must not make its removal too large.
#[test]
fn a_record_is_written_however_many_words_it_holds() {
    let at: Path = "@member/x".parse().unwrap();
    let mut honest = replica(1);
    for n in 0..100 {
        let mut stranger = Replica::new(DC, Keypair::from_seed([n + 100; 32]), Limits::default());
        let said = ["removed", "name"].map(|field| (field.parse().unwrap(), json!(n)));
        hear(
            &mut honest,
            &write(&mut stranger, &at, Edit { set: said.into(), ..Edit::default() }, 1),
        );
    }
    let said = ["removed", "name"].map(|field| (field.parse().unwrap(), json!("by honest")));
    write(&mut honest, &at, Edit { set: said.into(), ..Edit::default() }, 2000);
    assert_eq!(honest.document(&at).unwrap().value("name"), Some(&json!("by honest")));
}
