//! The traits through which the benchmark drives both peerage and Serf.

use std::time::{Duration, Instant};
use std::{iter, thread};

/// Maximum time to wait for the agents to reach the state that a benchmark is timing.
const STATE_TIMEOUT: Duration = Duration::from_secs(300);

/// The pause between polling rounds is this duration times the number of agents, so that polling
/// takes the same share of the CPU at every cluster size.
const PAUSE_PER_AGENT: Duration = Duration::from_micros(500);

/// A membership system under test, with one agent on each lab host. Hosts are identified by index.
pub(crate) trait MembershipUnderTest {
    /// Returns the name of the system.
    fn name(&self) -> &'static str;

    /// Returns the number of hosts.
    fn host_count(&self) -> usize;

    /// Replaces the agent on `host` with a new standalone agent and waits until it responds. Other
    /// agents later join the agent on host 0.
    fn start_new_agent(&mut self, host: usize);

    /// Makes the agent on `host` join the one on host 0.
    fn join(&mut self, host: usize);

    /// Makes the agent on `host` leave permanently.
    fn leave(&mut self, host: usize);

    /// Restarts an agent with its data, without waiting for it to respond.
    fn restart_agent(&mut self, host: usize);

    /// Kills an agent with SIGKILL.
    fn kill_agent(&mut self, host: usize);

    /// Requests a graceful stop, without waiting.
    fn request_stop(&mut self, host: usize);

    /// Waits for an agent to exit after a stop request.
    fn wait_for_exit(&mut self, host: usize);

    /// Returns the process ID of a host's agent.
    fn pid(&self, host: usize) -> u32;

    /// Returns how many members the agent on `host` considers live, including itself. Members that
    /// are down, have failed or have left do not count. Returns `None` if the agent does not
    /// respond yet.
    fn live_member_count(&mut self, host: usize) -> Option<usize>;

    /// Returns the total number of times that any agent has declared another down.
    fn down_report_count(&mut self) -> usize;

    /// Broadcasts a message from `host` to all hosts. It carries the sequence number `number` and a
    /// payload of [`messages::MESSAGE_BYTES`](crate::messages) bytes.
    fn broadcast_message(&mut self, host: usize, number: u64);

    /// Subscribes to the messages that arrive on a host.
    fn subscribe_to_messages(&mut self, host: usize) -> Box<dyn Inbox>;
}

/// Receives the messages that arrive on one host.
pub(crate) trait Inbox: Send {
    /// Returns the sequence number of the next message. Returns `None` on timeout, which ends the
    /// stream.
    fn next_message_number(&mut self, timeout: Duration) -> Option<u64>;
}

/// Waits until the agent on each of `hosts` counts `members` live members, and returns the time
/// since `started`. An agent that has reached the count is not polled again.
///
/// # Panics
/// On timeout.
pub(crate) fn time_until_member_count(
    system: &mut impl MembershipUnderTest,
    hosts: impl IntoIterator<Item = usize>,
    members: usize,
    started: Instant,
) -> Duration {
    let mut waiting: Vec<_> = hosts.into_iter().collect();
    while !waiting.is_empty() {
        if started.elapsed() > STATE_TIMEOUT {
            let seen: Vec<_> =
                waiting.iter().map(|&host| (host, system.live_member_count(host))).collect();
            panic!("{}: {seen:?} never counted {members}", system.name());
        }
        waiting.retain(|&host| system.live_member_count(host) != Some(members));
        if !waiting.is_empty() {
            thread::sleep(PAUSE_PER_AGENT * u32::try_from(system.host_count()).unwrap_or(u32::MAX));
        }
    }
    started.elapsed()
}

/// Waits until every agent sees all members as live.
pub(crate) fn wait_all_live(system: &mut impl MembershipUnderTest) {
    let hosts = system.host_count();
    time_until_member_count(system, 0..hosts, hosts, Instant::now());
}

/// Yields the index of the host to disrupt in each run. The host varies between runs and is never
/// host 0.
pub(crate) fn hosts_to_disrupt(hosts: usize, runs: usize) -> impl Iterator<Item = usize> {
    let mut next = 0;
    iter::from_fn(move || {
        next = (next + 7) % (hosts - 1);
        Some(next + 1)
    })
    .take(runs)
}

/// Returns the indices of all hosts except `excluded`.
pub(crate) fn hosts_except(hosts: usize, excluded: usize) -> impl Iterator<Item = usize> {
    (0..hosts).filter(move |host| *host != excluded)
}
