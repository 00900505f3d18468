//! Finds the local file systems in `/proc/self/mountinfo`. See proc_pid_mountinfo(5).

use std::collections::BTreeMap;
use std::path::Path;

/// The types whose data another host or a user's program serves. All `fuse.*` types count too.
const REMOTE_TYPES: [&str; 16] = [
    "9p", "afs", "autofs", "beegfs", "ceph", "cifs", "fuse", "gpfs", "lustre", "nfs", "nfs4",
    "pvfs2", "smb3", "vboxsf", "virtiofs", "vmhgfs",
];

/// The FUSE file systems that keep their data on local disks.
const LOCAL_FUSE_TYPES: [&str; 2] = ["fuse.mergerfs", "fuse.zfs"];

/// The types that report a size, but hold no files.
const PSEUDO_TYPES: [&str; 3] = ["devtmpfs", "efivarfs", "hugetlbfs"];

/// The types that are images when they are read-only. An image is always full.
const IMAGE_TYPES: [&str; 8] =
    ["composefs", "cramfs", "erofs", "iso9660", "overlay", "romfs", "squashfs", "udf"];

/// Directories whose mounts belong to the kernel or to containers.
const IGNORED_DIRECTORIES: [&str; 9] = [
    "/dev/",
    "/proc/",
    "/run/",
    "/snap/",
    "/sys/",
    "/var/lib/containers/storage/",
    "/var/lib/docker/containers/",
    "/var/lib/kubelet/pods/",
    "/var/lib/incus/shmounts/",
];

/// A mounted local file system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    /// Where it is mounted.
    pub path: String,
    /// Its type.
    pub type_name: String,
    /// Its device, or its ZFS dataset.
    pub device: String,
    /// Whether the file system is read-only. The flag of the mount is not used, because the agent's
    /// sandbox sets it.
    pub is_read_only: bool,
    /// The remote mount that its path leads through, and with which it would hang.
    pub remote_parent: Option<String>,
}

/// A line of the file.
struct Entry<'a> {
    device_number: &'a str,
    /// The directory of the file system that the mount shows: `/` if it shows all of it.
    root: &'a str,
    type_name: &'a str,
    device: String,
    /// The options of the superblock, not those of the mount.
    options: &'a str,
}

impl Entry<'_> {
    fn is_remote(&self) -> bool {
        let is_remote_fuse =
            self.type_name.starts_with("fuse.") && !LOCAL_FUSE_TYPES.contains(&self.type_name);
        REMOTE_TYPES.contains(&self.type_name) || is_remote_fuse
    }

    fn has_option(&self, name: &str) -> bool {
        self.options.split(',').any(|option| option == name)
    }

    fn is_read_only(&self) -> bool {
        self.has_option("ro") || self.has_option(READ_ONLY_AFTER_ERRORS)
    }
}

/// Since Linux 6.15, ext4 stays `rw` after an error and shows this option.
const READ_ONLY_AFTER_ERRORS: &str = "emergency_ro";

fn parse(mountinfo: &str) -> impl Iterator<Item = (String, Entry<'_>)> {
    mountinfo.lines().filter_map(|line| {
        let (head, tail) = line.split_once(" - ")?;
        let head = Vec::from_iter(head.split(' '));
        let tail = Vec::from_iter(tail.split(' '));
        let (&[_, _, device_number, root, path, ..], &[type_name, device, options, ..]) =
            (&head[..], &tail[..])
        else {
            return None;
        };
        let device = unescape(device);
        Some((unescape(path), Entry { device_number, root, type_name, device, options }))
    })
}

/// Returns the mounts by path. A later mount on the same path hides the earlier one.
fn visible_mounts(mountinfo: &str) -> BTreeMap<String, Entry<'_>> {
    let mut visible = BTreeMap::new();
    visible.extend(parse(mountinfo));
    visible
}

