//! Finds and installs the packages that a host needs for VMs, for `peerage setup`.
//!
//! This runs in root's own process. The helper has no request for it.
//!
//! A package counts as installed if one of its files exists, so a QEMU from another package, such
//! as that of Proxmox VE, is used as it is.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use peerage_base::process::Runner;
use tracing::info;

use super::program::{ProgramError, capture, clean_command, run_within};
use super::updates::{PackageJob, PackageManager, RunFailure};
use crate::allowlist::vm_policy::{has_any, has_container_engine};

/// Long enough for a slow mirror. A package manager that is killed leaves packages unconfigured.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(3 * 3600);

const DPKG_JOURNAL: &str = "/var/lib/dpkg/updates";
const DPKG_FINISH: &str = "dpkg --force-confdef --force-confold --configure --pending";

const START_TIMEOUT: Duration = Duration::from_secs(120);

const LINE_BYTES_MAX: u64 = 4096;

/// How much of a command's output is kept for its error message.
const OUTPUT_BYTES_MAX: usize = 1 << 20;

/// A package's name for apt and for dnf, and the files of which it has one.
struct Package {
    apt: &'static str,
    dnf: &'static str,
    files: &'static [&'static str],
}

const PACKAGES: [Package; 10] = [
    // The programs of `libvirt-daemon` have no unit and no configuration by themselves.
    Package {
        apt: "libvirt-daemon-system",
        dnf: "libvirt-daemon-kvm",
        files: &[
            "lib/systemd/system/libvirtd.service",
            "usr/lib/systemd/system/libvirtd.service",
            "usr/lib/systemd/system/virtqemud.service",
        ],
    },
    Package { apt: "libvirt-clients", dnf: "libvirt-client", files: &["usr/bin/virsh"] },
    Package {
        apt: "qemu-system-x86",
        dnf: "qemu-kvm",
        files: &["usr/bin/qemu-system-x86_64", "usr/libexec/qemu-kvm"],
    },
    Package { apt: "qemu-utils", dnf: "qemu-img", files: &["usr/bin/qemu-img"] },
    Package { apt: "ovmf", dnf: "edk2-ovmf", files: &["usr/share/OVMF", "usr/share/edk2"] },
    Package { apt: "swtpm-tools", dnf: "swtpm-tools", files: &["usr/bin/swtpm_setup"] },
    Package { apt: "iproute2", dnf: "iproute", files: &["bin/ip", "usr/bin/ip", "usr/sbin/ip"] },
    Package { apt: "nftables", dnf: "nftables", files: &["sbin/nft", "usr/sbin/nft"] },
    // Debian's `dnsmasq` would also start a DNS server on all addresses.
    Package { apt: "dnsmasq-base", dnf: "dnsmasq", files: &["usr/sbin/dnsmasq"] },
    Package { apt: "wireguard-tools", dnf: "wireguard-tools", files: &["usr/bin/wg"] },
];

/// The sockets of libvirt's monolithic and modular daemons.
const LIBVIRT_SOCKETS: [&str; 2] = ["run/libvirt/libvirt-sock", "run/libvirt/virtqemud-sock"];

/// Starts the modular daemon that keeps the keys of Ceph. `virtqemud.service` does not pull it in.
const SECRETS_UNIT: &str = "virtsecretd.socket";

/// The sockets of Incus and of LXD from a package, each with the unit that listens on it. The snap of
/// LXD starts by itself.
const CONTAINER_ENGINES: [(&str, &str); 3] = [
    ("incus.socket", "var/lib/incus/unix.socket"),
    ("incus.socket", "run/incus/unix.socket"),
    ("lxd.socket", "var/lib/lxd/unix.socket"),
];

/// The directories of the units that packages install.
const UNIT_DIRS: [&str; 2] = ["usr/lib/systemd/system", "lib/systemd/system"];

/// Why packages cannot be installed.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    /// The host has neither apt nor dnf.
    #[error("this host has neither apt nor dnf, and lacks what Debian calls {0}")]
    NoManager(String),
    /// The distribution has neither Incus nor LXD (Incus's `doc/installing.md`).
    #[error(
        "this distribution has no package of Incus: containers need it from another repository \
         (https://linuxcontainers.org/incus/docs/main/installing/), or LXD from `snap install lxd`"
    )]
    NoContainerEngine,
    /// The package manager has failed.
    #[error("cannot install the packages: {0}")]
    Install(String),
    /// systemd cannot start libvirt.
    #[error("cannot start libvirt: {0}")]
    Start(ProgramError),
    /// systemd cannot start the engine of containers.
    #[error("cannot start Incus or LXD: {0}")]
    StartContainerEngine(ProgramError),
}

