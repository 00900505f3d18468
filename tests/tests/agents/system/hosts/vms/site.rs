//! Hosts that are ready for VMs, and what the tests ask of them.

use std::fs;

use peerage_tests::clients::terminal::TerminalSession;
use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::wait::{LATER, until};
use serde_json::Value;

use crate::system::hosts::vm_consoles::{boot_disk, wait_for_boot};

/// The options of a VM that boots in a second.
pub(super) const SMALL: &str = "--image nas1/boot.qcow2 --disk nas1:8M --memory 64M --net backend";

/// Returns hosts with the storage `nas1`, the VXLAN vnet `backend`, and the files /srv/boot.qcow2
/// and /srv/cd.iso.
pub(super) fn vm_site(hosts: usize) -> Option<Site> {
    Some(prepare(Site::with_cluster(&HostKit::with_engines()?, hosts)))
}

/// Sets a cluster up as [`vm_site`] does.
pub(super) fn prepare(site: Site) -> Site {
    let hosts = site.len();
    let mut iso = vec![0; 1 << 16];
    iso[0x8000..][..6].copy_from_slice(b"\x01CD001");
    site.for_each_parallel(|host| {
        fs::write(host.path("/srv/boot.raw"), boot_disk()).unwrap();
        fs::write(host.path("/srv/cd.iso"), &iso).unwrap();
        // The guests ignore the power button, and would delay each reboot of their host.
        let drop_ins = host.path("/etc/systemd/system/peerage-vms.service.d");
        fs::create_dir_all(&drop_ins).unwrap();
        let timeout = "[Service]\nEnvironment=PEERAGE_SHUTDOWN_TIMEOUT=1\n";
        fs::write(drop_ins.join("timeout.conf"), timeout).unwrap();
        run(
            host,
            "qemu-img convert -f raw -O qcow2 /srv/boot.raw /srv/boot.qcow2
            peerage helper allow storage network consoles vms --yes; virsh capabilities",
        );
    });
    run(&site[0], "peerage storage add nas1 type=dir path=/mnt/nas1 content=images,iso
        peerage network add overlay type=vxlan; peerage network add backend type=vnet zone=overlay tag=7");
    for path in ["storage/nas1", "network/backend"] {
        let applied = format!("applied on {hosts} of {hosts} node");
        wait_for(&site[0], &format!("peerage settings status {path}"), &applied);
    }
    site
}

/// Runs a script in which every command must succeed, and returns all that it prints.
#[track_caller]
pub(super) fn run(host: &Host, script: &str) -> String {
    let (code, output) = try_run(host, script);
    assert_eq!(code, 0, "{script}: {output}");
    output
}

pub(super) fn try_run(host: &Host, script: &str) -> (i32, String) {
    let output = host.run(&["sh", "-ec", &format!("exec 2>&1; {script}")]);
    (output.code, output.stdout.trim().to_owned())
}

#[track_caller]
pub(super) fn prints(host: &Host, script: &str, text: &str) {
    let output = run(host, script);
    assert!(output.contains(text), "{script} does not print {text:?}: {output}");
}

#[track_caller]
pub(super) fn refuses(host: &Host, script: &str, text: &str) {
    let (code, output) = try_run(host, script);
    assert!(code != 0 && output.contains(text), "{script} does not fail with {text:?}: {output}");
}

#[track_caller]
pub(super) fn wait_for(host: &Host, script: &str, text: &str) {
    let output = || try_run(host, &format!("sleep 0.2; {script}")).1;
    until(script, LATER, output, |output| output.contains(text));
}

#[track_caller]
pub(super) fn hardware(host: &Host, guest: &str) -> Value {
    host.cli(&["guest", "hardware", &format!("pve-1/{guest}"), "--json"]).assert_exit(0).json()
}

#[track_caller]
pub(super) fn disk_path(host: &Host, guest: &str, index: usize) -> String {
    hardware(host, guest)["disks"][index]["path"].as_str().unwrap().to_owned()
}

pub(super) fn console(host: &Host, guest: &str) -> TerminalSession {
    TerminalSession::attach(host.command(&["peerage", "guest", "console", guest]))
}

pub(super) fn assert_boots(host: &Host, guest: &str) {
    let mut serial = console(host, guest);
    wait_for_boot(&mut serial);
    serial.type_text("HAL").expect("IBM");
}

/// Lists the domains, and every file of a VM or an upload.
pub(super) fn remains(host: &Host) -> String {
    let (_, output) = try_run(host, "virsh -q list --all --name
        find /mnt /var/lib/peerage-vms /var/lib/libvirt -path '*-????-????-????-*' ! -name '*.removed' | sort");
    output
}
