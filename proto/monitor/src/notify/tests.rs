use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_settings::deserialize_document;
use peerage_types::codec::golden::{Sample, assert_golden};
use peerage_types::id::NodeId;
use peerage_types::time::Now;
use proptest::prelude::*;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::outbox::{FAILOVER_TIMEOUT, OFFER_MAX, SENT_MAX, WAITING_MAX};
use super::*;

#[test]
fn event_seen_by_all_is_sent_once_by_top_ranked_node() {
    let mut sim = NotifySim::with_nodes(5);
    for node in sim.ranked.clone() {
        sim.observe_event(node, "down", "pve-9");
        sim.run_for_seconds(1);
    }
    sim.run_for_seconds(600);
    assert_eq!(sim.deliveries, [(sim.ranked[0], "down pve-9".to_owned())]);
}

#[test]
fn sender_fails_over_after_thirty_seconds() {
    let mut sim = NotifySim::with_nodes(5);
    sim.failing.insert(sim.ranked[0]);
    sim.observe_on_all("down", "pve-9");
    sim.run_for_seconds(FAILOVER_TIMEOUT.as_secs());
    assert_eq!(sim.deliveries, []);
    sim.run_for_seconds(2);
    assert_eq!(sim.deliveries, [(sim.ranked[1], "down pve-9".to_owned())]);
}

#[test]
fn recovered_target_gets_backlog_once_and_in_order() {
    let mut sim = NotifySim::with_nodes(5);
    sim.failing.extend(sim.ranked.clone());
    for n in 0..100 {
        sim.observe_on_all("down", &format!("n{n}"));
        sim.run_for_seconds(6);
    }
    assert!(sim.attempts <= 62, "{} attempts", sim.attempts);
    sim.failing.clear();
    sim.run_for_seconds(30);
    assert_eq!(sim.delivered(), (0..100).map(|n| format!("down n{n}")).collect::<Vec<_>>());
}

#[test]
fn two_quick_down_events_are_both_sent() {
    let mut sim = NotifySim::with_nodes(3);
    for kind in ["down", "alive", "down"] {
        sim.observe_on_all(kind, "pve-9");
        sim.run_for_seconds(3);
    }
    assert_eq!(sim.delivered(), ["down pve-9", "alive pve-9", "down pve-9"]);
}

#[test]
fn isolated_node_withdraws_down_events_on_reconnect() {
    let mut outbox = Outbox::new(NodeId([1; 32]));
    outbox.enqueue(event("down", "a"), time_at_second(0));
    outbox.enqueue(event("down", "b"), time_at_second(0));
    assert!(!outbox.withdraw(&event("alive", "a")), "others could see that death, too");
    outbox.mark_isolated();
    assert!(outbox.withdraw(&event("alive", "a")));
    assert_eq!(*outbox.waiting(), [event("down", "b")]);
}

#[test]
fn queue_is_bounded_by_count_and_age_and_counts_drops() {
    let mut outbox = Outbox::new(NodeId([1; 32]));
    (0..WAITING_MAX + 7)
        .for_each(|n| outbox.enqueue(event("down", &n.to_string()), time_at_second(0)));
    assert_eq!((outbox.take_given_up(), outbox.waiting()[0].node.as_str()), (7, "7"));
    assert_eq!(outbox.step(time_at_second(86_400), Vec::new), None);
    assert_eq!((outbox.take_given_up(), outbox.deadline()), (WAITING_MAX as u64, None));
}

#[test]
fn step_of_the_clock_drops_no_notification() {
    let mut outbox = Outbox::new(NodeId([1; 32]));
    outbox.enqueue(event("down", "a"), time_at_second(0));
    let corrected = Now { mono: Duration::from_secs(5), ..time_at_second(9 * 86_400) };
    assert_eq!(outbox.step(corrected, Vec::new), None);
    assert_eq!(outbox.waiting().len(), 1);
}

