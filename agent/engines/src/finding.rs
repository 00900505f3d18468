//! Which engines this host has, and the signs by which a sleeping engine shows a change. Nothing here talks to an engine.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use nix::unistd::{Uid, User};
use peerage_model::guests::{Engine, Source};

/// Where the configuration says that engines are; `None` for an engine that is off. Others are looked for.
pub type Places = BTreeMap<Engine, Option<PathBuf>>;

/// The system bus of D-Bus.
pub(super) const BUS: &str = "/run/dbus/system_bus_socket";

/// The table of all unix sockets, which every user may read (proc_net(5)).
pub(super) const SOCKETS: &str = "/proc/net/unix";

/// How many users' own Podmans are listed.
const USERS_MAX: usize = 32;

/// The databases of root's Podman, before and from version 4.8. Podman writes them at each change, and not for a list.
const PODMAN_DATABASES: [&str; 2] =
    ["/var/lib/containers/storage/libpod/bolt_state.db", "/var/lib/containers/storage/db.sql"];

/// One engine of this host, and where it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Site {
    /// Which.
    pub source: Source,
    /// Its socket, or its folder.
    pub place: PathBuf,
    /// Whether a configuration names the place. Then nothing is assumed about the engine's units and files.
    pub is_configured: bool,
    /// The name of the user whose own engine it is.
    pub(super) owner: Option<String>,
}

/// Files with the times of their last changes.
pub(super) type Signs = Vec<(PathBuf, Option<SystemTime>)>;

/// All engines of this host. It reads files, and so may block.
pub fn find(places: &Places) -> Vec<Site> {
    let mut sites = Vec::new();
    for engine in Engine::ALL {
        let source = Source::from(engine);
        match places.get(&engine) {
            Some(place) => sites.extend(place.clone().map(|place| Site::at(source, place))),
            None => {
                let Some(site) = Site::usual(source) else { continue };
                sites.push(site);
                if engine == Engine::Podman {
                    let users = podman_users().into_iter().map(Some);
                    sites.extend(users.filter_map(|user| Site::usual(Source { engine, user })));
                }
            }
        }
    }
    sites
}

impl Site {
    /// An engine at a place that a configuration names.
    pub fn at(source: Source, place: PathBuf) -> Self {
        Self { source, place, is_configured: true, owner: None }
    }

    /// An engine at its usual place; `None` where it is not installed. It reads files, and so may block.
    pub fn usual(source: Source) -> Option<Self> {
        let first = |paths: &[&str]| paths.iter().map(PathBuf::from).find(|path| path.exists());
        let beside = |programs: &[&str], place: &str| first(programs).map(|_| PathBuf::from(place));
        let place = match (source.engine, source.user) {
            (Engine::Podman, Some(user)) => {
                Some(format!("/run/user/{user}/podman/podman.sock").into())
            }
            (_, Some(_)) | (Engine::Other, _) => None,
            (Engine::Docker, _) => {
                // The package podman-docker makes this a link to Podman's socket.
                let is_podman =
                    fs::read_link("/run/docker.sock").is_ok_and(|to| to.ends_with("podman.sock"));
                beside(
                    &["/run/docker.sock", "/usr/bin/dockerd", "/usr/sbin/dockerd"],
                    "/run/docker.sock",
                )
                .filter(|_| !is_podman)
            }
            (Engine::Podman, _) => {
                beside(&["/usr/bin/podman", "/usr/local/bin/podman"], "/run/podman/podman.sock")
            }
            (Engine::Incus, _) => first(&[
                "/var/lib/incus/unix.socket",
                "/run/incus/unix.socket",
                "/var/snap/lxd/common/lxd/unix.socket",
                "/var/lib/lxd/unix.socket",
            ]),
            (Engine::Libvirt, _) => {
                first(&["/run/libvirt/virtqemud-sock-ro", "/run/libvirt/libvirt-sock-ro"])
                    .or_else(|| beside(&["/usr/sbin/libvirtd"], "/run/libvirt/libvirt-sock-ro"))
                    .or_else(|| beside(&["/usr/sbin/virtqemud"], "/run/libvirt/virtqemud-sock-ro"))
            }
            (Engine::Machined, _) => {
                beside(&["/usr/lib/systemd/systemd-machined", "/lib/systemd/systemd-machined"], BUS)
                    .filter(|bus| bus.exists())
            }
            (Engine::Lxc, _) => beside(&["/usr/bin/lxc-start"], "/var/lib/lxc"),
            (Engine::Pve, _) => beside(&["/usr/sbin/qm"], "/etc/pve"),
            (Engine::Qemu, _) => beside(
                &[
                    "/usr/share/qemu",
                    "/usr/local/share/qemu",
                    "/usr/share/qemu-kvm",
                    "/usr/share/kvm",
                ],
                "/proc",
            ),
        }?;
        let owner = source.user.map(|uid| {
            let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
            user.map_or_else(|| uid.to_string(), |user| user.name)
        });
        Some(Self { source, place, is_configured: false, owner })
    }

