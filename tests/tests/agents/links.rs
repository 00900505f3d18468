//! Node addresses (links): configured, set at run time, or tracking the host's interfaces.

use peerage_tests::Agent;
use peerage_tests::patience::{LATER, SOON, eventually, until};
use serde_json::{Value, json};

/// Exit code of a usage error.
const USAGE: i32 = 2;

#[test]
fn links_of_the_configuration_reach_the_others_the_best_first() {
    let mut one = Agent::named("pve-1").on_host("0.0.0.0").config(
        "[[link]]\naddress = '127.0.0.3'\npriority = 2\n\
         [[link]]\naddress = '127.0.0.2'\nname = 'fast'\n",
    );
    one.restart();
    one.create("north");
    let two = joined("pve-2", &one);

    let port = one.port().unwrap();
    let expected = [format!("127.0.0.2:{port}"), format!("127.0.0.3:{port}")];
    finds(&two, "pve-1", &expected);
    let links = one.cli(&["links", "--json"]).exits(0).json();
    assert_eq!(
        (&links["source"], &links["layer"]),
        (&json!("config"), &json!(one.file("peerage.toml")))
    );
    assert_eq!(links["links"][0]["address"], expected[0]);
    assert_eq!(
        (&links["links"][0]["name"], &links["links"][1]["priority"]),
        (&json!("fast"), &json!(2))
    );
    let seeds = inspected(&one, &one.invite(json!({})));
    assert_eq!(seeds[0]["addresses"], json!(expected));
    let of_one = two.cli(&["links", "pve-1", "--json"]).exits(0).json();
    assert_eq!(of_one["addresses"], json!(expected));
}

#[test]
fn links_set_at_run_time_reach_the_others_and_outlast_a_restart() {
    let mut one = Agent::named("pve-1").on_host("0.0.0.0").args(&["--advertise", "127.0.0.1"]);
    one.restart();
    one.create("north");
    let two = joined("pve-2", &one);
    let port = one.port().unwrap();
    let advertised = [format!("127.0.0.1:{port}")];
    finds(&two, "pve-1", &advertised);

    one.cli(&["links", "set", "127.0.0.1@2", "127.0.0.2"]).exits(0).says(&["--advertise"]);

    let set = [format!("127.0.0.2:{port}"), format!("127.0.0.1:{port}")];
    finds(&two, "pve-1", &set);
    one.kill();
    one.restart();
    assert_eq!(one.client().get("links").unwrap()["source"], "set");
    assert_eq!(one.status()["addresses"], json!(set));
    finds(&two, "pve-1", &set);

    one.cli(&["links", "auto"]).exits(0);

    finds(&two, "pve-1", &advertised);
    let links = one.client().get("links").unwrap();
    assert_eq!(
        (&links["source"], &links["layer"]),
        (&json!("config"), &json!("the flag --advertise"))
    );
}

/// The revert needs no connectivity: it happens on a local timer, or immediately after a restart.
#[test]
fn links_that_are_tried_give_way_unless_they_are_confirmed() {
    let mut one = Agent::start("pve-1");
    let links = |one: &Agent| one.client().get("links").unwrap();
    let address = |one: &Agent| links(one)["links"][0]["address"].clone();
    let before = address(&one);
    one.cli(&["links", "confirm"]).exits(3).says(&["no links are tried"]);
    one.cli(&["links", "set", "127.0.0.3", "--for", "1s"]).exits(0).says(&["on trial until"]);
    assert_ne!(address(&one), before);
    until("it goes back", SOON, || links(&one), |links| links["tried_until"].is_null());
    assert_eq!(address(&one), before);

    one.cli(&["links", "set", "127.0.0.3", "--for", "1h"]).exits(0);
    one.kill();
    one.restart();
    assert_eq!(address(&one), before);

    one.cli(&["links", "set", "127.0.0.3", "--for", "1h"]).exits(0);
    let tried = address(&one);
    one.cli(&["links", "confirm"]).exits(0);
    one.kill();
    one.restart();
    assert_eq!((address(&one), &links(&one)["tried_until"]), (tried, &json!(null)));
}

