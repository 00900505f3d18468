//! A certificate counts as deployed when the port serves it.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_proto::api::certs::CertState;
use peerage_tests::acme::{Call, Manners, Nginx, Policy, Setup, Site, Visit, serial, watch};
use peerage_tests::patience::{LATER, until};
use peerage_tests::require_programs;
use serde_json::json;

use super::{host, is_full, notice};

#[test]
fn a_client_of_nginx_never_fails_while_short_certificates_are_renewed() {
    let (validity_seconds, renewals) = if is_full() { (60, 20) } else { (14, 2) };
    let policy = Policy { validity_seconds, ..Policy::default() };
    let manners = Manners { has_ari: false, ..Manners::default() };
    let Some((site, _nginx)) = served(Setup { policy, manners, ..Setup::default() }) else {
        return;
    };
    let (root, mut serials) = (site.pebble.root(), BTreeSet::new());

    watch(
        "it is renewed again and again",
        Duration::from_secs(validity_seconds * renewals),
        || {
            let mut visit = Visit::to(site.lab.host(0), 443, &host("www"), &root).unwrap();
            assert_eq!(visit.get("/").unwrap().status(), 200);
            serials.insert(visit.serial());
            if serials.len() as u64 > renewals { Ok(()) } else { Err(serials.len()) }
        },
    );

    let requests = site.front.all(Call::Finalize);
    let keys = BTreeSet::from_iter(requests.iter().map(|request| request.key()));
    assert_eq!(keys.len(), requests.len(), "each certificate has a new key");
    for pair in requests.windows(2) {
        assert!(
            pair[1].at_ms - pair[0].at_ms > validity_seconds * 1000 / 3,
            "it was renewed early"
        );
    }
    assert!(site.front.all(Call::Revoke).is_empty());
}

#[test]
fn a_broken_nginx_is_told_and_retried_until_it_serves_the_new_certificate() {
    let Some((site, nginx)) = served(Setup::default()) else { return };
    let (agent, root) = (&site.fleet[0], site.pebble.root());
    let served = || Visit::to(site.lab.host(0), 443, &host("www"), &root).unwrap().serial();
    let old = agent.valid("www");
    nginx.configure("nonsense;");

    agent.renew("www");

    let issued = agent.troubled("www", CertState::Undeployed, "nonsense");
    assert_ne!(serial(&issued), serial(&old));
    assert_eq!(served(), serial(&old));
    until("a notice names it", LATER, || notice(agent), |notice| notice.contains("www"));

    nginx.configure(&server(&site));
    let cured = agent.valid("www");
    until("nginx serves it", LATER, served, |served| served == serial(&issued));
    assert_eq!(site.front.accepted(Call::NewOrder, &host("www")), 2);
    until("the notice ends", LATER, || notice(agent), String::is_empty);
    let events = agent.cli(&["events", "--json"]).exits(0).stdout;
    for words in ["nonsense", serial(&cured)] {
        let tells = |line: &str| line.contains(r#""kind":"certificate""#) && line.contains(words);
        assert!(events.lines().any(tells), "{words} is not in {events}");
    }
    let metrics = agent.client().get("/metrics").unwrap();
    let line = metrics.as_str().unwrap().lines().find(|line| {
        line.starts_with("peerage_certificate_expiry_seconds{") && line.contains(r#"name="www""#)
    });
    let seconds: f64 = line.unwrap().rsplit(' ').next().unwrap().parse().unwrap();
    assert_eq!(seconds as u64 * 1000, site.deployed(0, "www-tls").until_ms);

    // The port check detects a reload that succeeds but has no effect.
    site.allow("[command.nginx]\nrun = ['true']\n");
    agent.renew("www");
    agent.troubled("www", CertState::Undeployed, "127.0.0.1:443");
}

/// Starts one node whose nginx serves the certificate `www`.
fn served(setup: Setup) -> Option<(Site, Nginx)> {
    require_programs(&["nginx"]);
    let site = Site::with(1, setup)?;
    site.add("www", json!({"shape": "node", "folder": site.folder("www-tls")}));
    site.fleet[0].valid("www");
    let nginx = Nginx::start(site.lab.host(0), 443, &server(&site));
    site.allow(&nginx.reload_command());
    site.fleet[0].set_cert("www", json!({"reload": "nginx", "check": "127.0.0.1:443"}));
    Some((site, nginx))
}

fn server(site: &Site) -> String {
    let folder = site.file(0, "www-tls/current");
    format!(
        "listen 443 ssl; ssl_certificate {0}/fullchain.pem; ssl_certificate_key {0}/privkey.pem; return 200;",
        folder.display()
    )
}
