//! The isolation of a system container, from the files of its init process in `/proc`.
//!
//! LXC and systemd-nspawn have no API for a running container's configuration, and their files can
//! have changed since it started.

use std::path::Path;

use super::HostAccess;

/// The devices that LXC binds from the host's `/dev`.
const STANDARD_DEVICES: [&str; 9] =
    ["console", "full", "fuse", "net/tun", "null", "random", "tty", "urandom", "zero"];

/// The file systems that a container shares with its host in `/dev`, `/proc` and `/sys`.
const KERNEL_FILE_SYSTEMS: [&str; 14] = [
    "binfmt_misc",
    "cgroup",
    "cgroup2",
    "configfs",
    "debugfs",
    "efivarfs",
    "fuse.lxcfs",
    "fusectl",
    "hugetlbfs",
    "mqueue",
    "pstore",
    "securityfs",
    "selinuxfs",
    "tracefs",
];

/// What systemd-nspawn provides (its `CONTAINER_INTERFACE.md`).
const NSPAWN_MOUNTS: [&str; 4] = [
    "/run/host/incoming",
    "/run/host/os-release",
    "/run/host/unix-export",
    "/run/systemd/nspawn/incoming",
];

/// Checks that no user of the container is the host's root (`uid_map` in user_namespaces(7)).
pub fn check_uid_map(map: &str) -> Result<(), HostAccess> {
    let first_host_uids =
        map.lines().map(|line| line.split_whitespace().nth(1)?.parse::<u32>().ok());
    // A malformed line is `None`, which is less than any number.
    match first_host_uids.min().flatten() {
        None => Err(HostAccess::Unknown),
        Some(0) => Err(HostAccess::Privileged),
        Some(_) => Ok(()),
    }
}

/// A line of proc_pid_mountinfo(5).
struct Mount<'t> {
    device: &'t str,
    /// The directory of the file system that is mounted.
    root: &'t Path,
    point: &'t Path,
    is_read_only: bool,
    file_system: &'t str,
}

impl Mount<'_> {
    /// Returns whether LXC or systemd-nspawn mounts this by default.
    fn is_standard(&self) -> bool {
        STANDARD_DEVICES.iter().any(|name| self.is_device(name))
            || KERNEL_FILE_SYSTEMS.contains(&self.file_system)
            || self.is_at(&NSPAWN_MOUNTS)
            || (self.is_at(&["/etc/localtime", "/etc/resolv.conf"]) && self.is_read_only)
            || (self.file_system == "devpts"
                && self.point.starts_with("/dev")
                && self.root != Path::new("/"))
            || (self.file_system == "tmpfs" && self.root.starts_with("/systemd/inaccessible"))
    }

    fn is_device(&self, name: &str) -> bool {
        self.point == Path::new("/dev").join(name) && self.root == Path::new("/").join(name)
    }

    fn is_within(&self, other: &Mount<'_>) -> bool {
        self.device == other.device && self.root.starts_with(other.root)
    }

    fn is_at(&self, paths: &[&str]) -> bool {
        paths.iter().any(|path| self.point == Path::new(path))
    }
}

fn parse_mounts(table: &str) -> Result<Vec<Mount<'_>>, HostAccess> {
    fn parse(line: &str) -> Option<Mount<'_>> {
        let mut fields = line.split(' ').skip(2);
        Some(Mount {
            device: fields.next()?,
            root: fields.next()?.as_ref(),
            point: fields.next()?.as_ref(),
            is_read_only: fields.next()?.starts_with("ro"),
            file_system: fields.skip_while(|field| *field != "-").nth(1)?,
        })
    }
    table.lines().map(|line| parse(line).ok_or(HostAccess::Unknown)).collect()
}

/// Checks that a container has no device, and no part of a host's file system besides its root
/// directory. The arguments are the contents of their `mountinfo`.
pub fn check_mounts(container: &str, host: &str) -> Result<(), HostAccess> {
    let container = parse_mounts(container)?;
    let host = parse_mounts(host)?;
    let root = root_mount(&container)?;
    let host_root = root_mount(&host)?;
    if host_root.is_within(root) {
        return Err(HostAccess::Mount("/".to_owned()));
    }
    for mount in &container {
        if mount.is_within(root) || mount.is_standard() {
            continue;
        }
        if host.iter().any(|host_mount| host_mount.device == mount.device) {
            return Err(HostAccess::Mount(mount.point.display().to_string()));
        }
        // Proxmox VE binds device nodes from a tmpfs that the host does not see.
        if mount.point.starts_with("/dev") && mount.root != Path::new("/") {
            return Err(HostAccess::Device);
        }
    }
    Ok(())
}

fn root_mount<'m, 't>(mounts: &'m [Mount<'t>]) -> Result<&'m Mount<'t>, HostAccess> {
    mounts.iter().find(|mount| mount.point == Path::new("/")).ok_or(HostAccess::Unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: &str = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 0:5 / /dev rw - devtmpfs udev rw\n\
        3 1 0:20 / /run rw shared:2 - tmpfs tmpfs rw\n";
    const CONTAINER: &str = "9 8 8:1 /srv/web / rw master:1 - ext4 /dev/sda1 rw\n\
        10 9 0:50 / /dev rw - tmpfs none rw\n11 10 0:5 /null /dev/null rw - devtmpfs udev rw\n\
        12 10 0:51 /1 /dev/tty1 rw - devpts devpts rw\n13 9 8:1 /srv/web/a /b rw - ext4 /dev/sda1 rw\n";

    #[test]
    fn any_mapping_of_root_is_privileged() {
        assert_eq!(check_uid_map("  0  100000  65536\n"), Ok(()));
        assert_eq!(check_uid_map("0 100000 1000\n1000 0 1\n"), Err(HostAccess::Privileged));
        assert_eq!(check_uid_map(""), Err(HostAccess::Unknown));
    }

    #[test]
    fn mounts_of_the_host_are_found() {
        assert_eq!(check_mounts(CONTAINER, HOST), Ok(()));
        assert_eq!(check_mounts(HOST, HOST), Err(HostAccess::Mount("/".into())));
        for line in [
            "20 9 8:1 /srv/web2 /mnt rw - ext4 /dev/sda1 rw",
            "20 9 0:20 /docker.sock /run/docker.sock rw - tmpfs tmpfs rw",
            "20 9 0:5 /ttyUSB0 /dev/ttyUSB0 rw - devtmpfs udev rw",
            "20 9 0:77 /dev/sdb /dev/sdb rw - tmpfs none rw",
            "20 9 8:1 /etc/shadow /etc/resolv.conf rw - ext4 /dev/sda1 rw",
            "20 9 8:1 /etc /sys/kernel rw - ext4 /dev/sda1 rw",
            "20 9 0:5 /sda /dev/full rw - devtmpfs udev rw",
            "truncated",
        ] {
            assert!(check_mounts(&format!("{CONTAINER}{line}"), HOST).is_err(), "{line}");
        }
    }
}
