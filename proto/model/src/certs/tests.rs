//! Tests of the certificate logic, on one replica that all nodes share.

use std::time::Duration;

use peerage_types::id::DataCenterId;
use peerage_types::identity::Keypair;
use peerage_types::sealing::{Envelope, SealingKey, SecretLocation};
use serde_json::json;

use super::testing::{CertFixture, key, node};
use super::*;

#[test]
fn next_node_resumes_an_abandoned_or_stalled_order() {
    let mut world = CertFixture::of(3);
    let slot = world.add_spec("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    let [first] = world.busy_nodes(&slot)[..] else { panic!("{:?}", world.busy_nodes(&slot)) };
    world.enqueue(first, &slot);
    world.permit();
    let order = world.view_of(first).catalog.record(&slot).order.clone().unwrap();
    world.record(&slot, [Entry::Order(Some(Order { url: Some("order/1".into()), ..order }))]);
    assert_eq!(world.view_of(first).case(&slot).unwrap().next_action(), NextAction::Order);

    world.away.insert(node(first), world.now_ms);
    world.now_ms += 119 * SECOND_MS;
    assert!(world.busy_nodes(&slot).is_empty());
    world.now_ms += SECOND_MS;
    assert_eq!(world.busy_nodes(&slot).len(), 1);

    world.away.clear();
    assert_eq!(world.busy_nodes(&slot), [first]);
    world.now_ms += 9 * MINUTE_MS;
    let next = world.busy_nodes(&slot).into_iter().find(|n| *n != first).unwrap();
    world.enqueue(next, &slot);
    let order = world.view_of(next).catalog.record(&slot).order.clone().unwrap();
    assert_eq!((order.holder, order.url.as_deref()), (node(next), Some("order/1")));
    assert!(
        world.busy_nodes(&slot).is_empty(),
        "the old permit does not count for the new attempt"
    );
}

#[test]
fn minority_delays_renewal_unless_requested() {
    let mut world = CertFixture::of(5);
    let slot = world.add_spec("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    let leaf = world.issue(&slot, 90 * DAY_MS).leaf;
    let due = |world: &CertFixture| world.view_of(1).case(&slot).unwrap().attempt_ms();
    world.away.extend([4, 5].map(|n| (node(n), 0)));
    assert!((leaf.at_ms(657)..leaf.at_ms(677)).contains(&due(&world)));
    world.away.insert(node(3), 0);
    assert_eq!(due(&world), leaf.at_ms(750));
    world.record(&slot, [Entry::Renew(world.now_ms)]);
    assert_eq!(due(&world), world.now_ms);
}

#[test]
fn renewals_spread_over_window_and_survive_bad_ones() {
    let mut world = CertFixture::of(1);
    let slot = world.add_spec("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    let mut issued = world.issue(&slot, 160 * HOUR_MS);
    let leaf = issued.leaf.clone();
    let mut tenths = [0; 10];
    for serial in 0..1000 {
        issued.leaf.serial = serial.to_string();
        tenths[((issued.renewal_ms(None) - leaf.at_ms(490)) * 500 / leaf.life_ms()) as usize] += 1;
    }
    assert!(tenths.iter().all(|count| (60..140).contains(count)), "{tenths:?}");
    let by = |from_ms, until_ms| {
        issued.renewal_ms(Some(&Window { serial: String::new(), from_ms, until_ms }))
    };
    assert_eq!(by(leaf.at_ms(100), leaf.at_ms(100)), leaf.at_ms(100));
    assert!(by(0, 1) > issued.at_ms);
    assert!(by(u64::MAX, u64::MAX) < leaf.until_ms);
}

/// A CA whose renewal window always opens immediately would otherwise cause an order every two
/// hours indefinitely.
#[test]
fn always_early_renewal_window_is_backed_off() {
    let mut world = CertFixture::of(1);
    let slot = world.add_spec("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    let mut hours_kept = |opens: u64| {
        let Issued { leaf, at_ms, .. } = world.issue(&slot, 90 * DAY_MS);
        let from_ms = leaf.at_ms(opens);
        let window = Window { serial: leaf.serial, from_ms, until_ms: from_ms };
        world.record(&slot, [Entry::Window(window)]);
        world.now_ms = world.view_of(1).case(&slot).unwrap().attempt_ms();
        (world.now_ms - at_ms) / HOUR_MS
    };
    assert_eq!([0; 7].map(&mut hours_kept), [2, 8, 34, 138, 552, 1419, 1419]);
    assert_eq!([667, 0].map(hours_kept), [1440, 2]);
}

#[test]
fn pause_scope_depends_on_the_request_kind() {
    let mut world = CertFixture::of(2);
    let slot = world.add_spec("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    let minutes = |world: &CertFixture| {
        let fleet = world.view_of(2);
        let left = |kind| Some(fleet.pause_of("main", kind)?.0.as_secs() / 60);
        [CaRequestKind::Account, CaRequestKind::Window].map(left)
    };
    let for_ever = world.view_of(1).pause_edit("main", CaRequestKind::Window, Duration::MAX, "429");
    world.write(for_ever.unwrap());
    assert_eq!(minutes(&world), [None, Some(180)]);
    world.enqueue(1, &slot);
    assert_eq!(world.permit(), std::slice::from_ref(&slot));

    world.now_ms += 3 * HOUR_MS;
    assert_eq!(minutes(&world), [None, None]);
    let at_ms = world.now_ms;
    let failure =
        world.view_of(1).case(&slot).unwrap().failure_entry("429", at_ms, at_ms + HOUR_MS);
    world.record(&slot, [Entry::Trouble(Some(failure))]);
    assert_eq!(minutes(&world), [None, Some(60)]);
}

#[test]
fn coordinator_permits_first_then_standbys_then_holder() {
    let mut world = CertFixture::of(2);
    let slot = world.add_spec("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    world.enqueue(1, &slot);
    let seconds = |n| {
        [0, 1, 2, 9].map(|rank| Some(world.view_of(n).permit_due_ms(rank, &slot, 0)? / SECOND_MS))
    };
    assert_eq!(seconds(1), [Some(0), Some(20), Some(40), Some(60)]);
    assert_eq!(seconds(2), [Some(0), Some(20), Some(40), None]);
}

#[test]
fn retry_delay_grows_and_shrinks_near_expiry() {
    let minutes = |left| [1, 2, 3, 4].map(|count| retry_delay_ms(60, count, left) / MINUTE_MS);
    assert_eq!(minutes(None), [1, 10, 100, 1440]);
    assert_eq!(minutes(Some(2 * HOUR_MS)), [1, 10, 30, 30]);
    assert_eq!(minutes(Some(0)), [1; 4]);
}

#[test]
fn large_plan_shows_duration_and_suggests_wildcard() {
    let mut world = CertFixture::of(3);
    world.add_spec("own", json!({"names": ["{node}.lab.example.co.uk"]}));
    let fleet = world.view_of(1);
    let plan = |count| fleet.plan("own", fleet.catalog.spec("own").unwrap(), count).unwrap();
    assert_eq!((plan(Some(50)).seconds, plan(Some(51)).seconds), (0, 202 * 60));
    let large = plan(Some(1000));
    assert_eq!((large.days, large.costs[1].subject.as_str()), (133, "example.co.uk"));
    assert!(large.cheaper.unwrap().contains("*.lab.example.co.uk"));
}

#[test]
fn domain_limit_is_split_between_partitions() {
    for (away, allowed) in [(0, 50), (1, 25)] {
        let mut world = CertFixture::of(2);
        world.away.extend((0..away).map(|_| (node(2), 0)));
        let mut issued = 0;
        for n in 0..52 {
            let fields = json!({"names": [format!("h{n}.example.org")], "nodes": [node(1)]});
            let slot = world.add_spec(&format!("c{n}"), fields).of(Some(node(1)));
            world.enqueue(1, &slot);
            for slot in world.permit() {
                world.issue(&slot, 90 * DAY_MS);
                issued += 1;
            }
        }
        assert_eq!(issued, allowed);
        world.now_ms += 202 * MINUTE_MS;
        assert_eq!(world.permit().len(), 1);
    }
}

#[test]
fn validations_of_a_name_are_serial_and_limited() {
    let mut world = CertFixture::of(10);
    let all = world.add_spec("same", json!({"names": ["www.example.org"]}));
    (1..=10).for_each(|n| world.enqueue(n, &all.of(Some(node(n)))));
    for _ in 0..3 {
        let [slot] = &world.permit()[..] else { panic!("one order is open") };
        let failure = [(Limit::Failures, "www.example.org".to_owned())];
        let spent = world.view_of(1).case(slot).unwrap().usage_after(DIRECTORIES[0].1, failure);
        world.record(slot, [Entry::Order(None), Entry::Spent(spent)]);
    }
    world.now_ms += HOUR_MS - 1;
    assert_eq!(world.permit(), []);
    world.now_ms += 1;
    assert_eq!(world.permit().len(), 1);
}

#[test]
fn added_node_shares_key_and_removed_node_rotates_it() {
    let mut world = CertFixture::of(3);
    let on = |nodes: &[u8]| {
        let nodes = Vec::from_iter(nodes.iter().map(|n| node(*n)));
        json!({"shape": "shared", "names": ["www.example.org"], "nodes": nodes})
    };
    let slot = world.add_spec("www", on(&[1]));
    world.issue(&slot, 90 * DAY_MS);
    world.add_spec("www", on(&[1, 2]));
    assert_eq!(world.view_of(1).case(&slot).unwrap().next_action(), NextAction::ShareKey);
    assert_eq!(world.view_of(1).case(&slot).unwrap().renewal_need().0, Reason::Age);
    world.add_spec("www", on(&[2]));
    assert_eq!(world.view_of(2).case(&slot).unwrap().renewal_need().0, Reason::Changed);
}

#[test]
fn pause_blocks_account_unless_dated_in_the_future() {
    for (ahead_ms, permitted) in [(0, 0), (365 * DAY_MS, 1)] {
        let mut world = CertFixture::of(1);
        let [failed, other] = ["one", "two"].map(|name| {
            world.add_spec(name, json!({"shape": "shared", "names": [format!("{name}.org")]}))
        });
        let at_ms = world.now_ms + ahead_ms;
        let failure =
            world.view_of(1).case(&failed).unwrap().failure_entry("429", at_ms, at_ms + HOUR_MS);
        world.record(&failed, [Entry::Trouble(Some(failure))]);
        world.enqueue(1, &other);
        assert_eq!(world.permit().len(), permitted);
    }
}

#[test]
fn key_written_by_unlisted_node_is_not_used() {
    let mut world = CertFixture::of(2);
    let slot =
        world.add_spec("www", json!({"shape": "shared", "names": ["a.org"], "nodes": [node(2)]}));
    world.enqueue(2, &slot);
    assert_eq!(world.view_of(2).case(&slot).unwrap().next_action(), NextAction::MakeKey);
}

#[test]
fn record_history_is_bounded() {
    let mut world = CertFixture::of(1);
    let slot = world.add_spec("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    (1..50).for_each(|n| world.record(&slot, [Entry::Retry(n)]));
    assert_eq!(world.replica.document(&slot.path()).unwrap().history().count(), 3);
}

#[test]
fn envelope_is_bound_to_its_nodes_and_location() {
    let key = |n| SealingKey::of(&Keypair::from_seed([n; 32]));
    let place = |path| SecretLocation {
        datacenter: DataCenterId::founded(&node(1), 1),
        path,
        field: "key",
    };
    let mut rng = <rand::rngs::StdRng as rand::SeedableRng>::seed_from_u64(1);
    let sealed = Envelope::seal(place("a"), "text", [(node(1), key(1).public())], &mut rng);
    assert_eq!(sealed.open(place("a"), &node(1), &key(1)).as_deref(), Some("text"));
    assert_eq!(sealed.open(place("a"), &node(1), &key(2)), None);
    assert_eq!(sealed.open(place("b"), &node(1), &key(1)), None);
}

#[test]
fn internal_ca_respects_its_name_constraints() {
    let roster = CertFixture::of(1).view_of(1).roster;
    let permitted = Authority::constraints(&["Example.org".into(), "192.0.2.7".into()], &roster);
    let authority = Authority { permitted, ..Authority::default() };
    for name in ["example.org", "*.example.org", "pve-1", "a.internal", "172.31.0.1", "192.0.2.7"] {
        assert!(authority.permits(name), "{name}");
    }
    for name in ["badexample.org", "org", "172.32.0.1", "192.0.2.6", "2001:db8::1"] {
        assert!(!authority.permits(name), "{name}");
    }
}

impl CertFixture {
    /// Returns the online nodes that have an action to take.
    fn busy_nodes(&self, slot: &Slot) -> Vec<u8> {
        let rests =
            |n| matches!(self.view_of(n).case(slot).unwrap().next_action(), NextAction::Rest(_));
        (1..=self.nodes).filter(|n| !self.away.contains_key(&node(*n)) && !rests(*n)).collect()
    }

    fn enqueue(&mut self, n: u8, slot: &Slot) {
        let fleet = self.view_of(n);
        let case = fleet.case(slot).unwrap();
        let order = Entry::Order(Some(case.queued_order(&key(&case), n.into())));
        self.record(slot, [Entry::Next(Some(key(&case)), Material::default()), order]);
    }

    /// Acts as the coordinator, and returns the slots that got a permit.
    fn permit(&mut self) -> Vec<Slot> {
        let free = self.view_of(1).queue("main").into_iter().filter(|turn| turn.hold.is_none());
        let permitted = free.map(|QueuedOrder { slot, attempt, .. }| {
            self.record(&slot, [Entry::Permit(Permit { attempt, at_ms: self.now_ms })]);
            slot
        });
        permitted.collect()
    }
}
