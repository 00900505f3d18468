//! Raises a notice when the agent is about to run out of file descriptors.

use std::fs;
use std::time::Duration;

use peerage_types::notice::{NoticeKind, State};
use rustix::process::{Resource, getrlimit};
use tokio::sync::watch;
use tokio::time::sleep;

use super::Notices;

/// Interval between counts of the open descriptors.
const COUNT_EVERY: Duration = Duration::from_secs(10);

/// Divisor of the limit. The notice begins when at most `limit / LEFT_PART` descriptors, or at most
/// [`LEFT_MIN`], are free, and ends when more than twice as many are free.
const LEFT_PART: u64 = 20;
const LEFT_MIN: u64 = 4;

/// Where the kernel lists the descriptors of this process.
const OPEN: &str = "/proc/self/fd";

/// Maintains the file descriptor notice. `refused` is true while the socket cannot accept a
/// connection for lack of descriptors. Returns when its sender is dropped.
pub async fn watch_descriptors(notices: Notices, mut refused: watch::Receiver<bool>) {
    let mut stands = false;
    loop {
        let (used, limit) = (used(), getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX));
        let few = (limit / LEFT_PART).max(LEFT_MIN) * if stands { 2 } else { 1 };
        let is_full = used.is_none_or(|used| limit.saturating_sub(used) <= few);
        stands = *refused.borrow_and_update() || is_full;
        notices.set(NoticeKind::Descriptors, stands.then(|| state(used, limit)));
        tokio::select! {
            changed = refused.changed() => if changed.is_err() { return },
            () = sleep(COUNT_EVERY) => {}
        }
    }
}

/// Returns the number of open descriptors, or `None` if no descriptor was free to count them with.
fn used() -> Option<u64> {
    // Since Linux 6.2 the size of this directory is the number of descriptors.
    match fs::metadata(OPEN).map_or(0, |folder| folder.len()) {
        0 => fs::read_dir(OPEN).ok().map(|entries| entries.count() as u64),
        count => Some(count),
    }
}

fn state(used: Option<u64>, limit: u64) -> State {
    let used = used.map_or_else(|| "all".to_owned(), |used| used.min(limit).to_string());
    State::new(
        format!(
            "the agent has {used} of its {limit} file descriptors in use: further connections to its \
             socket wait, and files cannot be opened"
        ),
        "end programs that hold many connections to the agent's socket; or allow more: `systemctl \
         edit peerage`, LimitNOFILE=",
    )
}
