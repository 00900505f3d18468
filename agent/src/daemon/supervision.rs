//! Notifies systemd (sd_notify): readiness, status, watchdog and shutdown. Sends nothing if systemd
//! did not start the agent.

use std::sync::Arc;
use std::time::Duration;

use peerage_node::node::Node;
use peerage_swim::liveness::State;
use sd_notify::NotifyState;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tracing::warn;

/// Interval at which the status text shown by `systemctl status` is refreshed.
const STATUS_EVERY: Duration = Duration::from_secs(5);

/// Notifies systemd that the agent is ready, then sends status updates and watchdog keep-alives
/// until the task is aborted. Keep-alives are sent only while the settings replica responds, so
/// systemd restarts an agent that hangs.
pub(super) async fn report_to_systemd(node: Arc<Node>) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    notify_systemd(&[NotifyState::Ready]);
    let watchdog_interval = sd_notify::watchdog_enabled().map(|limit| limit / 3);
    let every = watchdog_interval.map_or(STATUS_EVERY, |feed| feed.min(STATUS_EVERY));
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last_status = String::new();
    loop {
        ticks.tick().await;
        if watchdog_interval.is_some() {
            match timeout(every, ping_replica(&node)).await {
                Ok(()) => notify_systemd(&[NotifyState::Watchdog]),
                Err(_) => warn!("the replica does not answer; the watchdog is not fed"),
            }
        }
        let status = status_line(&node);
        if status != last_status {
            notify_systemd(&[NotifyState::Status(&status)]);
            last_status = status;
        }
    }
}

pub(super) fn notify_stopping() {
    notify_systemd(&[NotifyState::Stopping]);
}

async fn ping_replica(node: &Node) {
    if let Some(membership) = node.membership() {
        // The result is ignored. An error only means that the node is leaving its cluster, not that
        // the replica hangs.
        let _ = membership.replica.read(|_| ()).await;
    }
}

fn status_line(node: &Node) -> String {
    let Some(membership) = node.membership() else {
        return node.notice().map_or_else(|| "standalone".into(), |notice| notice.message);
    };
    let roster = membership.roster();
    let statuses = membership.members.statuses();
    let others = roster.current().filter(|member| member.id != membership.me);
    // This node counts as alive.
    let mut alive = 1;
    let mut not = 0;
    for member in others {
        match statuses.get(&member.id).map(|status| status.state) {
            Some(State::Alive | State::Suspect) => alive += 1,
            _ => not += 1,
        }
    }
    let board = node.notices().subscribe();
    let notice = board.borrow().active().next().map(|(_, notice)| format!("; {}", notice.message));
    format!("{}: {alive} alive, {not} not{}", roster.datacenter_name, notice.unwrap_or_default())
}

fn notify_systemd(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        warn!(%error, "could not notify systemd");
    }
}