#[test]
fn refusals_back_off_exponentially_across_all_nodes() {
    let mut sim = NotifySim { refusal: Some(FailureKind::Refused), ..NotifySim::with_nodes(5) };
    sim.observe_on_all("down", "pve-9");
    sim.run_for_seconds(3600);
    assert!((8..=10).contains(&sim.attempts), "{} attempts", sim.attempts);
    sim.refusal = None;
    sim.run_for_seconds(900);
    assert_eq!(sim.delivered(), ["down pve-9"]);
}

#[test]
fn retry_after_holds_back_every_witness_and_keeps_the_order() {
    let refusal = Some(FailureKind::RetryAfter(Duration::from_secs(65)));
    let mut sim = NotifySim { refusal, ..NotifySim::with_nodes(5) };
    for (n, witness) in sim.ranked.clone().into_iter().rev().enumerate() {
        sim.observe_event(witness, "down", &n.to_string());
        sim.run_for_seconds(10);
        sim.refusal = None;
    }
    sim.run_for_seconds(16);
    assert_eq!(sim.attempts, 1);
    sim.run_for_seconds(2);
    assert_eq!(sim.delivered(), ["down 0", "down 1", "down 2", "down 3", "down 4"]);
}

#[test]
fn pause_and_dispatch_are_not_mistaken_for_each_other() {
    let pause = Pause::after("ops", FailureKind::RetryAfter(Duration::MAX), 0).unwrap();
    let empty = Dispatch { target: "ops".into(), ..Dispatch::default() };
    assert_eq!(Dispatch::decode(&pause.encode()).unwrap(), empty);
    assert_eq!(Pause::decode(&pause.encode()).unwrap().duration().as_secs(), 6 * 3600);
    assert!(Pause::decode(&empty.encode()).is_err());
}

#[test]
fn subject_says_what_happened_on_which_node() {
    let message = |kind, text: &str| NotificationMessage {
        datacenter: "north".into(),
        witness: "pve-1".into(),
        notification: Notification { message: text.into(), ..event(kind, "pve-3") },
    };
    let subject = |messages: &[NotificationMessage]| NotificationMessage::mail(messages).0;
    let unmounted = message("down", "storage/nas1 is not mounted; check the server");
    assert_eq!(
        subject(&[message("path", "another path"), unmounted]),
        "[north] error: pve-3: storage/nas1 is not mounted (and 1 more)"
    );
    assert_eq!(subject(&[message("down", "pve-3 is offline")]), "[north] error: pve-3 is offline");
    assert!(subject(&[message("down", "pve-30 is slow")]).ends_with("pve-3: pve-30 is slow"));
    assert!(subject(&[message("down", &"é".repeat(900))]).chars().count() < 160);
}

