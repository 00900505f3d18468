//! Node addresses (links): configured, set at run time, or tracking the host's interfaces.

use peerage_tests::Agent;
use peerage_tests::wait::{LATER, SOON, eventually, until};
use serde_json::{Value, json};

/// Exit code of a usage error.
const USAGE: i32 = 2;

#[test]
fn configured_links_are_advertised_by_priority() {
    let mut one = Agent::new("pve-1").with_listen_host("0.0.0.0").with_config(
        "[[link]]\naddress = '127.0.0.3'\npriority = 2\n\
         [[link]]\naddress = '127.0.0.2'\nname = 'fast'\n",
    );
    one.restart();
    one.create_cluster("north");
    let two = start_and_join("pve-2", &one);

    let port = one.port().unwrap();
    let expected = [format!("127.0.0.2:{port}"), format!("127.0.0.3:{port}")];
    wait_for_peer_addresses(&two, "pve-1", &expected);
    let links = one.run_cli(&["links", "--json"]).assert_exit(0).json();
    assert_eq!(
        (&links["source"], &links["layer"]),
        (&json!("config"), &json!(one.temp_file_path("peerage.toml")))
    );
    assert_eq!(links["links"][0]["address"], expected[0]);
    assert_eq!(
        (&links["links"][0]["name"], &links["links"][1]["priority"]),
        (&json!("fast"), &json!(2))
    );
    let seeds = token_seeds(&one, &one.create_join_token(json!({})));
    assert_eq!(seeds[0]["addresses"], json!(expected));
    let of_one = two.run_cli(&["links", "pve-1", "--json"]).assert_exit(0).json();
    assert_eq!(of_one["addresses"], json!(expected));
}

#[test]
fn runtime_links_are_advertised_and_persisted() {
    let mut one =
        Agent::new("pve-1").with_listen_host("0.0.0.0").args(&["--advertise", "127.0.0.1"]);
    one.restart();
    one.create_cluster("north");
    let two = start_and_join("pve-2", &one);
    let port = one.port().unwrap();
    let advertised = [format!("127.0.0.1:{port}")];
    wait_for_peer_addresses(&two, "pve-1", &advertised);

    one.run_cli(&["links", "set", "127.0.0.1@2", "127.0.0.2"])
        .assert_exit(0)
        .assert_stderr_contains(&["--advertise"]);

    let set = [format!("127.0.0.2:{port}"), format!("127.0.0.1:{port}")];
    wait_for_peer_addresses(&two, "pve-1", &set);
    one.kill();
    one.restart();
    assert_eq!(one.client().get("links").unwrap()["source"], "set");
    assert_eq!(one.status()["addresses"], json!(set));
    wait_for_peer_addresses(&two, "pve-1", &set);

    one.run_cli(&["links", "auto"]).assert_exit(0);

    wait_for_peer_addresses(&two, "pve-1", &advertised);
    let links = one.client().get("links").unwrap();
    assert_eq!(
        (&links["source"], &links["layer"]),
        (&json!("config"), &json!("the flag --advertise"))
    );
}

/// Addresses that are set on trial must revert without any network access: on a local timer, or
/// immediately after a restart.
#[test]
fn trial_links_revert_unless_confirmed() {
    let mut one = Agent::start("pve-1");
    let links = |one: &Agent| one.client().get("links").unwrap();
    let address = |one: &Agent| links(one)["links"][0]["address"].clone();
    let before = address(&one);
    one.run_cli(&["links", "confirm"]).assert_exit(3).assert_stderr_contains(&["no link trial"]);
    one.run_cli(&["links", "set", "127.0.0.3", "--for", "1s"])
        .assert_exit(0)
        .assert_stderr_contains(&["on trial until"]);
    until("it goes back", SOON, || links(&one), |links| links["tried_until"].is_null());
    assert_eq!(address(&one), before);

    one.run_cli(&["links", "set", "127.0.0.3", "--for", "1h"]).assert_exit(0);
    assert_ne!(address(&one), before);
    one.kill();
    one.restart();
    assert_eq!(address(&one), before);

    one.run_cli(&["links", "set", "127.0.0.3", "--for", "1h"]).assert_exit(0);
    let tried = address(&one);
    one.run_cli(&["links", "confirm"]).assert_exit(0);
    one.kill();
    one.restart();
    assert_eq!((address(&one), &links(&one)["tried_until"]), (tried, &json!(null)));
}

