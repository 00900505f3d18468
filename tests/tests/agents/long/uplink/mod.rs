//! The bridge that `peerage setup` makes on a host with one card, under each real network manager.

mod lan;

use std::fs;

use peerage_tests::clients::terminal::TerminalSession;
use peerage_tests::hosts::HostKit;
use peerage_tests::wait::{LATER, eventually};

use self::lan::{Addressing, Lan, LanHost, Manager, ROUTER, SETUP};

const PROMPT: &str = "Keep it? [y/N]";

fn boot(manager: Manager, addressing: Addressing) -> Option<(LanHost, Lan)> {
    let kit = HostKit::with_network_managers()?;
    let lan = Lan::new();
    Some((LanHost::boot(&kit, &lan, 1, manager, addressing), lan))
}

/// Runs setup on a terminal, up to the question whether to keep the change.
fn setup_until_prompt(host: &LanHost, flags: &[&str]) -> TerminalSession {
    let mut terminal = TerminalSession::spawn(host.host.command(&[&SETUP, flags].concat()));
    terminal.expect("Make these changes?").type_text("y\n").expect(PROMPT);
    terminal
}

fn check_life_cycle(manager: Manager, addressing: Addressing) {
    let Some((mut host, lan)) = boot(manager, addressing) else { return };
    let files = host.files();
    let leases = lan.leases();
    assert_eq!(leases.len(), if addressing == Addressing::Dhcp { 2 } else { 0 });

    let plan = host.setup(&["--dry-run"]).assert_exit(0).stdout;
    assert!(plan.contains("create the bridge vmbr0 on eth0"), "{plan}");
    assert_eq!(plan.contains("99-peerage-network.cfg"), host.host.path("/etc/cloud").exists());
    assert_eq!(host.files(), files);

    setup_until_prompt(&host, &[]).type_text("n\n").expect("as before").expect_exit(1);
    host.assert_online("eth0");
    assert_eq!(host.files(), files);

    host.setup(&["--yes"]).assert_exit(0);
    host.assert_online("vmbr0");
    assert!(!lan.dhcp_log().contains("DHCPRELEASE"), "{}", lan.dhcp_log());
    let bridged_files = host.files();
    let again = host.setup(&["--yes"]).assert_exit(0).stdout;
    assert!(!again.contains("create"), "{again}");
    assert_eq!(host.files(), bridged_files);

    host.reboot();
    host.assert_online("vmbr0");
    assert_eq!(lan.leases(), leases);
    let vm = host.attach_vm();
    eventually("a VM reaches the LAN", LATER, || vm.run_shell(&format!("ping -c1 -W1 {ROUTER}")));

    let undone = host.setup(&["--undo", "--yes"]).assert_exit(0).stdout;
    assert!(undone.contains("disconnect guest0"), "{undone}");
    host.assert_online("eth0");
    assert_eq!(host.files(), files);
    assert_eq!(lan.leases(), leases);
}

fn check_broken_bridge(manager: Manager, addressing: Addressing) {
    let Some((host, _lan)) = boot(manager, addressing) else { return };
    let files = host.files();
    host.break_bridges();
    let failed = host.setup(&["--yes"]).assert_exit(1);
    failed.assert_stderr_contains(&["rolled back, and the network is as before"]);
    host.assert_online("eth0");
    assert_eq!(host.files(), files);
}

fn check_power_cut(manager: Manager, addressing: Addressing) {
    let Some((mut host, _lan)) = boot(manager, addressing) else { return };
    let files = host.files();
    host.start_broken_setup();
    assert_ne!(host.files(), files);
    host.host.power_cut();

    host.power_on();
    host.assert_online("eth0");
    assert_eq!(host.files(), files);
}

/// Defines a module of tests that run `$check`, one for each configuration.
macro_rules! tests {
    ($module:ident, $check:ident: $($name:ident = $manager:ident $addressing:ident),* $(,)?) => {
        mod $module {
            use super::{Addressing, Manager, $check};
            $(
                #[test]
                fn $name() {
                    $check(Manager::$manager, Addressing::$addressing);
                }
            )*
        }
    };
}

tests!(bridge_survives_a_reboot_and_is_undone, check_life_cycle:
    ifupdown_fixed = Ifupdown Fixed,
    ifupdown_dhclient = Ifupdown Dhcp,
    ifupdown_dhcpcd = IfupdownWithDhcpcd Dhcp,
    networkd_fixed = Networkd Fixed,
    networkd_dhcp = Networkd Dhcp,
    network_manager_fixed = Nm Fixed,
    network_manager_dhcp = Nm Dhcp,
    network_manager_automatic = NmAutomatic Dhcp,
    netplan_fixed = Netplan Fixed,
    netplan_dhcp = Netplan Dhcp,
    netplan_network_manager_fixed = NetplanWithNm Fixed,
    netplan_network_manager_dhcp = NetplanWithNm Dhcp,
);

