//! Ends the processes of a console whose client is gone.

use std::time::{Duration, Instant};
use std::{fs, thread};

use rustix::process::{
    Pid, Signal, Uid, kill_process, kill_process_group, test_kill_process, test_kill_process_group,
};
use rustix::thread::set_thread_res_uid;
use tokio::sync::oneshot;

/// How long a command has to exit after `SIGHUP`, before it is killed.
pub const HANG_UP_GRACE: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Sends `SIGHUP` to processes and the groups that they lead, and kills what is left of those after
/// [`HANG_UP_GRACE`]. With `user`, it does so with only that user's permissions.
pub async fn end_processes(mut pids: Vec<Pid>, user: Option<Uid>) {
    // To kill(2), the group 1 is every process.
    pids.retain(|pid| !pid.is_init());
    let (done, ended) = oneshot::channel();
    thread::spawn(move || {
        // The user changes only for this thread, which ends afterwards.
        if let Some(user) = user {
            set_thread_res_uid(user, user, user).ok()?;
        }
        signal_all(&pids, Signal::HUP);
        let deadline = Instant::now() + HANG_UP_GRACE;
        while !pids.is_empty() && Instant::now() < deadline {
            thread::sleep(POLL_INTERVAL);
            pids.retain(|pid| {
                test_kill_process_group(*pid).is_ok() || test_kill_process(*pid).is_ok()
            });
        }
        signal_all(&pids, Signal::KILL);
        done.send(()).ok()
    });
    let _ = ended.await;
}

fn signal_all(pids: &[Pid], signal: Signal) {
    for pid in pids {
        let _ = kill_process_group(*pid, signal).or_else(|_| kill_process(*pid, signal));
    }
}

/// Returns the children that a program such as lxc-attach has started in a container. They do not
/// end with it.
pub(crate) fn children_in_containers(parent: Pid) -> Vec<Pid> {
    let own_namespace = fs::read_link("/proc/self/ns/pid").ok();
    let parent = parent.as_raw_nonzero().to_string();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let children = entries.filter_map(|entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        // The parent is the second field after the command's name: see proc_pid_stat(5).
        let stat = String::from_utf8_lossy(&stat);
        let (_, after_name) = stat.rsplit_once(") ")?;
        if after_name.split(' ').nth(1)? != parent {
            return None;
        }
        let namespace = fs::read_link(entry.path().join("ns/pid")).ok()?;
        (Some(namespace) != own_namespace).then_some(pid)
    });
    children.collect()
}