#[test]
fn invalid_links_are_rejected() {
    let agent = Agent::start("pve-1");
    let before = agent.client().get("links").unwrap();
    for (words, says) in [
        (&["10.0.0.300"][..], "four numbers from 0 to 255"),
        (&["pve_1..lan:4747"], "empty label before a dot"),
        (&["pve-1.lan:x"], "does not end with a valid port"),
        (&["a.lan", "b.lan", "c.lan", "d.lan", "e.lan"], "at most 4 of those"),
        (&["fe80::1"], "link-local"),
        (&["0.0.0.0"], "not a unicast host address"),
        (&["10.0.1.5@0"], "from 1 (highest) to 255"),
        (&["10.0.1.5", "::ffff:10.0.1.5"], "twice"),
    ] {
        let line = [&["links", "set"], words].concat();
        agent.run_cli(&line).assert_exit(USAGE).assert_stderr_contains(&[says]);
    }
    let failure = agent.client().patch("links", &json!({"links": []})).unwrap_err();
    assert_eq!(failure.assert_contains(&["no link"]).code(), "bad_request");
    let misspelt = json!({"links": [{"addres": "10.0.1.5"}]});
    agent.client().patch("links", &misspelt).unwrap_err().assert_contains(&["addres"]);
    assert_eq!(agent.client().get("links").unwrap(), before);
}

#[test]
fn node_reconnects_after_address_change() {
    let one = Agent::start("pve-1");
    one.create_cluster("north");
    let mut two = start_and_join("pve-2", &one);
    let before = two.status()["addresses"].clone();
    two.stop();
    until("pve-1 sees it down", LATER, || one.member_state("pve-2"), |state| state == "down");

    two.set_listen_host("127.0.0.9");
    two.restart();

    until("pve-1 sees it alive", LATER, || one.member_state("pve-2"), |state| state == "alive");
    let now = two.status()["addresses"].clone();
    assert_ne!(now, before);
    let now: Vec<String> = serde_json::from_value(now).unwrap();
    wait_for_peer_addresses(&one, "pve-2", &now);
    one.set_fields("a/b", json!({"x": 1}));
    until(
        "it goes on as before",
        SOON,
        || two.document_fields("a/b"),
        |fields| *fields == json!({"x": 1}),
    );
}

/// If the listen address is not on this host, the error must say so instead of suggesting that
/// another agent is running.
#[test]
fn listen_error_names_missing_address() {
    // Addresses from the documentation ranges. The IPv4 address is also given in IPv4-mapped form.
    for host in ["192.0.2.77", "[::ffff:192.0.2.77]", "[2001:db8::77]"] {
        let ended = Agent::new("pve-1").with_listen_host(host).run_until_exit();
        assert_eq!(ended.code, 1, "{ended:?}");
        let spelt = if host.contains("2001") { "2001:db8::77" } else { "192.0.2.77" };
        ended.assert_stderr_contains(&[
            &format!("this host does not have the address {spelt} (yet)"),
            "--listen",
        ]);
        assert!(!ended.stderr.contains("another agent"), "{}", ended.stderr);
        assert!(!ended.stderr.contains("::ffff"), "{}", ended.stderr);
    }
}

fn start_and_join(name: &str, seed: &Agent) -> Agent {
    let agent = Agent::start(name);
    agent.join(&seed.create_join_token(json!({}))).expect("it joins");
    agent
}

/// Waits until `agent` shows the member alive and at these addresses, in this order.
#[track_caller]
fn wait_for_peer_addresses(agent: &Agent, name: &str, addresses: &[String]) {
    eventually(&format!("{} finds {name} at {addresses:?}", agent.name()), LATER, || {
        let members = agent.members();
        let member = members.iter().find(|member| member["name"] == name).cloned();
        let member = member.unwrap_or_default();
        let right = member["addresses"] == json!(addresses) && member["state"] == "alive";
        if right { Ok(()) } else { Err(member) }
    });
}