#[test]
fn links_that_make_no_sense_are_refused_and_change_nothing() {
    let agent = Agent::start("pve-1");
    let before = agent.client().get("links").unwrap();
    for (words, says) in [
        (&["10.0.0.300"][..], "four numbers from 0 to 255"),
        (&["pve_1..lan:4747"], "nothing before one of its dots"),
        (&["pve-1.lan:x"], "does not end with a port"),
        (&["a.lan", "b.lan", "c.lan", "d.lan", "e.lan"], "at most 4 of these"),
        (&["fe80::1"], "link-local"),
        (&["0.0.0.0"], "nobody can be found"),
        (&["10.0.1.5@0"], "from 1 (the best) to 255"),
        (&["10.0.1.5", "::ffff:10.0.1.5"], "twice"),
    ] {
        let line = [&["links", "set"], words].concat();
        agent.cli(&line).exits(USAGE).says(&[says]);
    }
    let failure = agent.client().patch("links", &json!({"links": []})).unwrap_err();
    assert_eq!(failure.says(&["no link"]).code(), "bad_request");
    let misspelt = json!({"links": [{"addres": "10.0.1.5"}]});
    agent.client().patch("links", &misspelt).unwrap_err().says(&["addres"]);
    assert_eq!(agent.client().get("links").unwrap(), before);
}

#[test]
fn a_node_that_comes_back_elsewhere_is_found_by_those_that_do_not_know_where() {
    let one = Agent::start("pve-1");
    one.create("north");
    let mut two = joined("pve-2", &one);
    let before = two.status()["addresses"].clone();
    two.stop();
    until("pve-1 sees it down", LATER, || one.state_of("pve-2"), |state| state == "down");

    two.move_to("127.0.0.9");
    two.restart();

    until("pve-1 sees it alive", LATER, || one.state_of("pve-2"), |state| state == "alive");
    let now = two.status()["addresses"].clone();
    assert_ne!(now, before);
    let now: Vec<String> = serde_json::from_value(now).unwrap();
    finds(&one, "pve-2", &now);
    one.set("a/b", json!({"x": 1}));
    until("it goes on as before", SOON, || two.fields("a/b"), |fields| *fields == json!({"x": 1}));
}

/// The error must not wrongly suggest that another agent is running.
#[test]
fn an_address_that_the_host_does_not_have_yet_is_named_when_the_agent_cannot_listen() {
    // Addresses from the documentation ranges. The IPv4 address is also given in IPv4-mapped form.
    for host in ["192.0.2.77", "[::ffff:192.0.2.77]", "[2001:db8::77]"] {
        let ended = Agent::named("pve-1").on_host(host).run_to_end();
        assert_eq!(ended.code, 1, "{ended:?}");
        let spelt = if host.contains("2001") { "2001:db8::77" } else { "192.0.2.77" };
        ended.says(&[&format!("this host has no address {spelt} (yet)"), "--listen"]);
        assert!(!ended.stderr.contains("another agent"), "{}", ended.stderr);
        assert!(!ended.stderr.contains("::ffff"), "{}", ended.stderr);
    }
}

fn joined(name: &str, seed: &Agent) -> Agent {
    let agent = Agent::start(name);
    agent.join(&seed.invite(json!({}))).expect("it joins");
    agent
}

/// Waits until `agent` shows the member alive and at these addresses, in this order.
#[track_caller]
fn finds(agent: &Agent, name: &str, addresses: &[String]) {
    eventually(&format!("{} finds {name} at {addresses:?}", agent.name()), LATER, || {
        let members = agent.members();
        let member = members.iter().find(|member| member["name"] == name).cloned();
        let member = member.unwrap_or_default();
        let right = member["addresses"] == json!(addresses) && member["state"] == "alive";
        if right { Ok(()) } else { Err(member) }
    });
}

