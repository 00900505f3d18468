//! `acme plugin test`: publishes a challenge, checks it from three nodes and withdraws it, all
//! without a CA.

use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::{fs, thread};

use peerage_certs_proto::Finding;
use peerage_tests::acme::{AcmeSite, Nginx, SiteOptions};
use peerage_tests::require_programs;
use peerage_tests::wait::LATER;
use serde_json::json;

const NAME: &str = "www.example.test";
const RECORD: &str = "_acme-challenge.www.example.test";

#[test]
fn plugin_test_checks_each_address_from_three_nodes() {
    let Some(site) = AcmeSite::with_nodes(4) else { return };
    let addresses = [site.lab.addresses(1), site.lab.addresses(3)].concat();
    site.mock_dns().add_addresses(NAME, &addresses);

    assert_eq!(assert_plugin_test_passes(&site, "usual", NAME).len(), 3 * addresses.len());
    for address in addresses {
        assert_eq!(assert_plugin_test_passes(&site, "usual", &address.to_string()).len(), 3);
        assert!(site.lab.host(0).run_inside(|| TcpStream::connect((address, 80))).is_err());
    }
}

#[test]
fn plugin_test_reports_missing_route_and_skips_frozen_peer() {
    let Some(site) = site_with_unroutable_name() else { return };

    assert_plugin_test_fails(&site, "usual", "six.example.test", "no IPv6 route");
    site.fleet[2].pause();
    assert_eq!(assert_plugin_test_passes(&site, "usual", NAME).len(), 2);
}

#[test]
fn occupied_port_80_fails_only_domains_pointing_at_that_node() {
    require_programs(&["nginx"]);
    let Some(site) = AcmeSite::with_nodes(2) else { return };
    let _nginx = Nginx::start(site.lab.host(1), 80, "listen 80; return 200 confidential;");
    site.mock_dns().add_addresses("taken.example.test", &[site.node_address(1)]);

    assert_plugin_test_passes(&site, "usual", NAME);
    let message =
        assert_plugin_test_fails(&site, "usual", "taken.example.test", "nodes that do not answer");
    assert!(!message.contains("confidential"), "{message}");
}

