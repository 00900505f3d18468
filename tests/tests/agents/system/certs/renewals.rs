//! Renewals within the CA's suggested window (ARI): across a partition, and in bulk.

use std::ops::Range;
use std::time::Duration;

use peerage_api::certs::{Cert, CertState};
use peerage_tests::Agent;
use peerage_tests::acme::{
    AcmeResource, AcmeSite, CaFeatures, PebbleConfig, SiteOptions, cert_serial, now_ms, poll_slowly,
};
use peerage_tests::wait::{LATER, until, until_count_reaches};
use serde_json::json;

use super::cert_dns_name;

const MANY: usize = 200;

/// Maximum time without a new certificate while [`MANY`] are being ordered.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);

/// Number of equal time buckets into which the renewal window is divided, to check that the orders
/// are spread evenly.
const PARTS: u64 = 10;

/// Has [`MANY`] certificates renewed in a window of `length_ms`, and returns the part of the window
/// in which each order came. Returns `None` after reporting a skip.
fn renew_in_bulk(length_ms: u64) -> Option<Vec<u64>> {
    let mut site = AcmeSite::with_nodes(3)?;
    // Set long retry and takeover delays, so that a failed order cannot be hidden by a retry during
    // the test.
    (0..MANY).for_each(|number| {
        site.add_cert(&format!("c{number}"), json!({"retry": 3600, "takeover": 120}))
    });
    let old = wait_until_all_valid(&site, MANY);

    let window = set_renewal_window(&site, 8000, length_ms);
    // Restart the nodes to make them fetch the new renewal window, which they otherwise poll only
    // every few hours.
    site.fleet.iter_mut().for_each(Agent::kill);
    site.fleet.iter_mut().for_each(Agent::spawn);
    wait_until_all_valid(&site, 2 * MANY);

    let renewals = site.front.requests_to_resource(AcmeResource::NewOrder).split_off(MANY);
    assert_eq!(renewals.len(), MANY);
    for cert in old {
        let order = renewals.iter().find(|order| order.names == cert_dns_name(&cert.name)).unwrap();
        let id = cert.instances[0].leaf.as_ref().unwrap().renewal_id.as_deref().unwrap();
        assert!(order.payload["replaces"] == id && order.at_ms >= window.start, "{order:?}");
    }
    let refused =
        Vec::from_iter(site.front.request_log().into_iter().filter(|it| it.status >= 400));
    assert!(refused.is_empty(), "{refused:?}");
    for node in 0..3 {
        let own = renewals.iter().filter(|order| order.from == site.node_address(node)).count();
        assert!(own >= MANY / 10, "pve-{} made {own} orders", node + 1);
    }
    Some(renewals.iter().map(|order| (order.at_ms - window.start) * PARTS / length_ms).collect())
}

/// Makes the CA suggest a renewal window that opens in `after_ms`.
fn set_renewal_window(site: &AcmeSite, after_ms: u64, length_ms: u64) -> Range<u64> {
    let window = now_ms() + after_ms..now_ms() + after_ms + length_ms;
    site.front.suggest_renewal_window(window.clone());
    window
}

/// Waits until the CA has issued `issued` certificates and all are deployed.
fn wait_until_all_valid(site: &AcmeSite, issued: usize) -> Vec<Cert> {
    until_count_reaches("issued certificates", STALL_TIMEOUT, issued as u64, || {
        site.front.request_count(AcmeResource::Certificate) as u64
    });
    poll_slowly("all are deployed", LATER, || {
        let all: Vec<Cert> =
            serde_json::from_value(site.fleet[0].client().get("certs").unwrap()).unwrap();
        let behind = all.iter().find(|cert| cert.state != CertState::Valid);
        behind.map(|cert| format!("{cert:?}")).map_or(Ok(all), Err)
    })
}

mod long {
    use super::*;

    #[test]
    fn bulk_renewals_are_spread_over_window() {
        let Some(parts) = renew_in_bulk(120_000) else { return };
        let counts = Vec::from_iter(parts.chunk_by(u64::eq).map(<[_]>::len));
        println!("orders in each tenth of the window: {counts:?}");
        assert!(counts.iter().all(|count| *count <= MANY / 4), "{counts:?}");
    }

