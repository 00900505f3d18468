//! Disks and network cards that a running guest gets and loses.

use std::process::Command;
use std::time::Duration;

use data_encoding::BASE64;
use peerage_tests::hosts::Host;
use peerage_tests::wait::until;
use serde_json::{Value, json};

use crate::system::hosts::vms::migration_site::{
    live_migration_site, migration_site, start_counter, wait_for_counter,
};
use crate::system::hosts::vms::site::{hardware, prints, run, try_run, wait_for};

/// The guest is emulated.
const BOOT_TIMEOUT: Duration = Duration::from_secs(1200);

fn ask_agent(host: &Host, command: &Value) -> Option<Value> {
    let (code, reply) = try_run(host, &format!("virsh qemu-agent-command a '{command}'"));
    (code == 0).then(|| reply.parse::<Value>().unwrap()["return"].take())
}

/// Runs a script in the guest. It must have no single quote.
fn in_guest(host: &Host, script: &str) -> Option<String> {
    let arguments = json!({"path": "sh", "arg": ["-c", script], "capture-output": true});
    let started = ask_agent(host, &json!({"execute": "guest-exec", "arguments": arguments}))?;
    let status = json!({"execute": "guest-exec-status", "arguments": started});
    let has_exited =
        |reply: &Option<Value>| reply.as_ref().is_some_and(|reply| reply["exited"] == true);
    let reply = until("the script ends", BOOT_TIMEOUT, || ask_agent(host, &status), has_exited)?;
    let output = BASE64.decode(reply["out-data"].as_str().unwrap_or_default().as_bytes()).unwrap();
    Some(String::from_utf8(output).unwrap().split_whitespace().collect::<Vec<_>>().join(" "))
}

/// Prints the guest's state and the traces of its kernel if the test fails. They come from a dump of
/// its memory, which also works for a guest that hangs.
struct CrashReport<'a>(&'a Host);

impl Drop for CrashReport<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let script = "virsh domstate a --reason
                virsh qemu-monitor-command a --hmp 'info registers' | grep RIP=
                virsh dump a /srv/memory --memory-only
                tr -d '\\0' </srv/memory |
                    LC_ALL=C grep -aoP '(RIP: 00\\d\\d:|panic - not syncing: )\\w.{0,1500}' | head -20";
            eprintln!("--- the guest:\n{}", try_run(self.0, script).1);
        }
    }
}

#[track_caller]
fn wait_in_guest(host: &Host, script: &str, expected: &str) {
    let _report = CrashReport(host);
    let output = || {
        run(host, "sleep 1");
        in_guest(host, script)
    };
    until(script, BOOT_TIMEOUT, output, |output| output.as_deref() == Some(expected));
}

/// Changes the VM, and asserts that nothing waits for a restart.
#[track_caller]
fn change(host: &Host, options: &str) {
    let output = run(host, &format!("peerage guest set a {options} --yes"));
    assert!(!output.contains("pending") && !output.contains("waits"), "{options}: {output}");
}