tests!(broken_bridge_is_rolled_back, check_broken_bridge:
    ifupdown = Ifupdown Dhcp,
    networkd = Networkd Dhcp,
    network_manager = Nm Dhcp,
    netplan = Netplan Fixed,
);

tests!(power_cut_midway_restores_the_files_at_boot, check_power_cut:
    ifupdown = Ifupdown Fixed,
    networkd = Networkd Fixed,
    network_manager = Nm Fixed,
    netplan = Netplan Dhcp,
    netplan_network_manager = NetplanWithNm Fixed,
);

#[test]
fn loss_of_the_command_or_the_guard_or_a_reboot_rolls_back() {
    let Some((mut host, _lan)) = boot(Manager::Networkd, Addressing::Dhcp) else { return };
    let files = host.files();
    let setup_pid = "$(pgrep -f '^peerage setup')";
    for interruption in [
        format!("kill -HUP {setup_pid}"),
        format!("kill -KILL {setup_pid}"),
        "systemctl kill --signal=KILL peerage-uplink-guard".to_owned(),
    ] {
        let _terminal = setup_until_prompt(&host, &[]);
        host.setup(&["--yes"]).assert_exit(1).assert_stderr_contains(&["another `peerage setup`"]);
        host.host.shell(&interruption);
        host.wait_for_guard();
        host.assert_online("eth0");
        assert_eq!(host.files(), files, "{interruption}");
    }

    host.start_broken_setup();
    host.reboot();
    host.assert_online("eth0");
    assert_eq!(host.files(), files);
}

#[test]
fn answer_through_a_second_card_does_not_count_for_the_bridge() {
    let Some((host, lan)) = boot(Manager::Networkd, Addressing::Fixed) else { return };
    let card = "link add extra master lan up type veth peer name wlan9";
    lan.router.run_ip(&format!("{card} netns {}", host.host.namespace().path())).unwrap();
    // The router is reached through it while the bridge is down, and afterwards.
    host.host.shell(&format!(
        "ip link set wlan9 up; ip address add 192.168.77.60/32 dev wlan9
        ip route add {ROUTER} dev wlan9 table 7; ip rule add to {ROUTER} lookup 7"
    ));
    host.break_bridges();

    let failed = host.setup(&["--yes"]).assert_exit(1);
    failed.assert_stderr_contains(&["rolled back", &format!("{ROUTER} does not answer")]);
}

#[test]
fn bridge_that_has_stopped_working_can_be_undone() {
    let Some((host, _lan)) = boot(Manager::Networkd, Addressing::Fixed) else { return };
    let files = host.files();
    host.setup(&["--yes"]).assert_exit(0);
    host.break_bridges();
    host.host.shell("ip neighbour flush all");

    host.setup(&["--undo", "--yes"]).assert_exit(0).assert_stderr_contains(&["none was checked"]);
    host.assert_online("eth0");
    assert_eq!(host.files(), files);
}

#[test]
fn address_that_was_added_by_hand_causes_a_rollback_and_is_kept() {
    let Some((mut host, _lan)) = boot(Manager::Ifupdown, Addressing::Fixed) else { return };
    host.host.shell(
        "ip address add 192.168.77.40/24 dev eth0; ip route add 10.8.0.0/16 via 192.168.77.1",
    );
    host.original = host.state("eth0");
    let failed = host.setup(&["--yes"]).assert_exit(1);
    failed.assert_stderr_contains(&["as before", "the address 192.168.77.40/24 is missing"]);
    host.assert_online("eth0");
}

#[test]
fn undo_spares_edited_files_and_is_rolled_back_unless_confirmed() {
    let Some((host, _lan)) = boot(Manager::Ifupdown, Addressing::Fixed) else { return };
    setup_until_prompt(&host, &[]).type_text("y\n").expect_exit(0);
    let files = host.files();
    let vm = host.attach_vm();

    host.host.shell("echo '# mine' >>/etc/network/interfaces.d/lan");
    let refusal = host.setup(&["--undo", "--yes"]).assert_exit(4).stderr;
    assert!(
        fs::read_to_string(host.host.path("/etc/network/interfaces.d/lan"))
            .unwrap()
            .contains("mine")
    );
    host.host.shell(refusal.split('`').nth(1).unwrap());

    setup_until_prompt(&host, &["--undo"]).type_text("n\n").expect("as before").expect_exit(1);
    host.assert_online("vmbr0");
    assert_eq!(host.files(), files);
    eventually("the VM is attached again", LATER, || {
        vm.run_shell(&format!("ping -c1 -W1 {ROUTER}"))
    });
}

