//! Compares the echo of a keystroke in a console, through a second node, with that in OpenSSH.
//!
//! All programs run on the loopback interface of one network namespace, and the clients on
//! pseudo-terminals. The sessions take turns, so they see the same machine.

use std::fs;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Parser;
use peerage_tests::acme::{Daemon, private_host, temp_dir_with};
use peerage_tests::arguments::min_integer_parser;
use peerage_tests::helper::HelperProcess;
use peerage_tests::netlab::Namespace;
use peerage_tests::stats::quantile;
use peerage_tests::terminal::TerminalSession;
use peerage_tests::{Agent, Fleet, ProcessOutput, require_programs};

const KEYSTROKES: usize = 200;

/// Every process is asleep again before the next key, as with a typist.
const PAUSE: Duration = Duration::from_millis(10);

/// The program echoes, as a shell's line editor does.
const ECHO: &str = "stty raw -echo; echo ready; exec cat";

const ROWS: [&str; 4] = [
    "peerage, through a second node",
    "peerage, on the same node",
    "ssh",
    "ssh, through a jump host",
];

/// Compare the latency of a console with that of ssh. Needs root and openssh-server.
#[derive(Debug, Parser)]
struct CompareArgs {
    /// Number of runs
    #[arg(long, default_value = "9", value_parser = min_integer_parser(1))]
    runs: usize,
}

fn main() {
    let args = CompareArgs::parse();
    require_programs(&["ssh", "sshd", "ssh-keygen"]);
    let network = private_host().expect("a network namespace needs root");
    let agent = |n| {
        Agent::new(&format!("pve-{n}"))
            .in_network(&network)
            .args(&["--listen", &format!("127.0.0.{n}:4747")])
    };
    let fleet = Fleet::create_from_agents(vec![agent(1), agent(2)]);
    let _helper = HelperProcess::start_for_agent(&fleet[1], "[shell]\n");
    let console = |agent: &Agent| {
        agent.cli_command(&["node", "shell", "--tty", "pve-2", "--", "sh", "-c", ECHO])
    };

    let folder = temp_dir_with(&[(
        "config",
        "IdentityFile key\nUserKnownHostsFile known\nStrictHostKeyChecking no\n",
    )]);
    let key = folder.path().join("key").display().to_string();
    ProcessOutput::run(
        Command::new("ssh-keygen").args(["-t", "ed25519", "-N", "", "-f", &key]),
        "",
    )
    .assert_exit(0);
    let mut sshd = Daemon::command_with_death_signal("/usr/sbin/sshd");
    sshd.args([
        "-De",
        "-f",
        "/dev/null",
        "-h",
        &key,
        "-oStrictModes=no",
        &format!("-oAuthorizedKeysFile={key}.pub"),
    ]);
    fs::create_dir(folder.path().join("sshd")).expect("the directory is ours");
    Namespace::bind_mount(&mut sshd, folder.path(), "/run".as_ref());
    let _sshd = Daemon::start(sshd, &network, folder.path(), 22);
    let ssh = |options: &[&str]| {
        let mut ssh = Command::new("ssh");
        network.enter_on_spawn(
            ssh.current_dir(folder.path())
                .args(["-tF", "config"])
                .args(options)
                .args(["127.0.0.2", ECHO]),
        );
        ssh
    };

    let runs = Vec::from_iter((0..args.runs).map(|_| {
        median_echoes([console(&fleet[0]), console(&fleet[1]), ssh(&[]), ssh(&["-J", "127.0.0.1"])])
    }));
    println!(
        "| | Echo, ms | Ratio to ssh | Ratio to ssh through a jump host |\n| --- | ---: | ---: | ---: |"
    );
    for (index, row) in ROWS.iter().enumerate() {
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

/// Returns the median time of an echo in each session, in milliseconds.
fn median_echoes(commands: [Command; 4]) -> [f64; 4] {
    let mut sessions = commands.map(|command| (TerminalSession::attach(command), Vec::new()));
    for (session, _) in &mut sessions {
        session.expect("ready");
    }
    for _ in 0..KEYSTROKES {
        for (session, times) in &mut sessions {
            sleep(PAUSE);
            let typed = Instant::now();
            session.type_text("k").expect("k");
            times.push(typed.elapsed().as_secs_f64() * 1e3);
        }
    }
    sessions.map(|(_, times)| quantile(&times, 0.5))
}