/// Returns the names of the packages that the host at `root` lacks.
///
/// # Errors
/// If it lacks some, and has no known package manager.
pub fn missing(root: &Path) -> Result<Vec<&'static str>, InstallError> {
    let manager = PackageManager::detect(root);
    let mut names = Vec::new();
    for package in &PACKAGES {
        if !has_any(root, package.files) {
            let is_dnf = manager == Some(PackageManager::Dnf);
            names.push(if is_dnf { package.dnf } else { package.apt });
        }
    }
    if manager.is_none() && !names.is_empty() {
        return Err(InstallError::NoManager(names.join(", ")));
    }
    Ok(names)
}

/// Returns the package that the size of a container's disk depends on, if the host at `root` lacks it
/// and could use it. RHEL has no Btrfs, and a container has no loop devices.
pub fn missing_btrfs_tools(root: &Path) -> Option<&'static str> {
    let has_tools =
        has_any(root, &["sbin/mkfs.btrfs", "usr/sbin/mkfs.btrfs", "usr/bin/mkfs.btrfs"]);
    let has_package = PackageManager::detect(root) == Some(PackageManager::Apt)
        || root.join("etc/fedora-release").exists();
    (has_package && !has_tools && root.join("dev/loop-control").exists()).then_some("btrfs-progs")
}

/// Returns the package that encrypted zones need on this host if its kernel has no WireGuard. The
/// distributions with dnf have none.
pub fn missing_wireguard(root: &Path) -> Option<&'static str> {
    let is_missing = PackageManager::detect(root) == Some(PackageManager::Apt)
        && !has_any(root, &["usr/bin/wireguard-go"])
        && !crate::network::wireguard::is_in_kernel();
    is_missing.then_some("wireguard-go")
}

/// Returns the package of Incus or LXD for the host at `root`, unless it has one of them.
///
/// # Errors
/// If it has neither, and no known package manager, or its distribution has no such package.
pub fn missing_container_engine(root: &Path) -> Result<Option<&'static str>, InstallError> {
    if has_container_engine(root) {
        return Ok(None);
    }
    let Some(manager) = PackageManager::detect(root) else {
        return Err(InstallError::NoManager("incus".to_owned()));
    };
    if manager == PackageManager::Dnf && !root.join("etc/fedora-release").exists() {
        return Err(InstallError::NoContainerEngine);
    }

    // A derivative of Ubuntu has a name of its own, and that of its base in `UBUNTU_CODENAME`.
    let release = fs::read_to_string(root.join("etc/os-release")).unwrap_or_default();
    for (_, codename) in release.lines().filter_map(|line| line.split_once("_CODENAME=")) {
        match codename.trim_matches('"') {
            // Debian 12 has Incus only in its backports.
            "bookworm" => return Ok(Some("lxd")),
            "buster" | "bullseye" | "focal" | "jammy" => {
                return Err(InstallError::NoContainerEngine);
            }
            _ => {}
        }
    }
    Ok(Some("incus"))
}

/// Returns the packages for VMs that an interrupted apt has left unconfigured on this host. Their
/// files exist, but they do not work yet. It blocks.
pub fn unconfigured() -> Vec<&'static str> {
    let mut command = clean_command("dpkg-query");
    command.args(["--show", "--showformat=${Package} ${db:Status-Status}\\n"]);
    command.args(PACKAGES.map(|package| package.apt));
    // It is missing on other distributions, and fails if it does not know one of the packages.
    let Ok(output) = capture(command, "") else { return Vec::new() };
    let output = String::from_utf8_lossy(&output.stdout);

    let mut names = Vec::from_iter(PACKAGES.map(|package| package.apt));
    names.retain(|name| {
        let states = ["half-installed", "unpacked", "half-configured"];
        states.iter().any(|state| output.lines().any(|line| line == format!("{name} {state}")))
    });
    names
}

/// Returns whether libvirt has its sockets on the host at `root`.
pub fn is_libvirt_started(root: &Path) -> bool {
    let lacks_secrets = has_any(root, &["run/libvirt/virtqemud-sock"])
        && libvirt_units(root).contains(&SECRETS_UNIT)
        && !has_any(root, &["run/libvirt/virtsecretd-sock"]);
    has_any(root, &LIBVIRT_SOCKETS) && !lacks_secrets
}

/// Returns the units of libvirt that the host at `root` needs.
fn libvirt_units(root: &Path) -> Vec<&'static str> {
    let unit_dir = root.join(UNIT_DIRS[0]);
    if !unit_dir.join("virtqemud.service").exists() {
        return vec!["libvirtd.service", "libvirtd.socket", "libvirtd-ro.socket"];
    }
    let mut units = vec![
        "virtqemud.service",
        "virtqemud-ro.socket",
        "virtstoraged.socket",
        "virtnetworkd.socket",
    ];
    if unit_dir.join(SECRETS_UNIT).exists() {
        units.push(SECRETS_UNIT);
    }
    units
}

