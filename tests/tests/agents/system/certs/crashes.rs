//! Killing a node at any step of an order neither loses the key nor causes a duplicate certificate.

use std::fs;

use peerage_api::certs::{Cert, Step};
use peerage_tests::acme::{
    AcmeFault, AcmeResource, AcmeSite, CaFeatures, SiteOptions, cert_serial,
};
use peerage_tests::wait::{LATER, until};
use serde_json::json;

use super::cert_dns_name;

/// The ACME requests that a node makes for one order, from creating it to downloading the
/// certificate.
const CALLS: [AcmeResource; 5] = [
    AcmeResource::NewOrder,
    AcmeResource::Authorization,
    AcmeResource::Challenge,
    AcmeResource::Finalize,
    AcmeResource::Certificate,
];

/// The nodes that the test certificates are assigned to, and that the test kills. The first node
/// stays up to respond to the CA and the test.
const NAMED: [&str; 2] = ["pve-2", "pve-3"];

fn kill_ordering_nodes_around_each_acme_request(site: &mut AcmeSite, orders_max: usize) {
    let cases = CALLS
        .iter()
        .flat_map(|call| [(*call, AcmeFault::HoldRequest), (*call, AcmeFault::HoldReply)]);
    let cases = Vec::from_iter(cases.map(|(call, fault)| {
        let name = format!("{call:?}-{fault:?}").to_lowercase();
        let trap = site.front.fail_once(call, &cert_dns_name(&name), fault);
        site.add_cert(&name, json!({"nodes": NAMED, "folder": site.mounted_path(&name)}));
        (name, trap)
    }));
    let holders = Vec::from_iter(
        cases.iter().map(|(name, trap)| (name, site.node_with_address(trap.wait_triggered()))),
    );

    for node in [1, 2] {
        site.fleet[node].kill();
        for (name, _) in holders.iter().filter(|(_, holder)| *holder == node) {
            site.fleet[0].wait_for_cert(name, "is issued", |cert| !cert_serial(cert).is_empty());
        }
        site.fleet[node].restart();
        site.fleet.wait_all_alive();
    }

    for (name, _) in &cases {
        assert_issued_once(site, name, &cert_dns_name(name), orders_max);
    }
}

fn kill_node_with_queued_order(site: &mut AcmeSite) {
    // Hold open an order for one of the second certificate's names. That keeps the second
    // certificate queued.
    let trap = site.front.fail_once(
        AcmeResource::NewOrder,
        &cert_dns_name("ahead"),
        AcmeFault::HoldRequest,
    );
    site.add_cert("ahead", json!({"nodes": ["pve-1"]}));
    trap.wait_triggered();
    let names = [cert_dns_name("ahead"), cert_dns_name("queued")];
    site.add_cert(
        "queued",
        json!({"names": names, "nodes": NAMED, "folder": site.mounted_path("queued")}),
    );
    let is_queued = |cert: &Cert| cert.instances[0].step == Some(Step::Queued);
    let holder =
        site.fleet[0].wait_for_cert("queued", "waits", is_queued).instances.remove(0).holder;
    let holder = site.fleet.iter().position(|it| Some(it.name()) == holder.as_deref()).unwrap();

    site.fleet[holder].kill();
    trap.release();

    site.fleet[0].wait_for_cert("queued", "is issued", |cert| !cert_serial(cert).is_empty());
    site.fleet[holder].restart();
    assert_issued_once(site, "queued", &names.join(","), 1);
}

fn kill_node_during_deploy(site: &mut AcmeSite) -> Cert {
    let (hold, runs) = (site.mounted_path("hold"), site.mounted_path("runs"));
    let script =
        format!("echo >>{}; while [ -e {} ]; do sleep 0.1; done", runs.display(), hold.display());
    site.set_helper_allowlist(&format!("[command.slow]\nrun = ['sh', '-c', '{script}']\n"));
    fs::write(site.node_file_path(1, "hold"), "").unwrap();
    site.add_cert(
        "deploy",
        json!({"nodes": NAMED, "folder": site.mounted_path("deploy"), "reload": "slow"}),
    );
    until("the reload runs", LATER, || site.node_file_path(1, "runs").exists(), |runs| *runs);

    site.fleet[1].kill();
    fs::remove_file(site.node_file_path(1, "hold")).unwrap();
    site.fleet[1].restart();

    let cert = assert_issued_once(site, "deploy", &cert_dns_name("deploy"), 1);
    let runs = fs::read_to_string(site.node_file_path(1, "runs")).unwrap().lines().count();
    assert_eq!(runs, 2, "a reload of unknown outcome is repeated");
    cert
}

fn kill_nodes_after_next_key_is_committed(site: &mut AcmeSite, mut cert: Cert) {
    for node in [1, 2] {
        site.fleet.wait_converged();
        site.fleet[node].kill();

        site.fleet[0].renew_cert("deploy");

        site.fleet[0]
            .wait_for_cert("deploy", "is issued", |new| cert_serial(new) != cert_serial(&cert));
        site.fleet[node].restart();
        cert = site.fleet[0].wait_for_renewed_cert(&cert);
        assert_eq!(site.deployed_cert(1, "deploy"), site.deployed_cert(2, "deploy"));
    }
    assert_eq!(site.front.accepted_count(AcmeResource::NewOrder, &cert_dns_name("deploy")), 3);
}

fn assert_issued_once(site: &AcmeSite, name: &str, names: &str, orders_max: usize) -> Cert {
    let cert = site.fleet[0].wait_for_valid_cert(name);
    let deployed = site.deployed_cert(1, name);
    assert_eq!(deployed, site.deployed_cert(2, name), "{name}");
    assert_eq!(deployed.serial, cert_serial(&cert), "{name}");
    assert_eq!(
        site.front.accepted_count(AcmeResource::Finalize, names),
        1,
        "certificates of {name}"
    );
    for request in site.front.requests_for_names(AcmeResource::Finalize, names) {
        assert_eq!(request.csr_public_key(), deployed.key, "{name} had a second key");
    }
    let orders = site.front.accepted_count(AcmeResource::NewOrder, names);
    assert!(orders <= orders_max, "{name} took {orders} orders");
    cert
}

mod long {
    use super::*;

    #[test]
    fn crash_needs_no_new_order_if_ca_reuses_orders() {
        let Some(mut site) = AcmeSite::with_nodes(3) else { return };
        kill_ordering_nodes_around_each_acme_request(&mut site, 1);
        kill_node_with_queued_order(&mut site);
    }

    #[test]
    fn crash_needs_at_most_one_new_order_if_ca_does_not_reuse_orders() {
        let ca_features =
            CaFeatures { has_ari: false, reuses_orders: false, ..CaFeatures::default() };
        let Some(mut site) = AcmeSite::with_options(
            3,
            SiteOptions { proxy_options: ca_features, ..SiteOptions::default() },
        ) else {
            return;
        };
        kill_ordering_nodes_around_each_acme_request(&mut site, 2);
        let cert = kill_node_during_deploy(&mut site);
        kill_nodes_after_next_key_is_committed(&mut site, cert);
        let orders = site.front.requests_to_resource(AcmeResource::NewOrder);
        assert!(orders.iter().all(|order| order.payload.get("replaces").is_none()), "{orders:?}");
    }
}
