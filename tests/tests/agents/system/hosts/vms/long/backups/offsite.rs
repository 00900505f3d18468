//! Off-site backups with the real restic: Debian's, and a current one. rclone serves REST and SFTP, and
//! MinIO serves S3.

use peerage_tests::hosts::{Host, HostKit, Site};

use super::rebuild::rebuild;
use crate::system::hosts::vms::backup_site::{
    TWO_DISKS, assert_same_disks, backup_site, backups, disk_file, disk_io, wait_until_clean,
};
use crate::system::hosts::vms::site::{prints, refuses, run, wait_for};

/// The directory with a host's mirror of the repository.
const MIRROR: &str = "/var/lib/peerage-vms/restic-*";

/// Installs restic on all hosts, and starts a server on the last. Returns the address of that host.
pub(super) fn serve(site: &Site, restic: &str, server: &str, port: u16) -> String {
    let tools = std::env::var("PEERAGE_OFFSITE_TOOLS").expect("`tests/run --long` sets it");
    let host = &site[site.len() - 1];
    for program in [restic, "rclone", "minio"] {
        let target = host.path(&format!("/usr/local/bin/{program}"));
        std::fs::copy(format!("{tools}/bin/{program}"), target).unwrap();
    }
    run(host, &format!("mkdir -p /srv/repository; cp /usr/local/bin/{restic} /mnt/san/restic"));
    site.for_each_parallel(|host| drop(run(host, "cp /mnt/san/restic /usr/local/bin/")));
    run(host, &format!("systemd-run --unit server -E HOME=/root {server}"));
    wait_for(host, &format!("ss -ltn sport = {port}"), "LISTEN");
    format!("10.77.0.{}", site.len())
}

pub(super) fn add_offsite(site: &Site, fields: &str) {
    run(&site[0], &format!("peerage storage add offsite type=restic {fields}"));
    let applied = format!("applied on {0} of {0}", site.len());
    wait_for(&site[0], "peerage settings status storage/offsite", &applied);
}

/// Runs the job, and waits until it has made its backup of the only guest.
fn run_job(host: &Host) {
    run(host, "peerage guest backup-job run nightly");
    wait_for(host, "peerage guest backup status --json | grep -q '\"due\"' || echo done", "done");
    let status = run(host, "peerage guest backup status");
    assert!(!status.contains("failed"), "{status}");
}

fn count(host: &Host, storage: &str) -> usize {
    backups(host, "a").iter().filter(|backup| backup["storage"] == storage).count()
}

