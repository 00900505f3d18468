//! Finds what makes a host unsupported or untested, for `peerage setup`, `peerage helper allow` and
//! `peerage doctor`. It needs no root.
//!
//! These are warnings and no refusals, because VMs may already run on such a host.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use peerage_api::monitor::doctor::Finding;
use peerage_base::process::Runner;

use super::selinux;
use crate::program::clean_command;

/// The oldest libvirt with which peerage is tested.
const LIBVIRT_MAJOR_MIN: u32 = 9;

/// libvirt's modular and monolithic daemons.
const LIBVIRT_DAEMONS: [&str; 2] = ["usr/sbin/virtqemud", "usr/sbin/libvirtd"];

const VERSION_TIMEOUT: Duration = Duration::from_secs(5);
const VERSION_BYTES_MAX: u64 = 4096;

/// Checks the host at `root`, whose helper allows the capabilities with these names.
pub async fn check(root: &Path, allowed: &[&str]) -> Vec<Finding> {
    let mut findings = Vec::new();
    if !allowed.is_empty() && selinux::is_enforcing(root) {
        findings.push(Finding::warning(
            "selinux",
            "SELinux is enforcing on this host, and peerage is untested with it",
            "if an operation fails, see the section on SELinux in `peerage guide installing`",
        ));
    }
    if allowed.contains(&"vms") {
        findings.extend(check_booleans(root));
        findings.extend(check_libvirt(root).await);
    }
    if allowed.contains(&"failover") && selinux::is_enforced_off(root, selinux::SANLOCK_NFS) {
        findings.push(Finding::warning(
            "selinux",
            "failover cannot use its leases on NFS while SELinux has sanlock_use_nfs off",
            format!("as root, run `setsebool -P {boolean} on`", boolean = selinux::SANLOCK_NFS),
        ));
    }
    findings
}

/// Warns of each SELinux boolean that keeps VMs from a share that the host has mounted.
fn check_booleans(root: &Path) -> Vec<Finding> {
    let mount_table = fs::read(root.join("proc/self/mountinfo")).unwrap_or_default();
    let mut booleans = BTreeSet::new();
    for line in String::from_utf8_lossy(&mount_table).lines() {
        let Some((_, file_system)) = line.split_once(" - ") else { continue };
        let type_name = file_system.split(' ').next().unwrap_or_default();
        booleans.extend(selinux::missing_boolean(root, type_name));
    }

    let findings = booleans.into_iter().map(|boolean| {
        Finding::warning(
            "selinux",
            format!("VMs cannot use a share of this host while SELinux has {boolean} off"),
            format!("as root, run `setsebool -P {boolean} on`"),
        )
    });
    findings.collect()
}

/// Returns `None` if libvirt is not installed, or does not print its version.
async fn check_libvirt(root: &Path) -> Option<Finding> {
    let daemon = LIBVIRT_DAEMONS.iter().map(|path| root.join(path)).find(|path| path.exists())?;
    let mut command = clean_command(daemon.to_str()?);
    command.arg("--version");
    let output = Runner::new(command, VERSION_TIMEOUT).capture(VERSION_BYTES_MAX).await.ok()?;

    // It prints a line such as `libvirtd (libvirt) 9.0.0`.
    let line = String::from_utf8_lossy(&output.stdout);
    let version = line.split_whitespace().next_back()?;
    let major: u32 = version.split('.').next()?.parse().ok()?;
    if major >= LIBVIRT_MAJOR_MIN {
        return Some(Finding::ok("libvirt", format!("this host has libvirt {version}")));
    }
    Some(Finding::warning(
        "libvirt",
        format!("this host has libvirt {version}, but VMs need {LIBVIRT_MAJOR_MIN}.0 or later"),
        "upgrade the host, for example to Debian 12 or Ubuntu 24.04",
    ))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use peerage_api::monitor::doctor::Level;

    use super::*;

    fn write(root: &Path, file: &str, text: &str) {
        let path = root.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    async fn remedies(root: &Path, allowed: &[&str]) -> Vec<String> {
        check(root, allowed).await.into_iter().filter_map(|finding| finding.remedy).collect()
    }

    #[tokio::test]
    async fn boolean_is_named_only_if_it_keeps_vms_from_a_mounted_share() {
        let host = tempfile::tempdir().unwrap();
        let root = host.path();
        write(root, "proc/self/mountinfo", "2 1 0:9 / /mnt/a rw - nfs4 nas:/a rw\n");
        write(root, "sys/fs/selinux/booleans/virt_use_nfs", "0 1");
        write(root, "sys/fs/selinux/booleans/virt_use_samba", "0 0");
        write(root, "sys/fs/selinux/enforce", "0");
        assert_eq!(check(root, &["vms"]).await, []);

        write(root, "sys/fs/selinux/enforce", "1");
        assert_eq!(
            remedies(root, &["vms"]).await[1..],
            ["as root, run `setsebool -P virt_use_nfs on`"]
        );
        assert_eq!(remedies(root, &["storage"]).await.len(), 1);
        assert_eq!(check(root, &[]).await, []);

        write(root, "sys/fs/selinux/booleans/virt_use_nfs", "1 1");
        write(root, "sys/fs/selinux/booleans/sanlock_use_nfs", "0 0");
        assert_eq!(remedies(root, &["vms"]).await.len(), 1);
        assert_eq!(
            remedies(root, &["vms", "failover"]).await[1..],
            ["as root, run `setsebool -P sanlock_use_nfs on`"]
        );
    }

    #[tokio::test]
    async fn libvirt_that_prints_no_version_is_not_reported_as_ok() {
        let host = tempfile::tempdir().unwrap();
        fs::create_dir_all(host.path().join("usr/sbin")).unwrap();
        symlink("/bin/false", host.path().join("usr/sbin/libvirtd")).unwrap();

        let findings = check(host.path(), &["vms"]).await;
        assert!(findings.iter().all(|finding| finding.level != Level::Ok), "{findings:?}");
    }
}
