//! Runs the commands of sanlock(8) and wdmd(8).
//!
//! In parameters, `lockspace` is a lockspace's name alone. The others have sanlock's formats:
//! `lockspace_spec` is `NAME:HOST_ID:PATH:OFFSET`, and `resource` is `NAME:VM_ID:PATH:OFFSET`, where
//! `NAME` is that of the lockspace.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use nix::libc;
use peerage_base::process::Runner;
use peerage_guest::vm::VmErrorKind;
use peerage_helper::program::{clean_command, require_installed};
use peerage_helper::vms::selinux;
use peerage_vm::failover::sanlock::{
    DaemonStatus, Incarnation, LivingHosts, parse_error_code, parse_holder,
};
use peerage_vm::failover::{HostId, Timeouts};
use peerage_vm::{Result, fail};

/// The timeout of the commands that the daemon answers from its memory.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// A backstop for the commands that use the storage. The daemon's own timeouts end them first.
const IO_TIMEOUT: Duration = Duration::from_secs(180);
const JOIN_TIMEOUT: Duration = Duration::from_secs(900);

const OUTPUT_BYTES_MAX: u64 = 16 << 20;

/// The size of each host's part of a lockspace, in bytes, and the number of hosts that it allows.
pub(crate) const SECTOR_BYTES: usize = 4096;
pub(crate) const HOSTS_MAX: HostId = 250;

/// Where that part has the time of the host's last renewal (`struct leader_record` in `leader.h`).
pub(crate) const TIMESTAMP_BYTES: Range<usize> = 152..160;

/// The size of a lockspace and of a lease, in bytes.
pub(crate) const AREA_BYTES: u64 = 1 << 20;

// sanlock's own results, with their names in `sanlock_rv.h`. It also returns negated errno values.
const SANLK_WD_ERROR: i32 = -203;
const SANLK_ACQUIRE_LVER: i32 = -240;
const SANLK_ACQUIRE_LOCKSPACE: i32 = -241;
const SANLK_ACQUIRE_IDDISK: i32 = -242;
const SANLK_ACQUIRE_IDLIVE: i32 = -243;
const SANLK_ACQUIRE_OWNED: i32 = -244;
const SANLK_ACQUIRE_OTHER: i32 = -245;
const SANLK_HOSTID_BUSY: i32 = -262;

/// Stands in for the code of a command that has failed without printing one.
const UNKNOWN_ERROR: i32 = -1;

/// The results of `add_lockspace` if the daemon already has the lockspace: it is leaving it, has
/// joined it, or is joining it (`sanlock_admin.h`).
const ALREADY_ADDED: [i32; 3] = [-libc::EAGAIN, -libc::EEXIST, -libc::EINPROGRESS];

/// The results for which [`acquire`] returns `false`, so that its caller tries again.
const CONTENDED: [i32; 8] = [
    -libc::EAGAIN,
    -libc::EBUSY,
    -libc::EEXIST,
    -libc::EUCLEAN,
    SANLK_ACQUIRE_LVER,
    SANLK_ACQUIRE_IDLIVE,
    SANLK_ACQUIRE_OWNED,
    // The ballot of this host has committed another host as the owner.
    SANLK_ACQUIRE_OTHER,
];

/// What a command has printed, and the error code in that.
struct Reply {
    text: String,
    code: Option<i32>,
}

fn run(argv: &[&str], timeout: Duration) -> Result<Reply> {
    let program = argv[0];
    require_installed(program).map_err(|why| VmErrorKind::Refused.error(why))?;
    let mut command = clean_command(program);
    command.args(&argv[1..]);
    let output = match Runner::new(command, timeout).capture_blocking(OUTPUT_BYTES_MAX) {
        Ok(output) => output,
        Err(error) => fail!(Failed, "{program}: {error}"),
    };

    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let code = match parse_error_code(&text) {
        None if !output.status.success() => Some(UNKNOWN_ERROR),
        code => code,
    };
    Ok(Reply { text, code })
}

