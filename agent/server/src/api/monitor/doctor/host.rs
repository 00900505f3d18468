//! The checks of this node's alerts, addresses and configuration.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use peerage_access_proto::Caller;
use peerage_api::monitor::alerts::{AlertKind, AlertLevel};
use peerage_api::monitor::doctor::{Finding, Level};
use peerage_base::blocking::run_isolated;

use crate::api::{Agent, WebStatus};

const DISK_CHECK_WAIT: Duration = Duration::from_secs(5);
const CONFIG_TIMEOUT: Duration = Duration::from_secs(3);

/// The keys that only matter until the node has joined. Removing them afterwards is good practice.
const JOIN_KEYS: [&str; 3] = ["join", "join_file", "replace"];

impl Agent {
    pub(super) async fn check_alerts(&self, caller: &Caller) -> Vec<Finding> {
        let mut findings = vec![Finding::ok("disk-space", "there is no alert for any file system")];
        if !self.check_disks_within(DISK_CHECK_WAIT).await {
            let message = "the disks are still being checked";
            findings.push(Finding::warning("skipped", message, "run this again in a minute"));
        }
        let alerts = self.visible_alerts(caller).await;
        for alert in alerts.into_iter().filter(|alert| alert.needs_attention()) {
            let (check, remedy) = match alert.kind {
                AlertKind::Space | AlertKind::Inodes | AlertKind::Storage => {
                    ("disk-space", "delete files, or enlarge it")
                }
                AlertKind::ReadOnly | AlertKind::Unresponsive => {
                    ("disk-space", "look for disk errors with `dmesg`")
                }
                AlertKind::Cpu | AlertKind::Memory => ("resources", "`peerage top` shows the load"),
                _ => ("disks", "the node's Disks page has the details"),
            };
            let level =
                if alert.level == AlertLevel::Failure { Level::Failed } else { Level::Warning };
            let remedy = format!(
                "{remedy}; `peerage node ack {} {}` acknowledges it",
                self.node.name(),
                alert.id
            );
            findings.push(Finding { level, ..Finding::warning(check, alert.message, remedy) });
        }
        findings
    }

    /// A socket stays bound to an address that the host has lost, and receives nothing.
    pub(super) fn check_listen_addresses(&self) -> Vec<Finding> {
        let web = match &self.web {
            WebStatus::Serving { address, .. } => Some(("web", *address)),
            _ => None,
        };
        let mesh = self.node.mesh().local_address().ok().map(|address| ("listen", address));
        let mut findings = Vec::new();
        for (key, address) in mesh.into_iter().chain(web) {
            if is_address_gone(address) {
                let message = format!(
                    "the agent listens on {address}, but this host no longer has that address"
                );
                let remedy = format!(
                    "add the address again, or correct `{key}` in peerage.toml and restart the agent"
                );
                findings.push(Finding::failed("port", message, remedy));
            }
        }
        findings
    }

    pub(super) async fn check_config(&self) -> Option<Finding> {
        let config = self.config.clone()?;
        let keys =
            run_isolated("configuration", CONFIG_TIMEOUT, move || config.pending_keys().ok()).await;
        // The error is left out, because it can quote a line with the Join Information.
        let Ok(Some(mut keys)) = keys else {
            return Some(Finding::failed(
                "config",
                "the configuration can no longer be loaded, so the agent would not start again",
                "as root on that host, `peerage config show` shows why",
            ));
        };
        keys.retain(|key| !JOIN_KEYS.contains(key));
        if keys.is_empty() {
            return None;
        }
        let message = format!(
            "the configuration was edited after the agent started, and this is not in effect: {}",
            keys.join(", ")
        );
        Some(Finding::warning("config", message, "run `systemctl restart peerage`"))
    }
}

fn is_address_gone(mut address: SocketAddr) -> bool {
    address.set_port(0);
    UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}