#[test]
fn obstacles_are_named_and_change_nothing() {
    let Some((host, lan)) = boot(Manager::Ifupdown, Addressing::Fixed) else { return };
    let files = host.files();
    let assert_refused = |reason: &str| {
        let refusal = host.setup(&["--yes", "--bridge", "lan0"]);
        assert!(refusal.code != 0 && refusal.stderr.contains(reason), "{refusal:?}");
    };

    host.host.shell("iptables -A INPUT -i eth0 -p tcp --dport 23 -j DROP");
    assert_refused("a firewall rule names eth0");
    host.host.shell("iptables -F; echo '  up /opt/tune' >>/etc/network/interfaces.d/lan");
    assert_refused("/etc/network/interfaces.d/lan:10");
    host.host.shell("sed -i '$d' /etc/network/interfaces.d/lan");
    lan.router.run_ip("link set lan down").unwrap();
    host.host.shell("ip neighbour flush all");
    assert_refused("no gateway or member answers on eth0");
    assert_eq!(host.files(), files);

    // A router that drops pings still answers ARP.
    lan.router.run_ip("link set lan up").unwrap();
    lan.router.run_shell("sysctl -w net.ipv4.icmp_echo_ignore_all=1").unwrap();
    host.setup(&["--yes", "--bridge", "lan0"]).assert_exit(0);
    assert_eq!(host.state("lan0"), host.original);
}

#[test]
fn bridged_traffic_passes_a_forward_policy_like_dockers() {
    let Some((mut host, _lan)) = boot(Manager::Networkd, Addressing::Fixed) else { return };
    let ping = format!("ping -c1 -W1 {ROUTER}");
    let drop_forwarded = "sysctl -w net.bridge.bridge-nf-call-iptables=1; iptables -P FORWARD DROP";
    host.setup(&["--yes"]).assert_exit(0);
    host.reboot();
    host.assert_online("vmbr0");
    host.host.shell(drop_forwarded);
    let vm = host.attach_vm();
    eventually("the VM reaches the LAN", LATER, || vm.run_shell(&ping));

    host.host.shell("iptables -F FORWARD");
    assert!(vm.run_shell(&ping).is_err(), "the policy drops bridged traffic");
    host.host.shell(
        "printf '[Service]\\nExecStart=/bin/true\\n' >/etc/systemd/system/docker.service
        systemctl daemon-reload; systemctl restart docker; systemctl restart docker",
    );
    eventually("a Docker that is installed later adds the rule", LATER, || vm.run_shell(&ping));
    assert_eq!(host.host.shell("iptables -S FORWARD | grep -c vmbr0"), "1");

    host.setup(&["--undo", "--yes"]).assert_exit(0);
    assert_eq!(host.host.shell("iptables -S FORWARD"), "-P FORWARD DROP");
}

#[test]
fn members_stay_connected_and_verify_the_bridge() {
    let Some(kit) = HostKit::with_network_managers() else { return };
    let lan = Lan::new();
    let hosts = [1, 2]
        .map(|number| LanHost::boot(&kit, &lan, number, Manager::Networkd, Addressing::Fixed));
    hosts[0].host.cli(&["create", "lab"]).assert_exit(0);
    let token = hosts[0].host.cli(&["invite"]).assert_exit(0).stdout;
    hosts[1].host.cli(&["join", token.trim(), "--yes"]).assert_exit(0);

    for (host, other) in [(&hosts[0], &hosts[1]), (&hosts[1], &hosts[0])] {
        let agent = host.host.agent_pid();
        let plan = host.setup(&["--yes"]).assert_exit(0).stdout;
        assert!(plan.contains(&format!("{ROUTER}, 192.168.77.1")), "{plan}");

        let path = format!("app/{}", host.host.name());
        host.host.set_fields(&path, serde_json::json!({"bridged": true})).unwrap();
        eventually("the other member gets the write", LATER, || {
            let fields = other.host.document_fields(&path);
            if fields["bridged"] == true { Ok(()) } else { Err(fields) }
        });
        assert_eq!(host.host.agent_pid(), agent);
    }
}