fn inspected(agent: &Agent, token: &str) -> Value {
    agent.client().post("inspect", &json!({ "token": token })).expect("it reads")["seeds"].clone()
}

#[cfg(feature = "system")]
mod system {
    use std::fs;
    use std::process::Command;

    use peerage_tests::{Ran, require_programs, skipped};

    use super::*;

    #[test]
    fn nodes_of_one_family_each_join_by_a_seed_that_has_both() {
        if std::net::UdpSocket::bind("[::1]:0").is_err() {
            return skipped("this host has no IPv6");
        }
        let both = ["--advertise", "::1", "--advertise", "127.0.0.1"];
        let mut dual = Agent::named("dual").on_host("[::]").args(&both);
        dual.restart();
        dual.create("north");
        let token = dual.invite(json!({"uses": "any"}));
        let mut six = Agent::named("six").on_host("[::1]");
        let mut four = Agent::named("four").on_host("0.0.0.0").args(&["--advertise", "127.0.0.1"]);
        for agent in [&mut six, &mut four] {
            agent.restart();
            agent.join(&token).expect("it joins by the family that it has");
        }

        four.set("a/b", json!({"x": 1}));
        until("it comes through the seed", LATER, || six.fields("a/b"), |f| *f == json!({"x": 1}));
        for agent in [&dual, &six, &four] {
            for path in ["links", "members", "status"] {
                let said = agent.client().get(path).unwrap().to_string();
                assert!(!said.contains("::ffff"), "{} reports {said}", agent.name());
            }
        }
        let links = four.client().get("links").unwrap();
        let to_dual = links["peers"].as_array().unwrap().iter().find(|peer| peer["name"] == "dual");
        let used = to_dual.unwrap()["address"].as_str().unwrap_or_default().to_owned();
        assert!(used.starts_with("127.0.0.1:"), "{links}");
    }

    #[test]
    fn addresses_that_come_and_go_are_followed_while_the_agent_runs() {
        if !alone_in_a_network(&["ip addr add 10.77.0.1/24 dev eth7"]) {
            return;
        }
        let (mut one, two) = pair_on("[::]");
        let port = one.port().unwrap();
        let first = format!("10.77.0.1:{port}");
        finds(&two, "pve-1", std::slice::from_ref(&first));
        assert_eq!(one.client().get("links").unwrap()["links"][0]["interface"], "eth7");

        run("ip addr add fd77::1/64 dev eth7 nodad");
        finds(&two, "pve-1", &[first, format!("[fd77::1]:{port}")]);

        // Renumber the host: the address in use disappears, the nodes reconnect over another one,
        // and the roster record is updated.
        run("ip addr add 10.78.0.1/24 dev eth7");
        run("ip addr del 10.77.0.1/24 dev eth7");
        finds(&two, "pve-1", &[format!("10.78.0.1:{port}"), format!("[fd77::1]:{port}")]);
        one.set("a/a", json!({"x": 1}));
        until(
            "what one writes the other reads",
            LATER,
            || two.fields("a/a"),
            |f| *f == json!({"x": 1}),
        );

        // A node without a usable address keeps its last addresses in its record, since it could
        // not publish a change anyway.
        run("ip addr flush dev eth7");
        run("ip addr add 10.79.0.1/24 dev eth7");
        says(&one, &[format!("10.79.0.1:{port}")]);
        let told = one.log().matches("addresses changed").count();
        assert_eq!(told, 3, "one log line per settled change:\n{}", one.log());

        // They are also kept if the node starts before the network is up.
        one.stop();
        run("ip addr flush dev eth7");
        one.restart();
        assert_eq!(one.status()["addresses"], json!([format!("127.0.0.1:{port}")]));
        // This write is ordered after the agent's startup writes.
        one.set("a/b", json!({"x": 1}));
        says(&one, &[format!("10.79.0.1:{port}")]);
        run("ip addr add 10.80.0.1/24 dev eth7");
        says(&one, &[format!("10.80.0.1:{port}")]);
    }