#[test]
fn webhook_escapes_values_for_their_place() {
    let notification = event("down", r#"a"\&<"#);
    let letter = NotificationMessage { datacenter: "n".into(), witness: "w".into(), notification };
    for (media_type, body, expected) in [
        (
            None,
            r#"{"a\"": "{{node}}", "b": [{{node}}, "{{node|tojson}}"]}"#,
            r#"{"a\"": "a\"\\&<", "b": ["a\"\\&<", "a\"\\&<"]}"#,
        ),
        (None, "[{{severity}}] \"{{node}}\"", r#"[error] "a"\&<""#),
        (Some("application/x-www-form-urlencoded"), "m={{node}}", "m=a%22%5C%26%3C"),
        (Some("text/xml"), "<m>{{node}}</m>", r"<m>a&quot;\&amp;&lt;</m>"),
    ] {
        let header = BTreeMap::from_iter(media_type.map(|value| ("Content-Type", value)));
        let fields = json!({"url": "https://h/", "method": "post", "body": body, "header": header});
        assert_eq!(
            parse_notify_document::<Webhook>(fields).request(&letter).unwrap().body,
            expected
        );
    }
}

#[test]
fn settings_event_id_is_independent_of_observation_time() {
    let id = |stamp: &str, at_ms| {
        let data = json!({"path": "a", "stamp": stamp});
        Deduplicator::default().observe("settings", None, "", &data, at_ms).unwrap().id
    };
    assert_eq!(id("s1", 1), id("s1", 999_999_999));
    assert_ne!(id("s1", 1), id("s2", 1));
}

#[test]
fn largest_dispatch_fits_in_a_frame() {
    let long = "é".repeat(2000);
    let one = Deduplicator::default().observe(
        &long,
        Some(&long),
        &long,
        &json!({"path": long}),
        u64::MAX,
    );
    let one = one.unwrap();
    let target = "t".repeat(64);
    let sent = Dispatch { target, sent: vec![one.id; SENT_MAX], offered: Vec::new() };
    let offer = Dispatch { sent: Vec::new(), offered: vec![one; OFFER_MAX], ..sent.clone() };
    for dispatch in [sent, offer] {
        assert_eq!(Dispatch::decode(&dispatch.encode()).unwrap(), dispatch);
    }
}

#[test]
fn dispatch_encoding_matches_golden_file() {
    let one = event("down", "pve-2");
    let dispatch = Dispatch { target: "ops".into(), sent: vec![one.id], offered: vec![one] };
    let sample = Sample::of("dispatch", dispatch, Dispatch::encode, Dispatch::decode);
    assert_golden(include_str!("golden.txt"), &[sample]);
}

#[test]
fn matcher_filters_by_severity_and_fields() {
    let matcher = |mut fields: Value| {
        (fields["type"], fields["target"]) = (json!("matcher"), json!(["ops"]));
        parse_notify_document::<Matcher>(fields).checked()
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
    assert!(
        matcher(json!({"match-field": ["exact:host=a"]}))
            .unwrap_err()
            .message
            .contains("kind, node")
    );
}

#[test]
fn webhook_expands_placeholders_once_and_reports_errors() {
    let notification = event("down", "a \"b\" {{ secrets.key }}");
    let letter =
        NotificationMessage { datacenter: "north".into(), witness: "pve-1".into(), notification };
    let request = |body: &str| {
        let url = "https://h/{{secrets.key|urlencode}}";
        let fields = json!({"url": url, "method": "put", "body": body, "secret": {"key": "s/1"}});
        parse_notify_document::<Webhook>(fields).request(&letter)
    };
    let made = request("{\"a\": {\"text\": {{ node|tojson }}}}").unwrap();
    assert_eq!((made.method.as_str(), made.url.as_str()), ("PUT", "https://h/s%2F1"));
    assert_eq!(made.body, r#"{"a": {"text": "a \"b\" {{ secrets.key }}"}}"#);
    let long = "{{title}}".repeat(7000);
    for (body, why) in
        [("{{ x }}", "unknown value x"), ("{{ node|up }}", "filter"), (&long, "longer")]
    {
        assert!(request(body).unwrap_err().to_string().contains(why), "{why}");
    }
}

proptest! {
    #[test]
    fn events_arrive_despite_loss_if_one_node_reaches_target(
        events in prop::collection::vec((0..5usize, 0..40u64), 1..30),
        losses in prop::collection::vec(any::<bool>(), 0..300),
        reaching in 0..5usize,
    ) {
        let mut sim = NotifySim { losses, ..NotifySim::with_nodes(5) };
        sim.failing.extend(sim.ranked.clone());
        sim.failing.remove(&sim.ranked[reaching]);
        for (n, (witness, pause)) in events.iter().enumerate() {
            sim.observe_event(sim.ranked[*witness], "down", &n.to_string());
            sim.run_for_seconds(*pause);
        }
        sim.losses.clear();
        sim.run_for_seconds(400);
        prop_assert_eq!(BTreeSet::from_iter(sim.delivered()).len(), events.len());
        prop_assert!(sim.nodes.values().all(|(_, outbox)| outbox.deadline().is_none()));
    }
}

/// A simulation of several nodes and one target, in one-second steps.
#[derive(Default)]
struct NotifySim {
    nodes: BTreeMap<NodeId, (Deduplicator, Outbox)>,
    ranked: Vec<NodeId>,
    /// The nodes that cannot reach the target.
    failing: BTreeSet<NodeId>,
    /// The server's answer to every node, if it refuses.
    refusal: Option<FailureKind>,
    /// Which of the next messages are lost.
    losses: Vec<bool>,
    deliveries: Vec<(NodeId, String)>,
    attempts: usize,
    second: u64,
}

impl NotifySim {
    fn with_nodes(count: u8) -> Self {
        let ranked = rank_senders("ops", (0..count).map(|n| NodeId([n; 32])));
        let nodes = ranked.iter().map(|id| (*id, (Deduplicator::default(), Outbox::new(*id))));
        Self { nodes: nodes.collect(), ranked, ..Self::default() }
    }

    fn observe_event(&mut self, node: NodeId, kind: &str, about: &str) {
        let now = time_at_second(self.second);
        let (witness, outbox) = self.nodes.get_mut(&node).unwrap();
        let seen =
            witness.observe(kind, Some(about), &node.short(), &json!({"was": ""}), now.wall_ms);
        outbox.enqueue(seen.unwrap(), now);
    }

    fn observe_on_all(&mut self, kind: &str, about: &str) {
        self.ranked.clone().into_iter().for_each(|node| self.observe_event(node, kind, about));
    }

    fn delivered(&self) -> Vec<String> {
        self.deliveries.iter().map(|(_, line)| line.clone()).collect()
    }

    fn run_for_seconds(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.second += 1;
            let now = time_at_second(self.second);
            let ranked = self.ranked.clone();
            // All nodes choose their step before any message is delivered.
            let step =
                |node: &NodeId| Some((*node, self.outbox(*node).step(now, || ranked.clone())?));
            for (node, step) in Vec::from_iter(ranked.iter().filter_map(step)) {
                self.execute_step(node, step, now);
            }
        }
    }

    fn execute_step(&mut self, node: NodeId, step: Step, now: Now) {
        match step {
            Step::Offer(to, offered) => {
                if !self.should_drop_message() {
                    let known = self.outbox(to).accept_offer(node, offered, now);
                    self.send_ack(node, &known, now);
                }
            }
            Step::Send(mut batch) => {
                self.attempts += 1;
                batch.retain(|_| !self.failing.contains(&node) && self.refusal.is_none());
                let sent: Vec<_> = batch.iter().map(|(_, one)| one.id).collect();
                self.deliveries
                    .extend(batch.iter().map(|(_, n)| (node, format!("{} {}", n.kind, n.node))));
                self.outbox(node).on_send_result(&sent, now);
                self.ranked.clone().into_iter().for_each(|other| self.send_ack(other, &sent, now));
                let refusals = self.outbox(node).refusals();
                if let Some(pause) =
                    self.refusal.and_then(|kind| Pause::after("ops", kind, refusals))
                {
                    self.nodes
                        .values_mut()
                        .for_each(|(_, outbox)| outbox.on_pause(node, pause.clone(), now));
                }
            }
        }
    }

    fn send_ack(&mut self, node: NodeId, sent: &[EventId], now: Now) {
        if !self.should_drop_message() {
            self.outbox(node).on_delivered(sent, now);
        }
    }

    fn should_drop_message(&mut self) -> bool {
        self.losses.pop().unwrap_or(false)
    }

    fn outbox(&mut self, node: NodeId) -> &mut Outbox {
        &mut self.nodes.get_mut(&node).unwrap().1
    }
}

fn time_at_second(second: u64) -> Now {
    Now { mono: Duration::from_secs(second), wall_ms: 1_700_000_000_000 + second * 1000 }
}

fn event(kind: &str, node: &str) -> Notification {
    Deduplicator::default()
        .observe(kind, Some(node), "why", &json!({"was": ""}), time_at_second(0).wall_ms)
        .unwrap()
}

fn parse_notify_document<T: DeserializeOwned>(fields: Value) -> T {
    deserialize_document("notify/ops", serde_json::from_value(fields).unwrap()).unwrap()
}
