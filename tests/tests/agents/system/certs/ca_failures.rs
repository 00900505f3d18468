//! Requests to a failing or rate-limiting CA stay bounded, regardless of cluster size.

use peerage_api::certs::{Cert, CertState};
use peerage_tests::acme::{
    AcmeFault, AcmeResource, AcmeSite, Front, PebbleConfig, SiteOptions, now_ms, poll_slowly,
};
use peerage_tests::wait::LATER;
use serde_json::json;

use super::cert_dns_name;

const NODES: usize = 10;

/// The CA's `Retry-After` delay, in seconds.
const PAUSE_SECONDS: u64 = 4;

/// Duration of the CA outage during which requests are counted, in milliseconds.
const OUTAGE_MS: u64 = 5000;

#[test]
fn orders_survive_rejected_nonces_and_lost_replies() {
    let policy = PebbleConfig { rejected_nonces_percent: 50, ..PebbleConfig::default() };
    let Some(site) = AcmeSite::with_options(1, SiteOptions { policy, ..SiteOptions::default() })
    else {
        return;
    };
    let cases = [
        ("order", AcmeResource::NewOrder, AcmeFault::DropReply),
        ("busy", AcmeResource::Authorization, AcmeFault::Overload(1)),
        ("challenge", AcmeResource::Challenge, AcmeFault::DropReply),
        ("unsent", AcmeResource::Finalize, AcmeFault::DropRequest),
        ("signed", AcmeResource::Finalize, AcmeFault::DropReply),
        ("html", AcmeResource::Certificate, AcmeFault::Html),
    ];

    let traps = cases.map(|(name, call, fault)| {
        let trap = site.front.fail_once(call, &cert_dns_name(name), fault);
        site.add_cert(name, json!({}));
        (name, trap)
    });

    for (name, trap) in traps {
        trap.wait_triggered();
        site.fleet[0].wait_for_valid_cert(name);
        let accepted = [AcmeResource::NewOrder, AcmeResource::Finalize]
            .map(|it| site.front.accepted_count(it, &cert_dns_name(name)));
        assert_eq!(accepted, [1, 1], "{name}");
    }
    assert!(site.front.request_log().iter().any(|request| request.status == 400));
}

/// The CA's backoff must apply to registrations and renewal-window (ARI) requests as well as to
/// orders.
#[test]
fn rate_limit_pauses_registration_and_ari_requests() {
    let Some(site) = AcmeSite::with_nodes(2) else { return };
    let pause_after = |call| {
        let requests = site.front.requests_to_resource(call);
        let pair = requests.windows(2).find(|pair| pair[0].status == 429).unwrap();
        pair[1].at_ms - pair[0].at_ms
    };

    let _trap =
        site.front.fail_once(AcmeResource::NewAccount, "", AcmeFault::RateLimit(PAUSE_SECONDS));
    site.register_account("second", &["--agree-tos"], "")
        .assert_exit(1)
        .assert_stderr_contains(&[Front::RATE_LIMITED]);
    poll_slowly("the nodes register it", LATER, || {
        let account = site.fleet[1].client().get("acme/accounts/second").unwrap_or_default();
        if account["state"] == "valid" { Ok(()) } else { Err(account) }
    });
    assert!(pause_after(AcmeResource::NewAccount) >= PAUSE_SECONDS * 1000);

    let trap =
        site.front.fail_once(AcmeResource::RenewalInfo, "", AcmeFault::RateLimit(PAUSE_SECONDS));
    site.add_cert("first", json!({"nodes": ["pve-1"]}));
    trap.wait_triggered();
    site.add_cert("other", json!({"nodes": ["pve-2"]}));
    site.fleet[1].wait_for_cert("other", "has a window", |cert| cert.instances[0].has_window);
    assert!(pause_after(AcmeResource::RenewalInfo) >= PAUSE_SECONDS * 1000);
}

