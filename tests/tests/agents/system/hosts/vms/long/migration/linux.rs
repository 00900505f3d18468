//! Debian's cloud image, with a TCP connection from a third host over VXLAN.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use peerage_tests::ProcessOutput;
use peerage_tests::wait::{LATER, until};

use super::start_migration;
use crate::system::hosts::vms::migration_site::{copies, live_migration_site};
use crate::system::hosts::vms::site::run;

/// The guest is emulated, and its disk is copied by a debug build.
const TIMEOUT: Duration = Duration::from_secs(1200);

/// Answers each line with a counter, after it has appended that to a file.
const USER_DATA: &str = "#cloud-config
bootcmd:
  - |
    systemd-run --no-block python3 -c '
    import os, socket
    peer = socket.create_server((\"\", 7000)).accept()[0]
    log = os.open(\"/root/log\", os.O_WRONLY | os.O_CREAT | os.O_SYNC)
    for counter, line in enumerate(peer.makefile()):
        os.write(log, b\"x\")
        peer.sendall(b\"%d\\n\" % counter)'
";

/// Harvester 1944: a VM was unreachable after its migration.
#[test]
fn tcp_connection_and_counter_survive_with_shared_and_copied_disks() {
    let Some(site) = live_migration_site(3) else { return };
    let image =
        std::env::var("PEERAGE_CLOUD_IMAGE").expect("`tests/run --long` sets PEERAGE_CLOUD_IMAGE");
    let (first, client) = (&site[0], &site[2]);
    assert!(Command::new("cp").arg(image).arg(first.path("/srv")).status().unwrap().success());
    std::fs::write(first.path("/srv/user-data"), USER_DATA).unwrap();
    run(
        first,
        "mv /srv/cloud.raw /mnt/san/import
        peerage guest create pve-1/a --image san/cloud.raw --linked --disk san:1G --memory 384M \
            --net backend --user-data /srv/user-data --ip 10.7.0.1/24 --start",
    );
    run(client, "ip address add 10.7.0.3/24 dev backend");
    let connect = || {
        let address = "10.7.0.1:7000".parse().unwrap();
        run(client, "sleep 1");
        client
            .namespace()
            .run_inside(|| TcpStream::connect_timeout(&address, Duration::from_secs(5)))
    };
    let stream = until("the guest listens", TIMEOUT, connect, Result::is_ok).unwrap();
    stream.set_read_timeout(Some(LATER)).unwrap();
    let (mut lines, mut counter) = (BufReader::new(&stream).lines(), 0..);
    let mut exchange = || {
        (&stream).write_all(b"\n").unwrap();
        assert_eq!(lines.next().unwrap().unwrap(), counter.next().unwrap().to_string());
    };

    for (arguments, target) in
        [("pve-1/a pve-2", 1), ("pve-2/a pve-1 --storage nas1", 0), ("pve-1/a pve-2", 1)]
    {
        let path = format!("tasks/{}", start_migration(client, arguments));
        let task = || {
            exchange();
            client.client().get(&path).unwrap()
        };
        let task = until("the migration ends", TIMEOUT, task, |it| it["status"] != "running");
        assert_eq!(task["status"], "ok", "{task}");
        println!("{task}");
        assert_eq!(copies(&site, "a"), [format!("{} running", site[target].name())]);
        exchange();
    }

    // Each write that the guest has confirmed is on the last copy of the disk.
    run(
        &site[1],
        "virsh destroy a; qemu-img convert -O raw /mnt/nas1/images/*/disk0.qcow2 /srv/disk.raw",
    );
    let partition = format!("{}?offset=1048576", site[1].path("/srv/disk.raw").display());
    ProcessOutput::run(Command::new("e2fsck").args(["-y", "-E", "journal_only", &partition]), "");
    let log =
        ProcessOutput::run(Command::new("debugfs").args(["-R", "cat /root/log", &partition]), "");
    assert_eq!(log.stdout, "x".repeat(counter.next().unwrap()));
}