/// Returns the socket unit of Incus or LXD on the host at `root`, if one is installed and neither listens.
pub fn stopped_container_engine(root: &Path) -> Option<&'static str> {
    // A stopped unit leaves its socket behind, so only a connection shows that it listens.
    if CONTAINER_ENGINES.iter().any(|(_, socket)| UnixStream::connect(root.join(socket)).is_ok()) {
        return None;
    }
    let mut units = CONTAINER_ENGINES.into_iter().map(|(unit, _)| unit);
    units.find(|unit| UNIT_DIRS.iter().any(|dir| root.join(dir).join(unit).exists()))
}

/// Installs packages on this host, and passes each line of the output to `on_line`.
///
/// # Errors
/// If the package manager fails.
pub async fn install(
    packages: &[&str],
    on_line: impl Fn(String) + Clone + Send + 'static,
) -> Result<(), InstallError> {
    let Some(manager) = PackageManager::detect(Path::new("/")) else {
        return Err(InstallError::NoManager(packages.join(", ")));
    };
    let run = async |argv: Vec<String>| run_package_manager(argv, on_line.clone()).await;

    // apt refuses to run while dpkg's journal has entries.
    let has_journal = fs::read_dir(DPKG_JOURNAL).is_ok_and(|mut files| files.next().is_some());
    if manager == PackageManager::Apt && has_journal {
        // It also fails while another program installs packages, for which apt then waits.
        if let Err(why) = PackageJob::run_when_unlocked(DPKG_FINISH, &run).await {
            on_line(why.to_string());
        }
    }
    // One broken repository fails the refresh, and the others may still have the packages. dnf
    // refreshes by itself.
    if manager == PackageManager::Apt
        && let Err(why) = PackageJob::run_when_unlocked(&manager.refresh_line(), &run).await
    {
        on_line(format!("the package lists could not be refreshed: {why}"));
    }
    let installed = PackageJob::run_when_unlocked(&manager.add_line(packages), &run).await;
    installed.map_err(|error| InstallError::Install(error.to_string()))
}

/// Enables and starts libvirt, which dnf's packages leave to the next boot.
///
/// # Errors
/// If systemd refuses.
pub async fn start_libvirt() -> Result<(), InstallError> {
    enable_and_start(&libvirt_units(Path::new("/"))).await.map_err(InstallError::Start)
}

/// Enables and starts the socket of Incus or LXD, unless one of them listens.
///
/// # Errors
/// If systemd refuses.
pub async fn start_container_engine() -> Result<(), InstallError> {
    let Some(unit) = stopped_container_engine(Path::new("/")) else { return Ok(()) };
    enable_and_start(&[unit]).await.map_err(InstallError::StartContainerEngine)
}

async fn enable_and_start(units: &[&str]) -> Result<(), ProgramError> {
    let argv = [&["systemctl", "--quiet", "enable", "--now"], units].concat();
    info!("enabling and starting {}", units.join(" "));
    run_within(&argv, START_TIMEOUT).await.map(drop)
}

