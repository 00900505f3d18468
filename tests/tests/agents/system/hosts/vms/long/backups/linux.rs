//! Debian's cloud image with its guest agent: the freeze, the thaw, and the network after a restore.

use std::fs;
use std::io::Read as _;
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use peerage_tests::wait::until;

use crate::system::hosts::vms::backup_site::{backup_site, wait_until_clean};
use crate::system::hosts::vms::crashes::stepping::WORKER;
use crate::system::hosts::vms::site::{prints, run, wait_for};

/// The guest is emulated.
const BOOT_TIMEOUT: Duration = Duration::from_secs(1200);

/// Each client appends to a file, which only a freeze flushes, and gets its contents. The hook of
/// the guest agent is slow or fails on demand.
const USER_DATA: &str = r#"#cloud-config
bootcmd:
  - |
    cd /etc/systemd/system; test -e /root/log || printf first >/root/log
    printf '[Socket]\nListenStream=7000\nAccept=yes\n[Install]\nWantedBy=sockets.target\n' >log.socket
    printf '[Service]\nStandardOutput=socket\nExecStart=sh -c "printf + >>/root/log; cat /root/log"\n' >log@.service
    mkdir -p /etc/qemu; printf '[general]\nfsfreeze-hook=/root/hook\n' >/etc/qemu/qemu-ga.conf
    printf '#!/bin/sh\n[ ! -e /run/$1 ] || . /run/$1\n' >/root/hook; chmod +x /root/hook
    systemctl enable --now --no-block log.socket
"#;

/// oVirt's vdsm 160: a freeze blocked for hours. KubeVirt 16653: the thaw failed after Windows had
/// ended the freeze by itself.
#[test]
fn guest_is_frozen_always_thawed_and_reachable_after_a_restore() {
    let Some(site) = backup_site(1) else { return };
    let image =
        std::env::var("PEERAGE_CLOUD_IMAGE").expect("`tests/run --long` sets PEERAGE_CLOUD_IMAGE");
    let (host, backup) = (&site[0], "peerage guest backup pve-1/a");
    assert!(Command::new("cp").arg(image).arg(host.path("/srv")).status().unwrap().success());
    fs::write(host.path("/srv/user-data"), USER_DATA).unwrap();
    run(
        host,
        "mv /srv/cloud.raw /mnt/nas1/import; ip address add 10.7.0.3/24 dev backend
        peerage guest create pve-1/a --image nas1/cloud.raw --linked --disk nas1:1G --memory 384M \
            --net backend --user-data /srv/user-data --ip 10.7.0.1/24 --start",
    );
    let append = || {
        let connect = || {
            run(host, "sleep 1");
            host.namespace().run_inside(|| {
                TcpStream::connect_timeout(
                    &"10.7.0.1:7000".parse().unwrap(),
                    Duration::from_secs(5),
                )
            })
        };
        let (mut stream, mut log) = (
            until("the guest listens", BOOT_TIMEOUT, connect, Result::is_ok).unwrap(),
            String::new(),
        );
        stream
            .set_read_timeout(Some(BOOT_TIMEOUT))
            .and_then(|()| stream.read_to_string(&mut log))
            .unwrap();
        log
    };
    let agent = |command: &str, arguments: &str| {
        format!(
            r#"virsh qemu-agent-command a '{{"execute": "guest-{command}", "arguments": {{{arguments}}}}}'"#
        )
    };
    let in_guest = |script: &str| {
        let started = run(
            host,
            &agent(
                "exec",
                &format!(r#""path": "sh", "arg": ["-c", "rm -f /run/freeze /run/thaw; {script}"]"#),
            ),
        );
        let pid = &started.parse::<serde_json::Value>().unwrap()["return"]["pid"];
        wait_for(host, &agent("exec-status", &format!(r#""pid": {pid}"#)), r#""exited":true"#);
    };
    let status = agent("fsfreeze-status", "");
    assert_eq!(append(), "first+");
    wait_for(host, &status, "thawed");
    prints(host, &format!("{backup} --no-freeze"), "crash-consistent");
    for (hook, warning) in [
        ("exit 1 >/run/freeze", "could not be frozen"),
        ("sleep 65 >/run/freeze", "could not be frozen"),
        ("exit 1 >/run/thaw", "ended the freeze early"),
    ] {
        in_guest(&format!("echo {hook}"));
        let output = run(host, backup);
        assert!(
            output.contains(warning) && output.contains("crash-consistent"),
            "{hook}: {output}"
        );
        prints(host, &status, "thawed");
    }

    // The worker dies during the freeze, while no agent could recover.
    in_guest("echo sleep 15 >/run/freeze");
    run(host, &format!("{backup} --detach"));
    wait_for(host, "ls /var/lib/peerage-vms | grep -c 'freeze$'", "1");
    wait_for(host, &format!("timeout 3 {status} || echo busy"), "busy");
    run(host, &format!("pkill -STOP {WORKER}; systemctl stop peerage; pkill -KILL {WORKER}"));
    wait_for(host, &status, "frozen");
    run(host, "systemctl start peerage");
    wait_until_clean(host);
    prints(host, &status, "thawed");

    in_guest("true");
    prints(host, "peerage guest snapshot add pve-1/a one", "were frozen");
    assert_eq!(append(), "first++");
    prints(host, backup, "file-system consistent");
    run(
        host,
        "peerage guest kill pve-1/a; peerage guest remove pve-1/a --yes; peerage guest restore san/a --start",
    );
    assert_eq!(append(), "first+++");
}
