//! Tests that a certificate is reported as deployed only once the service's TLS port actually
//! serves it.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_api::certs::CertState;
use peerage_tests::acme::{
    AcmeResource, AcmeSite, CaFeatures, Nginx, PebbleConfig, SiteOptions, VerifiedClient,
    cert_serial, poll_slowly,
};
use peerage_tests::require_programs;
use peerage_tests::wait::{LATER, until};
use serde_json::json;

use super::{cert_dns_name, certificate_notice};

/// A certificate this short expires if the host stalls, so that is the one failure allowed.
#[test]
fn nginx_stays_available_during_renewals() {
    visit_nginx_during_renewals(14, 2, |error| error.to_lowercase().contains("expired"));
}

/// Connects to nginx repeatedly until its certificate was renewed `renewals` times. Panics on a
/// connection error that `is_allowed` rejects.
fn visit_nginx_during_renewals(validity_seconds: u64, renewals: u64, is_allowed: fn(&str) -> bool) {
    let policy = PebbleConfig { validity_seconds, ..PebbleConfig::default() };
    let ca_features = CaFeatures { has_ari: false, ..CaFeatures::default() };
    let Some((site, _nginx)) = site_with_nginx(SiteOptions {
        policy,
        proxy_options: ca_features,
        ..SiteOptions::default()
    }) else {
        return;
    };
    let (root, mut serials) = (site.pebble.root_certificate(), BTreeSet::new());

    poll_slowly(
        "it is renewed again and again",
        LATER + Duration::from_secs(validity_seconds * renewals),
        || {
            let mut visit =
                VerifiedClient::connect(site.lab.host(0), 443, &cert_dns_name("www"), &root)
                    .map_err(|error| error.to_string())
                    .inspect_err(|error| assert!(is_allowed(error), "{error}"))?;
            assert_eq!(visit.get("/").unwrap().status(), 200);
            serials.insert(visit.server_cert_serial());
            if serials.len() as u64 > renewals { Ok(()) } else { Err(format!("{serials:?}")) }
        },
    );

    let requests = site.front.requests_to_resource(AcmeResource::Finalize);
    let keys = BTreeSet::from_iter(requests.iter().map(|request| request.csr_public_key()));
    assert_eq!(keys.len(), requests.len(), "each certificate has a new key");
    for pair in requests.windows(2) {
        assert!(
            pair[1].at_ms - pair[0].at_ms > validity_seconds * 1000 / 3,
            "it was renewed early"
        );
    }
    assert!(site.front.requests_to_resource(AcmeResource::Revoke).is_empty());
}

#[test]
fn failed_nginx_reload_is_reported_and_retried() {
    let Some((site, nginx)) = site_with_nginx(SiteOptions::default()) else { return };
    let (agent, root) = (&site.fleet[0], site.pebble.root_certificate());
    let served = || {
        VerifiedClient::connect(site.lab.host(0), 443, &cert_dns_name("www"), &root)
            .unwrap()
            .server_cert_serial()
    };
    let old = agent.wait_for_valid_cert("www");
    nginx.set_server_block("nonsense;");

    agent.renew_cert("www");

    let issued = agent.wait_for_cert_error("www", CertState::Undeployed, "nonsense");
    assert_ne!(cert_serial(&issued), cert_serial(&old));
    assert_eq!(served(), cert_serial(&old));
    until(
        "a notice names it",
        LATER,
        || certificate_notice(agent),
        |notice| notice.contains("www"),
    );

    nginx.set_server_block(&nginx_config(&site));
    let cured = agent.wait_for_valid_cert("www");
    until("nginx serves it", LATER, served, |served| served == cert_serial(&issued));
    assert_eq!(site.front.accepted_count(AcmeResource::NewOrder, &cert_dns_name("www")), 2);
    until("the notice ends", LATER, || certificate_notice(agent), String::is_empty);
    let events = agent.run_cli(&["events", "--json"]).assert_exit(0).stdout;
    for words in ["nonsense", cert_serial(&cured)] {
        let is_match =
            |line: &str| line.contains(r#""kind":"certificate""#) && line.contains(words);
        assert!(events.lines().any(is_match), "{words} is not in {events}");
    }
    let metrics = agent.client().get("/metrics").unwrap();
    let line = metrics.as_str().unwrap().lines().find(|line| {
        line.starts_with("peerage_certificate_expiry_seconds{") && line.contains(r#"name="www""#)
    });
    let seconds: f64 = line.unwrap().rsplit(' ').next().unwrap().parse().unwrap();
    assert_eq!(seconds as u64 * 1000, site.deployed_cert(0, "www-tls").until_ms);

    // Make the reload command succeed without doing anything. The agent must detect that the TLS
    // port still serves the old certificate.
    site.set_helper_allowlist("[command.nginx]\nrun = ['true']\n");
    agent.renew_cert("www");
    agent.wait_for_cert_error("www", CertState::Undeployed, "127.0.0.1:443");
}

/// Starts one node whose nginx serves the certificate `www`.
fn site_with_nginx(setup: SiteOptions) -> Option<(AcmeSite, Nginx)> {
    require_programs(&["nginx"]);
    let site = AcmeSite::with_options(1, setup)?;
    site.add_cert("www", json!({"shape": "node", "folder": site.mounted_path("www-tls")}));
    site.fleet[0].wait_for_valid_cert("www");
    let nginx = Nginx::start(site.lab.host(0), 443, &nginx_config(&site));
    site.set_helper_allowlist(&nginx.helper_reload_entry());
    site.fleet[0].set_cert("www", json!({"reload": "nginx", "check": "127.0.0.1:443"}));
    Some((site, nginx))
}

fn nginx_config(site: &AcmeSite) -> String {
    let folder = site.node_file_path(0, "www-tls/current");
    format!(
        "listen 443 ssl; ssl_certificate {0}/fullchain.pem; ssl_certificate_key {0}/privkey.pem; return 200;",
        folder.display()
    )
}

mod long {
    use super::*;

    #[test]
    fn nginx_clients_never_fail_during_renewals() {
        visit_nginx_during_renewals(60, 20, |_| false);
    }
}
