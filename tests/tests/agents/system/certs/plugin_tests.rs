//! `acme plugin test`: publishes a challenge, checks it from three nodes and withdraws it, all
//! without a CA.

use std::fs;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;

use peerage_proto::certs::Finding;
use peerage_tests::acme::{Nginx, Setup, Site};
use peerage_tests::require_programs;

const NAME: &str = "www.example.test";
const RECORD: &str = "_acme-challenge.www.example.test";

#[test]
fn three_nodes_ask_every_address_and_the_port_closes_afterwards() {
    let Some(site) = Site::of(4) else { return };
    let addresses = [site.lab.addresses(1), site.lab.addresses(3)].concat();
    site.dns().point(NAME, &addresses);

    assert_eq!(passed(&site, "usual", NAME).len(), 3 * addresses.len());
    for address in addresses {
        assert_eq!(passed(&site, "usual", &address.to_string()).len(), 3);
        assert!(site.lab.host(0).within(|| TcpStream::connect((address, 80))).is_err());
    }
}

#[test]
fn neither_a_silent_peer_nor_a_missing_route_takes_the_whole_patience() {
    let Some(site) = Site::of(3) else { return };
    site.plugin("usual", json!({"self-check-timeout": 60}));
    site.dns().point("six.example.test", &["2001:db8:dead::1".parse().unwrap()]);

    let began = Instant::now();
    fails(&site, "usual", "six.example.test", "no IPv6 route");
    assert!(began.elapsed() < Duration::from_secs(4), "{:?}", began.elapsed());
    site.fleet[2].pause();
    assert_eq!(passed(&site, "usual", NAME).len(), 2);
}

#[test]
fn a_node_whose_port_is_taken_fails_only_the_names_that_point_to_it() {
    require_programs(&["nginx"]);
    let Some(site) = Site::of(2) else { return };
    let _nginx = Nginx::start(site.lab.host(1), 80, "listen 80; return 200 confidential;");
    site.dns().point("taken.example.test", &[site.address(1)]);

    passed(&site, "usual", NAME);
    let words = fails(&site, "usual", "taken.example.test", "nodes that do not answer");
    assert!(!words.contains("confidential"), "{words}");
}

#[test]
fn redirects_lead_to_a_webroot_or_a_proxy_and_a_loop_is_told() {
    require_programs(&["nginx"]);
    let Some(site) = Site::of(2) else { return };
    let (www, made) =
        (site.file(1, "www"), rcgen::generate_simple_self_signed(["other".into()]).unwrap());
    let pem = site.file(1, "tls.pem");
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
        site.dns().point(name, &[site.address(1)]);
    }
    site.plugin("files", json!({"type": "webroot", "path": site.folder("www")}));
    site.plugin("behind", json!({"type": "proxy"}));

    passed(&site, "behind", NAME);
    passed(&site, "files", NAME);
    fails(&site, "behind", "loop.example.test", "more than 10 times");
    assert_eq!(fs::read_dir(www.join(".well-known/acme-challenge")).map_or(0, Iterator::count), 0);
}

#[test]
fn an_update_follows_a_cname_and_spares_values_that_fill_more_than_a_datagram() {
    let Some(site) = with_knot() else { return };
    site.knot().add(RECORD, "CNAME proofs.example.test.");
    for letter in ["a", "b", "c"] {
        site.knot().add("proofs.example.test", &format!("TXT {}", letter.repeat(250)));
    }

    assert_eq!(passed(&site, "usual", &format!("*.{NAME}")).len(), 2);
    assert_eq!(site.knot().records("proofs.example.test", "TXT").len(), 3);
}

#[test]
fn a_wrong_key_a_foreign_zone_and_a_missing_cname_are_named() {
    let Some(site) = with_knot() else { return };
    site.plugin("secret", json!({"key": "d3Jvbmc="}));
    site.plugin("name", json!({"key-name": "other"}));
    site.plugin("alias", json!({"alias": "proofs.example.test"}));

    fails(&site, "secret", NAME, "BADSIG");
    fails(&site, "name", NAME, "BADKEY");
    fails(&site, "usual", "foreign.test", "does not serve");
    fails(&site, "alias", NAME, "add a CNAME");
    site.knot().add(RECORD, "CNAME _acme-challenge.proofs.example.test.");
    passed(&site, "alias", NAME);
}

#[test]
fn name_servers_are_found_by_their_ns_records_and_one_without_a_route_is_no_fault() {
    let Some(site) = with_knot() else { return };
    let knot = site.knot().address;
    site.knot().add("ns.example.test", "AAAA 2001:db8:dead::53");
    let socket = site.lab.host(0).within(|| UdpSocket::bind((site.address(0), 0))).unwrap();
    site.plugin("walk", json!({"nameservers": [], "resolvers": [socket.local_addr().unwrap()]}));
    let upstream = site.lab.host(0).within(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
    thread::spawn(move || resolve(&socket, &upstream, knot));

    let findings = passed(&site, "walk", NAME);
    assert_eq!(findings[0].target, format!("TXT at {knot}"));
    assert!(findings[1].target.contains("no IPv6 route"), "{findings:?}");
}

/// Forwards DNS queries to `server` and sets the RA (recursion available) flag in the replies,
/// until a read times out.
fn resolve(socket: &UdpSocket, upstream: &UdpSocket, server: SocketAddr) -> std::io::Result<()> {
    const RECURSION_AVAILABLE: u8 = 0x80;
    let mut message = [0; 512];
    for each in [socket, upstream] {
        each.set_read_timeout(Some(Duration::from_secs(10)))?;
    }
    loop {
        let (length, client) = socket.recv_from(&mut message)?;
        upstream.send_to(&message[..length], server)?;
        let length = upstream.recv(&mut message)?;
        message[3] |= RECURSION_AVAILABLE;
        socket.send_to(&message[..length], client)?;
    }
}

fn with_knot() -> Option<Site> {
    Site::with(2, Setup { has_knot: true, ..Setup::default() })
}

#[track_caller]
fn passed(site: &Site, plugin: &str, domain: &str) -> Vec<Finding> {
    tested(site, plugin, domain).unwrap()
}

#[track_caller]
fn fails(site: &Site, plugin: &str, domain: &str, with: &str) -> String {
    let words = tested(site, plugin, domain).unwrap_err();
    assert!(words.contains(with), "{words}");
    words
}

fn tested(site: &Site, plugin: &str, domain: &str) -> Result<Vec<Finding>, String> {
    let (path, body) = (format!("acme/plugins/{plugin}/test"), json!({"domain": domain}));
    let mut answer =
        site.fleet[0].client().post(&path, &body).map_err(|error| format!("{error:?}"))?;
    if answer["passed"] != true {
        return Err(answer.to_string());
    }
    Ok(serde_json::from_value(answer["findings"].take()).unwrap())
}
