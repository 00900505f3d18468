//! The addresses of VMs without a guest agent, `--wait-ready`, and the choice of a network.

use std::process::Command;
use std::time::Duration;

use peerage_tests::hosts::{Host, Site};
use peerage_tests::wait::{LATER, until};
use serde_json::{Value, json};

use crate::system::hosts::vms::migration_site::migration_site;
use crate::system::hosts::vms::site::{prints, refuses, run, try_run, vm_site, wait_for};

const MAC: &str = "52:54:00:12:34:56";
const TINY: &str = "--image san/counter.raw --disk san:8M --memory 64";

/// An emulated guest boots.
const BOOT_TIMEOUT: Duration = Duration::from_secs(1200);

/// Gives each host the bridge `vmbr0` with an uplink, and allows it.
fn add_host_bridges(site: &Site) {
    for (number, host) in (1..).zip(site.iter()) {
        run(
            host,
            &format!(
                "ip link add vmbr0 up type bridge; ip address add 10.20.0.{number}/24 dev vmbr0
                ip link add uplink up master vmbr0 type veth peer name switch; ip link set switch up
                sed -i 's/^bridges = .*/bridges = [\"vmbr0\"]/' /etc/peerage/helper.toml"
            ),
        );
    }
}

fn add_nat_network(site: &Site) {
    run(
        &site[0],
        r#"peerage network add local type=simple dhcp=true; peerage network add nat type=vnet zone=local
        peerage network add nat4 type=subnet vnet=nat cidr=10.50.0.0/24 gateway=10.50.0.1 \
            'dhcp-range=[{"start": "10.50.0.100", "end": "10.50.0.200"}]'"#,
    );
    wait_for(&site[0], "peerage settings status network/nat4", "applied on 2 of 2");
}

/// Creates the network namespace `guest`, whose stack stands in for that of the VM. It sends nothing
/// by itself.
fn add_stand_in(host: &Host, address: &str) {
    run(
        host,
        &format!(
            "ip netns add guest; ip link add wire up type veth peer name eth0 address {MAC} netns guest
            ip -n guest link set eth0 addrgenmode none; ip -n guest link set eth0 up
            ip -n guest address add {address}/24 dev eth0"
        ),
    );
}

/// Lets the frames of the tap device of `web` go to and come from the stand-in.
fn connect_stand_in(host: &Host) {
    run(
        host,
        "tap=$(virsh -q domiflist web | awk '{print $1}')
        tc qdisc add dev $tap clsact; tc qdisc add dev wire clsact
        tc filter add dev $tap egress u32 match u32 0 0 action mirred egress redirect dev wire
        tc filter add dev wire ingress u32 match u32 0 0 action mirred ingress redirect dev $tap",
    );
}

#[track_caller]
fn wait_for_addresses(host: &Host, expected: &[&str]) {
    let addresses = || {
        let (_, output) = try_run(host, "sleep 0.5; peerage guest show web --json 2>/dev/null");
        serde_json::from_str::<Value>(&output).unwrap_or_default()["addresses"].clone()
    };
    until("the addresses are shown", LATER, addresses, |shown| *shown == json!(expected));
}

/// cockpit-machines 61: a VM on a bridge had an address only after it had talked to its host.
#[test]
fn address_on_a_host_bridge_follows_changes_restarts_and_a_migration() {
    let Some(site) = migration_site(2) else { return };
    let (first, second) = (&site[0], &site[1]);
    add_host_bridges(&site);
    run(first, &format!("peerage guest create pve-1/web {TINY} --net vmbr0,mac={MAC} --start"));
    refuses(second, "peerage guest start web --wait-ready --wait-timeout 1s", "shown no address");

    // A guest that sends nothing is found in the subnet of the bridge.
    add_stand_in(first, "10.20.0.77");
    connect_stand_in(first);
    wait_for_addresses(second, &["10.20.0.77"]);
    refuses(
        second,
        "peerage guest start web --wait-ready --wait-timeout 1s",
        "SSH has not answered",
    );
    run(
        first,
        "systemd-run -p NetworkNamespacePath=/run/netns/guest \
            systemd-socket-activate --listen 0.0.0.0:22 --accept --inetd echo SSH-2.0-test",
    );
    prints(first, "peerage guest start web --wait-ready", "ssh USER@10.20.0.77");

    // Another machine with that address, to which the host's route leads, is not the VM.
    run(
        first,
        "ip netns add other; ip link add decoy up type veth peer name eth0 netns other
        ip -n other link set eth0 up; ip -n other address add 10.20.0.77/24 dev eth0
        ip route add 10.20.0.77 dev decoy src 10.20.0.1
        systemd-run -p NetworkNamespacePath=/run/netns/other \
            systemd-socket-activate --listen 0.0.0.0:22 --accept --inetd echo SSH-2.0-other",
    );
    wait_for(first, "bash -c 'head -1 </dev/tcp/10.20.0.77/22'", "SSH-2.0-other");
    let failed =
        first.cli(&["guest", "start", "web", "--wait-ready", "--wait-timeout=1s", "--json"]);
    let report: Value = serde_json::from_str(failed.stdout.lines().next().unwrap()).unwrap();
    assert!(failed.code != 0 && report["action"] == "start", "{report}");
    assert!(report["error"]["message"].as_str().unwrap().contains("SSH has not answered"));
    run(first, "ip link delete decoy");

    // The two bridges are not connected, so the second host needs the first.
    let jump =
        second.cli(&["guest", "start", "web", "--wait-ready", "--json"]).assert_exit(0).json();
    let node = jump["ssh"]["jump_host"].as_str().unwrap();
    assert_eq!(jump["ssh"]["command"], format!("ssh -J {node} USER@10.20.0.77"));
    prints(first, "ip address", &format!(" {node}/"));

    // The new addresses are outside that subnet, and the guest talks only to its router.
    run(
        first,
        "ip -n guest address flush eth0; ip -n guest address add 10.30.0.5/24 dev eth0
        ip -n guest address add 2001:db8::5/64 dev eth0
        ip netns exec guest bash -c 'echo >/dev/udp/10.30.0.1/9'",
    );
    wait_for_addresses(second, &["10.30.0.5", "2001:db8::5"]);

    run(first, "systemctl restart peerage");
    first.wait_ready();
    wait_for_addresses(first, &["10.30.0.5", "2001:db8::5"]);

    add_stand_in(second, "10.30.0.5");
    site.wait_all_alive();
    run(first, "peerage guest migrate pve-1/web pve-2");
    connect_stand_in(second);
    wait_for_addresses(second, &["10.30.0.5"]);
    wait_for(first, "pgrep -f '^/usr/bin/peerage @vm-addresses' || echo ended", "ended");

    run(second, "peerage guest kill pve-2/web");
    wait_for_addresses(first, &[]);
}

