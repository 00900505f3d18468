//! Requests to a failing or rate-limiting CA stay bounded, regardless of cluster size.

use peerage_proto::api::certs::{Cert, CertState};
use peerage_tests::acme::{Call, Front, Mishap, Policy, Setup, Site, now_ms, watch};
use peerage_tests::patience::LATER;
use serde_json::json;

use super::host;

const NODES: usize = 10;

/// The CA's `Retry-After` delay, in seconds.
const PAUSE_SECONDS: u64 = 4;

/// Duration of the CA outage during which requests are counted, in milliseconds.
const OUTAGE_MS: u64 = 5000;

#[test]
fn orders_pass_when_half_of_the_nonces_are_rejected_and_replies_are_lost() {
    let policy = Policy { rejected_nonces_percent: 50, ..Policy::default() };
    let Some(site) = Site::with(1, Setup { policy, ..Setup::default() }) else { return };
    let cases = [
        ("order", Call::NewOrder, Mishap::DropReply),
        ("busy", Call::Authorization, Mishap::Overload(1)),
        ("challenge", Call::Challenge, Mishap::DropReply),
        ("unsent", Call::Finalize, Mishap::DropRequest),
        ("signed", Call::Finalize, Mishap::DropReply),
        ("html", Call::Certificate, Mishap::Html),
    ];

    let traps = cases.map(|(name, call, mishap)| {
        let trap = site.front.once(call, &host(name), mishap);
        site.add(name, json!({}));
        (name, trap)
    });

    for (name, trap) in traps {
        trap.sprung();
        site.fleet[0].valid(name);
        let accepted =
            [Call::NewOrder, Call::Finalize].map(|it| site.front.accepted(it, &host(name)));
        assert_eq!(accepted, [1, 1], "{name}");
    }
    assert!(site.front.log().iter().any(|request| request.status == 400));
}

/// The CA's backoff must apply to registrations and renewal-window (ARI) requests as well as to
/// orders.
#[test]
fn a_429_pauses_registrations_and_questions_for_windows_too() {
    let Some(site) = Site::of(2) else { return };
    let pause_after = |call| {
        let requests = site.front.all(call);
        let pair = requests.windows(2).find(|pair| pair[0].status == 429).unwrap();
        pair[1].at_ms - pair[0].at_ms
    };

    let _trap = site.front.once(Call::NewAccount, "", Mishap::RateLimit(PAUSE_SECONDS));
    site.register("second", &["--agree-tos"], "").exits(1).says(&[Front::RATE_LIMITED]);
    watch("the nodes register it", LATER, || {
        let account = site.fleet[1].client().get("acme/accounts/second").unwrap_or_default();
        if account["state"] == "valid" { Ok(()) } else { Err(account) }
    });
    assert!(pause_after(Call::NewAccount) >= PAUSE_SECONDS * 1000);

    let trap = site.front.once(Call::RenewalInfo, "", Mishap::RateLimit(PAUSE_SECONDS));
    site.add("first", json!({"nodes": ["pve-1"]}));
    trap.sprung();
    site.add("other", json!({"nodes": ["pve-2"]}));
    site.fleet[1].cert_when("other", "has a window", |cert| cert.instances[0].has_window);
    assert!(pause_after(Call::RenewalInfo) >= PAUSE_SECONDS * 1000);
}

#[test]
fn ten_nodes_keep_to_one_budget() {
    let Some(site) = Site::of(NODES) else { return };
    site.plugin("usual", json!({"self-check": "off"}));
    a_name_that_fails_is_tried_three_times(&site);
    one_429_pauses_all(&site);
    a_ca_that_is_down_gets_no_storm(&site);
}

fn a_name_that_fails_is_tried_three_times(site: &Site) {
    site.dns().point(&host("astray"), &[site.ca_address()]);

    site.add("astray", json!({"shape": "node"}));

    let is_held = |cert: &Cert| {
        let reasons = cert.instances.iter().filter_map(|it| it.why.as_ref());
        reasons.filter(|why| why.contains("3 failed validations")).count() >= NODES - 3
            && cert.instances.iter().all(|it| !it.state.is_under_way())
    };
    let cert = site.fleet[0].cert_when("astray", "is held", is_held);
    assert!(format!("{cert:?}").contains("connection refused"), "the CA's words: {cert:?}");
    // A manual renewal does not lift the limit.
    site.fleet[0].renew("astray");
    site.fleet[0].cert_when("astray", "is held again", is_held);
    assert_eq!(site.pebble.logged(&["Pulled a task", &host("astray")]), 3);
    assert_eq!(site.front.accepted(Call::NewOrder, &host("astray")), 3);
}

fn one_429_pauses_all(site: &Site) {
    let _trap = site.front.once(Call::NewOrder, &host("first"), Mishap::RateLimit(PAUSE_SECONDS));
    site.add("first", json!({"nodes": ["pve-1"]}));
    site.fleet[0].cert_when("first", "shows the CA's error", |cert| {
        cert.why.as_ref().is_some_and(|why| why.contains(Front::RATE_LIMITED))
    });

    site.add("own", json!({"shape": "node", "names": [host("{node}")]}));

    assert_eq!(site.fleet[0].valid("own").deployed, NODES);
    site.fleet[0].valid("first");
    let log = site.front.log();
    let pair = log.windows(2).find(|pair| pair[0].status == 429).unwrap();
    assert!(pair[1].at_ms - pair[0].at_ms >= PAUSE_SECONDS * 1000, "{pair:?}");
}

fn a_ca_that_is_down_gets_no_storm(site: &Site) {
    let has_windows = |cert: &Cert| cert.instances.iter().all(|it| it.has_window);
    let old = site.fleet[0].cert_when("own", "has windows", has_windows);
    let outage = site.front.always(Mishap::Html);

    site.fleet[0].renew("own");

    outage.sprung();
    let end_ms = now_ms() + OUTAGE_MS;
    watch("the outage is over", LATER, || {
        let count = site.front.log().iter().filter(|request| request.status == 502).count();
        assert!(count <= 2 * NODES, "{count} requests");
        if now_ms() > end_ms { Ok(()) } else { Err(count) }
    });
    site.fleet[0].troubled("own", CertState::Failing, "502");
    drop(outage);
    site.fleet[0].renewed(&old);
}
