//! `peerage demo`: runs real agents on one host, step by step, and shows how long each step takes.
//!
//! The agents are processes of this binary, on the loopback device and in a temporary directory.
//! The demo calls them over their sockets like any user. However it ends (a signal, a failed step,
//! a kill), the agents exit and the directory is removed.

mod examples;
mod node;
mod temp_dir;

use std::collections::BTreeMap;
use std::future::Future;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use futures_util::future::try_join_all;
use node::Node;
use peerage_api::access::MakeLink;
use peerage_api::cluster::invites::{CreateInvite, Uses};
use peerage_api::cluster::members::MemberState;
use peerage_api::cluster::node::{CreateDataCenter, Join};
use peerage_api::settings::SetFields;
use peerage_api::{HumanDuration, SOCKET_PATH_BYTES_MAX};
use serde_json::json;
use temp_dir::DemoTempDir;
use tokio::signal::unix::{SignalKind, signal};

/// Timeout for one step, such as waiting until all nodes see each other alive.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval at which a demo step polls for its result. It limits the resolution of the measured
/// times.
const POLL: Duration = Duration::from_millis(2);

const DATA_CENTER: &str = "demo";

/// The paths of the two documents that the demo writes: the first while all nodes run, the second
/// while the first node is down.
const DOCUMENTS: [&str; 2] = ["shares/nas1", "shares/nas2"];

/// The options of the demo.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// The number of agents; at least two.
    pub nodes: u32,
    /// Whether to exit after the last step.
    pub once: bool,
}

/// Runs the demo, and returns after everything is cleaned up.
///
/// # Errors
/// If the demo cannot start or a step fails. After a failed step, the tail of each agent's log is
/// printed to stderr.
pub fn run(options: Options) -> anyhow::Result<()> {
    // Use a single-threaded runtime, because the kernel kills each agent process when the thread
    // that spawned it exits.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut stop = StopSignal::new()?;
        let mut demo = Demo::new(options.nodes)?;
        // All nodes run on this host, so only one lists its guests.
        if !options.once
            && let Some(first) = demo.nodes.first_mut()
        {
            first.show_guests();
        }
        let stays_up = tokio::select! {
            outcome = demo.run_steps() => outcome.map(|()| !options.once),
            () = stop.wait_for_signal() => Ok(false),
        };
        if let Err(error) = &stays_up {
            eprintln!("\nThis step failed: {error:#}");
            for node in &demo.nodes {
                node.print_log_tail();
            }
        }
        if matches!(stays_up, Ok(true)) {
            demo.print_usage_instructions().await?;
            stop.wait_for_signal().await;
        }
        demo.shut_down().await;
        stays_up.map(|_| ()).context("the demo failed")
    })
}

/// The agents of the demo and their temporary directory. `nodes` is declared first, so that the
/// agents are killed before the directory is removed.
#[derive(Debug)]
struct Demo {
    nodes: Vec<Node>,
    folder: DemoTempDir,
}

impl Demo {
    fn new(count: u32) -> anyhow::Result<Self> {
        let folder = DemoTempDir::new().context("cannot create a temporary directory")?;
        let nodes: Vec<_> =
            (1..=count).map(|i| Node::new(&format!("pve-{i}"), folder.path())).collect();
        let longest = nodes.iter().map(|node| node.socket().as_os_str().len()).max();
        anyhow::ensure!(
            longest.is_none_or(|bytes| bytes <= SOCKET_PATH_BYTES_MAX),
            "the temporary directory {} has too long a name for the agents' sockets, whose paths \
             may be {SOCKET_PATH_BYTES_MAX} bytes long: set TMPDIR to a shorter one",
            folder.path().display()
        );
        Ok(Self { nodes, folder })
    }

