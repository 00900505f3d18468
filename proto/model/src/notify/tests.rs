use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_types::codec::golden::{Sample, holds};
use peerage_types::id::NodeId;
use peerage_types::time::Now;
use proptest::prelude::*;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::outbox::{OFFER_MAX, SENT_MAX, TURN, WAITING_MAX};
use super::*;
use crate::settings::typed;

#[test]
fn an_event_that_all_nodes_see_is_sent_once_by_the_first_in_rank() {
    let mut world = World::of(5);
    for node in world.ranked.clone() {
        world.sees(node, "down", "pve-9");
        world.run(1);
    }
    world.run(600);
    assert_eq!(world.got, [(world.ranked[0], "down pve-9".to_owned())]);
}

#[test]
fn the_next_node_takes_over_after_thirty_seconds() {
    let mut world = World::of(5);
    world.failing.insert(world.ranked[0]);
    world.all_see("down", "pve-9");
    world.run(TURN.as_secs());
    assert_eq!(world.got, []);
    world.run(2);
    assert_eq!(world.got, [(world.ranked[1], "down pve-9".to_owned())]);
}

#[test]
fn a_mail_server_that_was_away_for_ten_minutes_gets_all_once_and_in_order() {
    let mut world = World::of(5);
    world.failing.extend(world.ranked.clone());
    for n in 0..100 {
        world.all_see("down", &format!("n{n}"));
        world.run(6);
    }
    assert!(world.attempts <= 62, "{} attempts", world.attempts);
    world.failing.clear();
    world.run(30);
    assert_eq!(world.told(), (0..100).map(|n| format!("down n{n}")).collect::<Vec<_>>());
}

#[test]
fn a_node_that_goes_down_twice_within_seconds_is_told_down_twice() {
    let mut world = World::of(3);
    for kind in ["down", "alive", "down"] {
        world.all_see(kind, "pve-9");
        world.run(3);
    }
    assert_eq!(world.told(), ["down pve-9", "alive pve-9", "down pve-9"]);
}

#[test]
fn a_node_that_was_cut_off_takes_back_the_deaths_of_those_that_it_meets_again() {
    let mut outbox = Outbox::new(NodeId([1; 32]));
    outbox.keep(event("down", "a"), at(0));
    outbox.keep(event("down", "b"), at(0));
    assert!(!outbox.withdraw(&event("alive", "a")), "others could see that death, too");
    outbox.doubt();
    assert!(outbox.withdraw(&event("alive", "a")));
    assert_eq!(*outbox.waiting(), [event("down", "b")]);
}

#[test]
fn what_waits_is_bounded_in_number_and_age_and_what_is_given_up_is_counted() {
    let mut outbox = Outbox::new(NodeId([1; 32]));
    (0..WAITING_MAX + 7).for_each(|n| outbox.keep(event("down", &n.to_string()), at(0)));
    assert_eq!((outbox.take_given_up(), outbox.waiting()[0].node.as_str()), (7, "7"));
    assert_eq!(outbox.step(at(86_400), Vec::new), None);
    assert_eq!((outbox.take_given_up(), outbox.deadline()), (WAITING_MAX as u64, None));
}

#[test]
fn notifications_that_the_target_refuses_for_good_do_not_hold_up_a_new_one() {
    let mut outbox = Outbox::new(NodeId([1; 32]));
    (0..=OFFER_MAX).for_each(|n| outbox.keep(event("down", &n.to_string()), at(0)));
    let last_offered =
        [10, 1000, 1010].map(|second| match outbox.step(at(second), || vec![NodeId([2; 32])]) {
            Some(Step::Offer(_, mut offer)) => offer.pop().unwrap().node,
            other => panic!("{other:?}"),
        });
    assert_eq!(last_offered, ["31", "32", "31"]);
}

