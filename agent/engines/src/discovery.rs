//! Discovers the engines on this host, and the files whose modification times reveal changes while
//! an engine is idle. Nothing here connects to an engine.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use nix::unistd::{Uid, User};
use peerage_inventory::{Engine, Source};

/// Configured engine paths. `None` disables an engine; engines without an entry are auto-detected.
pub type EnginePaths = BTreeMap<Engine, Option<PathBuf>>;

/// Socket of the D-Bus system bus.
pub(super) const BUS: &str = "/run/dbus/system_bus_socket";

/// The table of all Unix sockets, readable by every user (proc_net(5)).
pub(super) const SOCKETS: &str = "/proc/net/unix";

/// Maximum number of users whose rootless Podman is listed.
const USERS_MAX: usize = 32;

/// The databases of rootful Podman, before and since version 4.8. Podman writes them on every
/// change, but not for a listing.
const PODMAN_DATABASES: [&str; 2] =
    ["/var/lib/containers/storage/libpod/bolt_state.db", "/var/lib/containers/storage/db.sql"];

/// An engine on this host and its location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineSite {
    /// The engine, and its user if it is rootless.
    pub source: Source,
    /// The engine's socket or directory.
    pub place: PathBuf,
    /// Whether the path comes from the configuration. If so, nothing is assumed about the engine's
    /// units and files.
    pub is_configured: bool,
    /// The name of the user who owns a rootless engine.
    pub(super) owner: Option<String>,
}

/// Paths with their modification times.
pub(super) type Mtimes = Vec<(PathBuf, Option<SystemTime>)>;

/// Discovers all engines on this host. Reads files, so it may block.
pub fn discover_engines(configured_paths: &EnginePaths) -> Vec<EngineSite> {
    let mut sites = Vec::new();
    for engine in Engine::ALL {
        let source = Source::from(engine);
        if let Some(configured) = configured_paths.get(&engine) {
            sites.extend(
                configured.clone().map(|path| EngineSite::at_configured_path(source, path)),
            );
        } else if let Some(site) = EngineSite::detect(source) {
            sites.push(site);
            if engine == Engine::Podman {
                for user in podman_users() {
                    sites.extend(EngineSite::detect(Source { engine, user: Some(user) }));
                }
            }
        }
    }
    sites
}

impl EngineSite {
    /// Describes an engine whose socket or directory, `location`, is set in the configuration
    /// instead of being detected. Does not check that the path exists.
    pub fn at_configured_path(source: Source, location: PathBuf) -> Self {
        Self { source, place: location, is_configured: true, owner: None }
    }

    /// Looks for an engine at its default location. Returns `None` if it is not installed. Reads
    /// files, so it may block.
    pub fn detect(source: Source) -> Option<Self> {
        let location = default_location(source)?;
        let owner = source.user.map(|uid| {
            let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
            user.map_or_else(|| uid.to_string(), |user| user.name)
        });
        Some(Self { source, place: location, is_configured: false, owner })
    }

    /// Returns the base name, without `.socket` or `.service`, of the systemd units that
    /// socket-activate the engine. Returned only for engines that never exit on their own: if one
    /// is not running, it was stopped on purpose.
    pub(super) fn activation_unit(&self) -> Option<&'static str> {
        match self.source.engine {
            _ if self.is_configured => None,
            Engine::Docker => Some("docker"),
            Engine::Incus if self.place.starts_with("/var/snap") => None,
            Engine::Incus if self.place.starts_with("/var/lib/lxd") => Some("lxd"),
            Engine::Incus => Some("incus"),
            _ => None,
        }
    }

    /// Returns the modification times of the files that change when the engine starts. May block.
    pub(super) fn startup_mtimes(&self) -> Mtimes {
        let invocation = self
            .activation_unit()
            .map(|unit| format!("/run/systemd/units/invocation:{unit}.service"));
        // Only stat sockets. For LXC, Proxmox VE and QEMU the path is a directory, and accessing it
        // could hang.
        let is_socket = !matches!(self.source.engine, Engine::Lxc | Engine::Pve | Engine::Qemu);
        let socket = is_socket.then(|| self.place.clone());
        socket.into_iter().chain(invocation.map(PathBuf::from)).map(with_mtime).collect()
    }

    /// For an engine that exits when idle, returns the modification times of the files that change
    /// when its guests do. Returns `None` for other engines. May block.
    pub(super) fn change_mtimes(&self) -> Option<Mtimes> {
        let mut paths = Vec::new();
        match (self.source.engine, self.source.user) {
            _ if self.is_configured => return None,
            (Engine::Libvirt, _) => {
                let definitions = "/etc/libvirt/qemu";
                for folder in [definitions, "/etc/libvirt/qemu/autostart", "/run/libvirt/qemu"] {
                    paths.extend(sorted_entries(Path::new(folder)));
                }
                paths.retain(|file| file.extension().is_some_and(|extension| extension == "xml"));
                // Only the directory shows a domain that came and went during a listing.
                paths.push(definitions.into());
            }
            (Engine::Podman, None) => {
                paths.extend(PODMAN_DATABASES.map(PathBuf::from));
                paths.extend(["/run/crun", "/run/runc", "/run/libpod/exits"].map(PathBuf::from));
            }
            // Watch the runtime directories, because a user's database is in their home directory,
            // which the privileged helper cannot access.
            (Engine::Podman, Some(user)) => {
                for folder in ["crun", "runc", "libpod/tmp/exits", "containers/overlay-containers"]
                {
                    paths.extend(sorted_entries(Path::new(&format!("/run/user/{user}/{folder}"))));
                }
            }
            _ => return None,
        }
        Some(paths.into_iter().map(with_mtime).collect())
    }

    /// Returns whether the files in `mtimes` reveal every change to a running guest. If not, the
    /// driver stays subscribed to events while a guest runs.
    pub(super) fn mtimes_reveal_all_changes(&self, mtimes: &Mtimes) -> bool {
        mtimes.iter().any(|(path, changed)| {
            changed.is_some() && PODMAN_DATABASES.iter().any(|database| path == Path::new(database))
        })
    }
}

