//! Measures what the firewall and the encrypted overlay cost, and how soon a change of a rule is in force.

use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Parser;
use peerage_firewall::nft::{Host as Kernel, Ruleset, TRACKING_PROBE, Tracking};
use peerage_firewall::{Action, Direction, LocalCard, LocalGuest, Policy, Rule, Switches};
use peerage_tests::bench::arguments::min_integer_parser;
use peerage_tests::bench::stats::format_median_range;
use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::netlab::Namespace;
use peerage_tests::wait::{LATER, until};
use serde_json::{Value, json};

const RULES: usize = 20;

const SETUP: &str = "set -e; peerage storage add one type=dir path=/mnt/one content=images
    peerage network add plain type=vxlan encrypted=false; peerage network add open type=vnet zone=plain tag=1
    peerage network add secure type=vxlan; peerage network add closed type=vnet zone=secure tag=2";

/// Time the guests' firewall and the overlay. Needs root, iperf3, PEERAGE_DEB and PEERAGE_ENGINES_IMAGE.
#[derive(Debug, Parser)]
struct CompareArgs {
    /// Number of runs
    #[arg(long, default_value = "9", value_parser = min_integer_parser(1))]
    runs: usize,
    /// Number of guests that have rules
    #[arg(long, default_value = "1000", value_parser = min_integer_parser(2))]
    guests: usize,
}

fn main() {
    let CompareArgs { runs, guests } = CompareArgs::parse();
    compare_filter(runs, guests);

    let kit = HostKit::with_engines().expect("this machine can boot hosts");
    let mut site = Site::with_cluster(&kit, 2);
    site.for_each_parallel(|host| {
        drop(host.shell("peerage helper allow storage network vms --yes"))
    });
    site[0].shell(SETUP);
    for path in ["storage/one", "network/open", "network/closed"] {
        let status = || site[0].shell(&format!("peerage settings status {path} 2>&1; true"));
        until(path, LATER, status, |status| status.contains("applied on 2 of 2"));
    }
    compare_overlays(&mut site, runs);
    time_changes(&site, runs, guests);
}

/// Returns the Gbit/s of one TCP connection to `address`.
fn throughput(client: &Arc<Namespace>, server: &Arc<Namespace>, address: &str) -> f64 {
    let mut command = Command::new("iperf3");
    server.enter_on_spawn(command.args(["--server", "--one-off"]).stdout(Stdio::null()));
    let mut listener = command.spawn().unwrap();
    until(
        "iperf3 listens",
        LATER,
        || server.run_shell("ss -ltn").unwrap(),
        |list| list.contains(":5201"),
    );
    let report = client.run_shell(&format!("iperf3 --json --time 3 --client {address}")).unwrap();
    listener.wait().unwrap();
    let report: Value = serde_json::from_str(&report).unwrap();
    report["end"]["sum_received"]["bits_per_second"].as_f64().unwrap() / 1e9
}

fn attach(host: &Arc<Namespace>, bridge: &str, address: &str) -> Arc<Namespace> {
    let guest = host.attach_guest(bridge).unwrap();
    guest.run_ip(&format!("address add {address}/24 dev eth0")).unwrap();
    guest
}

/// Only the last rule lets iperf3 in.
fn rules() -> Vec<Rule> {
    let numbered = (0..RULES).rev().map(|number| Rule {
        services: vec![format!("tcp/{}", 5201 + number).parse().unwrap()],
        peers: vec![format!("10.{number}.0.0/16").parse().unwrap()],
        ..Rule::new(Action::Allow, Direction::In)
    });
    numbered.collect()
}

/// Both ends of the connection are filtered, and all guests are on their host.
fn compare_filter(runs: usize, guests: usize) {
    let hosts = [(); 2].map(|()| Namespace::new().unwrap());
    let pairs = hosts.each_ref().map(|host| {
        host.run_ip("link add name lan up type bridge").unwrap();
        [1, 2].map(|number| {
            let guest = attach(host, "lan", &format!("10.0.0.{number}"));
            guest.run_ip(&format!("link set eth0 address 02:00:00:00:00:0{}", number - 1)).unwrap();
            guest
        })
    });

    let mut kernel = Kernel::default();
    let mut policy = Policy::default();
    if hosts[1].run_shell(&format!("echo '{TRACKING_PROBE}' | nft --check --file -")).is_err() {
        kernel.tracking = Tracking::BrNetfilter;
        hosts[1].run_ip("link set lan type bridge nf_call_iptables 1 nf_call_ip6tables 1").unwrap();
    }
    for number in 0..guests {
        let [.., high, low] = number.to_be_bytes();
        let port = Some(format!("guest{number}"));
        let card = LocalCard {
            mac: [2, 0, 0, 0, high, low],
            bridge: "lan".into(),
            port,
            ..LocalCard::default()
        };
        let switches = Switches { enabled: true, ..Switches::default() };
        kernel.guests.push(LocalGuest {
            uuid: number.to_string(),
            switches,
            cards: vec![card],
            ..LocalGuest::default()
        });
        policy.settings.guests.insert(number.to_string(), rules().into());
    }
    hosts[1].run_nft(&Ruleset::new(&policy, &kernel).script()).unwrap();

    println!("{guests} guests with {RULES} rules each, tracking by {:?}", kernel.tracking);
    for (what, offloads) in [("with offloads", "on"), ("packet by packet", "off")] {
        for guest in pairs.iter().flatten() {
            guest.run_shell(&format!("ethtool -K eth0 tso {offloads} gso {offloads}")).unwrap();
        }
        let samples = (0..runs).map(|_| {
            pairs.each_ref().map(|[client, server]| throughput(client, server, "10.0.0.2"))
        });
        print_rows(&[&format!("No rules, {what}"), "Filtered"], &Vec::from_iter(samples));
    }
}