    #[test]
    fn a_host_without_ipv6_runs_on_ipv4_by_the_same_default() {
        let off = "/proc/sys/net/ipv6/conf/all/disable_ipv6";
        if !alone_in_a_network(&["ip addr add 10.77.0.1/24 dev eth7"]) {
            return;
        }
        fs::write(off, "1").expect("root may");
        let (one, two) = pair_on("[::]");
        finds(&two, "pve-1", &[format!("10.77.0.1:{}", one.port().unwrap())]);
    }

    #[test]
    fn a_host_without_ipv4_runs_on_ipv6() {
        if !alone_in_a_network(&["ip addr add fd77::1/64 dev eth7 nodad"]) {
            return;
        }
        let (one, two) = pair_on("[::]");
        finds(&two, "pve-1", &[format!("[fd77::1]:{}", one.port().unwrap())]);
    }

    /// On hosts with many guest bridges, the token must not list only four bridges and silently
    /// omit the real network address.
    #[test]
    fn join_information_names_the_default_routes_address_and_tells_what_it_left_out() {
        if !alone_in_a_network(&["ip addr add 192.0.2.7/24 dev eth7"]) {
            return;
        }
        run("ip route add default via 192.0.2.1");
        (1..=5).for_each(bridge);
        let one = founder_on("0.0.0.0");

        let made = one.cli(&["invite"]).exits(0);

        let port = one.port().unwrap();
        let named = [
            format!("192.0.2.7:{port}"),
            format!("10.10.1.1:{port}"),
            format!("10.10.2.1:{port}"),
            format!("10.10.3.1:{port}"),
        ];
        assert_eq!(inspected(&one, made.stdout.trim())[0]["addresses"], json!(named));
        made.says(&["left out", "10.10.4.1", "10.10.5.1", "peerage links set"]);
        let warnings = one.client().post("invites", &json!({})).unwrap()["warnings"].clone();
        assert!(warnings[0].as_str().unwrap().contains("10.10.5.1"), "{warnings}");
        // Links set by the operator keep their order.
        one.cli(&["links", "set", "10.10.5.1", "192.0.2.7"]).exits(0);
        let made = one.client().post("invites", &json!({})).unwrap();
        let given = [format!("10.10.5.1:{port}"), format!("192.0.2.7:{port}")];
        let token = made["token"].as_str().unwrap();
        assert_eq!(inspected(&one, token)[0]["addresses"], json!(given));
        assert_eq!(made["warnings"], json!([]));
    }

    /// If twenty bridges ranked first, the real network address would never be advertised, and the
    /// failed join would blame a firewall.
    #[test]
    fn bridges_of_guests_stand_behind_the_network_however_many_and_early_they_are() {
        if !alone_in_a_network(&[]) {
            return;
        }
        (1..=20).for_each(bridge);
        run("ip link add eth9 type veth peer name eth10");
        run("ip link set eth9 up");
        run("ip addr add 192.0.2.9/24 dev eth9");
        // A bridge counts as a guest bridge if it has only a guest's interface attached, or none.
        run("ip link set eth10 master lan20");
        let one = founder_on("0.0.0.0");

        let port = one.port().unwrap();
        assert_eq!(one.status()["addresses"][0], format!("192.0.2.9:{port}"));
        let seeds = inspected(&one, &one.invite(json!({})));
        assert_eq!(seeds[0]["addresses"][0], format!("192.0.2.9:{port}"));
    }