fn token_seeds(agent: &Agent, token: &str) -> Value {
    agent.client().post("inspect", &json!({ "token": token })).expect("it reads")["seeds"].clone()
}

#[cfg(feature = "system")]
mod system {
    use std::fs;
    use std::process::Command;

    use peerage_tests::{ProcessOutput, report_skip, require_programs};

    use super::*;

    #[test]
    fn single_stack_nodes_join_through_dual_stack_seed() {
        if std::net::UdpSocket::bind("[::1]:0").is_err() {
            return report_skip("this host has no IPv6");
        }
        let both = ["--advertise", "::1", "--advertise", "127.0.0.1"];
        let mut dual = Agent::new("dual").with_listen_host("[::]").args(&both);
        dual.restart();
        dual.create_cluster("north");
        let token = dual.create_join_token(json!({"uses": "any"}));
        let mut six = Agent::new("six").with_listen_host("[::1]");
        let mut four =
            Agent::new("four").with_listen_host("0.0.0.0").args(&["--advertise", "127.0.0.1"]);
        for agent in [&mut six, &mut four] {
            agent.restart();
            agent.join(&token).expect("it joins by the family that it has");
        }

        four.set_fields("a/b", json!({"x": 1}));
        until(
            "it comes through the seed",
            LATER,
            || six.document_fields("a/b"),
            |f| *f == json!({"x": 1}),
        );
        for agent in [&dual, &six, &four] {
            for path in ["links", "members", "status"] {
                let reported = agent.client().get(path).unwrap().to_string();
                assert!(!reported.contains("::ffff"), "{} reports {reported}", agent.name());
            }
        }
        let links = four.client().get("links").unwrap();
        let to_dual = links["peers"].as_array().unwrap().iter().find(|peer| peer["name"] == "dual");
        let used = to_dual.unwrap()["address"].as_str().unwrap_or_default().to_owned();
        assert!(used.starts_with("127.0.0.1:"), "{links}");
    }

    #[test]
    fn agent_tracks_address_changes() {
        if !enter_network_namespace(&["ip addr add 10.77.0.1/24 dev eth7"]) {
            return;
        }
        let (mut one, two) = start_pair_on("[::]");
        let port = one.port().unwrap();
        let first = format!("10.77.0.1:{port}");
        wait_for_peer_addresses(&two, "pve-1", std::slice::from_ref(&first));
        assert_eq!(one.client().get("links").unwrap()["links"][0]["interface"], "eth7");

        run_command_line("ip addr add fd77::1/64 dev eth7 nodad");
        wait_for_peer_addresses(&two, "pve-1", &[first, format!("[fd77::1]:{port}")]);

        // Renumber the host: the address in use disappears, the nodes reconnect over another one,
        // and the roster record is updated.
        run_command_line("ip addr add 10.78.0.1/24 dev eth7");
        run_command_line("ip addr del 10.77.0.1/24 dev eth7");
        wait_for_peer_addresses(
            &two,
            "pve-1",
            &[format!("10.78.0.1:{port}"), format!("[fd77::1]:{port}")],
        );
        one.set_fields("a/a", json!({"x": 1}));
        until(
            "what one writes the other reads",
            LATER,
            || two.document_fields("a/a"),
            |f| *f == json!({"x": 1}),
        );

        // A node without a usable address keeps its last addresses in its record, since it could
        // not publish a change anyway.
        run_command_line("ip addr flush dev eth7");
        run_command_line("ip addr add 10.79.0.1/24 dev eth7");
        wait_for_own_addresses(&one, &[format!("10.79.0.1:{port}")]);
        let change_count = one.log_tail().matches("addresses changed").count();
        assert_eq!(change_count, 3, "one log line per settled change:\n{}", one.log_tail());

        // The node's roster record also keeps its last addresses if the agent starts before the
        // network is up.
        one.stop();
        run_command_line("ip addr flush dev eth7");
        one.restart();
        assert_eq!(one.status()["addresses"], json!([format!("127.0.0.1:{port}")]));
        // Make a write as a barrier. Once it returns, any address update that the agent wrote at
        // startup has been applied too.
        one.set_fields("a/b", json!({"x": 1}));
        wait_for_own_addresses(&one, &[format!("10.79.0.1:{port}")]);
        run_command_line("ip addr add 10.80.0.1/24 dev eth7");
        wait_for_own_addresses(&one, &[format!("10.80.0.1:{port}")]);
    }