/// Prints each column of the samples, with its ratio to the first.
fn print_rows<const N: usize>(names: &[&str; N], samples: &[[f64; N]]) {
    for (column, name) in names.iter().enumerate() {
        let speeds = Vec::from_iter(samples.iter().map(|run| run[column]));
        let ratios = Vec::from_iter(samples.iter().map(|run| run[column] / run[0]));
        println!(
            "| {name} | {} | {} |",
            format_median_range(&speeds, "Gbit/s"),
            format_median_range(&ratios, "")
        );
    }
}

fn compare_overlays(site: &mut Site, runs: usize) {
    let keys = [0, 1].map(|host| site[host].shell("wg genkey | tee /srv/key | wg pubkey"));
    for (host, other) in [(0, 1), (1, 0)] {
        site[host].shell(&format!(
            "set -e; ip link add bare type wireguard 2>/dev/null || systemd-run --scope -q wireguard-go bare >/dev/null 2>&1
            wg set bare private-key /srv/key listen-port 5555 peer {} endpoint 10.77.0.{}:5555 allowed-ips 10.3.0.0/24
            ip address add 10.3.0.{}/24 dev bare; ip link set bare up",
            keys[other],
            other + 1,
            host + 1
        ));
    }
    let hosts = [0, 1].map(|host| site.network().host(host).clone());
    let [plain, encrypted] = [("open", 1), ("closed", 2)].map(|(vnet, subnet)| {
        [0, 1].map(|host| attach(&hosts[host], vnet, &format!("10.{subnet}.0.{}", host + 1)))
    });
    let paths = [(&hosts, "10.3.0.2"), (&encrypted, "10.2.0.2"), (&plain, "10.1.0.2")];
    let samples = (0..runs)
        .map(|_| paths.map(|([client, server], address)| throughput(client, server, address)));
    print_rows(&["Plain WireGuard", "Encrypted zone", "Plain VXLAN"], &Vec::from_iter(samples));
}

/// One VM runs on each host. The others are stopped, and have their rules in the policy.
fn time_changes(site: &Site, runs: usize, guests: usize) {
    site.for_each_parallel(|host| {
        for number in 0..guests / 2 {
            let name = format!("{0}/vm-{0}-{number}", host.name());
            host.shell(&format!(
                "peerage guest create {name} --disk one:1M --memory 32M --net open"
            ));
        }
    });
    site.for_each_parallel(|host| {
        let client = host.client();
        for vm in
            client.get(&format!("guests?target=node:{}", host.name())).unwrap().as_array().unwrap()
        {
            let path = format!("vms/{}/{}/firewall", host.name(), vm["key"].as_str().unwrap());
            client.patch(&path, &json!({"change": {"add": rules()}})).unwrap();
        }
        host.shell(&format!(
            "peerage guest set vm-{0}-0 --firewall true; peerage guest start vm-{0}-0",
            host.name()
        ));
    });

    let mut port = 30_000;
    for (what, target, hosts) in [
        ("a guest on another node", "vm-pve-2-0", &site[1..]),
        ("the Data Center", "all", &site[..]),
    ] {
        let samples = (0..runs).map(|_| {
            port += 1;
            std::thread::sleep(Duration::from_secs(2));
            let begun = Instant::now();
            site[0].cli(&["firewall", "allow", target, &format!("tcp/{port}")]).assert_exit(0);
            for host in hosts {
                wait_for_rule(host, port);
            }
            begun.elapsed().as_secs_f64()
        });
        println!("| A rule of {what} | {} |", format_median_range(&Vec::from_iter(samples), "s"));
    }
}

fn wait_for_rule(host: &Host, port: u16) {
    host.shell(&format!(
        "until nft list table bridge peerage_firewall | grep -q 'dport {port}'; do sleep 0.02; done"
    ));
}
