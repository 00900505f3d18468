//! Ordering certificates in the web UI, and serving the web UI with them.

use peerage_tests::acme::{
    AcmeFault, AcmeResource, AcmeSite, Message, VerifiedClient, cert_serial, poll_slowly,
};
use peerage_tests::wait::LATER;
use serde_json::json;

use super::{cert_dns_name, web_port};

#[test]
fn web_ui_serves_and_orders_certificates() {
    let Some(mut site) = AcmeSite::with_nodes(3) else { return };
    site.add_cert("pages", json!({"web": true}));
    site.fleet[0].wait_for_valid_cert("pages");
    certificate_swap_keeps_connections(&site);
    sni_selects_matching_certificate(&site);
    order_from_ui_is_finished_by_another_node(&mut site);
}

/// The web UI must choose its certificate by the requested server name (SNI). Serving the public
/// CA's certificate for the node's internal names would make browsers warn.
fn sni_selects_matching_certificate(site: &AcmeSite) {
    let agent = &site.fleet[0];
    let ca = agent.run_cli(&["ca", "init", "--json"]).assert_exit(0).json();
    let names = ["*.lab.internal", "127.0.0.1"];
    agent.set_fields("certs/own", json!({"type": "internal", "names": names, "web": true}));

    for name in ["a.lab.internal", "127.0.0.1"] {
        poll_slowly("the own CA's certificate is shown", LATER, || {
            VerifiedClient::connect(
                site.lab.host(0),
                web_port(agent),
                name,
                ca["pem"].as_str().unwrap(),
            )
        });
    }
    assert_eq!(connect_tls(site, 0).server_cert_serial(), cert_serial(&agent.cert_status("pages")));
}

fn certificate_swap_keeps_connections(site: &AcmeSite) {
    let (old, mut kept) = (site.fleet[0].cert_status("pages"), connect_tls(site, 0));
    assert_eq!(kept.server_cert_serial(), cert_serial(&old));

    site.fleet[0].renew_cert("pages");

    let new = poll_slowly("a new connection gets a new certificate", LATER, || {
        assert_eq!(kept.get("/sign-in").unwrap().status(), 200);
        Some(connect_tls(site, 0).server_cert_serial())
            .filter(|new| new != cert_serial(&old))
            .ok_or("the old one")
    });
    assert_eq!(new, cert_serial(&site.fleet[0].wait_for_renewed_cert(&old)));
    assert_eq!(kept.get("/sign-in").unwrap().status(), 200);
}

fn order_from_ui_is_finished_by_another_node(site: &mut AcmeSite) {
    let trap = site.front.fail_once(
        AcmeResource::Finalize,
        &cert_dns_name("shop"),
        AcmeFault::HoldRequest,
    );
    let fields = "names=shop.example.test&shape=shared&account=ca&plugin=usual&takeover=1";
    let request =
        form_request("/edit-cert", &format!("_new=1&_id=shop&_type=acme&_do=save&{fields}"));

    let reply = send_signed_in_request(site, 0, request);
    assert_eq!(reply.header("location"), Some("/certs/shop"), "{reply:?}");
    let holder = site.node_with_address(trap.wait_triggered());
    site.fleet.wait_converged();
    site.fleet.kill_agents(&[0, holder]);

    let other = if holder == 1 { 2 } else { 1 };
    let cert =
        site.fleet[other].wait_for_cert("shop", "is issued", |cert| !cert_serial(cert).is_empty());
    let page = send_signed_in_request(site, other, Message::new_request("GET", "/certs/shop", ""));
    assert!(page.body.contains(cert_serial(&cert)), "{page:?}");
    assert_eq!(site.front.accepted_count(AcmeResource::NewOrder, &cert_dns_name("shop")), 1);
}

fn send_signed_in_request(site: &AcmeSite, node: usize, request: Message) -> Message {
    let link = site.fleet[node].run_cli(&["ui", "--json"]).assert_exit(0).json();
    let (_, secret) = link["url"].as_str().unwrap().split_once('#').unwrap();
    let mut visit = connect_tls(site, node);
    let signed_in = visit.send(&form_request("/sign-in", &format!("link={secret}"))).unwrap();
    let (cookie, _) = signed_in.header("set-cookie").unwrap().split_once(';').unwrap();
    visit.send(&request.with_header("cookie", cookie)).unwrap()
}

fn form_request(path: &str, body: &str) -> Message {
    Message::new_request("POST", path, body)
        .with_header("content-type", "application/x-www-form-urlencoded")
}

fn connect_tls(site: &AcmeSite, node: usize) -> VerifiedClient {
    let port = web_port(&site.fleet[node]);
    VerifiedClient::connect(
        site.lab.host(node),
        port,
        &cert_dns_name("pages"),
        &site.pebble.root_certificate(),
    )
    .unwrap()
}