/// Returns the socket or directory of an engine, if the engine is installed.
fn default_location(source: Source) -> Option<PathBuf> {
    match (source.engine, source.user) {
        (Engine::Podman, Some(user)) => Some(format!("/run/user/{user}/podman/podman.sock").into()),
        (_, Some(_)) | (Engine::Other, _) => None,
        (Engine::Docker, _) => {
            // The podman-docker package makes this a symlink to Podman's socket.
            let socket = "/run/docker.sock";
            if fs::read_link(socket).is_ok_and(|target| target.ends_with("podman.sock")) {
                return None;
            }
            if_installed(&[socket, "/usr/bin/dockerd", "/usr/sbin/dockerd"], socket)
        }
        (Engine::Podman, _) => {
            if_installed(&["/usr/bin/podman", "/usr/local/bin/podman"], "/run/podman/podman.sock")
        }
        (Engine::Incus, _) => first_existing(&[
            "/var/lib/incus/unix.socket",
            "/run/incus/unix.socket",
            "/var/snap/lxd/common/lxd/unix.socket",
            "/var/lib/lxd/unix.socket",
        ]),
        (Engine::Libvirt, _) => {
            let modular = "/run/libvirt/virtqemud-sock-ro";
            let monolithic = "/run/libvirt/libvirt-sock-ro";
            first_existing(&[modular, monolithic])
                .or_else(|| if_installed(&["/usr/sbin/libvirtd"], monolithic))
                .or_else(|| if_installed(&["/usr/sbin/virtqemud"], modular))
        }
        (Engine::Machined, _) => {
            let daemons = ["/usr/lib/systemd/systemd-machined", "/lib/systemd/systemd-machined"];
            if_installed(&daemons, BUS).filter(|bus| bus.exists())
        }
        (Engine::Lxc, _) => if_installed(&["/usr/bin/lxc-start"], "/var/lib/lxc"),
        (Engine::Pve, _) => if_installed(&["/usr/sbin/qm"], "/etc/pve"),
        (Engine::Qemu, _) => if_installed(
            &["/usr/share/qemu", "/usr/local/share/qemu", "/usr/share/qemu-kvm", "/usr/share/kvm"],
            "/proc",
        ),
    }
}

/// Returns `location` if any of the `files` exists.
fn if_installed(files: &[&str], location: &str) -> Option<PathBuf> {
    first_existing(files).map(|_| location.into())
}

fn first_existing(paths: &[&str]) -> Option<PathBuf> {
    paths.iter().map(PathBuf::from).find(|path| path.exists())
}

/// Returns the sorted entries of a directory, or nothing if it cannot be read.
pub(super) fn sorted_entries(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut paths: Vec<PathBuf> = paths.take(4 * peerage_inventory::GUESTS_MAX).collect();
    paths.sort();
    paths
}

/// Returns the path with its modification time.
pub(super) fn with_mtime(path: PathBuf) -> (PathBuf, Option<SystemTime>) {
    let changed = fs::symlink_metadata(&path).and_then(|found| found.modified()).ok();
    (path, changed)
}

/// Returns the users whose rootless Podman is listening. The agent cannot read `/run/user`, but it
/// can list all sockets.
fn podman_users() -> Vec<u32> {
    let table = fs::read(SOCKETS).unwrap_or_default();
    let table = String::from_utf8_lossy(&table);
    let mut users = Vec::from_iter(table.lines().filter_map(|line| {
        line.split_once(" /run/user/")?.1.strip_suffix("/podman/podman.sock")?.parse::<u32>().ok()
    }));
    // Keep only users who are logged in, because any user can give a socket any name.
    users.retain(|user| *user != 0 && Path::new(&format!("/run/systemd/users/{user}")).exists());
    users.sort_unstable();
    users.dedup();
    users.truncate(USERS_MAX);
    users
}