    async fn run_steps(&mut self) -> anyhow::Result<()> {
        let count = self.nodes.len();
        print_line(format_args!(
            "{count} agents on this host, in {}",
            self.folder.path().display()
        ));

        let timer = StepTimer::start();
        for node in &mut self.nodes {
            node.start_process()?;
        }
        let ready = try_join_all(self.nodes.iter_mut().map(Node::wait_ready));
        with_step_timeout("all agents answer", ready).await?;
        let names = node_names(&self.nodes);
        timer.print_step("start", format_args!("the agents {} answer", format_names(&names)));

        let [founder, others @ ..] = &self.nodes[..] else {
            bail!("a demo needs at least two agents")
        };
        let timer = StepTimer::start();
        let create = CreateDataCenter { name: DATA_CENTER.to_owned(), private: false };
        founder.client().call(&create).await?;
        let description = format_args!("{} creates the cluster {DATA_CENTER:?}", founder.name());
        timer.print_step("create", description);

        let timer = StepTimer::start();
        let for_all = CreateInvite { uses: Uses::Any, ..CreateInvite::default() };
        let invite = founder.client().call(&for_all).await?;
        timer.print_step(
            "invite",
            format_args!("{} makes a token: {}", founder.name(), abbreviate_token(&invite.token)),
        );

        let timer = StepTimer::start();
        let joins = others.iter().map(|node| join_cluster(node, &invite.token));
        with_step_timeout("all join", try_join_all(joins)).await?;
        timer.print_step(
            "join",
            format_args!("{} join with it, all at once", format_names(&names[1..])),
        );
        wait_for_member_state(&self.nodes, &names, MemberState::Alive).await?;
        timer.print_step("members", "every node sees every node alive");

        let writer = &others[0];
        self.write_and_await_replication(writer, DOCUMENTS[0], &self.nodes).await?;

        self.kill_founder_and_write().await?;
        self.restart_founder().await
    }

    /// Kills the first node, waits until the others see it as down, and writes a document without
    /// it.
    async fn kill_founder_and_write(&mut self) -> anyhow::Result<()> {
        let timer = StepTimer::start();
        self.nodes[0].kill().await?;
        let founder = self.nodes[0].name();
        timer.print_step("kill", format_args!("{founder}, the founder, is killed (SIGKILL)"));
        let others = &self.nodes[1..];
        wait_for_member_state(others, &[founder], MemberState::Down).await?;
        timer.print_step("down", format_args!("{} see it down", format_names(&node_names(others))));
        let writer = others.last().expect("a demo has two agents at least");
        self.write_and_await_replication(writer, DOCUMENTS[1], others).await
    }

    /// Restarts the first node with its data on disk, and waits until it has caught up.
    async fn restart_founder(&mut self) -> anyhow::Result<()> {
        let timer = StepTimer::start();
        self.nodes[0].start_process()?;
        with_step_timeout("the founder answers", self.nodes[0].wait_ready()).await?;
        let founder = &self.nodes[0];
        timer.print_step(
            "return",
            format_args!("{} is started again, with no token", founder.name()),
        );
        let expected =
            self.nodes.last().expect("a demo has agents").document_fields(DOCUMENTS[1]).await?;
        poll_until("the founder has caught up", async || {
            Ok(founder.document_fields(DOCUMENTS[1]).await? == expected)
        })
        .await?;
        let description = format_args!("it reads {} that it missed", DOCUMENTS[1]);
        timer.print_step("caught up", description);
        wait_for_member_state(&self.nodes, &node_names(&self.nodes), MemberState::Alive).await?;
        timer.print_step("members", "every node sees every node alive");
        Ok(())
    }

    /// Sets a document on one node and reads it on each of `readers`.
    async fn write_and_await_replication(
        &self,
        writer: &Node,
        path: &str,
        readers: &[Node],
    ) -> anyhow::Result<()> {
        let fields = BTreeMap::from([
            ("server".to_owned(), json!("192.0.2.10")),
            ("by".to_owned(), json!(writer.name())),
        ]);
        let set = SetFields { path: path.to_owned(), set: fields, ..SetFields::default() };
        let wanted = Some(set.set.clone());
        let timer = StepTimer::start();
        writer.client().call(&set).await?;
        timer.print_step("set", format_args!("{} sets {path}; it is on its disk", writer.name()));
        poll_until("every node reads the document", async || {
            for reader in readers {
                if reader.document_fields(path).await? != wanted {
                    return Ok(false);
                }
            }
            Ok(true)
        })
        .await?;
        timer.print_step(
            "read",
            format_args!("{} read the same", format_names(&node_names(readers))),
        );
        Ok(())
    }

