//! Nodes that advertise DNS names, and nodes that advertise a wrong address.

use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use peerage_tests::netlab::Families;
use peerage_tests::wait::{LATER, eventually};
use peerage_tests::{Agent, Lab, Layout};
use serde_json::{Value, json};

use crate::monitor::doctor::assert_diagnosed;

/// nftables rules that block new outgoing mesh connections but allow incoming ones, as behind a
/// router or an egress filter.
const BLOCK_OUTGOING: &str = "table inet quiet {\nchain out {\ntype filter hook output priority 0; \
                            policy accept;\nudp dport 4747 ct state new drop\n}\n}\n";

/// nftables rules that block all new incoming UDP flows.
const BLOCK_INCOMING: &str = "table inet closed {\nchain in {\ntype filter hook input priority 0; \
                             policy accept;\nmeta l4proto udp ct state new drop\n}\n}\n";

/// An unreachable address.
const NOWHERE: &str = "10.99.99.99";

#[test]
fn dns_link_works_and_follows_address_change() {
    let Some(mut lab) = Lab::build_or_skip(Layout::with_hosts(3).families(Families::V4)) else {
        return;
    };
    let names = LabHostsFile::new();
    names.set_entries(&[
        ("pve-1.lab.test", ipv4_address(&lab, 0)),
        ("pve-2.lab.test", ipv4_address(&lab, 1)),
    ]);
    let mut one = names.new_agent(&lab, 0).args(&["--advertise", "pve-1.lab.test"]);
    let mut two = names.new_agent(&lab, 1).args(&["--advertise", "PVE-2.lab.test."]);
    let mut three = names.new_agent(&lab, 2);
    for agent in [&mut one, &mut two, &mut three] {
        agent.restart();
    }
    one.create_cluster("north");
    let token = one.create_join_token(json!({"uses": "any"}));
    let inspected = one.client().post("inspect", &json!({ "token": token })).unwrap();
    assert_eq!(inspected["seeds"][0]["addresses"], json!(["pve-1.lab.test:4747"]));
    two.join(&token).expect("it finds the seed by its name, and is found by its own");
    assert!(!two.log_tail().contains("does not resolve"), "{}", two.log_tail());

    // From now on the second node accepts connections but cannot dial.
    lab.host(1).run_nft(BLOCK_OUTGOING).unwrap();
    three.join(&token).expect("a third node joins by the name of the first");

    for agent in [&one, &three] {
        wait_for_connection(agent, "pve-2", ipv4_address(&lab, 1));
        let member = member_row(agent, "pve-2");
        assert_eq!(member["addresses"], json!(["pve-2.lab.test:4747"]), "{member}");
        assert_eq!(member["seen_at"], Value::Null, "its name leads to where it was seen");
    }

    lab.renumber(1, 200);
    names.set_entries(&[
        ("pve-1.lab.test", ipv4_address(&lab, 0)),
        ("pve-2.lab.test", ipv4_address(&lab, 1)),
    ]);

    for agent in [&one, &three] {
        wait_for_connection(agent, "pve-2", ipv4_address(&lab, 1));
    }
    two.set_fields("after/move", json!({"x": 1}));
    eventually("the others read what it writes", LATER, || {
        match one.document_fields("after/move") {
            Value::Null => Err("nothing there"),
            _ => Ok(()),
        }
    });
}

#[test]
fn joiner_is_reached_at_observed_address() {
    let Some(lab) = Lab::build_or_skip(Layout::with_hosts(3).families(Families::V4)) else {
        return;
    };
    let mut one = lab.new_agent(0);
    let mut two = lab.new_agent(1).args(&["--advertise", NOWHERE]);
    let mut three = lab.new_agent(2);
    for agent in [&mut one, &mut two, &mut three] {
        agent.restart();
    }
    one.create_cluster("north");
    let token = one.create_join_token(json!({"uses": "any"}));

    two.join(&token).expect("it answers where its packets come from");

    lab.host(1).run_nft(BLOCK_OUTGOING).unwrap();
    three.join(&token).expect("a third node joins");
    wait_for_connection(&three, "pve-2", ipv4_address(&lab, 1));
    let seen = format!("{}:4747", ipv4_address(&lab, 1));
    for agent in [&one, &two, &three] {
        let member = member_row(agent, "pve-2");
        assert_eq!(member["addresses"], json!([format!("{NOWHERE}:4747")]), "{member}");
        assert_eq!(member["seen_at"], json!([seen]), "{member}");
    }
    let shown = three.run_cli(&["links", "pve-2"]).assert_exit(0);
    assert!(shown.stdout.contains(&seen), "{}", shown.stdout);
    // A join token issued by another member lists the address that `pve-2` was observed at, after
    // the addresses that it advertises.
    let token = three.create_join_token(json!({}));
    let inspected = three.client().post("inspect", &json!({ "token": token })).unwrap();
    let id = member_row(&three, "pve-2")["id"].clone();
    let seeds = inspected["seeds"].as_array().unwrap();
    let seed = seeds.iter().find(|seed| seed["id"] == id).expect("it is alive, so it is a seed");
    let addresses = seed["addresses"].as_array().unwrap();
    assert!(addresses.contains(&json!(seen)), "{seed}");
    // Changing the advertised addresses must not discard the address at which the node was
    // observed.
    two.run_cli(&["links", "set", "10.99.99.98"]).assert_exit(0);
    eventually("the others hear of its links", LATER, || {
        let member = member_row(&three, "pve-2");
        match member["addresses"] == json!(["10.99.99.98:4747"])
            && member["seen_at"] == json!([seen])
        {
            true => Ok(()),
            false => Err(member),
        }
    });
}