#[test]
fn job_writes_increments_to_a_rest_server_and_restores_them() {
    let Some(site) = backup_site(2) else { return };
    let host = &site[0];
    let server = "rclone serve restic --addr :8000 --user ada --pass 'p/w' /srv/repository";
    let address = serve(&site, "restic-debian", server, 8000);
    refuses(host, "peerage storage add offsite type=restic repository=/etc", "must have the form");
    add_offsite(
        &site,
        &format!("repository=rest:http://{address}:8000/ username=ada secret-key=p/w"),
    );

    run(host, "peerage guest create pve-1/a --disk nas1:64M --memory 64M --net none");
    let disk = disk_file("a", "vda");
    run(host, &format!("head -c 64M /dev/urandom >/srv/data; qemu-img convert -n /srv/data -O qcow2 {disk}
        peerage guest backup-job add nightly --storage offsite --schedule 2-29 --retention keep-last=1"));
    let stored = || run(&site[1], "du -sb /srv/repository | cut -f1").parse::<u64>().unwrap();
    run_job(host);
    let full = stored();
    prints(host, "peerage guest backup status", "recovery-kit");

    // 1 % of the disk, in scattered writes.
    for cluster in 0..10 {
        run(host, "head -c 64k /dev/urandom >/srv/data");
        let write = format!("write -s /srv/data {}k 64k", cluster * 6400 + 64);
        disk_io(host, "a", 0, &write);
    }
    run_job(host);
    let added = stored() - full;
    println!("{added} bytes were added to {full}");
    assert!(added < (64 << 20) / 50, "{added}");
    assert!(backups(&site[1], "a")[1]["parent"].is_string());

    run(host, "peerage guest backup verify offsite/a; peerage guest restore offsite/a pve-2/b");
    run(&site[1], &format!("qemu-img convert {} /mnt/san/b.raw", disk_file("b", "vda")));
    run(host, &format!("qemu-img compare /mnt/san/b.raw {disk}; peerage guest remove b --yes"));

    // The guide's restore with restic and qemu-img alone.
    let password = host.cli(&["settings", "get", "storage/offsite", "--reveal", "--json"]).json();
    let password = password["fields"]["password"].as_str().unwrap();
    run(host, &format!(
        "export HOME=/root RESTIC_REPOSITORY=rest:http://ada:p%2Fw@{address}:8000/ RESTIC_PASSWORD={password}
        restic restore latest --tag name=a --target /srv/a
        qemu-img compare $(ls -d /srv/a/* | tail -1)/disk0.qcow2 {disk}"
    ));

    // A new chain lets the job forget the old one.
    run(host, "peerage guest set a --grow-disk disk0=65M; peerage recovery-kit /root/kit.toml");
    run_job(host);
    assert_eq!(count(host, "offsite"), 1);
    wait_for(host, "peerage backup-schedule show", ".age");
    wait_for(host, "peerage guest backup status | awk 'NR == 2 { print $2 }'", "ok");
    wait_until_clean(host);
    wait_for(host, "grep -c peerage-restic /proc/mounts || true", "0");

    run(&site[1], "systemctl stop server; rm /srv/repository/snapshots/*");
    run(&site[1], &format!("systemd-run -E HOME=/root {server}"));
    wait_for(host, "peerage guest backup status || true", "missing");
}

#[test]
fn copies_go_to_an_append_only_server_from_the_node_that_stores_the_backup() {
    let Some(site) = backup_site(2) else { return };
    let (host, other) = (&site[0], &site[1]);
    let server = "rclone serve restic --addr :8000 --append-only /srv/repository";
    let address = serve(&site, "restic", server, 8000);
    add_offsite(&site, &format!("repository=rest:http://{address}:8000/"));
    run(
        host,
        &format!(
            "peerage storage set nas1 content=images,iso,backup --wait all
        peerage guest create pve-1/a {TWO_DISKS} --start"
        ),
    );
    refuses(host, "peerage guest backup-job add nightly --storage nas1 --on pve-9", "pve-9");
    refuses(host, "peerage guest backup-job add nightly --storage nas1 --copy-to san", "restic");
    run(
        host,
        "peerage guest backup-job add nightly --storage nas1 --on pve-1,pve-2 --copy-to offsite \
        --schedule 2-29 --retention keep-last=1",
    );

    for pattern in [1, 2] {
        disk_io(host, "a", 1, &format!("write -P {pattern} 1M 64k"));
        run_job(host);
    }
    assert_eq!([count(host, "nas1"), count(host, "offsite")], [2, 2]);
    assert_eq!(run(host, "find /mnt/nas1 -name manifest.json"), "");
    prints(
        host,
        "peerage guest backup list a --storage nas1 | grep incremental",
        "stored on pve-2",
    );

    run(host, "peerage guest set a --grow-disk disk1=5M");
    run_job(host);
    assert_eq!([count(host, "nas1"), count(host, "offsite")], [1, 3]);
    prints(other, "journalctl | grep append-only", "pruning must run elsewhere");

    run(
        host,
        "peerage guest restore offsite/a pve-1/b --net none; peerage guest restore nas1/a pve-1/c",
    );
    for copy in ["b", "c"] {
        disk_io(host, copy, 1, "read -q -P 2 1M 64k");
    }
}

#[test]
fn incomplete_snapshot_is_hidden_from_all_nodes_of_an_append_only_server() {
    let Some(site) = backup_site(2) else { return };
    let host = &site[0];
    let server = "rclone serve restic --addr :8000 --append-only /srv/repository";
    let address = serve(&site, "restic-debian", server, 8000);
    add_offsite(&site, &format!("repository=rest:http://{address}:8000/"));
    let back_up = "peerage guest backup a --storage offsite";
    run(host, &format!("peerage guest create pve-1/a {TWO_DISKS}; {back_up}"));

    // restic then stores the zeros of the placeholder in place of the base.
    run(host, &format!("touch {MIRROR}/guests/*/*/disk0.qcow2"));
    refuses(host, back_up, "has not stored all files");
    assert_eq!([count(host, "offsite"), count(&site[1], "offsite")], [1, 1]);

    run(host, &format!("{back_up}; peerage guest backup verify offsite/a"));
}

#[test]
fn upkeep_frees_space_and_finds_missing_data() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    let address = serve(
        &site,
        "restic",
        "rclone serve restic --addr :8000 --cache-objects=false /srv/repository",
        8000,
    );
    add_offsite(&site, &format!("repository=rest:http://{address}:8000/"));
    run(host, "peerage guest create pve-1/a --disk nas1:32M --memory 64M --net none
        peerage guest backup-job add nightly --storage offsite --schedule 2-29 --retention keep-last=1
        peerage recovery-kit /root/kit.toml");
    for size in [33, 34] {
        run(
            host,
            &format!(
                "peerage guest set a --grow-disk disk0={size}M; head -c 32M /dev/urandom >/srv/data"
            ),
        );
        disk_io(host, "a", 0, "write -s /srv/data 0 32M");
        run_job(host);
    }
    let next_day = format!("rm -f {MIRROR}/checked {MIRROR}/pruned; systemctl restart peerage");
    let state = "peerage guest backup status | awk 'NR == 2 { print $2 }'";

    run(host, &next_day);
    wait_for(host, "du -sm /srv/repository | awk '$1 < 40 { print \"freed\" }'", "freed");
    wait_for(host, &format!("ls {MIRROR}"), "pruned");
    wait_for(host, state, "ok");

    let pack = run(host, "ls -S /srv/repository/data/*/* | head -1");
    run(host, &format!("mv {pack} /srv/pack; {next_day}"));
    wait_for(host, "peerage guest backup status", "has found damage");
    run(host, &format!("mv /srv/pack {pack}; peerage guest backup-job run nightly"));
    wait_for(host, state, "ok");
}

#[test]
fn sftp_needs_the_keys_of_both_sides() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    run(host, "cd /srv; for key in client server; do ssh-keygen -qt ed25519 -N '' -f $key; done");
    let server = "rclone serve sftp --addr :2222 --key /srv/server --authorized-keys /srv/client.pub \
        /srv/repository";
    let address = serve(&site, "restic", server, 2222);
    let fields =
        format!(r#"repository=sftp://ada@{address}:2222/lab "ssh-key=$(cat /srv/client)""#);
    refuses(host, &format!("peerage storage add offsite type=restic {fields}"), "host-key");
    add_offsite(&site, &format!(r#"{fields} "host-key=$(cat /srv/server.pub)""#));

    run(host, &format!("peerage guest create pve-1/a {TWO_DISKS} --start"));
    disk_io(host, "a", 1, "write -P 7 1M 64k");
    run(
        host,
        "peerage guest backup a --storage offsite; peerage guest backup a --storage san
        peerage guest restore offsite/a b",
    );
    let on_san = backups(host, "a").into_iter().find(|backup| backup["storage"] == "san").unwrap();
    disk_io(host, "b", 1, "read -q -P 7 1M 64k");
    run(host, "peerage guest kill a; peerage guest backup remove offsite/a/20 --yes");
    assert!(on_san["problem"].is_null() && count(host, "offsite") == 0);
    run(host, "peerage guest backup a --storage san");
    assert_same_disks(host, backups(host, "a").last().unwrap(), "a");

    run(host, r#"peerage storage set offsite "host-key=$(cat /srv/client.pub)" || true"#);
    wait_for(host, "peerage settings status storage/offsite || true", "Host key verification");
}

#[test]
fn cluster_is_rebuilt_from_s3() {
    let Some(kit) = HostKit::with_lxd() else { return };
    rebuild(&kit, |site| {
        let server = "-E MINIO_ROOT_USER=ada -E MINIO_ROOT_PASSWORD=secret-key -E MINIO_UPDATE=off \
            minio server /srv/repository";
        let address = serve(site, "restic", server, 9000);
        format!(
            "type=restic repository=s3:http://{address}:9000/lab username=ada secret-key=secret-key"
        )
    });
}

#[test]
fn boot_test_waits_for_the_guest_agent_and_removes_its_copy() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    let image = std::env::var("PEERAGE_CLOUD_IMAGE").expect("`tests/run --long` sets it");
    std::fs::copy(image, host.path("/srv/cloud.raw")).unwrap();
    run(host, "mv /srv/cloud.raw /mnt/nas1/import
        peerage guest create pve-1/a --image nas1/cloud.raw --linked --disk nas1:1G --memory 384M --net backend
        peerage guest backup-job add nightly --storage san --schedule 2-29 --boot-days 7
        peerage guest backup-job run nightly");
    wait_for(host, "virsh list --name", "boot-test-");
    assert!(!run(host, "virsh dumpxml $(virsh list --name)").contains("<interface"));
    let booted = || run(host, "peerage task list --action backup.test");
    let timeout = std::time::Duration::from_secs(1200);
    peerage_tests::wait::until("the copy boots", timeout, booted, |tasks| tasks.contains(" ok"));
    assert_eq!(run(host, "virsh list --all --name"), "a");
}
