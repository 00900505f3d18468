//! Chooses the watchdog device for wdmd, and checks that it resets the host in time.
//!
//! wdmd takes the first device that it can open. After sanlock 3.8.5, it sets the timeout only at the
//! first join, so a running wdmd proves nothing. And Intel's iTCO counts down twice, which wdmd corrects
//! only since sanlock 3.9. So each start of wdmd is preceded by a test of the devices, with softdog as the
//! last resort. sysfs then shows what the device is set to, without opening it.

use std::path::Path;
use std::{env, fs, io};

use tracing::info;

use crate::program::{change_with, run_with};

/// The first argument that selects the choice of a device.
pub const CHOOSE: &str = "@choose-watchdog";

/// Has wdmd's options in this boot, which end with the tested device. wdmd's unit reads it.
const CHOICE_FILE: &str = "run/peerage-watchdog";
const DEVICES: &str = "sys/class/watchdog";

/// The timeout of sanlock's watchdog, in seconds.
pub(crate) const DEFAULT_TIMEOUT: u32 = 60;

/// Why a host's watchdog cannot be trusted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchdogError {
    /// Nothing shows that the device accepts the timeout.
    #[error("the watchdog {0} has not been tested")]
    Untested(String),
    /// The device can fire after the host's leases have expired.
    #[error(
        "the watchdog {device} can take {seconds} s to reset the host, so a VM could run twice"
    )]
    Late {
        /// Its driver.
        device: String,
        /// The longest time without a keepalive.
        seconds: u32,
    },
}

#[derive(Default)]
struct Device {
    path: String,
    identity: String,
    is_active: bool,
    /// Whether it cannot be stopped once it is opened.
    is_unstoppable: bool,
    timeout: Option<u32>,
}

impl Device {
    /// Returns the longest time from a keepalive to the reset, in seconds.
    fn fires_after(&self) -> Option<u32> {
        let countdowns = if self.identity.starts_with("iTCO") { 2 } else { 1 };
        self.timeout.map(|timeout| timeout * countdowns)
    }

    fn is_software(&self) -> bool {
        self.identity == "Software Watchdog"
    }
}

fn read_devices(root: &Path) -> Vec<Device> {
    let mut devices = Vec::new();
    for entry in fs::read_dir(root.join(DEVICES)).into_iter().flatten().flatten() {
        let [identity, state, nowayout, timeout] = ["identity", "state", "nowayout", "timeout"]
            .map(|name| fs::read_to_string(entry.path().join(name)).unwrap_or_default());
        devices.push(Device {
            path: format!("/dev/{}", entry.file_name().display()),
            identity: identity.trim().to_owned(),
            is_active: state.trim() == "active",
            is_unstoppable: nowayout.trim() == "1",
            timeout: timeout.trim().parse().ok(),
        });
    }
    // Some drivers, such as that of IPMI, are not in sysfs. Only wdmd's test shows their timeout.
    if devices.is_empty() && root.join("dev/watchdog").exists() {
        devices.push(Device { path: "/dev/watchdog".to_owned(), ..Device::default() });
    }
    devices.sort_by(|a, b| a.path.cmp(&b.path));
    devices
}

/// Checks that wdmd's device resets the host at `root` within `timeout` seconds. A host without any
/// device passes: a wdmd that answers there is not its own, as in a container.
///
/// # Errors
/// The device has not been seen to accept that timeout, or is set to a longer one.
pub fn check(root: &Path, timeout: u32) -> Result<(), WatchdogError> {
    let devices = read_devices(root);
    let options = fs::read_to_string(root.join(CHOICE_FILE)).unwrap_or_default();
    // This matches the end of a line that `choose_main` writes.
    let chosen =
        devices.iter().find(|device| options.ends_with(&format!("-w {}\"\n", device.path)));
    let active = devices.iter().find(|device| device.is_active);
    let Some(device) = chosen.or(active).or(devices.first()) else { return Ok(()) };

    if chosen.is_none() && !device.is_active {
        return Err(WatchdogError::Untested(device.path.clone()));
    }
    match device.fires_after() {
        Some(seconds) if device.is_active && seconds > timeout => {
            Err(WatchdogError::Late { device: device.identity.clone(), seconds })
        }
        _ => Ok(()),
    }
}

