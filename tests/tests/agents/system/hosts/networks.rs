//! Networks under systemd, beside Docker and libvirt.

use peerage_tests::hosts::{HostKit, Site};
use peerage_tests::wait::{LATER, until};

#[test]
fn storage_becomes_a_libvirt_pool_and_docker_forwards_a_vnet() {
    let Some(kit) = HostKit::with_engines() else { return };
    let site = Site::with_cluster(&kit, 1);
    let host = &site[0];
    let wait_for = |line: &str, text: &str| {
        until(line, LATER, || host.run(&["sh", "-c", line]).stdout, |output| output.contains(text));
    };
    host.shell("peerage helper allow storage network --yes");
    host.shell("peerage settings set storage/vms type=dir path=/mnt/vms libvirt=true");
    wait_for("peerage storage list", "active");
    host.shell("virsh vol-create-as peerage-vms disk.raw 1M");
    host.shell("peerage settings unset storage/vms");
    wait_for("echo pools $(virsh pool-list --all --name | grep -c peerage)", "pools 0");
    host.shell("test -e /mnt/vms/disk.raw");

    host.shell("peerage settings set network/local type=simple");
    host.shell("peerage settings set network/lan type=vnet zone=local");
    wait_for("iptables --list-rules", "-A PEERAGE-FORWARD -i lan -o lan -j ACCEPT");
}

mod long {
    use super::*;

    #[test]
    fn network_is_back_after_a_reboot_without_the_agent() {
        let Some(kit) = HostKit::detect() else { return };
        let mut site = Site::with_cluster(&kit, 2);
        site.for_each_parallel(|host| drop(host.shell("peerage helper allow network --yes")));
        site[0].shell("peerage settings set network/overlay type=vxlan");
        site[0].shell("peerage settings set network/lan type=vnet zone=overlay tag=7");
        // These hosts have no WireGuard.
        let status = || site[0].shell("peerage settings status network/lan 2>&1; true");
        until("it says so", LATER, status, |status| {
            status.contains("install the package wireguard-tools")
        });
        assert!(!site[0].shell("ip link").contains("pvx7"));
        site[0].shell("peerage settings set network/overlay encrypted=false");
        until("it is applied", LATER, status, |status| status.contains("applied on 2 of 2 nodes"));

        site[1].shell("ip link delete dev lan");
        until(
            "it is back",
            LATER,
            || site[1].shell("ip link"),
            |links| links.contains("master lan"),
        );

        site[1].shell(
            "systemctl mask --now peerage-hands.socket peerage-hands.service && \
             ip link delete dev lan && ip link delete dev pvx7",
        );
        site[1].reboot();
        site[1].wait_booted();
        site[1].shell(
            "ip link show dev pvx7 up | grep 'master lan' && bridge fdb show dev pvx7 | grep dst",
        );
    }
}