    /// A token that lists only 127.0.0.1 must come with a warning.
    #[test]
    fn a_founder_that_nobody_can_reach_says_so_with_its_token() {
        if !alone_in_a_network(&[]) {
            return;
        }
        let one = founder_on("0.0.0.0");
        one.cli(&["invite"]).exits(0).says(&["127.0.0.1", "this host alone", "peerage links set"]);
        let bound = founder_on("127.0.0.1");
        let made = bound.cli(&["invite", "--json"]).exits(0);
        let warning = made.json()["warnings"][0].as_str().unwrap_or_default().to_owned();
        assert!(warning.contains("this host alone") && warning.contains("--listen"), "{warning}");
    }

    /// On a dual-stack socket the kernel reports IPv4 peers as IPv4-mapped addresses. Errors must
    /// not show `[::ffff:127.0.0.1]`.
    #[test]
    fn a_seed_that_refuses_is_told_by_its_ipv4_address() {
        if std::net::UdpSocket::bind("[::1]:0").is_err() {
            return skipped("this host has no IPv6");
        }
        let one = founder_on("127.0.0.1");
        let mut two = Agent::named("pve-2").on_host("[::]").args(&["--advertise", "127.0.0.1"]);
        two.restart();
        let token = one.invite(json!({"node_name": "web-*"}));

        let refused = two.cli(&["join", &token, "--yes"]).exits(4);

        refused.says(&[&format!("the node at 127.0.0.1:{} refused", one.port().unwrap())]);
        assert!(!two.log().contains("::ffff") && !one.log().contains("::ffff"), "{}", two.log());
    }

    /// Moves this thread, and the agents that it starts, into a new network namespace with the
    /// interface `eth7`, then runs `steps`. If that is not possible, reports the test as skipped
    /// and returns `false`.
    #[allow(unsafe_code)]
    fn alone_in_a_network(steps: &[&str]) -> bool {
        if !rustix::process::geteuid().is_root() {
            skipped("only root can make a network of its own");
            return false;
        }
        require_programs(&["ip"]);
        // SAFETY: a network namespace holds no memory or file that the rest of the process relies
        // on, and only this thread switches.
        let apart = unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWNET) };
        if let Err(error) = apart {
            skipped(&format!("the kernel gives no network of its own: {error}"));
            return false;
        }
        let made = [
            "ip link set lo up",
            "ip link add eth7 type veth peer name eth8",
            "ip link set eth7 up",
            "ip link set eth8 up",
        ];
        made.iter().chain(steps).for_each(|step| run(step));
        true
    }

    /// Creates a bridge with an address, as found on hypervisors.
    fn bridge(number: u8) {
        run(&format!("ip link add lan{number} type bridge"));
        run(&format!("ip link set lan{number} up"));
        run(&format!("ip addr add 10.10.{number}.1/24 dev lan{number}"));
    }

    fn founder_on(host: &str) -> Agent {
        let mut one = Agent::named("pve-1").on_host(host);
        one.restart();
        one.create("north");
        one
    }

    /// Starts a two-node cluster that listens on `host`.
    fn pair_on(host: &str) -> (Agent, Agent) {
        let [mut one, mut two] = ["pve-1", "pve-2"].map(|name| Agent::named(name).on_host(host));
        one.restart();
        two.restart();
        one.create("north");
        two.join(&one.invite(json!({}))).expect("it joins");
        (one, two)
    }

    #[track_caller]
    fn run(line: &str) {
        let words: Vec<&str> = line.split(' ').collect();
        Ran::run(Command::new(words[0]).args(&words[1..]), "").exits(0);
    }

    /// Waits until the agent's own roster record lists `addresses`.
    #[track_caller]
    fn says(agent: &Agent, addresses: &[String]) {
        let own = || agent.members().into_iter().find(|member| member["self"] == true);
        let said = || own().map(|member| member["addresses"].clone()).unwrap_or_default();
        until(&format!("{} says {addresses:?}", agent.name()), LATER, said, |said| {
            *said == json!(addresses)
        });
    }
}