/// Tests the devices before wdmd starts, and adds the first that passes to its options.
///
/// # Errors
/// No device passes, or the choice cannot be stored.
pub fn choose_main() -> io::Result<()> {
    let root = Path::new("/");
    let mut path = find_usable(root, probe);
    if path.is_none() {
        change_with(&["modprobe", "softdog", "nowayout=0"], "").map_err(io::Error::other)?;
        path = find_usable(root, probe);
    }
    let path = path.ok_or_else(|| io::Error::other("no watchdog accepts sanlock's timeout"))?;

    info!("wdmd gets the watchdog {path}");

    // Debian and Fedora name the variable differently. The last `-w` counts.
    let mut options = String::new();
    for name in ["wdmd_opts", "WDMDOPTS"] {
        options += &format!("{name}=\"{} -w {path}\"\n", env::var(name).unwrap_or_default());
    }
    fs::write(root.join(CHOICE_FILE), options)
}

/// Returns the path of an idle device that `probe` sets to a short enough timeout. It prefers hardware.
fn find_usable(root: &Path, probe: impl Fn(&str) -> bool) -> Option<String> {
    let mut candidates = read_devices(root);
    candidates.retain(|device| !device.is_active && !device.is_unstoppable);
    candidates.sort_by_key(Device::is_software);
    candidates.into_iter().map(|device| device.path).find(|path| {
        if !probe(path) {
            return false;
        }
        // The probe has set the timeout, so it is read again. If sysfs has none, the probe suffices.
        read_devices(root).iter().any(|device| {
            device.path == *path
                && device.fires_after().is_none_or(|seconds| seconds <= DEFAULT_TIMEOUT)
        })
    })
}

/// Has wdmd open a device and set its timeout. If that fails, wdmd prints another device or none.
fn probe(path: &str) -> bool {
    let timeout = DEFAULT_TIMEOUT.to_string();
    let mut argv = vec!["wdmd", "--probe", "-w", path];
    // sanlock 3.8.5 always sets 60 s, and later versions only if they are asked to.
    let usage = run_with(&["wdmd", "--help"], "", &[]).unwrap_or_default();
    if usage.contains("--trytimeout") {
        argv.extend(["--trytimeout", &timeout]);
    }
    run_with(&argv, "", &[]).is_ok_and(|output| output.lines().any(|line| line == path))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    /// Makes the files that Linux documents in sysfs-class-watchdog.
    fn host(devices: &[(&str, &str, u32)]) -> TempDir {
        let root = TempDir::new().unwrap();
        fs::create_dir(root.path().join("run")).unwrap();
        for (number, (identity, state, timeout)) in devices.iter().enumerate() {
            let dir = root.path().join(format!("{DEVICES}/watchdog{number}"));
            fs::create_dir_all(&dir).unwrap();
            let timeout = timeout.to_string();
            for (name, value) in [("identity", *identity), ("state", state), ("timeout", &timeout)]
            {
                fs::write(dir.join(name), format!("{value}\n")).unwrap();
            }
        }
        root
    }

    #[test]
    fn idle_device_counts_only_after_its_test() {
        let root = host(&[("i6300ESB timer", "inactive", 30)]);
        let untested = WatchdogError::Untested("/dev/watchdog0".to_owned());
        assert_eq!(check(root.path(), 60), Err(untested));

        fs::write(root.path().join(CHOICE_FILE), "WDMDOPTS=\" -w /dev/watchdog0\"\n").unwrap();
        assert_eq!(check(root.path(), 60), Ok(()));
    }

    #[test]
    fn device_outside_of_sysfs_is_tested_too() {
        let root = host(&[]);
        fs::create_dir(root.path().join("dev")).unwrap();
        fs::write(root.path().join("dev/watchdog"), "").unwrap();
        assert_eq!(
            check(root.path(), 60),
            Err(WatchdogError::Untested("/dev/watchdog".to_owned()))
        );
        assert_eq!(find_usable(root.path(), |_| true).as_deref(), Some("/dev/watchdog"));
    }

    #[test]
    fn itco_counts_twice() {
        let late = WatchdogError::Late { device: "iTCO_wdt".to_owned(), seconds: 120 };
        assert_eq!(check(host(&[("iTCO_wdt", "active", 60)]).path(), 60), Err(late));
        assert_eq!(check(host(&[("iTCO_wdt", "active", 30)]).path(), 60), Ok(()));
    }

    #[test]
    fn softdog_replaces_only_a_device_that_is_late_busy_or_refuses_the_timeout() {
        for (hardware, accepts_timeout, expected) in [
            (("iTCO_wdt", "inactive", 30), true, "/dev/watchdog1"),
            (("iTCO_wdt", "inactive", 60), true, "/dev/watchdog0"),
            (("IPMI", "active", 60), true, "/dev/watchdog0"),
            (("bcm2835", "inactive", 15), false, "/dev/watchdog0"),
        ] {
            let root = host(&[("Software Watchdog", "inactive", 60), hardware]);
            let chosen = find_usable(root.path(), |path| accepts_timeout || path.ends_with('0'));
            assert_eq!(chosen.as_deref(), Some(expected), "{hardware:?}");
        }
    }
}