#[test]
fn a_change_is_the_same_event_for_a_node_that_sees_it_days_later() {
    let id = |stamp: &str, at_ms| {
        let data = json!({"path": "a", "stamp": stamp});
        Witness::default().see("settings", None, "", &data, at_ms).unwrap().id
    };
    assert_eq!(id("s1", 1), id("s1", 999_999_999));
    assert_ne!(id("s1", 1), id("s2", 1));
}

#[test]
fn the_largest_dispatches_fit_into_a_message() {
    let long = "é".repeat(2000);
    let one = Witness::default().see(&long, Some(&long), &long, &json!({"path": long}), u64::MAX);
    let (one, target) = (one.unwrap(), "t".repeat(64));
    let sent = Dispatch { target, sent: vec![one.id; SENT_MAX], offered: Vec::new() };
    let offer = Dispatch { sent: Vec::new(), offered: vec![one; OFFER_MAX], ..sent.clone() };
    for dispatch in [sent, offer] {
        assert_eq!(Dispatch::decode(&dispatch.encode()).unwrap(), dispatch);
    }
}

#[test]
fn a_dispatch_keeps_its_bytes() {
    let one = event("down", "pve-2");
    let dispatch = Dispatch { target: "ops".into(), sent: vec![one.id], offered: vec![one] };
    let sample = Sample::of("dispatch", dispatch, Dispatch::encode, Dispatch::decode);
    holds(include_str!("golden.txt"), &[sample]);
}

#[test]
fn a_matcher_goes_by_severity_and_fields() {
    let matcher = |mut fields: Value| {
        (fields["type"], fields["target"]) = (json!("matcher"), json!(["ops"]));
        document::<Matcher>(fields).checked()
    };
    let other = json!(["exact:node=db-1"]);
    for (fields, matches) in [
        (json!({}), true),
        (json!({"mode": "any"}), true),
        (json!({"invert-match": true}), false),
        (json!({"match-severity": ["info", "warning"]}), false),
        (json!({"match-field": ["exact:kind=alive,down", "regex:node=^pve-\\d$"]}), true),
        (json!({"match-severity": ["error"], "match-field": other}), false),
        (json!({"match-severity": ["error"], "match-field": other, "mode": "any"}), true),
    ] {
        let found = matcher(fields.clone()).unwrap().matches(&event("down", "pve-2"));
        assert_eq!(found, matches, "{fields}");
    }
    assert!(matcher(json!({"match-field": ["exact:host=a"]})).unwrap_err().contains("kind, node"));
}