#[test]
fn redirects_are_followed_and_loops_reported() {
    require_programs(&["nginx"]);
    let Some(site) = AcmeSite::with_nodes(2) else { return };
    let (www, made) = (
        site.node_file_path(1, "www"),
        rcgen::generate_simple_self_signed(["other".into()]).unwrap(),
    );
    let pem = site.node_file_path(1, "tls.pem");
    fs::write(&pem, made.cert.pem() + &made.signing_key.serialize_pem()).unwrap();
    let server = format!(
        "listen 80; listen 443 ssl; ssl_certificate {pem:?}; ssl_certificate_key {pem:?}; root {www:?};
         if ($host = loop.example.test) {{ return 302 $request_uri; }}
         if ($scheme = http) {{ return 301 https://tls.example.test$request_uri; }}
         location / {{ try_files $uri @agent; }}
         location @agent {{ proxy_pass http://127.0.0.1:4780; }}"
    );
    let _nginx = Nginx::start(site.lab.host(1), 80, &server);
    for name in [NAME, "tls.example.test", "loop.example.test"] {
        site.mock_dns().add_addresses(name, &[site.node_address(1)]);
    }
    site.add_plugin("files", json!({"type": "webroot", "path": site.mounted_path("www")}));
    site.add_plugin("behind", json!({"type": "proxy"}));

    assert_plugin_test_passes(&site, "behind", NAME);
    assert_plugin_test_passes(&site, "files", NAME);
    assert_plugin_test_fails(&site, "behind", "loop.example.test", "more than 10 times");
    assert_eq!(fs::read_dir(www.join(".well-known/acme-challenge")).map_or(0, Iterator::count), 0);
}

#[test]
fn dns_update_follows_cname_and_keeps_existing_txt_records() {
    let Some(site) = site_with_knot() else { return };
    site.knot().add_record(RECORD, "CNAME proofs.example.test.");
    for letter in ["a", "b", "c"] {
        site.knot().add_record("proofs.example.test", &format!("TXT {}", letter.repeat(250)));
    }

    assert_eq!(assert_plugin_test_passes(&site, "usual", &format!("*.{NAME}")).len(), 2);
    assert_eq!(site.knot().records("proofs.example.test", "TXT").len(), 3);
}

#[test]
fn errors_name_wrong_key_zone_or_missing_cname() {
    let Some(site) = site_with_knot() else { return };
    site.add_plugin("secret", json!({"key": "d3Jvbmc="}));
    site.add_plugin("name", json!({"key-name": "other"}));
    site.add_plugin("alias", json!({"alias": "proofs.example.test"}));

    assert_plugin_test_fails(&site, "secret", NAME, "BADSIG");
    assert_plugin_test_fails(&site, "name", NAME, "BADKEY");
    assert_plugin_test_fails(&site, "usual", "foreign.test", "does not serve");
    assert_plugin_test_fails(&site, "alias", NAME, "add a CNAME");
    site.knot().add_record(RECORD, "CNAME _acme-challenge.proofs.example.test.");
    assert_plugin_test_passes(&site, "alias", NAME);
}

#[test]
fn ns_lookup_tolerates_unroutable_server() {
    let Some(site) = site_with_knot() else { return };
    let knot = site.knot().address;
    site.knot().add_record("ns.example.test", "AAAA 2001:db8:dead::53");
    let socket =
        site.lab.host(0).run_inside(|| UdpSocket::bind((site.node_address(0), 0))).unwrap();
    site.add_plugin(
        "walk",
        json!({"nameservers": [], "resolvers": [socket.local_addr().unwrap()]}),
    );
    let upstream = site.lab.host(0).run_inside(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
    thread::spawn(move || run_resolver(&socket, &upstream, knot));

    let findings = assert_plugin_test_passes(&site, "walk", NAME);
    assert_eq!(findings[0].target, format!("TXT at {knot}"));
    assert!(findings[1].target.contains("no IPv6 route"), "{findings:?}");
}

/// Forwards DNS queries to `server` and sets the RA (recursion available) flag in the replies,
/// until a read times out.
fn run_resolver(
    socket: &UdpSocket,
    upstream: &UdpSocket,
    server: SocketAddr,
) -> std::io::Result<()> {
    const RECURSION_AVAILABLE: u8 = 0x80;
    let mut message = [0; 512];
    for each in [socket, upstream] {
        each.set_read_timeout(Some(LATER))?;
    }
    loop {
        let (length, client) = socket.recv_from(&mut message)?;
        upstream.send_to(&message[..length], server)?;
        let length = upstream.recv(&mut message)?;
        message[3] |= RECURSION_AVAILABLE;
        socket.send_to(&message[..length], client)?;
    }
}

/// Starts three nodes that have no route to the address of `six.example.test`.
fn site_with_unroutable_name() -> Option<AcmeSite> {
    let site = AcmeSite::with_nodes(3)?;
    site.add_plugin("usual", json!({"self-check-timeout": 60}));
    site.mock_dns().add_addresses("six.example.test", &["2001:db8:dead::1".parse().unwrap()]);
    Some(site)
}

fn site_with_knot() -> Option<AcmeSite> {
    AcmeSite::with_options(2, SiteOptions { has_knot: true, ..SiteOptions::default() })
}

#[track_caller]
fn assert_plugin_test_passes(site: &AcmeSite, plugin: &str, domain: &str) -> Vec<Finding> {
    run_plugin_test(site, plugin, domain).unwrap()
}

#[track_caller]
fn assert_plugin_test_fails(site: &AcmeSite, plugin: &str, domain: &str, expected: &str) -> String {
    let message = run_plugin_test(site, plugin, domain).unwrap_err();
    assert!(message.contains(expected), "{message}");
    message
}

fn run_plugin_test(site: &AcmeSite, plugin: &str, domain: &str) -> Result<Vec<Finding>, String> {
    let (path, body) = (format!("acme/plugins/{plugin}/test"), json!({"domain": domain}));
    let mut answer =
        site.fleet[0].client().post(&path, &body).map_err(|error| format!("{error:?}"))?;
    if answer["passed"] != true {
        return Err(answer.to_string());
    }
    Ok(serde_json::from_value(answer["findings"].take()).unwrap())
}

mod long {
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn plugin_test_does_not_wait_for_missing_route() {
        let Some(site) = site_with_unroutable_name() else { return };
        let began = Instant::now();
        assert_plugin_test_fails(&site, "usual", "six.example.test", "no IPv6 route");
        assert!(began.elapsed() < Duration::from_secs(4), "{:?}", began.elapsed());
    }
}