#[test]
fn unresolvable_name_is_reported_on_both_sides() {
    let Some(lab) = Lab::build_or_skip(Layout::with_hosts(2).families(Families::V4)) else {
        return;
    };
    let (known, unknown) = (LabHostsFile::new(), LabHostsFile::new());
    known.set_entries(&[("pve-1.lab.test", ipv4_address(&lab, 0))]);
    let mut one = known.new_agent(&lab, 0).args(&["--advertise", "pve-1.lab.test"]);
    let mut two = unknown.new_agent(&lab, 1).args(&["--advertise", "pve-2.lab.test"]);
    one.restart();
    two.restart();
    one.create_cluster("north");
    let token = one.create_join_token(json!({"uses": "any"}));
    eventually("the log warns of a name that leads nowhere here", LATER, || {
        match two.log_tail().contains("pve-2.lab.test does not resolve") {
            true => Ok(()),
            false => Err(two.log_tail()),
        }
    });

    let config = two.temp_file_path("doctor.toml");
    std::fs::write(&config, "advertise = [\"pve-2.lab.test\"]\n").unwrap();
    assert_diagnosed(
        &two,
        &["--config", config.to_str().unwrap()],
        "FAILED",
        "pve-2.lab.test does not resolve",
    );

    let refused = two.run_cli(&["join", &token, "--yes"]).assert_exit(1);

    refused.assert_stderr_contains(&[
        "pve-1.lab.test:4747",
        "pve-1.lab.test does not resolve",
        "/etc/hosts",
    ]);

    // Now the joiner resolves the seed's name. The seed cannot resolve the joiner's, and the
    // joiner's firewall blocks incoming connections.
    unknown.set_entries(&[("pve-1.lab.test", ipv4_address(&lab, 0))]);
    lab.host(1).run_nft(BLOCK_INCOMING).unwrap();
    let source = format!("{}:4747", ipv4_address(&lab, 1));
    eventually("the seed says why it does not let it in", LATER, || {
        let refused = two.run_cli(&["join", &token, "--yes"]);
        let output = format!("{}{}", refused.stdout, refused.stderr);
        let all = [
            "pve-2.lab.test does not resolve",
            "pve-1 can resolve this host's name",
            source.as_str(),
        ];
        if all.iter().all(|words| output.contains(words)) { Ok(()) } else { Err(output) }
    });
}

/// A replacement for `/etc/hosts` on lab hosts.
struct LabHostsFile {
    _folder: tempfile::TempDir,
    file: PathBuf,
}

impl LabHostsFile {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        let file = folder.path().join("hosts");
        let names = Self { _folder: folder, file };
        names.set_entries(&[]);
        names
    }

    /// Replaces all entries with these names and addresses.
    fn set_entries(&self, names: &[(&str, IpAddr)]) {
        let lines = names.iter().map(|(name, ip)| format!("{ip} {name}\n"));
        // Write in place, because the file is bind-mounted.
        fs::write(&self.file, lines.collect::<String>())
            .expect("a file of the test can be written");
    }

    fn new_agent(&self, lab: &Lab, host: usize) -> Agent {
        lab.new_agent(host).with_hosts(&self.file)
    }
}

fn ipv4_address(lab: &Lab, host: usize) -> IpAddr {
    lab.addresses(host)[0]
}

/// Waits until the agent is connected to the member at `ip` and sees it as alive.
///
/// It does not check which side dialled. Once the agent has dialled a member that is under
/// [`BLOCK_OUTGOING`], the firewall also passes that member's own dial, and either connection can
/// be the one that is kept.
#[track_caller]
fn wait_for_connection(agent: &Agent, name: &str, ip: IpAddr) {
    let at = json!(format!("{ip}:4747"));
    eventually(&format!("{} reaches {name} at {at}", agent.name()), LATER, || {
        let member = member_row(agent, name);
        let links = agent.client().get(&format!("links/{name}")).unwrap_or_default();
        if links["address"] == at && member["state"] == "alive" {
            Ok(())
        } else {
            Err(json!([member, links]))
        }
    });
}

/// Returns the agent's member list entry for `name`.
fn member_row(agent: &Agent, name: &str) -> Value {
    let members = agent.members();
    members.into_iter().find(|member| member["name"] == name).unwrap_or_default()
}
