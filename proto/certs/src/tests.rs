//! Tests of the certificate logic, on one replica that all nodes share.

use std::time::Duration;

use peerage_types::id::DataCenterId;
use peerage_types::identity::Keypair;
use peerage_types::sealing::{Envelope, SealingKey, SecretLocation};
use serde_json::json;

use super::testing::{CertFixture, node, test_key};
use super::*;

#[test]
fn spec_that_cannot_be_ordered_names_its_field() {
    for (field, change) in [
        ("account", json!({"account": "missing"})),
        ("plugin", json!({"plugin": "missing"})),
        ("plugin", json!({"names": ["*.example.org"]})),
    ] {
        let mut fixture = CertFixture::of(1);
        let slot = fixture.add_spec("www", json!({"shape": "shared", "names": ["example.org"]}));
        fixture.set_fields("certs/www", change);
        let fleet = fixture.view_of(1);
        let problem = fleet.case(&slot).unwrap().source().unwrap_err();
        assert_eq!(problem.field.as_deref(), Some(field));
    }
}

#[test]
fn next_node_resumes_an_abandoned_or_stalled_order() {
    let mut fixture = CertFixture::of(3);
    let slot = fixture.add_spec("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    let [first] = fixture.nodes_with_pending_action(&slot)[..] else {
        panic!("{:?}", fixture.nodes_with_pending_action(&slot))
    };
    fixture.enqueue_order(first, &slot);
    fixture.permit_queued_orders();
    let order = fixture.view_of(first).catalog.record(&slot).order.clone().unwrap();
    fixture.write_record_entries(
        &slot,
        [Entry::Order(Some(Order { url: Some("order/1".into()), ..order }))],
    );
    assert_eq!(fixture.view_of(first).case(&slot).unwrap().next_action(), NextAction::Order);

    fixture.away.insert(node(first), fixture.now_ms);
    fixture.now_ms += 119 * SECOND_MS;
    assert!(fixture.nodes_with_pending_action(&slot).is_empty());
    fixture.now_ms += SECOND_MS;
    assert_eq!(fixture.nodes_with_pending_action(&slot).len(), 1);

    fixture.away.clear();
    assert_eq!(fixture.nodes_with_pending_action(&slot), [first]);
    fixture.now_ms += 9 * MINUTE_MS;
    let next = fixture.nodes_with_pending_action(&slot).into_iter().find(|n| *n != first).unwrap();
    fixture.enqueue_order(next, &slot);
    let order = fixture.view_of(next).catalog.record(&slot).order.clone().unwrap();
    assert_eq!((order.holder, order.url.as_deref()), (node(next), Some("order/1")));
    assert!(
        fixture.nodes_with_pending_action(&slot).is_empty(),
        "the old permit does not count for the new attempt"
    );
}

