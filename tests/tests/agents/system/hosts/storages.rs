//! Storages mounted by systemd. A container cannot mount NFS or SMB, so a FUSE file system stands
//! in for the server. It hangs in the same way when its process is stopped.

use std::fs;

use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::report_skip;
use peerage_tests::wait::{LATER, until};

/// Mock script for `mount.nfs` and `mount.cifs`.
const MOUNT: &str = r#"#!/bin/sh
echo "$*" >>/srv/asked
while test -e /srv/slow; do sleep 0.1; done
test -e /srv/away && { echo "mount.nfs: Connection refused" >&2; exit 32; }
grep -qs password=wrong /etc/peerage/storage/* && { printf 'mount error(13): no\nRefer to it\n' >&2; exit 32; }
exec bindfs /srv/export "$2"
"#;

const NFS: &str = "peerage settings set storage/nas1 type=nfs server=10.0.0.9 export=/tank path=/mnt/nas-1 content=iso";

#[test]
fn unreachable_or_hung_share_blocks_nothing() {
    let Some(site) = site_with_mock_mounts() else { return };
    let host = &site[0];
    host.shell(&format!("touch /srv/away && {NFS}"));
    wait_for_storage_status(host, "nas1", "it cannot be mounted: mount.nfs: Connection refused");
    assert_ne!(host.run(&["touch", "/mnt/nas-1/lost"]).code, 0, "not even root writes there");
    assert_eq!(host.shell("ls -A /mnt/nas-1"), "");

    host.shell("rm /srv/away");
    wait_for_storage_status(host, "nas1", APPLIED);
    host.shell("test -d /srv/export/template/iso && systemctl is-enabled 'mnt-nas\\x2d1.mount'");
    host.shell("grep '^10.0.0.9:/tank /mnt/nas-1 .*nosuid,nodev' /srv/asked");

    let server = host.shell("pidof bindfs");
    host.shell(&format!("kill -STOP {server} && systemctl restart peerage"));
    host.wait_ready();
    host.shell("peerage settings set storage/local type=dir path=/mnt/local content=backup");
    wait_for_storage_status(host, "local", APPLIED);
    host.shell("test -d /mnt/local/dump");
    wait_for_storage_status(host, "nas1", "/mnt/nas-1 does not answer");
    host.shell(&format!("kill -CONT {server}"));
    wait_for_storage_status(host, "nas1", APPLIED);

    host.shell("peerage settings set storage/nas1 options=vers=4.2");
    wait_for_storage_status(host, "nas1", "still mounted with its earlier options");
    host.shell("systemctl restart 'mnt-nas\\x2d1.mount' && grep vers=4.2 /srv/asked");
    wait_for_storage_status(host, "nas1", APPLIED);
}

#[test]
fn killed_helper_resumes_mount_and_unmount() {
    let Some(site) = site_with_mock_mounts() else { return };
    let host = &site[0];
    let set = "peerage settings set storage/win type=cifs server=nas 'share=R&D (old) 5%m $data$' path=/mnt/win username=u password=-";
    host.shell(&format!("printf wrong | {set}"));
    wait_for_storage_status(
        host,
        "win",
        "mount error(13): no Refer to it; the server refuses the user or the password",
    );
    host.shell(&format!("rm /srv/asked && touch /srv/slow && printf hunter2 | {set}"));
    wait_for_command_success(host, "grep -F '//nas/R&D (old) 5%m $data$ /mnt/win' /srv/asked");
    host.shell("systemctl kill --signal=KILL peerage-hands && rm /srv/slow");
    wait_for_storage_status(host, "win", APPLIED);
    assert_eq!(host.shell("grep -rl hunter2 /etc /srv/asked | xargs stat -c '%U %a'"), "root 600");

    // Keep a file open on the mount, so that unmounting it fails.
    host.shell(
        "systemd-run --unit=user --property=Type=exec sh -c 'exec sleep 600 >/mnt/win/file'",
    );
    wait_for_command_success(host, "test -e /srv/export/file");
    host.shell("peerage settings unset storage/win");
    wait_for_storage_status(host, "win", "it cannot be unmounted");

    let slow = "#!/bin/sh\ntouch /srv/ending\nwhile test -e /srv/slow; do sleep 0.1; done\nexec umount -i $1\n";
    fs::write(host.path("/sbin/umount.fuse"), slow).unwrap();
    host.shell("touch /srv/slow && chmod +x /sbin/umount.fuse && systemctl stop user");
    wait_for_command_success(host, "test -e /srv/ending");
    host.shell("systemctl kill --signal=KILL peerage-hands && rm /srv/slow");
    let left = || host.shell("find /mnt /etc/systemd /etc/peerage -name '*win*'");
    until("nothing of it is left", LATER, left, String::is_empty);
    host.shell("test -e /srv/export/file");
}

#[test]
fn storage_cannot_hide_files_or_escape_allowlist() {
    let Some(site) = site_with_mock_mounts() else { return };
    let host = &site[0];
    host.shell("mkdir -p /mnt/full/x /mnt/disk /mnt/own && mount -t tmpfs own /mnt/own");
    host.shell("ln -s /opt /mnt/link && ln -s /opt /srv/export/template");
    let nfs = "type=nfs server=nas export=/tank";
    for (name, fields, why) in [
        ("out", format!("{nfs} path=/etc/cron.d"), "allows no storage in /etc"),
        ("link", format!("{nfs} path=/mnt/link"), "no link is followed"),
        ("full", format!("{nfs} path=/mnt/full"), "it is not empty"),
        ("own", format!("{nfs} path=/mnt/own"), "mounts something at /mnt/own by itself"),
        ("lure", format!("{nfs} path=/mnt/lure"), "template/iso cannot be created"),
        ("shared", format!("{nfs} path=/mnt/lure"), "storage/lure has the folder"),
        ("disk", "type=dir path=/mnt/disk is_mountpoint=yes".into(), "nothing is mounted"),
    ] {
        host.shell(&format!("peerage settings set storage/{name} content=iso {fields}"));
        wait_for_storage_status(host, name, why);
    }
    assert_eq!(host.shell("find /opt /mnt/disk /mnt/own -mindepth 1"), "");
}

/// Starts a one-node cluster whose allowlist permits storages in `/mnt`.
fn site_with_mock_mounts() -> Option<Site> {
    let site = Site::with_cluster(&HostKit::detect()?, 1);
    let host = &site[0];
    if host.run(&["sh", "-c", "mknod /dev/fuse c 10 229; : </dev/fuse"]).code != 0 {
        report_skip("storages: the hosts cannot use FUSE");
        return None;
    }
    fs::write(host.path("/sbin/mount.nfs"), MOUNT).unwrap();
    host.shell(
        "chmod +x /sbin/mount.nfs && ln /sbin/mount.nfs /sbin/mount.cifs && mkdir /srv/export",
    );
    fs::write(host.path("/etc/peerage/helper.toml"), "[storage]\nfolders = ['/mnt']\n").unwrap();
    Some(site)
}

/// Substring of `settings status --json` for a storage that is fully applied.
const APPLIED: &str = "\"why\":null";

#[track_caller]
fn wait_for_storage_status(host: &Host, storage: &str, expected: &str) {
    let status = || host.shell(&format!("peerage settings status storage/{storage} --json"));
    until(expected, LATER, status, |status| status.contains(expected));
}

#[track_caller]
fn wait_for_command_success(host: &Host, line: &str) {
    until(line, LATER, || host.run(&["sh", "-c", line]).code, |code| *code == 0);
}