fn client(arguments: &[&str], timeout: Duration) -> Result<Reply> {
    run(&[&["sanlock", "client"], arguments].concat(), timeout)
}

impl Reply {
    /// Fails if the command has. `action` completes "sanlock cannot".
    fn check(&self, action: &str) -> Result<()> {
        if let Some(code) = self.code {
            fail!(Failed, "sanlock cannot {action} (error {code}): see /var/log/sanlock.log");
        }
        Ok(())
    }

    /// Fails if a join has, on the host at `root`. A boolean that is off refuses nothing beforehand,
    /// because a local policy may allow the same.
    fn check_joined(&self, root: &Path) -> Result<()> {
        // sanlock reports a lockspace's file that it cannot open as ENODEV.
        if let Some(code) = self.code
            && [-libc::EACCES, -libc::EPERM, -libc::ENODEV].contains(&code)
            && selinux::is_enforced_off(root, selinux::SANLOCK_NFS)
        {
            fail!(
                Failed,
                "sanlock cannot join the lockspace (error {code}), and SELinux keeps it from NFS: \
                 as root, run `setsebool -P sanlock_use_nfs on`"
            );
        }
        self.check("join the lockspace")
    }

    /// Interprets the reply to an acquisition. The causes are those in sanlock's `paxos_lease.c`.
    fn is_acquired(&self) -> Result<bool> {
        match self.code {
            Some(code) if CONTENDED.contains(&code) => Ok(false),
            Some(SANLK_ACQUIRE_LOCKSPACE) => fail!(
                Failed,
                "sanlock cannot acquire the lease, because this host is not in the lockspace: see \
                 `peerage failover status`"
            ),
            Some(SANLK_ACQUIRE_IDDISK) => fail!(
                Failed,
                "sanlock cannot acquire the lease, because it cannot open the lockspace's file: \
                 see /var/log/sanlock.log"
            ),
            _ => self.check("acquire the lease").map(|()| true),
        }
    }
}

pub(crate) fn status() -> Result<DaemonStatus> {
    match DaemonStatus::parse(&client(&["status", "-D"], QUERY_TIMEOUT)?.text) {
        Some(status) => Ok(status),
        None => fail!(Refused, "sanlock does not answer: see `systemctl status sanlock`"),
    }
}

/// Returns whether wdmd answers.
pub(crate) fn is_wdmd_running() -> bool {
    run(&["wdmd", "--dump"], QUERY_TIMEOUT).is_ok_and(|reply| reply.text.starts_with("wdmd "))
}

/// Returns `None` until this host has joined, and has read the lockspace.
pub(crate) fn living_hosts(lockspace: &str) -> Result<Option<LivingHosts>> {
    Ok(LivingHosts::parse(&client(&["gets", "-h", "1"], QUERY_TIMEOUT)?.text, lockspace))
}

/// Formats a file as a lockspace or as a lease, without the daemon. `kind` is `-s` if `area` is a
/// `lockspace_spec`, and `-r` if it is a `resource`.
pub(crate) fn format(kind: &str, area: &str, timeouts: Timeouts) -> Result<()> {
    let sector = SECTOR_BYTES.to_string();
    let io = timeouts.io.to_string();
    let argv = ["sanlock", "direct", "init", kind, area, "-Z", &sector, "-A", "1M", "-o", &io];
    run(&argv, IO_TIMEOUT)?.check("format a lease file, which needs direct I/O")
}

/// Joins a lockspace. With sanlock's I/O timeout T and the watchdog's timeout W, that takes 2T, or
/// 8T + W more if this host has not left it cleanly.
pub(crate) fn join(lockspace_spec: &str, timeouts: Timeouts) -> Result<()> {
    let io = timeouts.io.to_string();
    let reply = client(&["add_lockspace", "-s", lockspace_spec, "-o", &io], JOIN_TIMEOUT)?;
    match reply.code {
        Some(SANLK_WD_ERROR) => fail!(
            Refused,
            "sanlock cannot use the watchdog: as root, run `peerage helper allow failover`"
        ),
        Some(SANLK_HOSTID_BUSY) => fail!(
            Refused,
            "another host uses this host's number in the lockspace, so one is a clone of the \
             other: see `peerage guide failover`"
        ),
        Some(code) if ALREADY_ADDED.contains(&code) => Ok(()),
        _ => reply.check_joined(Path::new("/")),
    }
}

