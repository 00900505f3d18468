//! The http-01 challenge: any node responds for all others, and the pre-flight check predicts
//! validation failures.

use std::fs;
use std::net::TcpStream;

use peerage_proto::api::certs::CertState;
use peerage_tests::acme::{Call, Message, Mishap, Nginx, Site};
use peerage_tests::patience::{SOON, until};
use peerage_tests::require_programs;
use serde_json::json;

use super::host;

const CHALLENGES: &str = ".well-known/acme-challenge";

#[test]
fn any_node_answers_on_port_80_for_the_one_that_orders() {
    let Some(mut site) = Site::of(3) else { return };
    site.plugin("usual", json!({"self-check": "require"}));
    port_80_is_open_only_while_an_order_needs_it(&site);
    the_order_of_the_a_records_does_not_matter(&site);
    the_pre_flight_names_the_fault_before_the_ca_is_asked(&site);
    a_node_that_never_hears_the_token_answers(&mut site);
}

fn port_80_is_open_only_while_an_order_needs_it(site: &Site) {
    let connect = |node| site.lab.host(3).within(|| TcpStream::connect((site.address(node), 80)));
    let open = || [0, 1, 2].map(|node| connect(node).is_ok());
    assert_eq!(open(), [false; 3]);
    site.dns().point(&host("port"), &[site.address(1)]);
    let trap = site.front.once(Call::Challenge, &host("port"), Mishap::HoldRequest);

    site.add("port", json!({"nodes": ["pve-1"]}));

    trap.sprung();
    for path in ["/".to_owned(), "/api/v1/status".to_owned(), format!("/{CHALLENGES}/%3Cb%3E")] {
        let reply = Message::request("GET", &path, "").ask(&mut connect(1).unwrap()).unwrap();
        assert_eq!(reply.status(), 404, "{path}");
    }
    trap.release();
    site.fleet[0].valid("port");
    until("port 80 is closed", SOON, open, |open| *open == [false; 3]);
}

fn the_order_of_the_a_records_does_not_matter(site: &Site) {
    let orders = [("abc", [0, 1, 2]), ("bca", [1, 2, 0]), ("cab", [2, 0, 1])];
    for (name, nodes) in orders {
        site.dns().point(&host(name), &nodes.map(|node| site.address(node)));
        site.add(name, json!({"shape": "node", "nodes": ["pve-1"]}));
    }
    for (name, _) in orders {
        site.fleet[0].valid(name);
        assert_eq!(site.front.accepted(Call::NewOrder, &host(name)), 1, "{name}");
    }
    site.fleet[1].cli(&["acme", "plugin", "test", "usual", &host("abc")]).exits(0);
}

fn the_pre_flight_names_the_fault_before_the_ca_is_asked(site: &Site) {
    let ipv6 = site.lab.addresses(2)[1];
    let closed =
        "table ip6 t {\nchain in {\ntype filter hook input priority 0\ntcp dport 80 drop\n}\n}\n";
    site.lab.host(2).nft(closed).unwrap();
    site.dns().point(&host("six"), &[site.address(2), ipv6]);
    site.dns().reserve(&host("caa"), "another-ca.test");

    site.add("six", json!({"retry": 600}));
    site.add("caa", json!({"retry": 600}));

    let cert = site.fleet[0].troubled("six", CertState::Failing, &ipv6.to_string());
    let faults = cert.instances[0].findings.iter().filter(|finding| finding.fault.is_some());
    assert!(faults.clone().all(|fault| fault.target.contains(&ipv6.to_string())), "{cert:?}");
    let mut seen_from: Vec<_> = faults.map(|fault| fault.from.as_str()).collect();
    seen_from.sort_unstable();
    assert_eq!(seen_from, ["pve-1", "pve-2", "pve-3"]);
    site.fleet[0].troubled("caa", CertState::Failing, "CAA");
    for name in ["six", "caa"] {
        assert_eq!(site.front.requests(Call::Challenge, &host(name)).len(), 0, "{name}");
    }
}

fn a_node_that_never_hears_the_token_answers(site: &mut Site) {
    site.plugin("blind", json!({"self-check": "off"}));
    site.dns().point(&host("deaf"), &[site.address(1)]);
    let trap = site.front.once(Call::NewOrder, &host("deaf"), Mishap::HoldRequest);
    site.add("deaf", json!({"nodes": ["pve-1"], "plugin": "blind"}));
    trap.sprung();

    site.lab.partition(&[&[0], &[1, 2]]);
    trap.release();

    site.fleet[0].valid("deaf");
    assert_eq!(site.front.accepted(Call::NewOrder, &host("deaf")), 1);
}

#[test]
fn nodes_answer_through_the_nginx_that_holds_their_port_80() {
    require_programs(&["nginx"]);
    let Some(site) = Site::of(3) else { return };
    let files = format!("listen 80; root {};", site.file(1, "www").display());
    let proxy = format!(
        "listen 80; location /{CHALLENGES}/ {{ proxy_pass http://127.0.0.1:4780; proxy_set_header Host $host; }}"
    );
    let _servers =
        [(1, files), (2, proxy)].map(|(node, it)| Nginx::start(site.lab.host(node), 80, &it));
    site.plugin(
        "files",
        json!({"type": "webroot", "path": site.folder("www"), "self-check": "require"}),
    );
    site.plugin("proxy", json!({"type": "proxy", "self-check": "require"}));

    for (name, node) in [("files", 1), ("proxy", 2)] {
        site.dns().point(&host(name), &[site.address(node)]);
        site.add(name, json!({"plugin": name, "nodes": ["pve-1"]}));
    }

    for name in ["files", "proxy"] {
        site.fleet[0].valid(name);
        assert_eq!(site.front.accepted(Call::NewOrder, &host(name)), 1, "{name}");
    }
    let left = || fs::read_dir(site.file(1, "www").join(CHALLENGES)).map_or(0, Iterator::count);
    until("the webroot is empty", SOON, left, |files| *files == 0);
}
