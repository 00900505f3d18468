//! Divides a lab's first network into sites that are connected by slow, lossy links.
//!
//! Each site is a bridge, and each pair of sites has its own link: two tap devices with `wirefilter`
//! between them, since not every kernel has netem. Requires Debian's `vde-switch` and `vde-wirefilter`.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use super::Lab;
use super::layout::bridge_port_name;
use crate::agent::kill_on_parent_exit;
use crate::skip::require_programs;
use crate::wait::{SOON, eventually};

/// A link between two sites, which are numbered from 0.
#[derive(Debug, Clone, Copy)]
pub struct SiteLink {
    /// The two sites.
    pub sites: [usize; 2],
    /// The round-trip time.
    pub rtt: Duration,
    /// The percentage of packets that is lost in each direction.
    pub loss_percent: u8,
}

/// The running links between sites. Dropping it cuts them.
#[derive(Debug)]
pub struct SiteLinks {
    programs: Vec<Child>,
    sockets: TempDir,
}

impl Lab {
    /// Moves host `n` to site `n % sites`, and connects the sites with `links`.
    ///
    /// # Panics
    /// If a program is missing or the setup fails.
    #[must_use = "dropping the result cuts the links"]
    pub fn split_into_sites(&self, sites: usize, links: &[SiteLink]) -> SiteLinks {
        require_programs(&["vde_switch", "wirefilter"]);
        let run_ip = |commands: String| self.switch.run_ip(&commands).expect("ip succeeds");
        for site in 0..sites {
            run_ip(format!("link add site{site} up type bridge mcast_snooping 0\n"));
        }
        for host in 0..self.host_count() {
            run_ip(format!("link set {} master site{}\n", bridge_port_name(0, host), host % sites));
        }
        let sockets = tempfile::tempdir().expect("a temporary directory can be created");
        let mut running = SiteLinks { programs: Vec::new(), sockets };
        for link in links {
            let [a, b] = link.sites;
            let taps = [format!("wan{a}to{b}"), format!("wan{b}to{a}")];
            for (tap, site) in taps.iter().zip(link.sites) {
                // Isolated ports do not forward to each other, so the links form no loop.
                run_ip(format!(
                    "tuntap add {tap} mode tap\nlink set {tap} master site{site} up\n\
                     link set {tap} type bridge_slave isolated on\n"
                ));
            }
            let hub = running.sockets.path().join(&taps[0]);
            let mut command = Command::new("vde_switch");
            command.args(["--hub", "--tap", &taps[0], "--sock"]).arg(&hub);
            running.programs.push(self.spawn_in_switch(command));
            eventually("the hub listens", SOON, || hub.join("ctl").metadata());
            let mut command = Command::new("wirefilter");
            command.args(["-v", &format!("{}:tap://{}", hub.display(), taps[1])]);
            command.args(["-d", &(link.rtt / 2).as_millis().to_string()]);
            command.args(["-l", &link.loss_percent.to_string()]);
            running.programs.push(self.spawn_in_switch(command));
            for tap in &taps {
                let is_up = format!("ip link show {tap} | grep 'state UP'");
                eventually("the link is up", SOON, || self.switch.run_shell(&is_up));
            }
        }
        running
    }

    fn spawn_in_switch(&self, mut command: Command) -> Child {
        // Both programs exit at the end of their input.
        command.stdin(Stdio::piped()).stdout(Stdio::null());
        self.switch.enter_on_spawn(&mut command);
        kill_on_parent_exit(&mut command);
        command.spawn().expect("the program starts")
    }
}

impl Drop for SiteLinks {
    fn drop(&mut self) {
        for mut program in self.programs.drain(..).rev() {
            // These fail only if the program has already exited.
            let _ = program.kill();
            let _ = program.wait();
        }
    }
}