    /// The name of the units by which systemd starts the engine at its first call, without `.socket` and `.service`.
    /// Such an engine does not end by itself: if it does not run, somebody wants it so.
    pub(super) fn units(&self) -> Option<&'static str> {
        match self.source.engine {
            _ if self.is_configured => None,
            Engine::Docker => Some("docker"),
            Engine::Incus if self.place.starts_with("/var/snap") => None,
            Engine::Incus if self.place.starts_with("/var/lib/lxd") => Some("lxd"),
            Engine::Incus => Some("incus"),
            _ => None,
        }
    }

    /// What changes when the engine is started. It may block.
    pub(super) fn signs_of_life(&self) -> Signs {
        let invocation =
            self.units().map(|unit| format!("/run/systemd/units/invocation:{unit}.service"));
        // The place of the others is a folder, which may be the very thing that hangs.
        let is_socket = !matches!(self.source.engine, Engine::Lxc | Engine::Pve | Engine::Qemu);
        let socket = is_socket.then(|| self.place.clone());
        socket.into_iter().chain(invocation.map(PathBuf::from)).map(sign).collect()
    }

    /// What changes with the guests of an engine that ends when it is idle; `None` for other engines. It may block.
    pub(super) fn signs_of_change(&self) -> Option<Signs> {
        match (self.source.engine, self.source.user) {
            _ if self.is_configured => None,
            (Engine::Libvirt, _) => {
                let folders =
                    ["/etc/libvirt/qemu", "/etc/libvirt/qemu/autostart", "/run/libvirt/qemu"];
                let files = folders.into_iter().flat_map(|folder| entries(Path::new(folder)));
                Some(
                    files
                        .filter(|file| file.extension().is_some_and(|it| it == "xml"))
                        .map(sign)
                        .collect(),
                )
            }
            (Engine::Podman, None) => {
                let runtimes = ["/run/crun", "/run/runc", "/run/libpod/exits"];
                Some(
                    PODMAN_DATABASES
                        .into_iter()
                        .chain(runtimes)
                        .map(|path| sign(path.into()))
                        .collect(),
                )
            }
            // The database of a user lies in its home, which is closed to the hands.
            (Engine::Podman, Some(user)) => {
                let folders = ["crun", "runc", "libpod/tmp/exits", "containers/overlay-containers"];
                let folders =
                    folders.map(|folder| PathBuf::from(format!("/run/user/{user}/{folder}")));
                Some(folders.iter().flat_map(|folder| entries(folder)).map(sign).collect())
            }
            _ => None,
        }
    }

    /// Whether these signs show every change of a guest that runs. Otherwise events are followed while one does.
    pub(super) fn tells_all(&self, signs: &Signs) -> bool {
        let is_database = |path: &Path| PODMAN_DATABASES.iter().any(|one| path == Path::new(one));
        signs.iter().any(|(path, changed)| changed.is_some() && is_database(path))
    }
}

/// What lies in a folder, in order; nothing where it cannot be read.
pub(super) fn entries(folder: &Path) -> Vec<PathBuf> {
    let all = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut all: Vec<PathBuf> = all.take(4 * peerage_model::guests::GUESTS_MAX).collect();
    all.sort();
    all
}

/// A file with the time of its last change.
pub(super) fn sign(path: PathBuf) -> (PathBuf, Option<SystemTime>) {
    let changed = fs::symlink_metadata(&path).and_then(|found| found.modified()).ok();
    (path, changed)
}

/// The users whose own Podman listens. The agent cannot see `/run/user`, but it can see all sockets.
fn podman_users() -> Vec<u32> {
    let table = fs::read(SOCKETS).unwrap_or_default();
    let table = String::from_utf8_lossy(&table);
    let user = |line: &str| {
        line.split_once(" /run/user/")?.1.strip_suffix("/podman/podman.sock")?.parse().ok()
    };
    // Any user can give a socket any name.
    let is_signed_in =
        |user: &u32| *user != 0 && Path::new(&format!("/run/systemd/users/{user}")).exists();
    let mut users: Vec<u32> = table.lines().filter_map(user).filter(is_signed_in).collect();
    users.sort_unstable();
    users.dedup();
    users.truncate(USERS_MAX);
    users
}
