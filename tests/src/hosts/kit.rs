//! The prerequisites for booting test hosts (systemd-nspawn containers): an image, the Debian
//! package and system tools.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use super::cgroup::cgroup_hierarchies;
use crate::skip::{fail_missing_dependency, report_skip, require_programs};

/// Environment variable with the path of the package. `IMAGE` names the image to boot (see
/// `.ci/host-image`).
const PACKAGE: &str = "PEERAGE_DEB";
const IMAGE: &str = "PEERAGE_HOST_IMAGE";

/// Environment variable with the path of the host image that has container and VM engines installed
/// (see `.ci/host-image`).
const ENGINES_IMAGE: &str = "PEERAGE_ENGINES_IMAGE";

/// Environment variable with the path of the host image that has the network managers (see
/// `.ci/fixtures`).
const MANAGERS_IMAGE: &str = "PEERAGE_MANAGERS_IMAGE";

/// Environment variable with the path of the host image that has the engines and Ceph (see
/// `.ci/fixtures`).
const CEPH_IMAGE: &str = "PEERAGE_CEPH_IMAGE";

/// Environment variable with the path of the host image that has the engines and guestfish (see
/// `.ci/fixtures`).
const GUESTFS_IMAGE: &str = "PEERAGE_GUESTFS_IMAGE";

/// Environment variable with the path of the host image that has Debian 13 and Incus (see
/// `.ci/fixtures`).
const INCUS_IMAGE: &str = "PEERAGE_INCUS_IMAGE";

/// Environment variables with the paths of the host images that have the engines of Debian 12 and of
/// Debian 13 (see `.ci/fixtures`).
const DEBIAN_IMAGES: [&str; 2] = ["PEERAGE_DEBIAN_12_IMAGE", "PEERAGE_DEBIAN_13_IMAGE"];

/// The programs required to run a host.
const TOOLS: &[&str] =
    &["systemd-nspawn", "nsenter", "ip", "nft", "mount", "mkfs.ext4", "dpkg-deb"];

/// A host image and a package, on a machine that is able to boot them.
#[derive(Debug, Clone)]
pub struct HostKit {
    image: PathBuf,
    package: PathBuf,
    has_engines: bool,
    has_own_sysfs: bool,
}

impl HostKit {
    /// Checks the prerequisites. Prints a skip notice and returns `None` if this machine cannot
    /// boot hosts.
    ///
    /// # Panics
    /// If the package, the image or a tool is missing.
    pub fn detect() -> Option<Self> {
        Self::detect_image(IMAGE)
    }

    /// Like [`detect`](Self::detect), for hosts with Docker, Podman, libvirt, LXC, LXD and machined.
    /// These hosts have all capabilities.
    pub fn with_engines() -> Option<Self> {
        Some(Self { has_engines: true, ..Self::detect_image(ENGINES_IMAGE)? })
    }

    /// Like [`with_engines`](Self::with_engines), for hosts that also have Ceph's daemons and clients.
    pub fn with_ceph() -> Option<Self> {
        Some(Self { has_engines: true, ..Self::detect_image(CEPH_IMAGE)? })
    }

    /// Like [`with_engines`](Self::with_engines), for hosts that also have guestfish.
    pub fn with_guestfish() -> Option<Self> {
        Some(Self { has_engines: true, ..Self::detect_image(GUESTFS_IMAGE)? })
    }

    /// Like [`with_engines`](Self::with_engines), for hosts whose LXD can use their bridges.
    pub fn with_lxd() -> Option<Self> {
        Some(Self { has_own_sysfs: true, ..Self::with_engines()? })
    }

    /// The same with Debian 13 and Incus.
    pub fn with_incus() -> Option<Self> {
        Some(Self { has_engines: true, has_own_sysfs: true, ..Self::detect_image(INCUS_IMAGE)? })
    }

    /// Like [`with_engines`](Self::with_engines), for Debian 12 and for Debian 13.
    pub fn of_both_debians() -> Option<[Self; 2]> {
        let [older, newer] = DEBIAN_IMAGES.map(Self::detect_image);
        Some([older?, newer?].map(|kit| Self { has_engines: true, has_own_sysfs: true, ..kit }))
    }

    /// Like [`detect`](Self::detect), for hosts that have no engines yet, but the capabilities to run
    /// them.
    pub fn for_installing_engines() -> Option<Self> {
        Some(Self { has_engines: true, ..Self::detect_image(IMAGE)? })
    }

    /// Like [`detect`](Self::detect), for hosts with ifupdown, netplan and NetworkManager.
    pub fn with_network_managers() -> Option<Self> {
        Self::detect_image(MANAGERS_IMAGE)
    }

    fn detect_image(variable: &str) -> Option<Self> {
        let (Some(package), Some(image)) = (env::var_os(PACKAGE), env::var_os(variable)) else {
            fail_missing_dependency(&format!("{PACKAGE} and {variable}, as .ci/run sets them"));
        };
        require_programs(TOOLS);
        if let Err(why) = check_can_boot_hosts() {
            report_skip(&format!("real hosts: {why}"));
            return None;
        }
        Some(Self {
            image: image.into(),
            package: package.into(),
            has_engines: false,
            has_own_sysfs: false,
        })
    }

    pub(super) fn has_engines(&self) -> bool {
        self.has_engines
    }

    /// Returns what systemd-nspawn makes writable in /sys and /proc/sys of a host with engines. With
    /// all of it, /sys shows the network devices of this machine, and not those of the host.
    pub(super) fn writable_kernel_files(&self) -> &'static str {
        if self.has_own_sysfs { "network" } else { "1" }
    }

    /// Returns the base image directory that all hosts share.
    pub fn image(&self) -> &Path {
        &self.image
    }

    /// Returns the package under test.
    pub fn package(&self) -> &Path {
        &self.package
    }
}

/// Checks that this machine can boot test hosts, which requires root and usable cgroup hierarchies.
fn check_can_boot_hosts() -> Result<(), String> {
    if !rustix::process::geteuid().is_root() {
        return Err("only root can boot them".into());
    }
    cgroup_hierarchies().map(|_| ())
}

/// Returns a name that is unique across tests and processes.
pub(super) fn unique_name() -> String {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    format!("pt{}x{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed))
}

/// Runs a system command to completion.
///
/// # Panics
/// If it fails. The message includes its stderr.
#[track_caller]
pub(super) fn system(program: &str, args: &[&str]) {
    let output = Command::new(program).args(args).stdin(Stdio::null()).output();
    let output = output.unwrap_or_else(|error| panic!("{program}: {error}"));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {}: {stderr}", args.join(" "));
}