    #[test]
    fn default_listen_address_works_without_ipv6() {
        let off = "/proc/sys/net/ipv6/conf/all/disable_ipv6";
        if !enter_network_namespace(&["ip addr add 10.77.0.1/24 dev eth7"]) {
            return;
        }
        fs::write(off, "1").expect("root may");
        let (one, two) = start_pair_on("[::]");
        wait_for_peer_addresses(&two, "pve-1", &[format!("10.77.0.1:{}", one.port().unwrap())]);
    }

    #[test]
    fn a_host_without_ipv4_runs_on_ipv6() {
        if !enter_network_namespace(&["ip addr add fd77::1/64 dev eth7 nodad"]) {
            return;
        }
        let (one, two) = start_pair_on("[::]");
        wait_for_peer_addresses(&two, "pve-1", &[format!("[fd77::1]:{}", one.port().unwrap())]);
    }

    /// A join token has space for four addresses. On a host with many VM bridges, it must include
    /// the address with the default route, and warn about those left out.
    #[test]
    fn token_prefers_default_route_and_warns_of_omissions() {
        if !enter_network_namespace(&["ip addr add 192.0.2.7/24 dev eth7"]) {
            return;
        }
        run_command_line("ip route add default via 192.0.2.1");
        (1..=5).for_each(add_bridge);
        let one = create_cluster_on("0.0.0.0");

        let made = one.run_cli(&["invite"]).assert_exit(0);

        let port = one.port().unwrap();
        let named = [
            format!("192.0.2.7:{port}"),
            format!("10.10.1.1:{port}"),
            format!("10.10.2.1:{port}"),
            format!("10.10.3.1:{port}"),
        ];
        assert_eq!(token_seeds(&one, made.stdout.trim())[0]["addresses"], json!(named));
        made.assert_stderr_contains(&["left out", "10.10.4.1", "10.10.5.1", "peerage links set"]);
        let warnings = one.client().post("invites", &json!({})).unwrap()["warnings"].clone();
        assert!(warnings[0].as_str().unwrap().contains("10.10.5.1"), "{warnings}");
        // Links set by the operator keep their order.
        one.run_cli(&["links", "set", "10.10.5.1", "192.0.2.7"]).assert_exit(0);
        let made = one.client().post("invites", &json!({})).unwrap();
        let given = [format!("10.10.5.1:{port}"), format!("192.0.2.7:{port}")];
        let token = made["token"].as_str().unwrap();
        assert_eq!(token_seeds(&one, token)[0]["addresses"], json!(given));
        assert_eq!(made["warnings"], json!([]));
    }

    /// Addresses of bridges for guests must rank below the real network address. Otherwise twenty
    /// bridges would crowd it out of the advertised addresses, and joins would fail.
    #[test]
    fn guest_bridges_rank_below_network_address() {
        if !enter_network_namespace(&[]) {
            return;
        }
        (1..=20).for_each(add_bridge);
        run_command_line("ip link add eth9 type veth peer name eth10");
        run_command_line("ip link set eth9 up");
        run_command_line("ip addr add 192.0.2.9/24 dev eth9");
        // Attach an interface to one bridge, as a guest would. Both this bridge and the empty ones
        // must be recognized as guest bridges.
        run_command_line("ip link set eth10 master lan20");
        let one = create_cluster_on("0.0.0.0");

        let port = one.port().unwrap();
        assert_eq!(one.status()["addresses"][0], format!("192.0.2.9:{port}"));
        let seeds = token_seeds(&one, &one.create_join_token(json!({})));
        assert_eq!(seeds[0]["addresses"][0], format!("192.0.2.9:{port}"));
    }