async fn run_package_manager(
    argv: Vec<String>,
    on_line: impl Fn(String) + Send + 'static,
) -> Result<(), RunFailure> {
    let program = &argv[0];
    let mut command = clean_command(program);
    command.args(&argv[1..]).env("DEBIAN_FRONTEND", "noninteractive");
    // Ubuntu's needrestart would otherwise restart the host's services. `l` only lists them.
    command.env("NEEDRESTART_MODE", "l");
    for name in ["http_proxy", "https_proxy", "no_proxy"] {
        command.envs(std::env::var_os(name).map(|value| (name, value)));
    }

    let output = Arc::new(Mutex::new(String::new()));
    let kept = output.clone();
    let read_line = move |line: &[u8]| {
        let line = String::from_utf8_lossy(line);
        let mut kept = kept.lock().unwrap_or_else(PoisonError::into_inner);
        if kept.len() > OUTPUT_BYTES_MAX {
            kept.clear();
        }
        kept.push_str(&line);
        on_line(line.trim_end().to_owned());
    };
    let status =
        Runner::new(command, INSTALL_TIMEOUT).stream_lines(LINE_BYTES_MAX, read_line).await;

    let why = match status {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => format!("{program} failed ({status})"),
        Err(error) => format!("{program}: {error}"),
    };
    let output = output.lock().unwrap_or_else(PoisonError::into_inner).clone();
    Err(RunFailure { why, output })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host_with(files: &[&str]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for file in files {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "x").unwrap();
        }
        root
    }

    #[test]
    fn missing_packages_have_the_names_of_the_hosts_manager() {
        let debian = host_with(&["usr/bin/apt-get", "var/lib/dpkg/status", "usr/bin/qemu-img"]);
        let names = missing(debian.path()).unwrap();
        assert!(names.contains(&"libvirt-daemon-system") && names.contains(&"dnsmasq-base"));
        assert!(!names.contains(&"qemu-utils"));

        let rocky = host_with(&["usr/bin/dnf", "usr/libexec/qemu-kvm"]);
        let names = missing(rocky.path()).unwrap();
        assert!(names.contains(&"libvirt-daemon-kvm") && !names.contains(&"qemu-kvm"));
    }

    #[test]
    fn container_engine_is_the_one_that_the_release_has() {
        let debian = host_with(&["usr/bin/apt-get", "var/lib/dpkg/status", "etc/os-release"]);
        assert_eq!(missing_container_engine(debian.path()).unwrap(), Some("incus"));
        fs::write(debian.path().join("etc/os-release"), "VERSION_CODENAME=bookworm\n").unwrap();
        assert_eq!(missing_container_engine(debian.path()).unwrap(), Some("lxd"));
        assert_eq!(missing_container_engine(host_with(&["usr/bin/incus"]).path()).unwrap(), None);
    }

    /// The files are those of the package `lxd-installer` in Ubuntu 24.04.
    #[test]
    fn installer_of_the_snap_is_no_container_engine() {
        let stub = ["usr/sbin/lxd", "usr/lib/systemd/system/lxd-installer.socket"];
        let ubuntu = host_with(&["usr/bin/apt-get", "var/lib/dpkg/status", stub[0], stub[1]]);
        assert_eq!(missing_container_engine(ubuntu.path()).unwrap(), Some("incus"));
        assert!(has_container_engine(host_with(&[stub[0], stub[1], "snap/bin/lxd"]).path()));
        assert!(has_container_engine(host_with(&[stub[0]]).path()));
    }

    /// Incus's `doc/installing.md` lists the distributions that have it.
    #[test]
    fn distribution_without_incus_is_told_where_to_get_an_engine() {
        let ubuntu = host_with(&["usr/bin/apt-get", "var/lib/dpkg/status", "etc/os-release"]);
        let release = "VERSION_CODENAME=virginia\nUBUNTU_CODENAME=jammy\n";
        fs::write(ubuntu.path().join("etc/os-release"), release).unwrap();
        for host in [ubuntu, host_with(&["usr/bin/dnf", "etc/rocky-release"])] {
            let error = missing_container_engine(host.path()).unwrap_err().to_string();
            assert!(error.contains("snap install lxd"), "{error}");
        }
        let fedora = host_with(&["usr/bin/dnf", "etc/fedora-release"]);
        assert_eq!(missing_container_engine(fedora.path()).unwrap(), Some("incus"));
    }

    #[test]
    fn container_engine_is_stopped_until_its_socket_listens() {
        assert_eq!(stopped_container_engine(host_with(&[]).path()), None);

        let host = host_with(&["lib/systemd/system/lxd.socket", "var/lib/lxd/unix.socket"]);
        assert_eq!(stopped_container_engine(host.path()), Some("lxd.socket"));

        let socket = host.path().join("var/lib/lxd/unix.socket");
        fs::remove_file(&socket).unwrap();
        let _listener = std::os::unix::net::UnixListener::bind(socket).unwrap();
        assert_eq!(stopped_container_engine(host.path()), None);
    }

    /// The names are those in libvirt's `docs/daemons.rst`.
    #[test]
    fn modular_libvirt_is_started_only_with_its_daemon_for_secrets() {
        let host = host_with(&[
            "usr/lib/systemd/system/virtqemud.service",
            "usr/lib/systemd/system/virtsecretd.socket",
            "run/libvirt/virtqemud-sock",
        ]);
        assert!(libvirt_units(host.path()).contains(&"virtsecretd.socket"));
        assert!(!is_libvirt_started(host.path()));

        fs::write(host.path().join("run/libvirt/virtsecretd-sock"), "").unwrap();
        assert!(is_libvirt_started(host.path()));
        assert!(is_libvirt_started(host_with(&["run/libvirt/libvirt-sock"]).path()));
    }

    #[test]
    fn other_distributions_are_refused_only_if_they_lack_a_package() {
        let mut files = Vec::from_iter(PACKAGES.iter().map(|package| package.files[0]));
        assert!(missing(host_with(&files).path()).unwrap().is_empty());

        files.pop();
        let error = missing(host_with(&files).path()).unwrap_err().to_string();
        assert!(error.ends_with("Debian calls wireguard-tools"), "{error}");
    }
}
