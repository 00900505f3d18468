//! Several hosts on one network, with the package installed on each.

use std::fs::{self, Permissions};
use std::ops::{Deref, DerefMut};
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::host::Host;
use super::kit::HostKit;
use crate::fleet::DATA_CENTER;
use crate::netlab::{Lab, Layout};
use crate::wait::{LATER, eventually};

/// Hosts `pve-1` to `pve-N`. Dereferences to a slice of hosts.
#[derive(Debug)]
pub struct Site {
    hosts: Vec<Host>,
    // The last field, so that the network outlives the hosts that are on it.
    network: Lab,
}

impl Site {
    /// Creates powered-off hosts with nothing installed.
    pub fn powered_off(kit: &HostKit, hosts: usize) -> Self {
        Self::of_kits(&vec![kit; hosts])
    }

    /// Like [`Site::powered_off`], with one host of each kit.
    pub fn of_kits(kits: &[&HostKit]) -> Self {
        let hosts = kits.len();
        let network =
            Lab::build(Layout::with_hosts(hosts)).expect("who can boot hosts can connect them");
        let host = |host: usize| {
            Host::new(kits[host], &format!("pve-{}", host + 1), network.host(host).clone())
        };
        Self { hosts: (0..hosts).map(host).collect(), network }
    }

    /// Creates and boots hosts with nothing installed.
    pub fn booted(kit: &HostKit, hosts: usize) -> Self {
        let mut site = Self::powered_off(kit, hosts);
        site.power_on();
        site
    }

    /// Creates and boots hosts, installs the package, and forms a cluster.
    pub fn with_cluster(kit: &HostKit, hosts: usize) -> Self {
        let mut site = Self::powered_off(kit, hosts);
        site.power_on();
        site.form_cluster();
        site
    }

    /// Like [`Site::with_cluster`], with a directory that all hosts share at `mount_point`.
    pub fn with_shared_dir(kit: &HostKit, hosts: usize, mount_point: &str) -> Self {
        let site = Self::booted_with_shared_dir(kit, hosts, mount_point);
        site.form_cluster();
        site
    }

    /// Like [`Site::booted`], with a directory that all hosts share at `mount_point`.
    pub fn booted_with_shared_dir(kit: &HostKit, hosts: usize, mount_point: &str) -> Self {
        let mut site = Self::powered_off(kit, hosts);
        site.share_dir(mount_point);
        site.power_on();
        site
    }

    /// Gives all hosts one directory at `mount_point`, from their next boot on.
    pub fn share_dir(&mut self, mount_point: &str) {
        let dir = Arc::new(
            TempDir::with_prefix("peerage-shared-").expect("a temporary folder can be made"),
        );
        fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).expect("it is ours");
        for host in &mut self.hosts {
            host.add_shared_dir(dir.clone(), mount_point);
        }
    }

    /// Powers all hosts on and waits until they have booted.
    pub fn power_on(&mut self) {
        self.hosts.iter_mut().for_each(Host::power_on);
        self.hosts.iter_mut().for_each(Host::wait_booted);
    }

    /// Installs the package on all hosts, creates a cluster on the first, and joins the others.
    pub fn form_cluster(&self) {
        self.for_each_parallel(Host::install);
        self.create_and_join();
    }

    /// Creates a cluster on the first host, and joins the others.
    pub fn create_and_join(&self) {
        self[0].cli(&["create", DATA_CENTER]).assert_exit(0);
        let token = self[0].cli(&["invite", "--uses", "any"]).assert_exit(0).stdout;
        thread::scope(|scope| {
            for host in &self.hosts[1..] {
                scope.spawn(|| host.cli(&["join", token.trim(), "--yes"]).assert_exit(0));
            }
        });
        self.wait_all_alive();
    }

    /// Runs `act` on all hosts concurrently.
    pub fn for_each_parallel(&self, action: impl Fn(&Host) + Sync) {
        thread::scope(|scope| {
            for host in &self.hosts {
                scope.spawn(|| action(host));
            }
        });
    }

    /// Returns the shared network.
    pub fn network(&mut self) -> &mut Lab {
        &mut self.network
    }

    /// Waits until every host sees exactly the site's members, all alive.
    #[track_caller]
    pub fn wait_all_alive(&self) {
        eventually("all see all alive", LATER, || {
            self.check_each(|host| {
                let status = host.client().get("status").unwrap_or_default();
                let members = &status["members"];
                let all = members["alive"] == self.len();
                let done = all && members["suspect"] == 0 && members["down"] == 0;
                if done { Ok(()) } else { Err(members.clone()) }
            })
        });
    }

    /// Waits until all other hosts see member `name` in one of `states`.
    #[track_caller]
    pub fn wait_for_state(&self, name: &str, states: &[&str], timeout: Duration) {
        eventually(&format!("all see {name} {}", states.join(" or ")), timeout, || {
            self.check_each(|host| {
                // Skip the member that we are waiting for, since it might be down and unable to
                // respond.
                if host.name() == name {
                    return Ok(());
                }
                let state = host.state_of(name);
                if states.contains(&state.as_str()) { Ok(()) } else { Err(json!(state)) }
            })
        });
    }

    /// Waits until every host shows this document with these fields.
    #[track_caller]
    pub fn wait_for_fields(&self, path: &str, fields: &Value) {
        eventually(&format!("all read {path}"), LATER, || {
            self.check_each(|host| {
                let found = host.document_fields(path);
                if found == *fields { Ok(()) } else { Err(found) }
            })
        });
    }

    /// Checks each host. On failure, returns the name and the observed value of each one that
    /// failed.
    fn check_each(&self, check: impl Fn(&Host) -> Result<(), Value>) -> Result<(), Vec<Value>> {
        let named = |host: &Host| check(host).err().map(|seen| json!([host.name(), seen]));
        let failures: Vec<_> = self.hosts.iter().filter_map(named).collect();
        if failures.is_empty() { Ok(()) } else { Err(failures) }
    }
}

impl Deref for Site {
    type Target = [Host];

    fn deref(&self) -> &[Host] {
        &self.hosts
    }
}

impl DerefMut for Site {
    fn deref_mut(&mut self) -> &mut [Host] {
        &mut self.hosts
    }
}