#[test]
fn default_network_gives_an_address_and_another_is_warned_of() {
    let Some(site) = migration_site(2) else { return };
    let host = &site[0];
    let plan = format!("peerage guest create pve-1/web {TINY} --dry-run");
    let warning = "net0 will get no address by DHCP, because backend has";
    prints(host, &plan, warning);
    prints(host, &plan, "peerage setup");
    assert!(!run(host, &format!("{plan} --ip 10.7.0.1/24")).contains(warning));

    run(host, "ip link add br9 up type bridge; ip address add 10.90.0.1/24 dev br9");
    refuses(host, &format!("{plan} --net br9"), "peerage setup --bridge br9");
    run(host, r#"sed -i 's/^bridges = .*/bridges = ["br9"]/' /etc/peerage/helper.toml"#);
    prints(host, &format!("{plan} --net br9"), "will get no address by DHCP, because br9 has");

    add_nat_network(&site);
    prints(host, &plan, "the network nat was chosen, because it has DHCP");

    // A bridge of the hosts needs no settings.
    add_host_bridges(&site);
    let output = run(host, &format!("peerage guest create web {TINY}"));
    assert!(output.contains("vmbr0 was chosen") && !output.contains("no address"), "{output}");
    assert!(output.contains("neither an SSH key nor a password"), "{output}");
    site.for_each_parallel(|host| drop(run(host, "peerage helper allow backups --yes")));
    run(host, "peerage storage add vault type=dir path=/mnt/vault content=backup");
    wait_for(host, "peerage settings status storage/vault", "applied on 2 of 2");
    run(
        host,
        "peerage guest clone web copy; peerage guest backup web --storage vault
        peerage guest restore vault/web pve-2/restored",
    );
    for name in ["copy", "restored"] {
        wait_for(host, &format!("peerage guest hardware {name}"), "vmbr0");
    }

    prints(host, "peerage guest set web --add-net backend", "warning: net1 will get no address");
    prints(host, "peerage guest clone web other", "warning: net1 will get no address");
}

#[test]
fn linux_guest_can_be_entered_with_the_line_that_wait_ready_prints() {
    let Some(site) = vm_site(2) else { return };
    let image =
        std::env::var("PEERAGE_CLOUD_IMAGE").expect("`tests/run --long` sets PEERAGE_CLOUD_IMAGE");
    let host = &site[0];
    add_nat_network(&site);
    let directory = host.path("/mnt/nas1/import");
    std::fs::create_dir_all(&directory).unwrap();
    assert!(Command::new("cp").arg(&image).arg(directory).status().unwrap().success());

    // The wait would exceed the time limit of a command on a test host.
    run(
        host,
        "ssh-keygen -qN '' -t ed25519 -f /root/key
        systemd-run sh -c 'peerage guest create pve-1/web --image nas1/cloud.raw --linked --disk 1 \
            --memory 512 --user ada --ssh-key /root/key.pub --wait-ready --json >/root/out \
            2>/root/err || cat /root/err >>/root/out
            touch /root/done'",
    );
    let result = || try_run(host, "sleep 1; test -e /root/done; cat /root/out");
    let (_, output) = until("the command has ended", BOOT_TIMEOUT, result, |(code, _)| *code == 0);
    let report: Value = serde_json::from_str(&output).expect(&output);
    assert_eq!(report["ssh"]["key_checked"], true, "{report}");
    let command = report["ssh"]["command"].as_str().unwrap();
    assert!(command.starts_with("ssh ada@10.50.0."), "{command}");
    prints(host, &format!("{command} -i /root/key -o StrictHostKeyChecking=no id"), "(ada)");

    // The other node has the same subnet, but not this VM in it.
    prints(&site[1], "peerage guest start web --wait-ready", "ssh -J ");
}
