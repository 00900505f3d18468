//! What a real Linux guest calls its devices, before and after its adoption.

use std::fs;
use std::time::Duration;

use data_encoding::BASE64;
use peerage_tests::hosts::Host;
use peerage_tests::wait::until;
use serde_json::{Value, json};

use super::{adoption_site, virt_install};
use crate::system::hosts::vms::site::{run, try_run};

/// The guest is emulated, and must first boot.
const TIMEOUT: Duration = Duration::from_secs(1200);

/// Prints each name of a disk with the disk's size, each interface with its address, and the UUID.
const IDENTITY: &str = "udevadm trigger --settle; for disk in /dev/disk/by-id/* /dev/disk/by-path/*; do \
    echo $disk $(blockdev --getsize64 $disk); done; \
    grep . /sys/class/net/*/address /sys/class/dmi/id/product_uuid /sys/bus/pci/devices/*/device; sync";

fn ask_agent(host: &Host, command: &str, arguments: &Value) -> Value {
    let request = json!({"execute": command, "arguments": arguments});
    let (_, output) = try_run(host, &format!("sleep 1; virsh qemu-agent-command a '{request}'"));
    serde_json::from_str::<Value>(&output).unwrap_or_default()["return"].take()
}

fn boot_and_identify(host: &Host) -> String {
    run(host, "virsh start a");
    let command = json!({"path": "/bin/sh", "arg": ["-c", IDENTITY], "capture-output": true});
    let start = || ask_agent(host, "guest-exec", &command);
    let process = until("the guest boots", TIMEOUT, start, Value::is_object);
    let status = || ask_agent(host, "guest-exec-status", &process);
    let result = until("the command ends", TIMEOUT, status, |status| status["exited"] == true);
    run(host, "virsh destroy a");
    let output = BASE64.decode(result["out-data"].as_str().unwrap().as_bytes()).unwrap();
    String::from_utf8(output).unwrap()
}

fn check_identity(machine: &str) {
    let Some(site) = adoption_site(1) else { return };
    let host = &site[0];
    let image =
        std::env::var("PEERAGE_CLOUD_IMAGE").expect("`tests/run --long` sets PEERAGE_CLOUD_IMAGE");
    fs::copy(image, host.path("/srv/cloud.raw")).unwrap();
    run(
        host,
        "cd /srv; qemu-img create -f qcow2 -F raw -b ../cloud.raw pool/a.qcow2
        for size in 1 2 3; do truncate -s ${size}M \"disk $size\"; done",
    );
    let options = format!(
        "--osinfo debian11 --machine {machine} --memory 512 --vcpus 1 --graphics spice \
         --disk '/srv/disk 1,bus=scsi' --disk '/srv/disk 2,bus=scsi' --disk '/srv/disk 3,serial=data' \
         --network default,model=e1000 --network default --network default"
    );
    virt_install(host, "a", &options);

    let before = boot_and_identify(host);
    let uuid = run(host, "virsh domuuid a");
    for name in ["drive-scsi0-0-0-1 2097152", "virtio-data", "/net/en", &uuid] {
        assert!(before.contains(name), "{before}");
    }
    run(host, "peerage guest adopt a");
    assert_eq!(boot_and_identify(host), before);
}

#[test]
fn guest_on_i440fx_keeps_its_disk_ids_interface_names_and_uuid() {
    check_identity("pc");
}

#[test]
fn guest_on_q35_keeps_its_disk_ids_interface_names_and_uuid() {
    check_identity("q35");
}