    async fn print_usage_instructions(&self) -> anyhow::Result<()> {
        let binary = std::env::current_exe()?;
        let password = examples::add_examples(&self.nodes[0]).await?;
        print_line(
            "\nThe agents stay up. Open the web UI of any (each link signs you in once, within \
             five minutes;",
        );
        print_line("the certificate is the agent's own, so the browser warns):");
        for node in &self.nodes {
            // If a node's port was taken in the meantime, it has no web UI. Skip it.
            if let Ok(link) = node.client().call(&MakeLink {}).await {
                print_line(format_args!("  {}  {}", node.name(), link.url));
            }
        }
        print_line(format_args!(
            "The read-only user {} has the password {password}",
            examples::USER
        ));
        print_line("You can also talk to each agent:");
        for node in &self.nodes {
            let socket = node.socket().display();
            print_line(format_args!("  {} --socket {socket} node list", binary.display()));
        }
        print_line("and try invite, storage list, node remove, or --help.");
        print_line("Ctrl-C stops them all.");
        Ok(())
    }

    /// Stops all agents, then removes the directory.
    async fn shut_down(mut self) {
        futures_util::future::join_all(self.nodes.iter_mut().map(Node::stop)).await;
    }
}

async fn join_cluster(node: &Node, token: &str) -> anyhow::Result<()> {
    let join = Join { token: token.to_owned(), name: None, password: None, replace: false };
    let joined = node.client().call(&join).await;
    joined.map(|_| ()).with_context(|| format!("{} does not join", node.name()))
}

/// Waits until each of `nodes` sees all the named members in `state`.
async fn wait_for_member_state(
    nodes: &[Node],
    names: &[&str],
    state: MemberState,
) -> anyhow::Result<()> {
    poll_until(&format!("all see {} {state}", format_names(names)), async || {
        for node in nodes {
            let members = node.members().await?;
            for name in names {
                if !members.iter().any(|member| member.name == *name && member.state == state) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    })
    .await
}

/// Polls until `condition` returns true, for at most [`STEP_TIMEOUT`].
async fn poll_until(
    description: &str,
    mut condition: impl AsyncFnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    with_step_timeout(description, async {
        while !condition().await? {
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    })
    .await
}

async fn with_step_timeout<T>(
    description: &str,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    match tokio::time::timeout(STEP_TIMEOUT, work).await {
        Ok(done) => done,
        Err(_) => bail!("not within {}: {description}", HumanDuration(STEP_TIMEOUT)),
    }
}

/// A stopwatch that prints each step with the elapsed time.
struct StepTimer(Instant);

impl StepTimer {
    fn start() -> Self {
        Self(Instant::now())
    }

    fn print_step(&self, step_name: &str, description: impl std::fmt::Display) {
        let took_ms = self.0.elapsed().as_secs_f64() * 1000.0;
        print_line(format_args!("  {took_ms:>8.1} ms  {step_name:<10} {description}"));
    }
}

/// The signals that end the demo.
struct StopSignal([tokio::signal::unix::Signal; 3]);

impl StopSignal {
    fn new() -> io::Result<Self> {
        let [interrupt, terminate, hangup] =
            [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()].map(signal);
        Ok(Self([interrupt?, terminate?, hangup?]))
    }

    async fn wait_for_signal(&mut self) {
        let Self([interrupt, terminate, hangup]) = self;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}

fn node_names(nodes: &[Node]) -> Vec<&str> {
    nodes.iter().map(Node::name).collect()
}

/// Formats a list of names, abbreviating a long one as a range.
fn format_names(names: &[&str]) -> String {
    match names {
        [first, .., last] if names.len() > 4 => format!("{first} to {last}"),
        _ => names.join(", "),
    }
}

fn abbreviate_token(token: &str) -> String {
    let shown: String = token.chars().take(24).collect();
    format!("{shown}... ({} characters)", token.len())
}

/// Prints and flushes a line. A closed stdout is ignored.
fn print_line(line: impl std::fmt::Display) {
    let mut stdout = io::stdout().lock();
    let _ = writeln!(stdout, "{line}").and_then(|()| stdout.flush());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_name_lists_are_abbreviated() {
        assert_eq!(format_names(&["a"]), "a");
        assert_eq!(format_names(&["a", "b", "c", "d"]), "a, b, c, d");
        assert_eq!(format_names(&["a", "b", "c", "d", "e"]), "a to e");
    }
}
