//! The http-01 challenge: any node responds for all others, and the pre-flight check predicts
//! validation failures.

use std::fs;
use std::net::TcpStream;

use peerage_api::certs::CertState;
use peerage_tests::acme::{AcmeFault, AcmeResource, AcmeSite, Message, Nginx};
use peerage_tests::require_programs;
use peerage_tests::wait::{SOON, until};
use serde_json::json;

use super::cert_dns_name;

const CHALLENGES: &str = ".well-known/acme-challenge";

#[test]
fn any_node_serves_http_challenges() {
    let Some(mut site) = AcmeSite::with_nodes(3) else { return };
    site.add_plugin("usual", json!({"self-check": "require"}));
    port_80_is_open_only_while_an_order_needs_it(&site);
    the_order_of_the_a_records_does_not_matter(&site);
    preflight_reports_fault_before_validation(&site);
    partitioned_node_answers_challenge_it_was_never_sent(&mut site);
}

fn port_80_is_open_only_while_an_order_needs_it(site: &AcmeSite) {
    let connect =
        |node| site.lab.host(3).run_inside(|| TcpStream::connect((site.node_address(node), 80)));
    let open = || [0, 1, 2].map(|node| connect(node).is_ok());
    assert_eq!(open(), [false; 3]);
    site.mock_dns().add_addresses(&cert_dns_name("port"), &[site.node_address(1)]);
    let trap = site.front.fail_once(
        AcmeResource::Challenge,
        &cert_dns_name("port"),
        AcmeFault::HoldRequest,
    );

    site.add_cert("port", json!({"nodes": ["pve-1"]}));

    trap.wait_triggered();
    for path in ["/".to_owned(), "/api/v1/status".to_owned(), format!("/{CHALLENGES}/%3Cb%3E")] {
        let reply = Message::new_request("GET", &path, "").send(&mut connect(1).unwrap()).unwrap();
        assert_eq!(reply.status(), 404, "{path}");
    }
    trap.release();
    site.fleet[0].wait_for_valid_cert("port");
    until("port 80 is closed", SOON, open, |open| *open == [false; 3]);
}

fn the_order_of_the_a_records_does_not_matter(site: &AcmeSite) {
    let orders = [("abc", [0, 1, 2]), ("bca", [1, 2, 0]), ("cab", [2, 0, 1])];
    for (name, nodes) in orders {
        site.mock_dns()
            .add_addresses(&cert_dns_name(name), &nodes.map(|node| site.node_address(node)));
        site.add_cert(name, json!({"shape": "node", "nodes": ["pve-1"]}));
    }
    for (name, _) in orders {
        site.fleet[0].wait_for_valid_cert(name);
        assert_eq!(
            site.front.accepted_count(AcmeResource::NewOrder, &cert_dns_name(name)),
            1,
            "{name}"
        );
    }
    site.fleet[1]
        .run_cli(&["acme", "plugin", "test", "usual", &cert_dns_name("abc")])
        .assert_exit(0);
}

fn preflight_reports_fault_before_validation(site: &AcmeSite) {
    let ipv6 = site.lab.addresses(2)[1];
    let closed =
        "table ip6 t {\nchain in {\ntype filter hook input priority 0\ntcp dport 80 drop\n}\n}\n";
    site.lab.host(2).run_nft(closed).unwrap();
    site.mock_dns().add_addresses(&cert_dns_name("six"), &[site.node_address(2), ipv6]);
    site.mock_dns().add_caa(&cert_dns_name("caa"), "another-ca.test");

    site.add_cert("six", json!({"retry": 600}));
    site.add_cert("caa", json!({"retry": 600}));

    let cert = site.fleet[0].wait_for_cert_error("six", CertState::Failing, &ipv6.to_string());
    let faults = cert.instances[0].findings.iter().filter(|finding| finding.fault.is_some());
    assert!(faults.clone().all(|fault| fault.target.contains(&ipv6.to_string())), "{cert:?}");
    let mut seen_from: Vec<_> = faults.map(|fault| fault.from.as_str()).collect();
    seen_from.sort_unstable();
    assert_eq!(seen_from, ["pve-1", "pve-2", "pve-3"]);
    site.fleet[0].wait_for_cert_error("caa", CertState::Failing, "CAA");
    for name in ["six", "caa"] {
        assert_eq!(
            site.front.requests_for_names(AcmeResource::Challenge, &cert_dns_name(name)).len(),
            0,
            "{name}"
        );
    }
}

fn partitioned_node_answers_challenge_it_was_never_sent(site: &mut AcmeSite) {
    site.add_plugin("blind", json!({"self-check": "off"}));
    site.mock_dns().add_addresses(&cert_dns_name("deaf"), &[site.node_address(1)]);
    let trap = site.front.fail_once(
        AcmeResource::NewOrder,
        &cert_dns_name("deaf"),
        AcmeFault::HoldRequest,
    );
    site.add_cert("deaf", json!({"nodes": ["pve-1"], "plugin": "blind"}));
    trap.wait_triggered();

    site.lab.partition(&[&[0], &[1, 2]]);
    trap.release();

    site.fleet[0].wait_for_valid_cert("deaf");
    assert_eq!(site.front.accepted_count(AcmeResource::NewOrder, &cert_dns_name("deaf")), 1);
}

#[test]
fn challenges_are_served_through_nginx() {
    require_programs(&["nginx"]);
    let Some(site) = AcmeSite::with_nodes(3) else { return };
    let files = format!("listen 80; root {};", site.node_file_path(1, "www").display());
    let proxy = format!(
        "listen 80; location /{CHALLENGES}/ {{ proxy_pass http://127.0.0.1:4780; proxy_set_header Host $host; }}"
    );
    let _servers =
        [(1, files), (2, proxy)].map(|(node, it)| Nginx::start(site.lab.host(node), 80, &it));
    site.add_plugin(
        "files",
        json!({"type": "webroot", "path": site.mounted_path("www"), "self-check": "require"}),
    );
    site.add_plugin("proxy", json!({"type": "proxy", "self-check": "require"}));

    for (name, node) in [("files", 1), ("proxy", 2)] {
        site.mock_dns().add_addresses(&cert_dns_name(name), &[site.node_address(node)]);
        site.add_cert(name, json!({"plugin": name, "nodes": ["pve-1"]}));
    }

    for name in ["files", "proxy"] {
        site.fleet[0].wait_for_valid_cert(name);
        assert_eq!(
            site.front.accepted_count(AcmeResource::NewOrder, &cert_dns_name(name)),
            1,
            "{name}"
        );
    }
    let left =
        || fs::read_dir(site.node_file_path(1, "www").join(CHALLENGES)).map_or(0, Iterator::count);
    until("the webroot is empty", SOON, left, |files| *files == 0);
}
