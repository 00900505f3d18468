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
test -e /srv/stale && exec perl /srv/stale "$2"
exec bindfs /srv/export "$2"
"#;

/// Mounts a FUSE file system that answers every request with `ESTALE`, once: see fuse(4).
const STALE_MOUNT: &str = r#"unlink $0; sysopen F, "/dev/fuse", 2; fcntl F, 2, 0;
system qw(mount -i -t fuse -o), "fd=" . fileno(F) . ",rootmode=40000,user_id=0,group_id=0,allow_other", "stale", $ARGV[0];
exit if fork; close STDOUT; close STDERR;
while (sysread F, $request, 1 << 20) {
    ($opcode, $unique) = unpack "x4 L Q", $request;
    $body = $opcode == 26 ? pack("L4 S2 L", 7, 22, 0, 0, 0, 0, 4096) : "";
    syswrite F, pack("L l Q", 16 + length $body, $body ? 0 : -116, $unique) . $body;
}"#;

const NFS: &str = "peerage settings set storage/nas1 type=nfs server=10.0.0.9 export=/tank path=/mnt/nas-1 content=iso";

#[test]
fn storage_cannot_hide_files_or_escape_allowlist() {
    let Some(site) = site_with_mock_mounts() else { return };
    let host = &site[0];
    host.shell("mkdir -p /mnt/full/x /mnt/disk /mnt/own && mount -t tmpfs own /mnt/own");
    host.shell("ln -s /opt /mnt/link && ln -s /opt /srv/export/template");
    let nfs = "type=nfs server=nas export=/tank";
    for (name, fields, why) in [
        ("out", format!("{nfs} path=/etc/cron.d"), "storage in /etc is not allowed"),
        ("link", format!("{nfs} path=/mnt/link"), "symbolic link"),
        ("full", format!("{nfs} path=/mnt/full"), "mount point is not empty"),
        ("own", format!("{nfs} path=/mnt/own"), "already has a mount at /mnt/own"),
        ("lure", format!("{nfs} path=/mnt/lure"), "template/iso cannot be created"),
        ("shared", format!("{nfs} path=/mnt/lure"), "storage/lure already uses the directory"),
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

mod long {
    use super::*;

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
        assert_eq!(
            host.shell("grep -rl hunter2 /etc /srv/asked | xargs stat -c '%U %a'"),
            "root 600"
        );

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

    /// <https://github.com/home-assistant/supervisor/issues/4985>
    #[test]
    fn stale_share_is_mounted_again_and_storages_precede_guests_at_boot() {
        let Some(mut site) = site_with_mock_mounts() else { return };
        let host = &mut site[0];
        fs::write(host.path("/srv/stale"), STALE_MOUNT).unwrap();
        host.shell(&format!("{NFS} options=defaults,nofail,_netdev"));
        wait_for_storage_status(host, "nas1", APPLIED);
        host.shell("test ! -e /srv/stale && test -d /srv/export/template/iso");

        // The programs of LVM and libvirt only log their calls.
        host.shell(
            r#"printf '#!/bin/sh\necho ${0##*/} >>/srv/calls; echo 1000 400\n' >/sbin/vgs; chmod +x /sbin/vgs
            ln /sbin/vgs /sbin/vgchange; ln /sbin/vgs /sbin/libvirtd
            printf '[Service]\nType=oneshot\nExecStart=/sbin/libvirtd\n[Install]\nWantedBy=multi-user.target\n' >/etc/systemd/system/libvirtd.service
            echo "types = ['lvm', 'nfs']" >>/etc/peerage/helper.toml; peerage settings set storage/vg type=lvm vgname=vg0"#,
        );
        wait_for_storage_status(host, "vg", APPLIED);
        assert!(
            host.shell("systemctl show -p Before 'mnt-nas\\x2d1.mount'")
                .contains("libvirtd.service")
        );
        host.shell("systemctl enable libvirtd; systemctl disable --now peerage; rm /srv/calls; systemctl reboot &");
        until("it reboots", LATER, || host.boot_if_rebooting(), |has_booted| *has_booted);
        let calls = || host.shell("cat /srv/calls || true");
        assert_eq!(
            until("libvirt starts", LATER, calls, |log| log.contains("libvirtd")),
            "vgs\nvgchange\nlibvirtd"
        );

        host.shell("systemctl start peerage && peerage settings unset storage/vg");
        wait_for_command_success(host, "test ! -e /etc/systemd/system/peerage-storage.service");
    }

    #[test]
    fn unreachable_or_hung_share_blocks_nothing() {
        let Some(site) = site_with_mock_mounts() else { return };
        let host = &site[0];
        host.shell(&format!("touch /srv/away && {NFS}"));
        wait_for_storage_status(
            host,
            "nas1",
            "it cannot be mounted: mount.nfs: Connection refused",
        );
        assert_ne!(host.run(&["touch", "/mnt/nas-1/lost"]).code, 0, "not even root writes there");
        assert_eq!(host.shell("ls -A /mnt/nas-1"), "");

        host.shell("rm /srv/away");
        wait_for_storage_status(host, "nas1", APPLIED);
        host.shell(
            "test -d /srv/export/template/iso && systemctl is-enabled 'mnt-nas\\x2d1.mount'",
        );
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
        wait_for_storage_status(host, "nas1", "still mounted with its previous options");
        host.shell("systemctl restart 'mnt-nas\\x2d1.mount' && grep vers=4.2 /srv/asked");
        wait_for_storage_status(host, "nas1", APPLIED);
    }
}
