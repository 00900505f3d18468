use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use peerage_certs_proto::Plugin;
use peerage_certs_proto::challenge::WELL_KNOWN;
use peerage_helper::HelperClient;
use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::dns::parse_resolv_conf;
use super::fetch::resolve_redirect;
use super::leases::{LEASES_EACH_MAX, Leases, VALIDATION_MAX};
use super::listener::{CONNECTIONS_MAX, Http01Listener, LeasedHosts};
use crate::CertError;

#[tokio::test]
async fn listener_serves_any_token_only_for_leased_hosts() {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    let listener = Http01Listener::spawn_on_socket(socket, false);
    listener
        .set_leases(vec![leased_hosts("a.test", "one").into(), leased_hosts("::1", "one").into()]);
    for host in ["a.test", "A.test.:80", "[0::1]:80"] {
        assert_eq!(fetch_token(address, host, "x-_9").await, "x-_9.one");
    }
    for (host, token) in [("b.test", "x"), ("a.test", ""), ("a.test", "../x"), ("a.test", "%3c")] {
        assert_eq!(fetch_token(address, host, token).await, "");
    }
}

#[tokio::test]
async fn newest_lease_wins_and_unknown_host_needs_single_account() {
    let proxy = ProxyFixture::new();
    proxy.grant_lease(1, 1, "old").await.unwrap();
    proxy.grant_lease(2, 1, "new").await.unwrap();
    assert_eq!(fetch_token(proxy.address, "a.test", "x").await, "x.new");
    assert_eq!(fetch_token(proxy.address, "upstream", "x").await, "");
    proxy.leases.close_lease((test_node_id(2), 1)).await;
    assert_eq!(fetch_token(proxy.address, "upstream", "x").await, "x.old");
}

#[tokio::test]
async fn back_to_back_leases_always_get_the_port() {
    let proxy = ProxyFixture::new();
    for id in 1..20 {
        let ((), granted) = tokio::join!(
            proxy.leases.close_lease((test_node_id(1), id - 1)),
            proxy.grant_lease(1, id, "one")
        );
        granted.unwrap();
        assert_eq!(fetch_token(proxy.address, "a.test", "x").await, "x.one");
    }
}

#[tokio::test(start_paused = true)]
async fn unclosed_lease_frees_the_port_on_expiry() {
    let proxy = ProxyFixture::new();
    proxy.grant_lease(1, 1, "one").await.unwrap();
    let _ = timeout(VALIDATION_MAX, proxy.leases.run_expiry()).await;
    assert!(std::net::TcpStream::connect(proxy.address).is_ok());
    let _ = timeout(Duration::from_secs(61), proxy.leases.run_expiry()).await;
    assert!(std::net::TcpStream::connect(proxy.address).is_err());
}

#[tokio::test]
async fn lease_is_refused_if_its_close_arrived_first() {
    let proxy = ProxyFixture::new();
    proxy.leases.close_lease((test_node_id(1), 1)).await;
    assert!(proxy.grant_lease(1, 1, "one").await.is_err());
}

#[tokio::test]
async fn one_member_or_idle_clients_cannot_lock_others_out() {
    let proxy = ProxyFixture::new();
    let mut idle = Vec::new();
    for id in 0..=LEASES_EACH_MAX {
        assert_eq!(proxy.grant_lease(1, id as u64, "one").await.is_ok(), id < LEASES_EACH_MAX);
    }
    for _ in 0..CONNECTIONS_MAX {
        idle.push(TcpStream::connect(proxy.address).await.unwrap());
    }
    proxy.grant_lease(2, 1, "two").await.unwrap();
    assert_eq!(fetch_token(proxy.address, "a.test", "x").await, "x.two");
}

#[test]
fn redirect_resolves_only_to_http_or_https() {
    let from = "http://a.test/b/c".parse().unwrap();
    let to =
        |location| resolve_redirect(&from, location).map(|url| url.to_string()).unwrap_or_default();
    assert_eq!(to("https://b.test/c"), "https://b.test/c");
    assert_eq!(to("//b.test/c"), "http://b.test/c");
    assert_eq!(to("/d"), "http://a.test/d");
    assert_eq!(to("d?e=f:g"), "http://a.test/b/d?e=f:g");
    assert_eq!(to("ftp://b.test/c"), "");
}

#[test]
fn resolv_conf_defaults_to_localhost() {
    let file = "# nameserver 10.0.0.1\nsearch lan\nnameserver\t::1 # ours\n";
    assert_eq!(parse_resolv_conf(file), ["[::1]:53".parse().unwrap()]);
    assert_eq!(parse_resolv_conf(""), ["127.0.0.1:53".parse().unwrap()]);
}

/// A node's leases, with a plugin of type `proxy`.
struct ProxyFixture {
    leases: Leases,
    plugin: Plugin,
    address: SocketAddr,
}

impl ProxyFixture {
    fn new() -> Self {
        // Use a random loopback address, so that no other test takes the port between two leases.
        let ip = Ipv4Addr::new(127, rand::random(), rand::random(), 2);
        let address = std::net::TcpListener::bind((ip, 0)).unwrap().local_addr().unwrap();
        let plugin = serde_json::from_value(json!({
            "type": "proxy", "listen": address, "self-check": "warn", "self-check-timeout": 60,
            "disable": false,
        }));
        Self {
            leases: Leases::new(HelperClient::at("none".into())),
            plugin: plugin.unwrap(),
            address,
        }
    }

    async fn grant_lease(&self, member: u8, id: u64, thumbprint: &str) -> Result<(), CertError> {
        let answers = leased_hosts("a.test", thumbprint);
        self.leases.grant_lease((test_node_id(member), id), &self.plugin, answers, Vec::new()).await
    }
}

fn test_node_id(n: u8) -> NodeId {
    Keypair::from_seed([n; 32]).node_id()
}

fn leased_hosts(host: &str, thumbprint: &str) -> LeasedHosts {
    LeasedHosts { hosts: vec![host.into()], thumbprint: thumbprint.into() }
}

/// Returns the body that the listener serves for a token.
async fn fetch_token(address: SocketAddr, host: &str, token: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let mut reply = String::new();
    let request = format!("GET {WELL_KNOWN}{token} HTTP/1.1\r\nHost: {host}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.read_to_string(&mut reply).await.unwrap();
    let (head, body) = reply.split_once("\r\n\r\n").unwrap();
    assert!(head.contains("text/plain") && head.contains("404 Not Found") == body.is_empty());
    body.to_owned()
}
