//! `peerage setup` on hosts that have libvirt. The bridge has its own tests, and README's test
//! installs the packages.

use peerage_tests::clients::terminal::TerminalSession;
use peerage_tests::hosts::{Host, HostKit, Site};
use serde_json::Value;

use super::site::{prints, refuses, run, wait_for};

#[track_caller]
fn set_up(host: &Host, flags: &str) -> Value {
    let arguments = ["setup", "--json"].into_iter().chain(flags.split_whitespace());
    host.cli(&Vec::from_iter(arguments)).assert_exit(0).json()
}

/// Prints everything that a run may change, with the times of the files.
fn state(host: &Host) -> String {
    run(
        host,
        "stat -c '%n %y' /etc/peerage/* /etc/systemd/system/*; cat /etc/peerage/helper.toml
        cat /var/lib/peerage/setup.json || true; peerage settings export || true; ip -brief link
        systemctl is-enabled peerage-vms.service || true",
    )
}

#[test]
fn setup_before_the_join_asks_first_and_changes_nothing_the_second_time() {
    let Some(kit) = HostKit::with_engines() else { return };
    let site = Site::booted(&kit, 1);
    let host = &site[0];
    host.install();
    host.wait_ready();

    let before = state(host);
    let as_member_of_group = "setpriv --reuid=65534 --regid=peerage --clear-groups";
    refuses(host, &format!("{as_member_of_group} peerage setup --yes --nat"), "only root");
    refuses(host, "peerage --node pve-2 setup --yes", "as root on that host");
    refuses(host, "peerage setup --nat", "confirm with --yes");
    refuses(host, "peerage setup --yes", "`peerage setup --nat`");
    prints(host, "peerage setup --nat --dry-run", "copy the disks of VMs to a storage");
    run(host, "mkdir /etc/ufw; echo ENABLED=yes >/etc/ufw/ufw.conf");
    prints(host, "peerage setup --nat --dry-run", "ufw allow in on nat");
    let mut terminal = TerminalSession::spawn(host.command(&["peerage", "setup", "--nat"]));
    terminal.expect("lose their open connections").expect("[y/N]").type_text("n\r").expect_exit(4);
    assert_eq!(state(host), before);

    let first = set_up(host, "--yes --nat --without logs");
    assert_eq!([&first["changed"], &first["ready"]], [true, false]);
    prints(host, "peerage helper list | grep ^logs | tr -s ' '", "logs no");
    run(host, "peerage create lab");
    wait_for(host, "peerage settings status network/nat-subnet", "applied on 1 of 1");

    // Without --nat, it keeps the earlier choice. A unit that root has disabled stays so.
    run(host, "systemctl disable peerage-vms.service");
    let before = state(host);
    let second = set_up(host, "--without logs");
    assert_eq!([&second["changed"], &second["ready"]], [false, true]);
    assert_eq!(state(host), before);
    prints(host, "peerage guest create web --memory 64M --dry-run --json", r#""network":"nat""#);
}

mod long {
    use super::*;

    #[test]
    fn setup_uses_the_hosts_bridge_and_leaves_other_hosts_and_storages_alone() {
        let Some(kit) = HostKit::with_engines() else { return };
        let site = Site::with_cluster(&kit, 2);
        let [first, second] = &site[..] else { unreachable!() };
        run(first, "peerage storage add local type=dir path=/var/lib/vz content=iso disable=true");
        let foreign = run(first, "peerage settings get storage/local --json");
        run(first, "ip link add br7 type bridge; ip link set br7 up");

        assert_eq!(set_up(first, "--yes --bridge br7")["ready"], true);
        assert_eq!(set_up(first, "--bridge br7")["changed"], false);
        prints(first, "peerage guest create web --memory 64M --disk 8M --net br7", "local-vms");
        assert_eq!(run(first, "peerage settings get storage/local --json"), foreign);
        wait_for(second, "peerage settings get storage/local-vms nodes", "pve-1");
        assert_eq!(
            second.document_fields("storage/local-vms")["nodes"],
            serde_json::json!(["pve-1"])
        );

        // An installation that was interrupted is finished. Nothing has to be downloaded for that.
        run(
            second,
            ": >/etc/apt/sources.list; touch /var/lib/dpkg/updates/0000
            sed -i '/^Package: qemu-utils$/,/^Status/s/ok installed/ok unpacked/' /var/lib/dpkg/status",
        );
        let partial = set_up(second, "--yes --nat --without storage");
        assert_eq!(partial["parts"][0]["details"][0], "install qemu-utils");
        assert_eq!(partial["ready"], Value::Null);
        prints(second, "dpkg-query --status qemu-utils", "ok installed");

        // Root's limit stays, and the command says why the host is not ready.
        run(second, "printf '[storage]\\nfolders = [\"/srv\"]\\n' >>/etc/peerage/helper.toml");
        refuses(
            second,
            "peerage setup --yes --nat",
            "not ready for VMs: storage/local-vms has failed",
        );
        run(second, "sed -i 's|\\[\"/srv\"\\]|[\"/srv\", \"/mnt\"]|' /etc/peerage/helper.toml");
        assert_eq!(set_up(second, "")["ready"], true);

        // A renamed node keeps its storage, and a reinstalled one takes the former's place in it.
        run(first, "peerage node rename pve-2 second");
        assert_eq!(set_up(second, "")["changed"], false);
        run(second, "peerage leave --yes");
        let token = first.shell("peerage invite");
        run(second, &format!("peerage join --yes --name again {token}"));
        wait_for(first, "peerage settings get storage/local-vms nodes", "again");
        let nodes = first.document_fields("storage/local-vms")["nodes"].take();
        assert_eq!(nodes.as_array().unwrap().len(), 2, "{nodes}");
    }
}
