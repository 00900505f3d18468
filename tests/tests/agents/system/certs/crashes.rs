//! Killing a node at any step of an order neither loses the key nor causes a duplicate certificate.

use std::fs;

use peerage_proto::api::certs::{Cert, Step};
use peerage_tests::acme::{Call, Manners, Mishap, Setup, Site, serial};
use peerage_tests::patience::{LATER, until};
use serde_json::json;

use super::host;

/// The ACME requests made between the steps `permitted` and `issued`.
const CALLS: [Call; 5] =
    [Call::NewOrder, Call::Authorization, Call::Challenge, Call::Finalize, Call::Certificate];

/// The nodes that are killed. The first node stays up to respond to the CA and the test.
const NAMED: [&str; 2] = ["pve-2", "pve-3"];

#[test]
fn a_killed_holder_costs_no_order_where_the_ca_reuses_them() {
    let Some(mut site) = Site::of(3) else { return };
    holders_die_before_and_after_each_request(&mut site, 1);
    the_holder_dies_while_it_waits_for_its_permit(&mut site);
}

#[test]
fn a_killed_holder_costs_at_most_one_order_at_a_plain_ca() {
    let manners = Manners { has_ari: false, reuses_orders: false, ..Manners::default() };
    let Some(mut site) = Site::with(3, Setup { manners, ..Setup::default() }) else { return };
    holders_die_before_and_after_each_request(&mut site, 2);
    let cert = a_node_dies_while_it_deploys(&mut site);
    nodes_die_after_the_next_key_is_committed(&mut site, cert);
    let orders = site.front.all(Call::NewOrder);
    assert!(orders.iter().all(|order| order.payload.get("replaces").is_none()), "{orders:?}");
}

fn holders_die_before_and_after_each_request(site: &mut Site, orders_max: usize) {
    let cases =
        CALLS.iter().flat_map(|call| [(*call, Mishap::HoldRequest), (*call, Mishap::HoldReply)]);
    let cases = Vec::from_iter(cases.map(|(call, mishap)| {
        let name = format!("{call:?}-{mishap:?}").to_lowercase();
        let trap = site.front.once(call, &host(&name), mishap);
        site.add(&name, json!({"nodes": NAMED, "folder": site.folder(&name)}));
        (name, trap)
    }));
    let holders =
        Vec::from_iter(cases.iter().map(|(name, trap)| (name, site.node_at(trap.sprung()))));

    for node in [1, 2] {
        site.fleet[node].kill();
        for (name, _) in holders.iter().filter(|(_, holder)| *holder == node) {
            site.fleet[0].cert_when(name, "is issued", |cert| !serial(cert).is_empty());
        }
        site.fleet[node].restart();
        site.fleet.all_see_all();
    }

    for (name, _) in &cases {
        is_issued_once(site, name, &host(name), orders_max);
    }
}

fn the_holder_dies_while_it_waits_for_its_permit(site: &mut Site) {
    // An open order for one of its names keeps the second certificate queued.
    let trap = site.front.once(Call::NewOrder, &host("ahead"), Mishap::HoldRequest);
    site.add("ahead", json!({"nodes": ["pve-1"]}));
    trap.sprung();
    let names = [host("ahead"), host("queued")];
    site.add("queued", json!({"names": names, "nodes": NAMED, "folder": site.folder("queued")}));
    let is_queued = |cert: &Cert| cert.instances[0].step == Some(Step::Queued);
    let holder = site.fleet[0].cert_when("queued", "waits", is_queued).instances.remove(0).holder;
    let holder = site.fleet.iter().position(|it| Some(it.name()) == holder.as_deref()).unwrap();

    site.fleet[holder].kill();
    trap.release();

    site.fleet[0].cert_when("queued", "is issued", |cert| !serial(cert).is_empty());
    site.fleet[holder].restart();
    is_issued_once(site, "queued", &names.join(","), 1);
}

fn a_node_dies_while_it_deploys(site: &mut Site) -> Cert {
    let (hold, runs) = (site.folder("hold"), site.folder("runs"));
    let script =
        format!("echo >>{}; while [ -e {} ]; do sleep 0.1; done", runs.display(), hold.display());
    site.allow(&format!("[command.slow]\nrun = ['sh', '-c', '{script}']\n"));
    fs::write(site.file(1, "hold"), "").unwrap();
    site.add("deploy", json!({"nodes": NAMED, "folder": site.folder("deploy"), "reload": "slow"}));
    until("the reload runs", LATER, || site.file(1, "runs").exists(), |runs| *runs);

    site.fleet[1].kill();
    fs::remove_file(site.file(1, "hold")).unwrap();
    site.fleet[1].restart();

    let cert = is_issued_once(site, "deploy", &host("deploy"), 1);
    let runs = fs::read_to_string(site.file(1, "runs")).unwrap().lines().count();
    assert_eq!(runs, 2, "a reload of unknown outcome is repeated");
    cert
}

fn nodes_die_after_the_next_key_is_committed(site: &mut Site, mut cert: Cert) {
    for node in [1, 2] {
        site.fleet.converged();
        site.fleet[node].kill();

        site.fleet[0].renew("deploy");

        site.fleet[0].cert_when("deploy", "is issued", |new| serial(new) != serial(&cert));
        site.fleet[node].restart();
        cert = site.fleet[0].renewed(&cert);
        assert_eq!(site.deployed(1, "deploy"), site.deployed(2, "deploy"));
    }
    assert_eq!(site.front.accepted(Call::NewOrder, &host("deploy")), 3);
}

fn is_issued_once(site: &Site, name: &str, names: &str, orders_max: usize) -> Cert {
    let cert = site.fleet[0].valid(name);
    let deployed = site.deployed(1, name);
    assert_eq!(deployed, site.deployed(2, name), "{name}");
    assert_eq!(deployed.serial, serial(&cert), "{name}");
    assert_eq!(site.front.accepted(Call::Finalize, names), 1, "certificates of {name}");
    for request in site.front.requests(Call::Finalize, names) {
        assert_eq!(request.key(), deployed.key, "{name} had a second key");
    }
    let orders = site.front.accepted(Call::NewOrder, names);
    assert!(orders <= orders_max, "{name} took {orders} orders");
    cert
}