#[test]
fn minority_delays_renewal_unless_requested() {
    let mut fixture = CertFixture::of(5);
    let slot = fixture.add_spec("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    let leaf = fixture.issue(&slot, 90 * DAY_MS).leaf;
    let due = |fixture: &CertFixture| fixture.view_of(1).case(&slot).unwrap().attempt_ms();
    fixture.away.extend([4, 5].map(|n| (node(n), 0)));
    assert!((leaf.at_ms(657)..leaf.at_ms(677)).contains(&due(&fixture)));
    fixture.away.insert(node(3), 0);
    assert_eq!(due(&fixture), leaf.at_ms(750));
    fixture.write_record_entries(&slot, [Entry::Renew(fixture.now_ms)]);
    assert_eq!(due(&fixture), fixture.now_ms);
}

#[test]
fn renewals_are_spread_and_bad_windows_are_clamped() {
    let mut fixture = CertFixture::of(1);
    let slot = fixture.add_spec("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    let mut issued = fixture.issue(&slot, 160 * HOUR_MS);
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

#[test]
fn standby_orders_a_certificate_that_was_defined_in_the_future() {
    let mut fixture = CertFixture::of(2);
    fixture.now_ms += 365 * DAY_MS;
    let slot = fixture.add_spec("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    fixture.now_ms -= 365 * DAY_MS;
    for node in [1, 2] {
        assert_eq!(fixture.view_of(node).case(&slot).unwrap().next_action(), NextAction::MakeKey);
    }
}

/// A CA whose renewal window always opens immediately would otherwise cause an order every two
/// hours indefinitely.
#[test]
fn always_early_renewal_window_is_backed_off() {
    let mut fixture = CertFixture::of(1);
    let slot = fixture.add_spec("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    let mut hours_kept = |opens: u64| {
        let Issued { leaf, at_ms, .. } = fixture.issue(&slot, 90 * DAY_MS);
        let from_ms = leaf.at_ms(opens);
        let window = Window { serial: leaf.serial, from_ms, until_ms: from_ms };
        fixture.write_record_entries(&slot, [Entry::Window(window)]);
        fixture.now_ms = fixture.view_of(1).case(&slot).unwrap().attempt_ms();
        (fixture.now_ms - at_ms) / HOUR_MS
    };
    assert_eq!([0; 7].map(&mut hours_kept), [2, 8, 34, 138, 552, 1419, 1419]);
    assert_eq!([667, 0].map(hours_kept), [1440, 2]);
}

#[test]
fn pause_scope_depends_on_the_request_kind() {
    let mut fixture = CertFixture::of(2);
    let slot = fixture.add_spec("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    let minutes = |fixture: &CertFixture| {
        let fleet = fixture.view_of(2);
        let left = |kind| Some(fleet.pause_of("main", kind)?.0.as_secs() / 60);
        [CaRequestKind::Account, CaRequestKind::Window].map(left)
    };
    let for_ever =
        fixture.view_of(1).pause_edit("main", CaRequestKind::Window, Duration::MAX, "429");
    fixture.write_edit(for_ever.unwrap());
    assert_eq!(minutes(&fixture), [None, Some(180)]);
    fixture.enqueue_order(1, &slot);
    assert_eq!(fixture.permit_queued_orders(), std::slice::from_ref(&slot));

    fixture.now_ms += 3 * HOUR_MS;
    assert_eq!(minutes(&fixture), [None, None]);
    let at_ms = fixture.now_ms;
    let failure =
        fixture.view_of(1).case(&slot).unwrap().failure_entry("429", at_ms, at_ms + HOUR_MS);
    fixture.write_record_entries(&slot, [Entry::Failure(Some(failure))]);
    assert_eq!(minutes(&fixture), [None, Some(60)]);
}

#[test]
fn coordinator_permits_first_then_standbys_then_holder() {
    let mut fixture = CertFixture::of(2);
    let slot = fixture.add_spec("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    fixture.enqueue_order(1, &slot);
    let seconds = |n| {
        [0, 1, 2, 9].map(|rank| Some(fixture.view_of(n).permit_due_ms(rank, &slot, 0)? / SECOND_MS))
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
    let mut fixture = CertFixture::of(3);
    fixture.add_spec("own", json!({"names": ["{node}.lab.example.co.uk"]}));
    let fleet = fixture.view_of(1);
    let plan = |count| fleet.plan("own", fleet.catalog.spec("own").unwrap(), count).unwrap();
    assert_eq!((plan(Some(50)).seconds, plan(Some(51)).seconds), (0, 202 * 60));
    let large = plan(Some(1000));
    assert_eq!((large.days, large.costs[1].subject.as_str()), (133, "example.co.uk"));
    assert!(large.cheaper.unwrap().contains("*.lab.example.co.uk"));
}

#[test]
fn domain_limit_is_split_between_partitions() {
    for (away, allowed) in [(0, 50), (1, 25)] {
        let mut fixture = CertFixture::of(2);
        fixture.away.extend((0..away).map(|_| (node(2), 0)));
        let mut issued = 0;
        for n in 0..52 {
            let fields = json!({"names": [format!("h{n}.example.org")], "nodes": [node(1)]});
            let slot = fixture.add_spec(&format!("c{n}"), fields).of(Some(node(1)));
            fixture.enqueue_order(1, &slot);
            for slot in fixture.permit_queued_orders() {
                fixture.issue(&slot, 90 * DAY_MS);
                issued += 1;
            }
        }
        assert_eq!(issued, allowed);
        fixture.now_ms += 202 * MINUTE_MS;
        assert_eq!(fixture.permit_queued_orders().len(), 1);
    }
}

#[test]
fn validations_of_a_name_are_serial_and_limited() {
    let mut fixture = CertFixture::of(10);
    let all = fixture.add_spec("same", json!({"names": ["www.example.org"]}));
    (1..=10).for_each(|n| fixture.enqueue_order(n, &all.of(Some(node(n)))));
    for _ in 0..3 {
        let [slot] = &fixture.permit_queued_orders()[..] else { panic!("one order is open") };
        let failure = [(Limit::Failures, "www.example.org".to_owned())];
        let spent = fixture.view_of(1).case(slot).unwrap().usage_after(DIRECTORIES[0].1, failure);
        fixture.write_record_entries(slot, [Entry::Order(None), Entry::Spent(spent)]);
    }
    fixture.now_ms += HOUR_MS - 1;
    assert_eq!(fixture.permit_queued_orders(), []);
    fixture.now_ms += 1;
    assert_eq!(fixture.permit_queued_orders().len(), 1);
}

#[test]
fn added_node_shares_key_and_removed_node_rotates_it() {
    let mut fixture = CertFixture::of(3);
    let on = |nodes: &[u8]| {
        let nodes = Vec::from_iter(nodes.iter().map(|n| node(*n)));
        json!({"shape": "shared", "names": ["www.example.org"], "nodes": nodes})
    };
    let slot = fixture.add_spec("www", on(&[1]));
    fixture.issue(&slot, 90 * DAY_MS);
    fixture.add_spec("www", on(&[1, 2]));
    assert_eq!(fixture.view_of(1).case(&slot).unwrap().next_action(), NextAction::ShareKey);
    assert_eq!(fixture.view_of(1).case(&slot).unwrap().renewal_reason_and_time().0, Reason::Age);
    fixture.add_spec("www", on(&[2]));
    assert_eq!(
        fixture.view_of(2).case(&slot).unwrap().renewal_reason_and_time().0,
        Reason::Changed
    );
}

#[test]
fn pause_blocks_account_unless_dated_in_the_future() {
    for (ahead_ms, permitted) in [(0, 0), (365 * DAY_MS, 1)] {
        let mut fixture = CertFixture::of(1);
        let [failed, other] = ["one", "two"].map(|name| {
            fixture.add_spec(name, json!({"shape": "shared", "names": [format!("{name}.org")]}))
        });
        let at_ms = fixture.now_ms + ahead_ms;
        let failure =
            fixture.view_of(1).case(&failed).unwrap().failure_entry("429", at_ms, at_ms + HOUR_MS);
        fixture.write_record_entries(&failed, [Entry::Failure(Some(failure))]);
        fixture.enqueue_order(1, &other);
        assert_eq!(fixture.permit_queued_orders().len(), permitted);
    }
}

#[test]
fn key_written_by_unlisted_node_is_not_used() {
    let mut fixture = CertFixture::of(2);
    let slot =
        fixture.add_spec("www", json!({"shape": "shared", "names": ["a.org"], "nodes": [node(2)]}));
    fixture.enqueue_order(2, &slot);
    assert_eq!(fixture.view_of(2).case(&slot).unwrap().next_action(), NextAction::MakeKey);
}

#[test]
fn record_history_is_bounded() {
    let mut fixture = CertFixture::of(1);
    let slot = fixture.add_spec("www", json!({"shape": "shared", "names": ["www.example.org"]}));
    (1..50).for_each(|n| fixture.write_record_entries(&slot, [Entry::Retry(n)]));
    assert_eq!(fixture.replica.document(&slot.path()).unwrap().history().count(), 3);
}

#[test]
fn encrypted_key_is_bound_to_its_nodes_and_location() {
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

#[test]
fn orders_of_one_plugin_run_one_at_a_time_unless_that_is_known_to_be_safe() {
    for (plugin, expected) in [
        (json!({"type": "dns", "api": "duckdns"}), 1),
        (json!({"type": "exec", "run": "own"}), 1),
        (json!({"type": "exec", "run": "own", "parallel": true}), 3),
        (json!({"type": "dns", "api": "cf"}), 3),
    ] {
        let mut fixture = CertFixture::of(1);
        fixture.set_fields("acme/plugins/dns", plugin.clone());
        fixture.set_fields(
            "acme/accounts/other",
            json!({"directory": "https://ca.test/", "key": "k", "url": "https://ca.test/2"}),
        );
        for (name, account) in [("aa", "main"), ("bb", "main"), ("cc", "other")] {
            let fields = json!({"shape": "shared", "names": [format!("{name}.test")], "plugin": "dns", "account": account});
            let slot = fixture.add_spec(name, fields);
            fixture.enqueue_order(1, &slot);
        }
        assert_eq!(3 - fixture.view_of(1).blocked_orders().len(), expected, "{plugin}");
        fixture.permit_queued_orders();
        assert_eq!(3 - fixture.view_of(1).blocked_orders().len(), expected, "{plugin}");
    }
}

#[test]
fn plan_refuses_what_lets_encrypt_refuses() {
    let plan = |mut fields: serde_json::Value| {
        let mut fixture = CertFixture::of(1);
        fields["shape"] = json!("shared");
        fixture.add_spec("www", fields);
        let fleet = fixture.view_of(1);
        fleet.plan("www", fleet.catalog.spec("www").unwrap(), None).map(drop)
    };
    let names = |count| Vec::from_iter((0..count).map(|n| format!("n{n}.example.org")));
    assert_eq!(plan(json!({"names": names(25), "profile": "shortlived"})), Ok(()));
    assert_eq!(plan(json!({"names": names(30)})), Ok(()));
    assert!(
        plan(json!({"names": names(26), "profile": "shortlived"}))
            .unwrap_err()
            .message
            .contains("25 names")
    );
    assert_eq!(plan(json!({"names": ["*.x.org", "x.org", "a.www.x.org"]})), Ok(()));
    assert!(
        plan(json!({"names": ["*.x.org", "www.x.org"]}))
            .unwrap_err()
            .message
            .contains("remove www.x.org")
    );
    assert!(check_ca_is_open(DIRECTORIES[4].1).is_err() && open_directories().count() == 4);
}

impl CertFixture {
    /// Returns the online nodes that have an action to take.
    fn nodes_with_pending_action(&self, slot: &Slot) -> Vec<u8> {
        let rests =
            |n| matches!(self.view_of(n).case(slot).unwrap().next_action(), NextAction::Rest(_));
        (1..=self.nodes).filter(|n| !self.away.contains_key(&node(*n)) && !rests(*n)).collect()
    }

    fn enqueue_order(&mut self, n: u8, slot: &Slot) {
        let fleet = self.view_of(n);
        let case = fleet.case(slot).unwrap();
        let order = Entry::Order(Some(case.queued_order(&test_key(&case), n.into())));
        self.write_record_entries(
            slot,
            [Entry::Next(Some(test_key(&case)), Material::default()), order],
        );
    }

    /// Acts as the coordinator, and returns the slots that got a permit.
    fn permit_queued_orders(&mut self) -> Vec<Slot> {
        let free = self.view_of(1).queue("main").into_iter().filter(|turn| turn.hold.is_none());
        let permitted = free.map(|QueuedOrder { slot, attempt, .. }| {
            self.write_record_entries(
                &slot,
                [Entry::Permit(Permit { attempt, at_ms: self.now_ms })],
            );
            slot
        });
        permitted.collect()
    }
}
