//! Debian with its cloud kernel and cloud-init, on two nodes.

use std::process::Command;
use std::time::Duration;

use peerage_tests::wait::until;

use crate::system::hosts::vms::site::{console, run, try_run, vm_site, wait_for};

/// Two emulated guests boot at once.
const BOOT_TIMEOUT: Duration = Duration::from_secs(1200);

/// virt-manager 445: this kernel sees no SATA CD. lima 2037: the user `admin` was not created.
#[test]
fn cloud_init_sets_up_two_vms_that_reach_each_other_over_vxlan() {
    let Some(site) = vm_site(2) else { return };
    let image =
        std::env::var("PEERAGE_CLOUD_IMAGE").expect("`tests/run --long` sets PEERAGE_CLOUD_IMAGE");
    let from = &site[0];
    run(from, "ssh-keygen -qN '' -t ed25519 -C ada-laptop -f /root/key");
    for number in [1, 2] {
        let directory = site[number - 1].path("/mnt/nas1/import");
        std::fs::create_dir_all(&directory).unwrap();
        assert!(Command::new("cp").arg(&image).arg(directory).status().unwrap().success());
        run(
            from,
            &format!(
                "echo '#0: 12' | peerage guest create pve-{number}/vm{number} --image nas1/cloud.raw --linked \
            --disk 1G --memory 512M --net backend,mac=52:54:00:12:34:5{number} --user admin --password-stdin \
            --ssh-key /root/key.pub --ip 10.7.0.{number}/24 --gateway 10.8.0.1 --start"
            ),
        );
    }
    // A console would exceed the time limit of a command on a test host.
    let request =
        r#"{"execute": "guest-file-open", "arguments": {"path": "/run/cloud-init/result.json"}}"#;
    for number in [1, 2] {
        let line = format!("sleep 2; virsh qemu-agent-command vm{number} '{request}'");
        until(
            "cloud-init has finished",
            BOOT_TIMEOUT,
            || try_run(&site[number - 1], &line),
            |it| it.0 == 0,
        );
    }
    // On a slow host, the guest stops waiting for its serial port, and then starts no login there.
    let start_login = r#"{"execute": "guest-exec",
        "arguments": {"path": "systemctl", "arg": ["start", "serial-getty@ttyS0"]}}"#;
    run(&site[1], &format!("virsh qemu-agent-command vm2 '{start_login}'"));
    let mut second = console(from, "pve-2/vm2");
    second.type_text("\r").expect("vm2 login:");
    second.type_text("admin\r").expect("Password:").type_text("#0: 12\r").expect("admin@vm2");
    second.type_text("cat .ssh/authorized_keys; ip route; sudo ping -c 1 -s 3000 -w 90 10.7.0.1\r");
    second.expect("ada-laptop").expect("default via 10.8.0.1").expect("3008 bytes from");
    wait_for(from, "peerage guest list --json", "10.7.0.2");
}