fn to_mount(path: &str, entry: &Entry<'_>, mounts: &BTreeMap<String, Entry<'_>>) -> Mount {
    let parents = Path::new(path).ancestors().skip(1).filter_map(Path::to_str);
    let remote = parents.filter(|parent| mounts.get(*parent).is_some_and(Entry::is_remote));
    Mount {
        path: path.to_owned(),
        type_name: entry.type_name.to_owned(),
        device: entry.device.clone(),
        is_read_only: entry.is_read_only(),
        remote_parent: remote.last().map(str::to_owned),
    }
}

/// Returns the local file systems, each once, sorted by path. The datasets of a ZFS pool share their
/// free space, so a pool counts as one.
pub fn local_mounts(mountinfo: &str) -> Vec<Mount> {
    let visible = visible_mounts(mountinfo);
    let mut candidates = Vec::from_iter(visible.iter().filter(|(path, entry)| {
        let Entry { root, type_name, .. } = **entry;
        let is_ignored =
            IGNORED_DIRECTORIES.iter().any(|directory| format!("{path}/").starts_with(directory))
                && !path.starts_with("/run/media/");
        // The sandbox of the agent hides directories with parts of a tmpfs.
        let is_cover = type_name == "tmpfs" && root != "/" && !root.contains("systemd-private");
        let is_image = entry.is_read_only() && IMAGE_TYPES.contains(&type_name);
        // Any other overlay reports the space of a file system that is listed itself.
        let is_inner_overlay = type_name == "overlay" && *path != "/";
        let holds_no_data = is_cover || is_image || PSEUDO_TYPES.contains(&type_name);
        !(entry.is_remote() || is_ignored || holds_no_data || is_inner_overlay)
    }));
    // Of the paths of one file system, the shortest that shows all of it is its name.
    candidates.sort_by_key(|(path, entry)| (*path != "/", entry.root != "/", path.len()));
    let mut by_device = BTreeMap::new();
    for (path, entry) in candidates {
        let key = match entry.type_name {
            "zfs" => entry.device.split('/').next().unwrap_or_default(),
            _ => entry.device_number,
        };
        by_device.entry(key).or_insert_with(|| to_mount(path, entry, &visible));
    }
    let mut mounts = Vec::from_iter(by_device.into_values());
    mounts.sort_by(|a, b| a.path.cmp(&b.path));
    mounts
}

/// Returns one mount of each dataset of a ZFS pool.
pub fn dataset_mounts(mountinfo: &str, pool: &str) -> Vec<Mount> {
    let visible = visible_mounts(mountinfo);
    // A name with `@` is that of a snapshot.
    let datasets = visible.iter().filter(|(_, Entry { type_name, device, .. })| {
        *type_name == "zfs" && device.split('/').next() == Some(pool) && !device.contains('@')
    });
    let mounts = datasets.map(|(path, entry)| (&entry.device, to_mount(path, entry, &visible)));
    BTreeMap::from_iter(mounts).into_values().collect()
}

/// Returns whether the file system that has `path` refuses writes after an error, although it is
/// mounted writable.
pub fn is_read_only_after_errors(mountinfo: &str, path: &str) -> bool {
    let visible = visible_mounts(mountinfo);
    let mut mounts =
        Path::new(path).ancestors().filter_map(|ancestor| visible.get(ancestor.to_str()?));
    mounts.next().is_some_and(|entry| entry.has_option(READ_ONLY_AFTER_ERRORS))
}

