//! Tests of the certificate logic, on one replica that all nodes share.

use std::time::Duration;

use peerage_types::id::DataCenterId;
use peerage_types::identity::Keypair;
use peerage_types::sealing::{Envelope, Place, SealingKey};
use serde_json::json;

use super::testing::{World, key, node};
use super::*;

#[test]
fn one_node_orders_and_the_next_resumes_after_two_minutes_down_or_ten_without_a_step() {
    let mut world = World::of(3);
    let slot = world.want("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    let [first] = world.busy(&slot)[..] else { panic!("{:?}", world.busy(&slot)) };
    world.enqueue(first, &slot);
    world.permit();
    let order = world.seen_by(first).catalog.record(&slot).order.clone().unwrap();
    world.record(&slot, [Entry::Order(Some(Order { url: Some("order/1".into()), ..order }))]);
    assert_eq!(world.seen_by(first).case(&slot).unwrap().duty(), Duty::Order);

    world.away.insert(node(first), world.now_ms);
    world.now_ms += 119 * SECOND_MS;
    assert!(world.busy(&slot).is_empty());
    world.now_ms += SECOND_MS;
    assert_eq!(world.busy(&slot).len(), 1);

    world.away.clear();
    assert_eq!(world.busy(&slot), [first]);
    world.now_ms += 9 * MINUTE_MS;
    let next = world.busy(&slot).into_iter().find(|n| *n != first).unwrap();
    world.enqueue(next, &slot);
    let order = world.seen_by(next).catalog.record(&slot).order.clone().unwrap();
    assert_eq!((order.holder, order.url.as_deref()), (node(next), Some("order/1")));
    assert!(world.busy(&slot).is_empty(), "the old permit does not count for the new attempt");
}

#[test]
fn a_minority_renews_at_three_quarters_of_the_life_unless_a_person_asks() {
    let mut world = World::of(5);
    let slot = world.want("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    let leaf = world.issue(&slot, 90 * DAY_MS).leaf;
    let due = |world: &World| world.seen_by(1).case(&slot).unwrap().attempt_ms();
    world.away.extend([4, 5].map(|n| (node(n), 0)));
    assert!((leaf.at_ms(657)..leaf.at_ms(677)).contains(&due(&world)));
    world.away.insert(node(3), 0);
    assert_eq!(due(&world), leaf.at_ms(750));
    world.record(&slot, [Entry::Renew(world.now_ms)]);
    assert_eq!(due(&world), world.now_ms);
}

#[test]
fn renewals_spread_over_the_window_and_a_wrong_window_does_no_harm() {
    let mut world = World::of(1);
    let slot = world.want("www", json!({"shape": "shared", "names": ["www.example.org"]}));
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

/// Without backoff, such a CA causes an order every two hours indefinitely.
#[test]
fn a_ca_whose_window_is_always_past_gets_few_orders_and_is_believed_again_later() {
    let mut world = World::of(1);
    let slot = world.want("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    let mut hours_kept = |opens: u64| {
        let Issued { leaf, at_ms, .. } = world.issue(&slot, 90 * DAY_MS);
        let from_ms = leaf.at_ms(opens);
        let window = Window { serial: leaf.serial, from_ms, until_ms: from_ms };
        world.record(&slot, [Entry::Window(window)]);
        world.now_ms = world.seen_by(1).case(&slot).unwrap().attempt_ms();
        (world.now_ms - at_ms) / HOUR_MS
    };
    assert_eq!([0; 7].map(&mut hours_kept), [2, 8, 34, 138, 552, 1419, 1419]);
    assert_eq!([667, 0].map(hours_kept), [1440, 2]);
}

#[test]
fn the_pause_of_an_order_holds_questions_for_windows_and_that_of_an_errand_only_its_own_kind() {
    let mut world = World::of(2);
    let slot = world.want("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    let minutes = |world: &World| {
        let fleet = world.seen_by(2);
        let left = |errand| Some(fleet.pause_of("main", errand)?.0.as_secs() / 60);
        [Errand::Account, Errand::Window].map(left)
    };
    let for_ever = world.seen_by(1).pausing("main", Errand::Window, Duration::MAX, "429");
    world.write(for_ever.unwrap());
    assert_eq!(minutes(&world), [None, Some(180)]);
    world.enqueue(1, &slot);
    assert_eq!(world.permit(), std::slice::from_ref(&slot));

    world.now_ms += 3 * HOUR_MS;
    assert_eq!(minutes(&world), [None, None]);
    let at_ms = world.now_ms;
    let trouble = world.seen_by(1).case(&slot).unwrap().failed("429", at_ms, at_ms + HOUR_MS);
    world.record(&slot, [Entry::Trouble(Some(trouble))]);
    assert_eq!(minutes(&world), [None, Some(60)]);
}

#[test]
fn the_clerk_permits_first_then_its_deputies_and_at_last_the_node_that_orders() {
    let mut world = World::of(2);
    let slot = world.want("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    world.enqueue(1, &slot);
    let seconds = |n| {
        [0, 1, 2, 9].map(|rank| Some(world.seen_by(n).permitting_ms(rank, &slot, 0)? / SECOND_MS))
    };
    assert_eq!(seconds(1), [Some(0), Some(20), Some(40), Some(60)]);
    assert_eq!(seconds(2), [Some(0), Some(20), Some(40), None]);
}

#[test]
fn attempts_follow_after_one_ten_and_a_hundred_minutes_and_sooner_near_the_end() {
    let minutes = |left| [1, 2, 3, 4].map(|count| retry_delay_ms(60, count, left) / MINUTE_MS);
    assert_eq!(minutes(None), [1, 10, 100, 1440]);
    assert_eq!(minutes(Some(2 * HOUR_MS)), [1, 10, 30, 30]);
    assert_eq!(minutes(Some(0)), [1; 4]);
}

#[test]
fn a_thousand_nodes_take_133_days_and_a_wildcard_is_cheaper() {
    let mut world = World::of(3);
    world.want("own", json!({"names": ["{node}.lab.example.co.uk"]}));
    let fleet = world.seen_by(1);
    let plan = |count| fleet.plan("own", fleet.catalog.spec("own").unwrap(), count).unwrap();
    assert_eq!((plan(Some(50)).seconds, plan(Some(51)).seconds), (0, 202 * 60));
    let large = plan(Some(1000));
    assert_eq!((large.days, large.costs[1].subject.as_str()), (133, "example.co.uk"));
    assert!(large.cheaper.unwrap().contains("*.lab.example.co.uk"));
}

#[test]
fn the_fleet_gets_fifty_certificates_of_a_domain_and_a_side_gets_its_share() {
    for (away, allowed) in [(0, 50), (1, 25)] {
        let mut world = World::of(2);
        world.away.extend((0..away).map(|_| (node(2), 0)));
        let mut issued = 0;
        for n in 0..52 {
            let fields = json!({"names": [format!("h{n}.example.org")], "nodes": [node(1)]});
            let slot = world.want(&format!("c{n}"), fields).of(Some(node(1)));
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
fn a_name_is_tried_by_one_node_at_a_time_and_three_times_an_hour() {
    let mut world = World::of(10);
    let all = world.want("same", json!({"names": ["www.example.org"]}));
    (1..=10).for_each(|n| world.enqueue(n, &all.of(Some(node(n)))));
    for _ in 0..3 {
        let [slot] = &world.permit()[..] else { panic!("one order is open") };
        let failure = [(Limit::Failures, "www.example.org".to_owned())];
        let spent = world.seen_by(1).case(slot).unwrap().spent(DIRECTORIES[0].1, failure);
        world.record(slot, [Entry::Order(None), Entry::Spent(spent)]);
    }
    world.now_ms += HOUR_MS - 1;
    assert_eq!(world.permit(), []);
    world.now_ms += 1;
    assert_eq!(world.permit().len(), 1);
}

#[test]
fn more_nodes_get_the_key_and_fewer_nodes_get_a_new_one() {
    let mut world = World::of(3);
    let on = |nodes: &[u8]| {
        let nodes = Vec::from_iter(nodes.iter().map(|n| node(*n)));
        json!({"shape": "shared", "names": ["www.example.org"], "nodes": nodes})
    };
    let slot = world.want("www", on(&[1]));
    world.issue(&slot, 90 * DAY_MS);
    world.want("www", on(&[1, 2]));
    assert_eq!(world.seen_by(1).case(&slot).unwrap().duty(), Duty::ShareKey);
    assert_eq!(world.seen_by(1).case(&slot).unwrap().need().0, Reason::Age);
    world.want("www", on(&[2]));
    assert_eq!(world.seen_by(2).case(&slot).unwrap().need().0, Reason::Changed);
}

#[test]
fn a_pause_holds_the_account_unless_a_clock_that_was_ahead_wrote_it() {
    for (ahead_ms, permitted) in [(0, 0), (365 * DAY_MS, 1)] {
        let mut world = World::of(1);
        let [failed, other] = ["one", "two"].map(|name| {
            world.want(name, json!({"shape": "shared", "names": [format!("{name}.org")]}))
        });
        let at_ms = world.now_ms + ahead_ms;
        let trouble = world.seen_by(1).case(&failed).unwrap().failed("429", at_ms, at_ms + HOUR_MS);
        world.record(&failed, [Entry::Trouble(Some(trouble))]);
        world.enqueue(1, &other);
        assert_eq!(world.permit().len(), permitted);
    }
}

#[test]
fn a_key_that_an_unnamed_node_wrote_is_not_certified() {
    let mut world = World::of(2);
    let slot =
        world.want("www", json!({"shape": "shared", "names": ["a.org"], "nodes": [node(2)]}));
    world.enqueue(2, &slot);
    assert_eq!(world.seen_by(2).case(&slot).unwrap().duty(), Duty::MakeKey);
}

#[test]
fn a_record_keeps_a_history_of_two() {
    let mut world = World::of(1);
    let slot = world.want("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    (1..50).for_each(|n| world.record(&slot, [Entry::Retry(n)]));
    assert_eq!(world.replica.document(&slot.path()).unwrap().history().count(), 3);
}

#[test]
fn an_envelope_opens_for_its_nodes_and_in_its_place_alone() {
    let key = |n| SealingKey::of(&Keypair::from_seed([n; 32]));
    let place = |path| Place { datacenter: DataCenterId::founded(&node(1), 1), path, field: "key" };
    let mut rng = <rand::rngs::StdRng as rand::SeedableRng>::seed_from_u64(1);
    let sealed = Envelope::seal(place("a"), "text", [(node(1), key(1).public())], &mut rng);
    assert_eq!(sealed.open(place("a"), &node(1), &key(1)).as_deref(), Some("text"));
    assert_eq!(sealed.open(place("a"), &node(1), &key(2)), None);
    assert_eq!(sealed.open(place("b"), &node(1), &key(1)), None);
}

#[test]
fn the_own_ca_signs_below_its_domains_and_inside_its_networks() {
    let roster = World::of(1).seen_by(1).roster;
    let permitted = Authority::constraints(&["Example.org".into(), "192.0.2.7".into()], &roster);
    let authority = Authority { permitted, ..Authority::default() };
    for name in ["example.org", "*.example.org", "pve-1", "a.internal", "172.31.0.1", "192.0.2.7"] {
        assert!(authority.permits(name), "{name}");
    }
    for name in ["badexample.org", "org", "172.32.0.1", "192.0.2.6", "2001:db8::1"] {
        assert!(!authority.permits(name), "{name}");
    }
}

impl World {
    /// Returns the online nodes that have an action to take.
    fn busy(&self, slot: &Slot) -> Vec<u8> {
        let rests = |n| matches!(self.seen_by(n).case(slot).unwrap().duty(), Duty::Rest(_));
        (1..=self.nodes).filter(|n| !self.away.contains_key(&node(*n)) && !rests(*n)).collect()
    }

    fn enqueue(&mut self, n: u8, slot: &Slot) {
        let fleet = self.seen_by(n);
        let case = fleet.case(slot).unwrap();
        let order = Entry::Order(Some(case.queued(&key(&case), n.into())));
        self.record(slot, [Entry::Next(Some(key(&case)), Material::default()), order]);
    }

    /// Acts as the coordinator, and returns the slots that got a permit.
    fn permit(&mut self) -> Vec<Slot> {
        let free = self.seen_by(1).queue("main").into_iter().filter(|turn| turn.hold.is_none());
        let permitted = free.map(|Turn { slot, attempt, .. }| {
            self.record(&slot, [Entry::Permit(Permit { attempt, at_ms: self.now_ms })]);
            slot
        });
        permitted.collect()
    }
}