fn failing_name_is_tried_three_times(site: &AcmeSite) {
    site.mock_dns().add_addresses(&cert_dns_name("astray"), &[site.ca_address()]);

    site.add_cert("astray", json!({"shape": "node"}));

    let is_held = |cert: &Cert| {
        let reasons = cert.instances.iter().filter_map(|it| it.why.as_ref());
        reasons.filter(|why| why.contains("3 failed validations")).count() >= NODES - 3
            && cert.instances.iter().all(|it| !it.state.is_under_way())
    };
    let cert = site.fleet[0].wait_for_cert("astray", "is held", is_held);
    assert!(format!("{cert:?}").contains("connection refused"), "the CA's words: {cert:?}");
    // A manual renewal does not lift the limit.
    site.fleet[0].renew_cert("astray");
    site.fleet[0].wait_for_cert("astray", "is held again", is_held);
    assert_eq!(site.pebble.count_log_lines(&["Pulled a task", &cert_dns_name("astray")]), 3);
    assert_eq!(site.front.accepted_count(AcmeResource::NewOrder, &cert_dns_name("astray")), 3);
}

fn rate_limit_pauses_all_nodes(site: &AcmeSite) {
    let _trap = site.front.fail_once(
        AcmeResource::NewOrder,
        &cert_dns_name("first"),
        AcmeFault::RateLimit(PAUSE_SECONDS),
    );
    site.add_cert("first", json!({"nodes": ["pve-1"]}));
    // On a slow host the pause can be over before the first look.
    site.fleet[0].wait_for_cert("first", "shows the CA's error", |cert| {
        cert.why.as_ref().is_some_and(|why| why.contains(Front::RATE_LIMITED))
            || cert.state == CertState::Valid
    });

    site.add_cert("own", json!({"shape": "node", "names": [cert_dns_name("{node}")]}));

    assert_eq!(site.fleet[0].wait_for_valid_cert("own").deployed, NODES);
    site.fleet[0].wait_for_valid_cert("first");
    let log = site.front.request_log();
    let pair = log.windows(2).find(|pair| pair[0].status == 429).unwrap();
    assert!(pair[1].at_ms - pair[0].at_ms >= PAUSE_SECONDS * 1000, "{pair:?}");
}

fn ca_outage_causes_no_retry_storm(site: &AcmeSite) {
    let has_windows = |cert: &Cert| cert.instances.iter().all(|it| it.has_window);
    let old = site.fleet[0].wait_for_cert("own", "has windows", has_windows);
    let outage = site.front.fail_always(AcmeFault::Html);

    site.fleet[0].renew_cert("own");

    outage.wait_triggered();
    let end_ms = now_ms() + OUTAGE_MS;
    poll_slowly("the outage is over", LATER, || {
        // Count by the CA's timestamps, because this thread can be late.
        let failed = site.front.request_log().into_iter().filter(|request| request.status == 502);
        let times = Vec::from_iter(failed.map(|request| request.at_ms));
        let count = times.iter().filter(|at_ms| **at_ms <= times[0] + OUTAGE_MS).count();
        assert!(count <= 2 * NODES, "{count} requests");
        if now_ms() > end_ms { Ok(()) } else { Err(count) }
    });
    site.fleet[0].wait_for_cert_error("own", CertState::Failing, "502");
    drop(outage);
    site.fleet[0].wait_for_renewed_cert(&old);
}

#[test]
fn error_on_a_pending_challenge_is_shown() {
    let Some(site) = AcmeSite::with_nodes(1) else { return };
    let fault = site.front.fail_always(AcmeFault::PendingWithError);

    site.add_cert("www", json!({"retry": 600}));

    site.fleet[0].wait_for_cert_error("www", CertState::Failing, "no route to the target");
    drop(fault);
    site.fleet[0]
        .run_cli(&["cert", "order", "www"])
        .assert_exit(0)
        .assert_stderr_contains(&["not in use"]);
}

mod long {
    use super::*;

    #[test]
    fn ten_nodes_share_one_request_budget() {
        let Some(site) = AcmeSite::with_nodes(NODES) else { return };
        site.add_plugin("usual", json!({"self-check": "off"}));
        failing_name_is_tried_three_times(&site);
        rate_limit_pauses_all_nodes(&site);
        ca_outage_causes_no_retry_storm(&site);
    }
}