/// Decodes the kernel's octal escapes. The backslash comes last, so that it starts no other escape.
pub fn unescape(text: &str) -> String {
    text.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mountinfo(mounts: &[(&str, &str)]) -> String {
        let line = |(number, (path, tail))| format!("1 1 0:{number} / {path} ro - {tail}\n");
        mounts.iter().copied().enumerate().map(line).collect()
    }

    #[test]
    fn writable_file_system_of_any_local_type_is_listed_but_no_image() {
        let paths = |mounts: &[(&str, &str)]| {
            Vec::from_iter(local_mounts(&mountinfo(mounts)).into_iter().map(|mount| mount.path))
                .join(" ")
        };
        let mounts = [
            ("/", "overlay root rw,upperdir=/u"),
            ("/a", "nilfs2 /dev/sdb rw"),
            ("/b", "fuseblk /dev/sdc1 rw"),
            ("/c", "fuse.mergerfs 1:2 rw"),
            ("/etc/pve", "fuse /dev/fuse rw"),
            ("/iso", "iso9660 /dev/loop0 ro"),
            ("/net", "autofs systemd-1 rw"),
            ("/ssh", "fuse.sshfs host: rw"),
        ];
        assert_eq!(paths(&mounts), "/ /a /b /c");
        assert_eq!(paths(&[("/", "overlay composefs ro,lowerdir=/l")]), "");
    }

    #[test]
    fn mount_below_a_share_names_the_share() {
        let text = mountinfo(&[("/nas", "nfs4 nas:/ rw"), ("/nas/a/tmp", "tmpfs tmpfs rw")]);
        assert_eq!(local_mounts(&text)[0].remote_parent.as_deref(), Some("/nas"));
    }

    /// <https://github.com/longhorn/longhorn/issues/13452>
    #[test]
    fn ext4_is_read_only_after_errors_although_it_shows_rw() {
        let text = mountinfo(&[("/", "ext4 /dev/a rw"), ("/mnt", "ext4 /dev/b rw,emergency_ro")]);
        assert!(local_mounts(&text).iter().map(|mount| mount.is_read_only).eq([false, true]));
        assert!(is_read_only_after_errors(&text, "/mnt/vms"));
        assert!(!is_read_only_after_errors(&text, "/mnt2"));
    }

    #[test]
    fn each_local_file_system_is_listed_once() {
        let mountinfo = "\
            1 0 8:1 / / ro shared:1 - ext4 /dev/sda1 rw\n\
            2 1 8:1 /var/lib/peerage /var/lib/peerage rw - ext4 /dev/sda1 rw\n\
            3 1 8:2 /sub /b rw - xfs /dev/sda2 rw\n\
            4 1 8:2 / /srv/my\\040data rw - xfs /dev/sda2 rw\n\
            5 1 0:40 / /mnt/nas rw - nfs4 nas:/vm rw\n\
            6 1 0:41 / /tank rw - zfs tank rw\n\
            7 6 0:42 / /tank/vm rw - zfs tank/vm rw\n\
            8 1 0:20 / /run rw - tmpfs tmpfs rw\n\
            9 1 0:20 /systemd/inaccessible/dir /home ro - tmpfs tmpfs rw\n\
            10 1 8:3 / /covered rw - ext4 /dev/sda3 rw\n\
            11 10 0:43 / /covered rw - cifs //nas/x rw\n\
            12 1 0:44 / /var/lib/docker/overlay2/x/merged rw - overlay overlay rw\n";
        assert_eq!(
            Vec::from_iter(local_mounts(mountinfo).into_iter().map(|mount| mount.path)),
            ["/", "/srv/my data", "/tank"]
        );
    }

    #[test]
    fn datasets_of_a_pool_are_listed_once_without_snapshots() {
        let mounts = [
            ("/tank", "tank"),
            ("/a", "tank/a"),
            ("/bind", "tank/a"),
            ("/s", "tank/a@1"),
            ("/x", "tank2"),
        ];
        let mountinfo = mounts
            .map(|(path, dataset)| format!("1 1 0:1 / {path} rw - zfs {dataset} rw\n"))
            .concat();
        assert_eq!(
            Vec::from_iter(
                dataset_mounts(&mountinfo, "tank").into_iter().map(|mount| mount.device)
            ),
            ["tank", "tank/a"]
        );
    }
}
