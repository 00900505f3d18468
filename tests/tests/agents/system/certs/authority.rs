//! The cluster's internal CA, checked by a client with a real certificate verifier.

use std::io;

use peerage_proto::api::certs::{Ca, CertState};
use peerage_tests::acme::{Visit, watch};
use peerage_tests::patience::{LATER, until};
use peerage_tests::{Agent, Fleet, Lab, Layout};
use serde_json::json;

use super::page_port;

#[test]
fn a_removal_calls_for_a_rotation_during_which_both_roots_are_good() {
    let Some((lab, mut fleet, old)) = with_ca(3) else { return };
    (0..3).for_each(|node| drop(visit(&lab, &fleet, node, &old).unwrap()));
    assert!(!is_rotation_to_do(&fleet[1]));

    let removed = fleet[0].cli(&["remove", "pve-3", "--yes"]).exits(0);
    drop(fleet.take(2));
    assert!(format!("{removed:?}").contains("settings secrets"), "{removed:?}");
    until("it is to do", LATER, || is_rotation_to_do(&fleet[1]), |it| *it);
    assert_eq!(ca(&fleet[1]).known_to, ["pve-3"]);

    fleet[1].stop();
    fleet[0].cli(&["ca", "rotate"]).exits(0);
    let new = ca(&fleet[0]).pem.replace(old.trim(), "");
    until("one node is behind", LATER, || ca(&fleet[0]).behind, |behind| *behind == ["pve-2"]);
    assert_ne!(fleet[0].cli(&["ca", "rotate", "--finish"]).says(&["pve-2"]).code, 0);
    fleet[1].restart();
    until("no node is behind", LATER, || ca(&fleet[0]).behind, Vec::is_empty);
    for (node, root) in [(0, &old), (0, &new), (1, &old), (1, &new)] {
        visit(&lab, &fleet, node, root).unwrap();
    }

    fleet[0].cli(&["ca", "rotate", "--finish"]).exits(0);
    for node in 0..2 {
        watch("the old root is of no use", LATER, || {
            visit(&lab, &fleet, node, &new).unwrap();
            visit(&lab, &fleet, node, &old).err().ok_or(node)
        });
    }
    let after = ca(&fleet[1]);
    assert_eq!((after.pem.trim(), after.known_to.len()), (new.trim(), 0));
    assert!(!is_rotation_to_do(&fleet[1]));
}

#[test]
fn a_node_renews_alone_and_cannot_sign_for_foreign_names() {
    let Some((lab, mut fleet, root)) = with_ca(3) else { return };
    let long = fleet[0].valid("pages");
    fleet[0].set_cert("pages", json!({"lifetime": 10}));
    fleet[0].renewed(&long);
    fleet.kill(&[0, 1]);

    let serial = || visit(&lab, &fleet, 2, &root).unwrap().serial();
    let first = serial();
    watch("it renews", LATER, || (serial() != first).then_some(()).ok_or(&first));

    let (agent, bank) = (&fleet[2], "bank.example.com");
    let wish = json!({"names": [bank], "nodes": ["pve-3"], "lifetime": 3600});
    agent.set("certs/pages", wish);
    agent.troubled("pages", CertState::Failing, "may not sign");
    // An attacker who controls a node has the root key and can bypass this check. Clients still
    // enforce the name constraints.
    agent.set("ca", json!({"permitted": [bank]}));
    agent.valid("pages");
    let refusal = Visit::to(lab.host(2), page_port(agent), bank, &root).unwrap_err();
    assert!(refusal.to_string().contains("NameConstraintViolation"), "{refusal}");
}

/// Starts a cluster whose web UI has certificates from the internal CA. Also returns the root
/// certificate.
fn with_ca(nodes: usize) -> Option<(Lab, Fleet, String)> {
    let lab = Lab::built(Layout::of(nodes))?;
    let fleet = Fleet::found_in(&lab);
    fleet[0].cli(&["ca", "init"]).exits(0);
    assert_eq!(fleet[1].valid("pages").deployed, nodes);
    let root = fleet[1].cli(&["ca", "export"]).exits(0).stdout;
    Some((lab, fleet, root))
}

fn visit(lab: &Lab, fleet: &Fleet, node: usize, root: &str) -> io::Result<Visit> {
    Visit::to(lab.host(node), page_port(&fleet[node]), &lab.addresses(node)[0].to_string(), root)
}

fn is_rotation_to_do(agent: &Agent) -> bool {
    agent.cli(&["settings", "secrets"]).exits(0).stderr.contains("ca rotate")
}

fn ca(agent: &Agent) -> Ca {
    serde_json::from_value(agent.client().get("ca").unwrap()).unwrap()
}
