//! Renewals within the CA's suggested window (ARI): across a partition, and in bulk.

use std::ops::Range;
use std::time::Duration;

use peerage_proto::api::certs::{Cert, CertState};
use peerage_tests::Agent;
use peerage_tests::acme::{Call, Manners, Policy, Setup, Site, now_ms, serial, watch};
use peerage_tests::patience::{LATER, until};
use serde_json::json;

use super::{host, is_full};

const MANY: usize = 200;

/// Timeout for ordering [`MANY`] certificates.
const MANY_BOUND: Duration = Duration::from_secs(300);

/// Number of buckets into which the window is divided to detect a spike.
const PARTS: u64 = 10;

/// When the partition heals, the minority sees the majority before it receives the new certificate.
/// It must not order in that interval.
#[test]
fn the_minority_of_a_partition_leaves_a_renewal_to_the_majority_unless_it_is_forced() {
    // Nodes poll the window at most a hundred times per certificate lifetime.
    let policy = Policy { validity_seconds: 240, ..Policy::default() };
    let manners = Manners { window_retry_seconds: 1, ..Manners::default() };
    let Some(mut site) = Site::with(5, Setup { policy, manners, has_knot: true }) else { return };
    let [timed, forced] = ["timed", "forced"].map(|name| {
        site.add(name, json!({"folder": site.folder(name)}));
        site.fleet[0].valid(name)
    });
    site.fleet.converged();
    site.lab.partition(&[&[0, 1], &[2, 3, 4]]);
    watch("the sides miss each other", LATER, || {
        let down = site.fleet.iter().map(|agent| agent.status()["members"]["down"].clone());
        let down = Vec::from_iter(down);
        if down == [3, 3, 2, 2, 2] { Ok(()) } else { Err(down) }
    });

    let [one, other] = [0, 2].map(|node| {
        site.fleet[node].renew("forced");
        until(
            "it is renewed",
            LATER,
            || site.deployed(node, "forced"),
            |it| it.serial != serial(&forced),
        )
    });
    assert_eq!(one.key, other.key, "the key was committed before the partition");
    assert_ne!(one.serial, other.serial);
    for issued in [&one, &other] {
        assert_eq!(site.pebble.status_of(&issued.serial)["Status"], "Valid");
    }
    let orders = site.front.requests(Call::NewOrder, &host("forced"));
    let told = orders.iter().map(|order| (order.payload["replaces"].is_string(), order.status));
    assert_eq!(Vec::from_iter(told), [(false, 201), (true, 201), (true, 409), (false, 201)]);

    let window = move_window(&site, 3000, 500);
    let new = site.fleet[2].cert_when("timed", "is issued", |it| serial(it) != serial(&timed));
    let order = site.front.requests(Call::NewOrder, &host("timed")).remove(1);
    assert!(order.at_ms >= window.start, "{order:?}");
    let waiting = site.fleet[0].cert("timed").instances.remove(0);
    assert_eq!(waiting.leaf, timed.instances[0].leaf);
    assert_eq!(waiting.next_ms, waiting.leaf.map(|leaf| leaf.at_ms(750)));

    site.lab.heal();
    site.fleet.all_see_all();
    site.fleet.converged();
    for name in ["timed", "forced"] {
        let cert = site.fleet[0].valid(name);
        (0..5).for_each(|node| assert_eq!(site.deployed(node, name).serial, serial(&cert)));
    }
    assert_eq!(site.deployed(0, "timed").serial, serial(&new));
    assert_eq!(site.front.requests(Call::NewOrder, &host("timed")).len(), 2);
}

#[test]
fn two_hundred_certificates_renew_in_one_window_without_a_spike_or_a_failure() {
    let Some(mut site) = Site::of(3) else { return };
    // Retries are too slow to hide a failure within this test.
    (0..MANY).for_each(|number| {
        site.add(&format!("c{number}"), json!({"retry": 3600, "takeover": 120}))
    });
    let old = all_valid(&site, MANY);

    let length_ms = if is_full() { 120_000 } else { 30_000 };
    let window = move_window(&site, 8000, length_ms);
    // Nodes poll the window every few hours and at startup, so restart them.
    site.fleet.iter_mut().for_each(Agent::kill);
    site.fleet.iter_mut().for_each(Agent::spawn);
    all_valid(&site, 2 * MANY);

    let renewals = site.front.all(Call::NewOrder).split_off(MANY);
    assert_eq!(renewals.len(), MANY);
    for cert in old {
        let order = renewals.iter().find(|order| order.names == host(&cert.name)).unwrap();
        let id = cert.instances[0].leaf.as_ref().unwrap().renewal_id.as_deref().unwrap();
        assert!(order.payload["replaces"] == id && order.at_ms >= window.start, "{order:?}");
    }
    let refused = Vec::from_iter(site.front.log().into_iter().filter(|it| it.status >= 400));
    assert!(refused.is_empty(), "{refused:?}");
    let part = |at_ms: u64| (at_ms - window.start) * PARTS / length_ms;
    let parts = renewals.chunk_by(|one, next| part(one.at_ms) == part(next.at_ms));
    let counts = Vec::from_iter(parts.map(<[_]>::len));
    println!("orders in each tenth of the window: {counts:?}");
    assert!(counts.iter().all(|count| *count <= MANY / 4), "{counts:?}");
    for node in 0..3 {
        let own = renewals.iter().filter(|order| order.from == site.address(node)).count();
        assert!(own >= MANY / 10, "pve-{} made {own} orders", node + 1);
    }
}

/// Makes the CA suggest a renewal window that opens in `after_ms`.
fn move_window(site: &Site, after_ms: u64, length_ms: u64) -> Range<u64> {
    let window = now_ms() + after_ms..now_ms() + after_ms + length_ms;
    site.front.suggest(window.clone());
    window
}

/// Waits until the CA has issued `issued` certificates and all are deployed.
fn all_valid(site: &Site, issued: usize) -> Vec<Cert> {
    watch("all are issued", MANY_BOUND, || {
        let count = site.front.all(Call::Certificate).len();
        if count >= issued { Ok(()) } else { Err(count) }
    });
    watch("all are deployed", LATER, || {
        let all: Vec<Cert> =
            serde_json::from_value(site.fleet[0].client().get("certs").unwrap()).unwrap();
        let behind = all.iter().find(|cert| cert.state != CertState::Valid);
        behind.map(|cert| format!("{cert:?}")).map_or(Ok(all), Err)
    })
}