pub(crate) fn leave(lockspace_spec: &str) -> Result<()> {
    client(&["rem_lockspace", "-s", lockspace_spec], IO_TIMEOUT)?.check("leave the lockspace")
}

/// Makes the watchdog reset this host if the lockspace fails, until [`unpin`].
pub(crate) fn pin(lockspace: &str) -> Result<()> {
    client(&["set_config", "-s", lockspace, "-u", "1"], QUERY_TIMEOUT)?.check("arm the watchdog")
}

pub(crate) fn unpin(lockspace: &str) -> Result<()> {
    client(&["set_config", "-s", lockspace, "-u", "0"], QUERY_TIMEOUT)?.check("disarm the watchdog")
}

/// Returns the host that a lease's file names as its holder.
pub(crate) fn holder(resource: &str) -> Result<Option<Incarnation>> {
    let reply = client(&["read", "-r", resource, "-h", "1"], IO_TIMEOUT)?;
    reply.check("read the lease")?;
    Ok(parse_holder(&reply.text))
}

/// Acquires a lease, which the daemon keeps when the command has exited. Returns `false` if another
/// host or process has it for now.
pub(crate) fn acquire(resource: &str) -> Result<bool> {
    let reply = client(&["command", "-P", "1", "-r", resource, "-c", "/bin/true"], IO_TIMEOUT)?;
    reply.is_acquired()
}

/// Releases a lease that this host holds. A command adopts it, and the daemon releases it shortly
/// after that has exited.
pub(crate) fn release(resource: &str) -> Result<()> {
    let reply = client(&["command", "-O", "1", "-r", resource, "-c", "/bin/true"], IO_TIMEOUT)?;
    reply.check("release the lease")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fakes::sysfs::FakeSysfs;

    fn reply(code: i32) -> Reply {
        let text = format!("register done 3\nacquire fd 3\nacquire done {code}\n");
        Reply { code: parse_error_code(&text), text }
    }

    /// The codes are those of `paxos_lease_acquire` in sanlock's `paxos_lease.c`.
    #[test]
    fn only_a_live_holder_or_a_lost_ballot_counts_as_contention() {
        assert_eq!(reply(0).is_acquired(), Ok(true));
        for code in [-240, -243, -244, -245] {
            assert_eq!(reply(code).is_acquired(), Ok(false), "{code}");
        }
        for (code, cause) in [(-241, "not in the lockspace"), (-242, "cannot open"), (-220, "-220")]
        {
            let error = reply(code).is_acquired().unwrap_err();
            assert!(error.message.contains(cause), "{error}");
        }
    }

    /// Fedora's `sanlock.te` has the boolean, which is off by default.
    #[test]
    fn failed_join_names_the_selinux_boolean_that_is_off() {
        let root = tempfile::tempdir().unwrap();
        let sysfs = FakeSysfs::new(root.path());
        let message = || reply(-libc::EACCES).check_joined(root.path()).unwrap_err().message;
        sysfs.write("sys/fs/selinux/booleans/sanlock_use_nfs", "0 0");
        assert!(!message().contains("SELinux"));

        sysfs.write("sys/fs/selinux/enforce", "1");
        assert!(message().contains("setsebool -P sanlock_use_nfs on"));
        assert_eq!(reply(0).check_joined(root.path()), Ok(()));
        let timeout = reply(-202).check_joined(root.path()).unwrap_err();
        assert!(!timeout.message.contains("SELinux"), "{timeout}");
    }
}