#[test]
fn a_webhook_fills_in_values_once_and_names_what_is_wrong() {
    let notification = event("down", "a \"b\" {{ secrets.key }}");
    let letter = Letter { datacenter: "north".into(), witness: "pve-1".into(), notification };
    let request = |body: &str| {
        let url = "https://h/{{secrets.key|urlencode}}";
        let fields = json!({"url": url, "method": "put", "body": body, "secret": {"key": "s/1"}});
        document::<Webhook>(fields).request(&letter)
    };
    let made = request("{\"a\": {\"text\": {{ node|tojson }}}}").unwrap();
    assert_eq!((made.method.as_str(), made.url.as_str()), ("PUT", "https://h/s%2F1"));
    assert_eq!(made.body, r#"{"a": {"text": "a \"b\" {{ secrets.key }}"}}"#);
    let long = "{{title}}".repeat(7000);
    for (body, why) in [("{{ x }}", "no value x"), ("{{ node|up }}", "filter"), (&long, "longer")] {
        assert!(request(body).unwrap_err().contains(why), "{why}");
    }
}

proptest! {
    #[test]
    fn every_event_arrives_though_messages_are_lost_and_one_node_alone_reaches_the_target(
        events in prop::collection::vec((0..5usize, 0..40u64), 1..30),
        losses in prop::collection::vec(any::<bool>(), 0..300),
        reaching in 0..5usize,
    ) {
        let mut world = World { losses, ..World::of(5) };
        world.failing.extend(world.ranked.clone());
        world.failing.remove(&world.ranked[reaching]);
        for (n, (witness, pause)) in events.iter().enumerate() {
            world.sees(world.ranked[*witness], "down", &n.to_string());
            world.run(*pause);
        }
        world.losses.clear();
        world.run(400);
        prop_assert_eq!(BTreeSet::from_iter(world.told()).len(), events.len());
        prop_assert!(world.nodes.values().all(|(_, outbox)| outbox.deadline().is_none()));
    }
}

/// A simulation of several nodes and one target, in one-second steps.
#[derive(Default)]
struct World {
    nodes: BTreeMap<NodeId, (Witness, Outbox)>,
    ranked: Vec<NodeId>,
    /// The nodes that cannot reach the target.
    failing: BTreeSet<NodeId>,
    /// Which of the next messages are lost.
    losses: Vec<bool>,
    got: Vec<(NodeId, String)>,
    attempts: usize,
    second: u64,
}

impl World {
    fn of(count: u8) -> Self {
        let ranked = ranked("ops", (0..count).map(|n| NodeId([n; 32])));
        let nodes = ranked.iter().map(|id| (*id, (Witness::default(), Outbox::new(*id))));
        Self { nodes: nodes.collect(), ranked, ..Self::default() }
    }

    fn sees(&mut self, node: NodeId, kind: &str, about: &str) {
        let (now, (witness, outbox)) = (at(self.second), self.nodes.get_mut(&node).unwrap());
        let seen = witness.see(kind, Some(about), &node.short(), &json!({"was": ""}), now.wall_ms);
        outbox.keep(seen.unwrap(), now);
    }

    fn all_see(&mut self, kind: &str, about: &str) {
        self.ranked.clone().into_iter().for_each(|node| self.sees(node, kind, about));
    }

    fn told(&self) -> Vec<String> {
        self.got.iter().map(|(_, told)| told.clone()).collect()
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.second += 1;
            let (now, ranked) = (at(self.second), self.ranked.clone());
            // All nodes choose their step before any message is delivered.
            let step =
                |node: &NodeId| Some((*node, self.outbox(*node).step(now, || ranked.clone())?));
            for (node, step) in Vec::from_iter(ranked.iter().filter_map(step)) {
                self.carry_out(node, step, now);
            }
        }
    }

    fn carry_out(&mut self, node: NodeId, step: Step, now: Now) {
        match step {
            Step::Offer(to, offered) => {
                if !self.loses() {
                    let known = self.outbox(to).take(node, offered, now);
                    self.tell(node, &known, now);
                }
            }
            Step::Send(mut batch) => {
                self.attempts += 1;
                batch.retain(|_| !self.failing.contains(&node));
                let sent: Vec<_> = batch.iter().map(|(_, one)| one.id).collect();
                self.got
                    .extend(batch.iter().map(|(_, n)| (node, format!("{} {}", n.kind, n.node))));
                self.outbox(node).tried(&sent, now);
                self.ranked.clone().into_iter().for_each(|other| self.tell(other, &sent, now));
            }
        }
    }

    fn tell(&mut self, node: NodeId, sent: &[EventId], now: Now) {
        if !self.loses() {
            self.outbox(node).hear(sent, now);
        }
    }

    fn loses(&mut self) -> bool {
        self.losses.pop().unwrap_or(false)
    }

    fn outbox(&mut self, node: NodeId) -> &mut Outbox {
        &mut self.nodes.get_mut(&node).unwrap().1
    }
}

fn at(second: u64) -> Now {
    Now { mono: Duration::from_secs(second), wall_ms: 1_700_000_000_000 + second * 1000 }
}

fn event(kind: &str, node: &str) -> Notification {
    Witness::default().see(kind, Some(node), "why", &json!({"was": ""}), at(0).wall_ms).unwrap()
}

fn document<T: DeserializeOwned>(fields: Value) -> T {
    typed("notify/ops", serde_json::from_value(fields).unwrap()).unwrap()
}