    /// A slow host can only delay an order, so this test checks that orders are not early.
    #[test]
    fn bulk_renewals_do_not_crowd_the_start_of_the_window() {
        let Some(parts) = renew_in_bulk(20_000) else { return };
        let early = parts.iter().filter(|part| **part < PARTS / 2).count();
        assert!(early <= MANY * 3 / 4, "{parts:?}");
    }

    /// Nodes on the minority side of a partition leave a due renewal to the majority. They also must
    /// not order just after the partition heals, when they see the majority but do not have its new
    /// certificate yet.
    #[test]
    fn minority_leaves_renewal_to_majority_unless_forced() {
        // Use a short certificate lifetime, so that nodes notice a new renewal window quickly. They
        // poll it at most a hundred times per lifetime.
        let policy = PebbleConfig { validity_seconds: 240, ..PebbleConfig::default() };
        let ca_features = CaFeatures { window_retry_seconds: 1, ..CaFeatures::default() };
        let Some(mut site) = AcmeSite::with_options(
            5,
            SiteOptions { policy, proxy_options: ca_features, has_knot: true },
        ) else {
            return;
        };
        let [timed, forced] = ["timed", "forced"].map(|name| {
            site.add_cert(name, json!({"folder": site.mounted_path(name)}));
            site.fleet[0].wait_for_valid_cert(name)
        });
        site.fleet.wait_converged();
        site.lab.partition(&[&[0, 1], &[2, 3, 4]]);
        poll_slowly("the sides miss each other", LATER, || {
            let down = site.fleet.iter().map(|agent| agent.status()["members"]["down"].clone());
            let down = Vec::from_iter(down);
            if down == [3, 3, 2, 2, 2] { Ok(()) } else { Err(down) }
        });

        let [one, other] = [0, 2].map(|node| {
            site.fleet[node].renew_cert("forced");
            until(
                "it is renewed",
                LATER,
                || site.deployed_cert(node, "forced"),
                |cert| cert.serial != cert_serial(&forced),
            )
        });
        assert_eq!(one.key, other.key, "the key was committed before the partition");
        assert_ne!(one.serial, other.serial);
        for issued in [&one, &other] {
            assert_eq!(site.pebble.certificate_status(&issued.serial)["Status"], "Valid");
        }
        let orders =
            site.front.requests_for_names(AcmeResource::NewOrder, &cert_dns_name("forced"));
        let outcomes =
            orders.iter().map(|order| (order.payload["replaces"].is_string(), order.status));
        assert_eq!(
            Vec::from_iter(outcomes),
            [(false, 201), (true, 201), (true, 409), (false, 201)]
        );

        let window = set_renewal_window(&site, 3000, 500);
        let new = site.fleet[2]
            .wait_for_cert("timed", "is issued", |cert| cert_serial(cert) != cert_serial(&timed));
        let order = site
            .front
            .requests_for_names(AcmeResource::NewOrder, &cert_dns_name("timed"))
            .remove(1);
        assert!(order.at_ms >= window.start, "{order:?}");
        let waiting = site.fleet[0].cert_status("timed").instances.remove(0);
        assert_eq!(waiting.leaf, timed.instances[0].leaf);
        assert_eq!(waiting.next_ms, waiting.leaf.map(|leaf| leaf.at_ms(750)));

        site.lab.heal();
        site.fleet.wait_all_alive();
        site.fleet.wait_converged();
        for name in ["timed", "forced"] {
            let cert = site.fleet[0].wait_for_valid_cert(name);
            (0..5).for_each(|node| {
                assert_eq!(site.deployed_cert(node, name).serial, cert_serial(&cert))
            });
        }
        assert_eq!(site.deployed_cert(0, "timed").serial, cert_serial(&new));
        assert_eq!(
            site.front.requests_for_names(AcmeResource::NewOrder, &cert_dns_name("timed")).len(),
            2
        );
    }
}
