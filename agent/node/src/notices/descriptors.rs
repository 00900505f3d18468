//! Raises a notice when the agent is about to run out of file descriptors.

use std::fs;
use std::time::Duration;

use peerage_types::notice::{NoticeText, NoticeTopic};
use rustix::process::{Resource, getrlimit};
use tokio::sync::watch;
use tokio::time::sleep;

use super::Notices;

/// Interval between counts of the open descriptors.
const COUNT_INTERVAL: Duration = Duration::from_secs(10);

/// The notice begins when the number of free file descriptors falls to the limit divided by this,
/// or to [`FREE_MIN`]. It ends when more than twice as many are free.
const FREE_DIVISOR: u64 = 20;
const FREE_MIN: u64 = 4;

/// Where the kernel lists the descriptors of this process.
const FD_DIR: &str = "/proc/self/fd";

/// Maintains the file descriptor notice. `refused` is true while the socket cannot accept a
/// connection for lack of descriptors. Returns when its sender is dropped.
pub async fn watch_descriptors(notices: Notices, mut refused: watch::Receiver<bool>) {
    let mut is_active = false;
    loop {
        let used = count_open_descriptors();
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let few = (limit / FREE_DIVISOR).max(FREE_MIN) * if is_active { 2 } else { 1 };
        let is_full = used.is_none_or(|used| limit.saturating_sub(used) <= few);
        is_active = *refused.borrow_and_update() || is_full;
        notices
            .set(NoticeTopic::Descriptors, is_active.then(|| low_descriptors_notice(used, limit)));
        tokio::select! {
            changed = refused.changed() => if changed.is_err() { return },
            () = sleep(COUNT_INTERVAL) => {}
        }
    }
}

/// Returns the number of open descriptors, or `None` if no descriptor was free to count them with.
fn count_open_descriptors() -> Option<u64> {
    // Since Linux 6.2 the size of this directory is the number of descriptors.
    match fs::metadata(FD_DIR).map_or(0, |folder| folder.len()) {
        0 => fs::read_dir(FD_DIR).ok().map(|entries| entries.count() as u64),
        count => Some(count),
    }
}

fn low_descriptors_notice(used: Option<u64>, limit: u64) -> NoticeText {
    let used = used.map_or_else(|| "all".to_owned(), |used| used.min(limit).to_string());
    NoticeText::new(
        format!(
            "the agent has {used} of its {limit} file descriptors in use: further connections to its \
             socket wait, and files cannot be opened"
        ),
        "stop the programs that hold many connections to the agent's socket, or raise \
         LimitNOFILE= with `systemctl edit peerage`",
    )
}