#[test]
fn linux_gets_and_loses_disks_and_cards_and_then_migrates() {
    let Some(site) = live_migration_site(2) else { return };
    let image =
        std::env::var("PEERAGE_CLOUD_IMAGE").expect("`tests/run --long` sets PEERAGE_CLOUD_IMAGE");
    let first = &site[0];
    let second = &site[1];
    assert!(Command::new("cp").arg(image).arg(first.path("/srv")).status().unwrap().success());
    site.for_each_parallel(|host| {
        run(
            host,
            r#"for lan in lan1 lan2; do ip link add $lan up type bridge; done
            sed -i 's/^bridges = .*/bridges = ["lan*"]/' /etc/peerage/helper.toml"#,
        );
    });
    run(
        first,
        "mv /srv/cloud.raw /mnt/san/import
        peerage guest create pve-1/a --image san/cloud.raw --linked --disk san:1G --disk san:8M \
            --memory 384M --net backend --ip 10.7.0.1/24 --start",
    );
    // The sizes of the small disks in MiB, without that of cloud-init.
    let disks =
        "lsblk -bdno SIZE | while read size; do echo $((size >> 20)); done | grep -Ex [4-9] | sort";
    let cards = "cat /sys/class/net/e*/mtu | sort";
    wait_in_guest(first, disks, "8");

    change(first, "--add-disk san:4M --add-disk san:5M,bus=scsi --add-net lan1");
    wait_in_guest(first, disks, "4 5 8");
    let backend_mtu = run(first, "ip -o link show backend | awk '{ print $5 }'");
    wait_in_guest(first, cards, &format!("{backend_mtu} 1500"));

    change(first, "--set-net net1=lan2");
    prints(first, "ip -o link show master lan2", "vnet");
    wait_in_guest(
        first,
        "for card in /sys/class/net/e*; do ip link set ${card##*/} up; cat $card/carrier; done",
        "1 1",
    );
    change(first, "--remove-disk disk1");
    wait_in_guest(first, disks, "4 5");
    change(first, "--remove-disk disk1");
    assert_eq!(hardware(first, "a")["disks"].as_array().unwrap().len(), 3);

    run(first, "peerage guest migrate a pve-2");
    change(second, "--set-net net1=backend --remove-disk disk3");
    wait_in_guest(second, cards, &format!("{backend_mtu} {backend_mtu}"));
    wait_in_guest(second, disks, "4");
    change(second, "--remove-net net0 --attach-disk disk3");
    wait_in_guest(second, cards, &backend_mtu);
    wait_in_guest(second, disks, "4 5");
    run(first, "peerage guest migrate a pve-1");
    wait_in_guest(first, disks, "4 5");
}

/// Nova 1882521: a volume was deleted while its guest had not released it.
#[test]
fn what_the_hardware_or_the_guest_refuses_stays_pending_and_keeps_its_data() {
    let Some(site) = migration_site(1) else { return };
    let host = &site[0];
    let mut serial = start_counter(host, "pve-1/a", "nas1", "--disk nas1:4M");
    let pending = || {
        let changes = hardware(host, "a")["pending"].as_array().unwrap().clone();
        Value::from_iter(changes.into_iter().map(|change| change["item"].clone()))
    };

    let sata = "peerage guest set a --add-disk 4M,bus=sata";
    prints(host, &format!("{sata} --dry-run"), "the bus sata does not allow hot-plugging");
    prints(host, sata, "the bus sata does not allow hot-plugging");
    run(host, "peerage guest set a --add-net backend --no-hotplug");
    // This guest has no ACPI.
    prints(host, "peerage guest set a --remove-disk disk1 --yes", "has not released it");
    run(host, "test -e /mnt/nas1/images/*/disk1.qcow2");
    assert_eq!(pending(), json!(["disk1", "disk2", "net1"]));

    run(host, "peerage guest set a --revert");
    assert_eq!(pending(), json!([]));
    prints(host, "peerage guest set a --revert", "has no pending changes");
    run(host, "peerage guest set a --hostname other");
    prints(host, "peerage guest set a --revert", "cloud-init cannot be reverted");
    wait_for_counter(&mut serial, 1);

    run(host, "peerage guest create old --disk 4M --memory 64M --hardware-revision 1 --start");
    prints(host, "peerage guest set old --add-disk 4M", "--upgrade-hardware");
    run(
        host,
        "peerage guest set old --upgrade-hardware; peerage guest kill old; peerage guest start old",
    );
    prints(host, "peerage guest set old --add-disk 4M", "disk2 is plugged in");
    run(host, "peerage guest create pc --disk 4M --memory 64M --machine i440fx --start");
    prints(host, "peerage guest set pc --add-disk 4M", "disk1 is plugged in");
    wait_for(host, "ls /var/lib/peerage-vms | grep -c hotplug || true", "0");
}
