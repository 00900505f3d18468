//! An OpenSSH server for the benchmarks that compare with it.

use std::fs;
use std::process::Command;
use std::sync::Arc;

use tempfile::TempDir;

use crate::acme::{Daemon, private_host, temp_dir_with};
use crate::bench::stats::quantile;
use crate::netlab::Namespace;
use crate::{Agent, Fleet, ProcessOutput, require_programs};

const CLIENT_CONFIG: &str =
    "IdentityFile key\nUserKnownHostsFile known\nStrictHostKeyChecking no\n";

/// sshd and a cluster of two, on 127.0.0.1 and 127.0.0.2 of a network namespace.
pub struct SshComparison {
    /// The agents.
    pub fleet: Fleet,
    _sshd: Daemon,
    network: Arc<Namespace>,
    folder: TempDir,
}

impl SshComparison {
    /// Starts the programs.
    ///
    /// # Panics
    /// Without root or OpenSSH.
    pub fn start() -> Self {
        require_programs(&["ssh", "sshd", "ssh-keygen"]);
        let network = private_host().expect("a network namespace needs root");
        let agent = |n| {
            Agent::new(&format!("pve-{n}"))
                .in_network(&network)
                .args(&["--listen", &format!("127.0.0.{n}:4747")])
        };
        let fleet = Fleet::create_from_agents(vec![agent(1), agent(2)]);
        let folder = temp_dir_with(&[("config", CLIENT_CONFIG)]);
        let key = folder.path().join("key").display().to_string();
        ProcessOutput::run(
            Command::new("ssh-keygen").args(["-t", "ed25519", "-N", "", "-f", &key]),
            "",
        )
        .assert_exit(0);
        let mut sshd = Daemon::command_with_death_signal("/usr/sbin/sshd");
        sshd.args(["-De", "-f", "/dev/null", "-h", &key, "-oStrictModes=no"]);
        sshd.args(["-oSubsystem=sftp internal-sftp", &format!("-oAuthorizedKeysFile={key}.pub")]);
        fs::create_dir(folder.path().join("sshd")).expect("the directory is ours");
        Namespace::bind_mount(&mut sshd, folder.path(), "/run".as_ref());
        Self { fleet, _sshd: Daemon::start(sshd, &network, folder.path(), 22), network, folder }
    }

    /// Returns the command for `ssh` or `scp`, which signs in with the server's own key.
    pub fn client(&self, program: &str, options: &[&str], operands: &[&str]) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.folder.path()).args(["-F", "config"]).args(options).args(operands);
        self.network.enter_on_spawn(&mut command);
        command
    }
}

/// Prints the median and the range of a `figure`, and of its ratios within each run. A run has
/// peerage through a second node and on the same node, and `program` without and with a jump host.
pub fn print_comparison(figure: &str, program: &str, runs: &[[f64; 4]]) {
    println!("| | {figure} | Ratio to {program} | Ratio to {program} through a jump host |");
    println!("| --- | ---: | ---: | ---: |");
    let jump = format!("{program}, through a jump host");
    let rows = ["peerage, through a second node", "peerage, on the same node", program, &jump];
    for (index, row) in rows.iter().enumerate() {
        let cells = [None, Some(2), Some(3)].map(|base| {
            let samples = Vec::from_iter(
                runs.iter().map(|run| run[index] / base.map_or(1.0, |base| run[base])),
            );
            let [median, min, max] = [0.5, 0.0, 1.0].map(|share| quantile(&samples, share));
            if base == Some(index) {
                "-".to_owned()
            } else {
                format!("{median:.2} ({min:.2} to {max:.2})")
            }
        });
        println!("| {row} | {} |", cells.join(" | "));
    }
}
