//! Hosts with SELinux, ZFS, an old libvirt, or old Secure Boot certificates.
//!
//! The test kernel has neither SELinux nor ZFS, so their files in `/sys` and `/proc` are stand-ins.
//! This shows what peerage does on such a host, and not that SELinux permits it.

use std::fs;

use peerage_tests::hosts::{Host, HostKit, Site};

use crate::system::hosts::transient_units::refuse_pipes_through_dbus;
use crate::system::hosts::vms::backup_site::allow_backups;
use crate::system::hosts::vms::migration_site::{
    migration_site, prepare_migrations, start_counter, wait_for_counter,
};
use crate::system::hosts::vms::site::{prints, run, vm_site, wait_for};

const ENFORCE: &str =
    "mount -t tmpfs none /sys/fs; mkdir /sys/fs/selinux; echo 1 >/sys/fs/selinux/enforce";

/// Shows a worker /mnt/nas1 on ZFS, and an ARC that takes nearly all memory.
const ON_ZFS: &str = r#"mkdir -p /run/real; mount --rbind /proc /run/real; mount -t tmpfs none /proc
ln -s /run/real/* /proc; rm /proc/self /proc/meminfo; mkdir -p /proc/self /proc/spl/kstat/zfs
ln -s /run/real/self/* /proc/self; rm /proc/self/mountinfo; ln -sf /usr/bin/peerage /proc/self/exe
{ cat /run/real/self/mountinfo; echo '999 1 0:99 / /mnt/nas1 rw - zfs tank rw'; } >/proc/self/mountinfo
printf 'MemTotal: 8388608 kB\nMemAvailable: 102400 kB\n' >/proc/meminfo
printf 'c_min 4 1073741824\nsize 4 7516192768\n' >/proc/spl/kstat/zfs/arcstats
exec "$@""#;

fn trace_of(host: &Host) -> String {
    run(host, "cat /srv/trace; : >/srv/trace")
}

#[test]
fn vms_need_no_pipe_through_dbus_and_their_sockets_are_labelled() {
    let Some(kit) = HostKit::with_engines() else { return };
    let site = Site::with_shared_dir(&kit, 2, "/mnt/san");
    site.for_each_parallel(refuse_pipes_through_dbus);
    let site = prepare_migrations(site);
    allow_backups(&site);
    let mut serial = start_counter(&site[0], "pve-1/a", "nas1", "");

    let label = "system_u:object_r:qemu_var_run_t:s0";
    let strace = "strace -A -o /srv/trace -s 80 -e trace=lsetxattr,openat,write";
    for host in site.iter() {
        run(host, &format!("setfattr -n security.selinux -v {label} /run/libvirt/qemu"));
        fs::write(host.path("/srv/prefix"), format!("{ENFORCE}; exec {strace} \"$@\"")).unwrap();
    }
    let labels = |trace: &str, dir: &str| {
        let call = format!("lsetxattr(\"/run/libvirt/{dir}");
        trace
            .lines()
            .any(|line| line.contains(&call) && line.contains(label) && line.ends_with("= 0"))
    };

    run(&site[0], "peerage guest backup pve-1/a");
    assert!(labels(&trace_of(&site[0]), "bak"));

    run(&site[0], "peerage guest migrate pve-1/a pve-2");
    wait_for_counter(&mut serial, 1);
    let source_trace = trace_of(&site[0]);
    assert!(labels(&source_trace, "mig") && labels(&trace_of(&site[1]), "mig"));
    assert!(source_trace.contains("attr/sockcreate") && source_trace.contains("svirt_socket_t"));
}

#[test]
fn disks_on_zfs_lose_direct_io_and_the_arc_counts_as_free() {
    let Some(site) = migration_site(1) else { return };
    let host = &site[0];
    let cache =
        |name: &str| run(host, &format!("virsh dumpxml {name} | grep -o \"cache='[a-z]*'\""));
    drop(start_counter(host, "pve-1/a", "nas1", ""));
    assert_eq!(cache("a"), "cache='none'");

    refuse_pipes_through_dbus(host);
    fs::write(host.path("/srv/prefix"), ON_ZFS).unwrap();
    let created = run(host, "peerage guest create b --disk nas1:8M --memory 4G --net backend");
    assert!(created.contains("6244 MiB") && !created.contains("has only"), "{created}");
    assert_eq!(cache("b"), "cache='writeback'");

    let correction = "peerage guest set a --protection false";
    wait_for(host, "peerage doctor", correction);
    prints(host, correction, "disk0 is on ZFS");
    wait_for(host, "peerage doctor", "shut the VM down and start it again");
    run(host, "peerage guest kill a; peerage guest start a");
    assert_eq!(cache("a"), "cache='writeback'");
    wait_for(host, "peerage doctor | grep ZFS || echo clear", "clear");
}

#[test]
fn selinux_old_libvirt_and_old_certificates_are_named() {
    let Some(site) = vm_site(1) else { return };
    let host = &site[0];
    let commands = [
        "peerage helper allow vms --yes",
        "peerage setup --nat --dry-run",
        "peerage doctor || true",
    ];
    for command in commands {
        let output = run(host, command);
        assert!(!output.contains("SELinux") && !output.contains("9.0 or later"), "{output}");
    }

    // Debian 12's real template has only the certificates of 2011.
    let windows =
        "peerage guest create w --os windows --memory 64M --cores 1 --disk nas1:8M --dry-run";
    prints(host, windows, "OVMF_VARS_4M.ms.fd lacks Microsoft's Secure Boot certificates of 2023");
    let without = run(host, &format!("{windows} --firmware uefi"));
    assert!(!without.contains("Secure Boot certificates"), "{without}");

    fs::write(host.path("/usr/sbin/virtqemud"), "#!/bin/sh\necho virtqemud '(libvirt)' 8.0.0\n")
        .unwrap();
    run(
        host,
        "chmod +x /usr/sbin/virtqemud; mkdir -p /srv/fs/selinux /run/systemd/system/peerage.service.d
        echo 1 >/srv/fs/selinux/enforce
        printf '%s\\n' '[Service]' ProtectControlGroups=no ProtectKernelTunables=no \\
            BindReadOnlyPaths=/srv/fs:/sys/fs >/run/systemd/system/peerage.service.d/selinux.conf
        systemctl daemon-reload; systemctl restart peerage",
    );
    for command in commands {
        let script = format!("unshare --mount sh -c '{ENFORCE}; {command}'");
        wait_for(host, &script, "libvirt 8.0.0, but VMs need 9.0 or later");
        prints(host, &script, "SELinux is enforcing on this host, and peerage is untested with it");
    }
}
