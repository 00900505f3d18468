//! The cluster's internal CA, checked by a client with a real certificate verifier.

use std::io;

use peerage_api::certs::{Ca, CertState};
use peerage_tests::acme::{VerifiedClient, poll_slowly};
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet, Lab, Layout};
use serde_json::json;

use super::web_port;

#[test]
fn member_removal_prompts_ca_rotation_with_overlapping_roots() {
    let Some((lab, mut fleet, old)) = start_with_ca(3) else { return };
    (0..3).for_each(|node| drop(connect_tls(&lab, &fleet, node, &old).unwrap()));
    assert!(!is_rotation_due(&fleet[1]));

    let removed = fleet[0].run_cli(&["node", "remove", "pve-3", "--yes"]).assert_exit(0);
    drop(fleet.take_agent(2));
    assert!(format!("{removed:?}").contains("settings secrets"), "{removed:?}");
    until("it is to do", LATER, || is_rotation_due(&fleet[1]), |it| *it);
    assert_eq!(ca_status(&fleet[1]).known_to, ["pve-3"]);

    fleet[1].stop();
    fleet[0].run_cli(&["ca", "rotate"]).assert_exit(0);
    let new = ca_status(&fleet[0]).pem.replace(old.trim(), "");
    until(
        "one node is behind",
        LATER,
        || ca_status(&fleet[0]).behind,
        |behind| *behind == ["pve-2"],
    );
    assert_ne!(
        fleet[0].run_cli(&["ca", "rotate", "--finish"]).assert_stderr_contains(&["pve-2"]).code,
        0
    );
    fleet[1].restart();
    until("no node is behind", LATER, || ca_status(&fleet[0]).behind, Vec::is_empty);
    for (node, root) in [(0, &old), (0, &new), (1, &old), (1, &new)] {
        connect_tls(&lab, &fleet, node, root).unwrap();
    }

    fleet[0].run_cli(&["ca", "rotate", "--finish"]).assert_exit(0);
    for node in 0..2 {
        poll_slowly("the old root is of no use", LATER, || {
            connect_tls(&lab, &fleet, node, &new).unwrap();
            connect_tls(&lab, &fleet, node, &old).err().ok_or(node)
        });
    }
    let after = ca_status(&fleet[1]);
    assert_eq!((after.pem.trim(), after.known_to.len()), (new.trim(), 0));
    assert!(!is_rotation_due(&fleet[1]));
}

#[test]
fn a_node_renews_alone_and_cannot_sign_for_foreign_names() {
    let Some((lab, mut fleet, root)) = start_with_ca(3) else { return };
    let long = fleet[0].wait_for_valid_cert("pages");
    fleet[0].set_cert("pages", json!({"lifetime": 10}));
    fleet[0].wait_for_renewed_cert(&long);
    fleet.kill_agents(&[0, 1]);

    // A connection can fail, because a certificate this short expires while the host stalls.
    let serial = || connect_tls(&lab, &fleet, 2, &root).map(|client| client.server_cert_serial());
    let first = poll_slowly("it serves a certificate", LATER, serial);
    poll_slowly("it renews", LATER, || match serial() {
        Ok(serial) if serial != first => Ok(()),
        other => Err(other),
    });

    let (agent, bank) = (&fleet[2], "bank.example.com");
    let spec = json!({"names": [bank], "nodes": ["pve-3"], "lifetime": 3600});
    agent.set_fields("certs/pages", spec);
    agent.wait_for_cert_error("pages", CertState::Failing, "may not sign");
    // Widen the permitted names, as an attacker with a node's copy of the CA key could. Clients
    // must still reject the certificate, because of the name constraints in the root.
    agent.set_fields("ca", json!({"permitted": [bank]}));
    agent.wait_for_valid_cert("pages");
    let refusal = VerifiedClient::connect(lab.host(2), web_port(agent), bank, &root).unwrap_err();
    assert!(refusal.to_string().contains("NameConstraintViolation"), "{refusal}");
}

/// Starts a cluster whose web UI has certificates from the internal CA. Also returns the root
/// certificate.
fn start_with_ca(nodes: usize) -> Option<(Lab, Fleet, String)> {
    let lab = Lab::build_or_skip(Layout::with_hosts(nodes))?;
    let fleet = Fleet::create_in_lab(&lab);
    fleet[0].run_cli(&["ca", "init"]).assert_exit(0);
    assert_eq!(fleet[1].wait_for_valid_cert("pages").deployed, nodes);
    let root = fleet[1].run_cli(&["ca", "export"]).assert_exit(0).stdout;
    Some((lab, fleet, root))
}

fn connect_tls(lab: &Lab, fleet: &Fleet, node: usize, root: &str) -> io::Result<VerifiedClient> {
    VerifiedClient::connect(
        lab.host(node),
        web_port(&fleet[node]),
        &lab.addresses(node)[0].to_string(),
        root,
    )
}

fn is_rotation_due(agent: &Agent) -> bool {
    agent.run_cli(&["settings", "secrets"]).assert_exit(0).stderr.contains("ca rotate")
}

fn ca_status(agent: &Agent) -> Ca {
    serde_json::from_value(agent.client().get("ca").unwrap()).unwrap()
}
