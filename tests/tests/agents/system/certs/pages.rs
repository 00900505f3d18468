//! Ordering certificates in the web UI, and serving the web UI with them.

use peerage_tests::acme::{Call, Message, Mishap, Site, Visit, serial, watch};
use peerage_tests::patience::LATER;
use serde_json::json;

use super::{host, page_port};

#[test]
fn the_pages_get_certificates_and_order_them() {
    let Some(mut site) = Site::of(3) else { return };
    site.add("pages", json!({"web": true}));
    site.fleet[0].valid("pages");
    their_certificate_is_swapped_without_dropping_a_connection(&site);
    each_name_gets_the_certificate_that_has_it(&site);
    an_order_begun_on_a_page_is_finished_on_another_node(&mut site);
}

/// A public CA's certificate must not be served for the node's other names, for which browsers
/// would warn.
fn each_name_gets_the_certificate_that_has_it(site: &Site) {
    let agent = &site.fleet[0];
    let ca = agent.cli(&["ca", "init", "--json"]).exits(0).json();
    let names = ["*.lab.internal", "127.0.0.1"];
    agent.set("certs/own", json!({"type": "internal", "names": names, "web": true}));

    for name in ["a.lab.internal", "127.0.0.1"] {
        watch("the own CA's certificate is shown", LATER, || {
            Visit::to(site.lab.host(0), page_port(agent), name, ca["pem"].as_str().unwrap())
        });
    }
    assert_eq!(visit(site, 0).serial(), serial(&agent.cert("pages")));
}

fn their_certificate_is_swapped_without_dropping_a_connection(site: &Site) {
    let (old, mut kept) = (site.fleet[0].cert("pages"), visit(site, 0));
    assert_eq!(kept.serial(), serial(&old));

    site.fleet[0].renew("pages");

    let new = watch("a new connection gets a new certificate", LATER, || {
        assert_eq!(kept.get("/sign-in").unwrap().status(), 200);
        Some(visit(site, 0).serial()).filter(|new| new != serial(&old)).ok_or("the old one")
    });
    assert_eq!(new, serial(&site.fleet[0].renewed(&old)));
    assert_eq!(kept.get("/sign-in").unwrap().status(), 200);
}

fn an_order_begun_on_a_page_is_finished_on_another_node(site: &mut Site) {
    let trap = site.front.once(Call::Finalize, &host("shop"), Mishap::HoldRequest);
    let fields =
        ["names=shop.example.test", "shape=shared", "account=ca", "plugin=usual", "takeover=1"];
    let rows = fields.map(|field| format!("&field={}", field.replace('=', "&value="))).concat();
    let wish = form("/edit-cert", &format!("new=1&name=shop&type=acme&button=seen{rows}"));

    let reply = ask_signed_in(site, 0, wish);
    assert_eq!(reply.header("location"), Some("/certs/shop"), "{reply:?}");
    let holder = site.node_at(trap.sprung());
    site.fleet.converged();
    site.fleet.kill(&[0, holder]);

    let other = if holder == 1 { 2 } else { 1 };
    let cert = site.fleet[other].cert_when("shop", "is issued", |cert| !serial(cert).is_empty());
    let page = ask_signed_in(site, other, Message::request("GET", "/certs/shop", ""));
    assert!(page.body.contains(serial(&cert)), "{page:?}");
    assert_eq!(site.front.accepted(Call::NewOrder, &host("shop")), 1);
}

fn ask_signed_in(site: &Site, node: usize, request: Message) -> Message {
    let link = site.fleet[node].cli(&["ui", "--json"]).exits(0).json();
    let (_, secret) = link["url"].as_str().unwrap().split_once('#').unwrap();
    let mut visit = visit(site, node);
    let signed_in = visit.ask(&form("/sign-in", &format!("link={secret}"))).unwrap();
    let (cookie, _) = signed_in.header("set-cookie").unwrap().split_once(';').unwrap();
    visit.ask(&request.with("cookie", cookie)).unwrap()
}

fn form(path: &str, body: &str) -> Message {
    Message::request("POST", path, body).with("content-type", "application/x-www-form-urlencoded")
}

fn visit(site: &Site, node: usize) -> Visit {
    let port = page_port(&site.fleet[node]);
    Visit::to(site.lab.host(node), port, &host("pages"), &site.pebble.root()).unwrap()
}