    /// A token that lists only 127.0.0.1 must come with a warning.
    #[test]
    fn invite_warns_if_only_loopback_is_advertised() {
        if !enter_network_namespace(&[]) {
            return;
        }
        let one = create_cluster_on("0.0.0.0");
        one.run_cli(&["invite"]).assert_exit(0).assert_stderr_contains(&[
            "127.0.0.1",
            "works only on this host",
            "peerage links set",
        ]);
        let bound = create_cluster_on("127.0.0.1");
        let made = bound.run_cli(&["invite", "--json"]).assert_exit(0);
        let warning = made.json()["warnings"][0].as_str().unwrap_or_default().to_owned();
        assert!(
            warning.contains("works only on this host") && warning.contains("--listen"),
            "{warning}"
        );
    }

    /// On a dual-stack socket the kernel reports IPv4 peers as IPv4-mapped addresses. Errors must
    /// not show `[::ffff:127.0.0.1]`.
    #[test]
    fn refusal_shows_plain_ipv4_seed_address() {
        if std::net::UdpSocket::bind("[::1]:0").is_err() {
            return report_skip("this host has no IPv6");
        }
        let one = create_cluster_on("127.0.0.1");
        let mut two =
            Agent::new("pve-2").with_listen_host("[::]").args(&["--advertise", "127.0.0.1"]);
        two.restart();
        let token = one.create_join_token(json!({"node_name": "web-*"}));

        let refused = two.run_cli(&["join", &token, "--yes"]).assert_exit(4);

        refused.assert_stderr_contains(&[&format!(
            "the node at 127.0.0.1:{} refused",
            one.port().unwrap()
        )]);
        assert!(
            !two.log_tail().contains("::ffff") && !one.log_tail().contains("::ffff"),
            "{}",
            two.log_tail()
        );
    }

    /// Moves this thread, and the agents that it starts, into a new network namespace with the
    /// interface `eth7`, then runs `steps`. If that is not possible, reports the test as skipped
    /// and returns `false`.
    #[allow(unsafe_code)]
    fn enter_network_namespace(steps: &[&str]) -> bool {
        if !rustix::process::geteuid().is_root() {
            report_skip("only root can make a network of its own");
            return false;
        }
        require_programs(&["ip"]);
        // SAFETY: a network namespace holds no memory or file that the rest of the process relies
        // on, and only this thread switches.
        let apart = unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWNET) };
        if let Err(error) = apart {
            report_skip(&format!("the kernel gives no network of its own: {error}"));
            return false;
        }
        let made = [
            "ip link set lo up",
            "ip link add eth7 type veth peer name eth8",
            "ip link set eth7 up",
            "ip link set eth8 up",
        ];
        made.iter().chain(steps).for_each(|step| run_command_line(step));
        true
    }

    /// Creates a bridge with an address, as found on hypervisors.
    fn add_bridge(number: u8) {
        run_command_line(&format!("ip link add lan{number} type bridge"));
        run_command_line(&format!("ip link set lan{number} up"));
        run_command_line(&format!("ip addr add 10.10.{number}.1/24 dev lan{number}"));
    }

    fn create_cluster_on(host: &str) -> Agent {
        let mut one = Agent::new("pve-1").with_listen_host(host);
        one.restart();
        one.create_cluster("north");
        one
    }

    /// Starts a two-node cluster that listens on `host`.
    fn start_pair_on(host: &str) -> (Agent, Agent) {
        let [mut one, mut two] =
            ["pve-1", "pve-2"].map(|name| Agent::new(name).with_listen_host(host));
        one.restart();
        two.restart();
        one.create_cluster("north");
        two.join(&one.create_join_token(json!({}))).expect("it joins");
        (one, two)
    }

    #[track_caller]
    fn run_command_line(line: &str) {
        let words: Vec<&str> = line.split(' ').collect();
        ProcessOutput::run(Command::new(words[0]).args(&words[1..]), "").assert_exit(0);
    }

    /// Waits until the agent's own roster record lists `addresses`.
    #[track_caller]
    fn wait_for_own_addresses(agent: &Agent, addresses: &[String]) {
        let own = || agent.members().into_iter().find(|member| member["self"] == true);
        let reported = || own().map(|member| member["addresses"].clone()).unwrap_or_default();
        until(&format!("{} says {addresses:?}", agent.name()), LATER, reported, |reported| {
            *reported == json!(addresses)
        });
    }
}
