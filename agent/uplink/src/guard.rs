//! The guard: a transient systemd service that makes a change, and rolls it back unless it works.
//!
//! The change is pending from the moment when [`PENDING`] is on disk until that file is removed, which
//! commits it. Whatever is interrupted in between is rolled back:
//!
//! | what is lost | who rolls back |
//! | --- | --- |
//! | the network, the terminal or the `setup` process | the guard |
//! | the guard | its `ExecStopPost` |
//! | the host | [`RECOVERY_UNIT`], at boot and before any network manager starts |

use std::collections::BTreeSet;
use std::fs::File;
use std::net::IpAddr;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{env, thread};

use peerage_base::atomic_file::sync_parent_dir;
use serde::{Deserialize, Serialize};
use tracing::info;

use crate::UplinkError;
use crate::change::{Change, Transaction};
use crate::command::{self, Step};
use crate::devices::Network;
use crate::files::{self, PUBLIC};
use crate::probe::probe;
use crate::snapshot::Snapshot;

/// The first argument with which `peerage` runs [`guard_main`].
pub const GUARD: &str = "@uplink-guard";

/// The second arguments for the guard's `ExecStopPost`, and for the recovery at boot.
pub(crate) const AFTER_STOP: &str = "after-stop";
const AT_BOOT: &str = "at-boot";

/// The files through which `setup` talks to the guard. `setup` holds the lock while it lives.
pub(crate) const RUN_DIR: &str = "/run/peerage-uplink";
pub(crate) const LOCK: &str = "/run/peerage-uplink/lock";
pub(crate) const REQUEST: &str = "/run/peerage-uplink/request.json";
pub(crate) const STATUS: &str = "/run/peerage-uplink/status.json";
pub(crate) const ANSWER: &str = "/run/peerage-uplink/answer.json";

pub(crate) const PENDING: &str = "/var/lib/peerage-uplink/pending.json";
const RECOVERY_UNIT: &str = "/etc/systemd/system/peerage-uplink-recovery.service";
const RECOVERY_LINK: &str =
    "/etc/systemd/system/sysinit.target.wants/peerage-uplink-recovery.service";

/// Allows for a switch port that runs STP for 30 seconds, and then for DHCP's backoff.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(90);

/// How long the remaining addresses and routes may take once the peers answer.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a rollback waits for the manager before it adds what is missing.
const REPAIR_DELAY: Duration = Duration::from_secs(15);

pub(crate) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(120);
const CONFIRM_GRACE: Duration = Duration::from_secs(5);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Status {
    AwaitingConfirmation,
    Committed,
    RollingBack { reason: String },
    RolledBack { reason: String, remaining: Vec<String> },
}

/// The reason for a rollback.
#[derive(Debug, thiserror::Error)]
enum AbortError {
    #[error(transparent)]
    Failed(#[from] UplinkError),
    #[error("{}", .0.join("; "))]
    Differs(Vec<String>),
    #[error("it was not confirmed")]
    Unconfirmed,
    #[error("`peerage setup` ended before it was confirmed")]
    ClientLost,
    #[error("the service that made it was interrupted")]
    Interrupted,
}

/// Runs the guard. `mode` is the argument after [`GUARD`], if there is one.
///
/// # Errors
/// If its state cannot be read or written. A completed rollback is not an error.
pub fn guard_main(mode: Option<&str>) -> Result<(), UplinkError> {
    match (mode, files::read_json::<Transaction>(PENDING)?) {
        (None, None) => run_request()?,
        (Some(_), None) => {}
        (Some(AT_BOOT), Some(pending)) => restore_offline(&pending.change)?,
        (_, Some(pending)) if is_shutting_down() => restore_offline(&pending.change)?,
        (_, Some(pending)) => roll_back(&pending, &AbortError::Interrupted)?,
    }
    if !Path::new(PENDING).exists() {
        remove_recovery_unit()?;
    }
    Ok(())
}

fn run_request() -> Result<(), UplinkError> {
    let Some(transaction) = files::read_json::<Transaction>(REQUEST)? else { return Ok(()) };
    files::remove(REQUEST)?;
    install_recovery_unit()?;
    files::write_json(PENDING, &transaction)?;

    if let Err(reason) = attempt(&transaction) {
        return roll_back(&transaction, &reason);
    }
    files::remove(PENDING)?;
    eprintln!("the change is committed");
    files::write_json(STATUS, &Status::Committed)
}

/// Makes the change, verifies it, and waits for the user's confirmation.
fn attempt(transaction: &Transaction) -> Result<(), AbortError> {
    let Transaction { change, expected, peers, .. } = transaction;
    info!("moving the addresses from {} to {}", change.old.interface, change.new.interface);
    run_all(&change.old.stop);
    for file in &change.files {
        file.write()?;
    }
    for step in change.generate.iter().chain(&change.new.start) {
        if let Err(error) = step.run()
            && !step.may_fail
        {
            return Err(error.into());
        }
    }

    let check = Check { interface: &change.new.interface, card: &change.card, expected, peers };
    let differences = check.wait(VERIFY_TIMEOUT, is_client_alive);
    if !is_client_alive() {
        return Err(AbortError::ClientLost);
    }
    if !differences.is_empty() {
        return Err(AbortError::Differs(differences));
    }

    info!("{} works, and awaits confirmation", change.new.interface);
    files::write_json(STATUS, &Status::AwaitingConfirmation)?;
    wait_for_confirmation()
}

fn wait_for_confirmation() -> Result<(), AbortError> {
    let deadline = Instant::now() + CONFIRM_TIMEOUT + CONFIRM_GRACE;
    while Instant::now() < deadline {
        // The client may answer and then end, so check that it lives before reading.
        let is_alive = is_client_alive();
        match files::read_json(ANSWER)? {
            Some(true) => return Ok(()),
            Some(false) => break,
            None if !is_alive => return Err(AbortError::ClientLost),
            None => thread::sleep(POLL_INTERVAL),
        }
    }
    Err(AbortError::Unconfirmed)
}

fn is_client_alive() -> bool {
    File::open(LOCK).is_ok_and(|lock| lock.try_lock_shared().is_err())
}

fn is_shutting_down() -> bool {
    let jobs = command::run(&["systemctl", "list-jobs", "--no-legend", "shutdown.target"]);
    jobs.is_ok_and(|jobs| jobs.contains("shutdown.target"))
}

/// Restores the old state. No failure stops it, because each further step may bring the host back.
fn roll_back(transaction: &Transaction, reason: &AbortError) -> Result<(), UplinkError> {
    let Transaction { change, before, peers, .. } = transaction;
    let reason = reason.to_string();
    eprintln!("rolling back: {reason}");
    log_failure(files::write_json(STATUS, &Status::RollingBack { reason: reason.clone() }));

    run_all(&change.new.stop);
    let restored = restore_files(change);
    run_all(&change.old.start);

    let interface = &change.old.interface;
    let check = Check { interface, card: &change.card, expected: before, peers };
    let keep_waiting = || true;
    let mut remaining = check.wait(REPAIR_DELAY, keep_waiting);
    if !remaining.is_empty() {
        let network = Network::read().unwrap_or_default();
        let current = Snapshot::take(&network, interface, &change.card).unwrap_or_default();
        run_all(&before.repairs(&current, interface));
        remaining = check.wait(VERIFY_TIMEOUT, keep_waiting);
    }
    for port in &before.guest_ports {
        log_failure(Step::optional(&format!("ip link set dev {port} master {interface}")).run());
    }

    match restored {
        Ok(()) => files::remove(PENDING)?,
        // The change stays pending, so the next boot tries again.
        Err(error) => remaining.push(error.to_string()),
    }
    eprintln!("the change is rolled back; remaining differences: {remaining:?}");
    files::write_json(STATUS, &Status::RolledBack { reason, remaining })
}

/// Restores the files for a network manager that has yet to start.
fn restore_offline(change: &Change) -> Result<(), UplinkError> {
    eprintln!("restoring the network configuration, because its change was not confirmed");
    restore_files(change)?;
    files::remove(PENDING)
}

/// Restores every file that it can, and returns the first error.
fn restore_files(change: &Change) -> Result<(), UplinkError> {
    let mut outcome = Ok(());
    for file in change.reversed().files {
        // A file that could not be changed cannot be restored either, and need not be.
        if !files::read_optional(&file.path).is_ok_and(|text| text == file.after) {
            outcome = outcome.and(file.write());
        }
    }
    run_all(change.generate.as_slice());
    outcome
}

fn run_all(steps: &[Step]) {
    for step in steps {
        log_failure(step.run());
    }
}

fn log_failure(outcome: Result<(), UplinkError>) {
    if let Err(error) = outcome {
        eprintln!("{error}");
    }
}

/// The conditions under which an interface counts as working.
struct Check<'t> {
    interface: &'t str,
    /// The network card: `interface` itself, or a port of it.
    card: &'t str,
    expected: &'t Snapshot,
    peers: &'t BTreeSet<IpAddr>,
}

impl Check<'_> {
    /// Waits until all conditions hold, and returns those that do not hold in the end.
    fn wait(&self, timeout: Duration, should_continue: fn() -> bool) -> Vec<String> {
        let mut deadline = Instant::now() + timeout;
        let mut silent = self.peers.clone();
        loop {
            let mut differences = self.observe(&mut silent);
            differences.extend(silent.iter().map(|peer| format!("{peer} does not answer")));
            if silent.is_empty() {
                deadline = deadline.min(Instant::now() + SETTLE_TIMEOUT);
            }
            if differences.is_empty() || Instant::now() >= deadline || !should_continue() {
                return differences;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the differences from the expected state, and removes the peers that answer.
    fn observe(&self, silent: &mut BTreeSet<IpAddr>) -> Vec<String> {
        let Self { interface, card, .. } = *self;
        let network = match Network::read() {
            Ok(network) => network,
            Err(error) => return vec![error.to_string()],
        };
        let Some((device, current)) =
            network.device(interface).zip(Snapshot::take(&network, interface, card))
        else {
            return vec![format!("{interface} does not exist")];
        };
        let answering = probe(device, silent);
        silent.retain(|peer| !answering.contains(peer));

        let mut differences = self.expected.differences(&current);
        if interface != card {
            match network.ports(interface).find(|port| port.name == card) {
                None => differences.push(format!("{card} is not a port of {interface}")),
                Some(port) if port.addresses.iter().any(|address| address.scope != "link") => {
                    differences.push(format!("{card} still has an address"));
                }
                Some(_) => {}
            }
        }
        differences
    }
}

/// Returns the path of this program, which must need no quoting in a unit.
pub(crate) fn own_program() -> Result<String, UplinkError> {
    let path = env::current_exe().map_err(UplinkError::at("/proc/self/exe"))?;
    match path.to_str() {
        Some(text) if text.chars().all(|c| c.is_alphanumeric() || "/._-+".contains(c)) => {
            Ok(text.to_owned())
        }
        _ => Err(UplinkError::at(&path)(std::io::Error::other(
            "a systemd unit cannot name this program: run the one in /usr/bin",
        ))),
    }
}

/// Installs the unit without a reload, since only the next boot needs it.
fn install_recovery_unit() -> Result<(), UplinkError> {
    let program = own_program()?;
    let unit = format!(
        "# Exists only while `peerage setup` changes the network.\n\
         [Unit]\n\
         Description=Roll back an unconfirmed network change of peerage\n\
         DefaultDependencies=no\n\
         RequiresMountsFor={PENDING} {program}\n\
         After=systemd-remount-fs.service\n\
         Wants=network-pre.target\n\
         Before=network-pre.target networking.service systemd-networkd.service\n\
         Before=NetworkManager.service cloud-init-local.service sysinit.target\n\
         \n\
         [Service]\n\
         Type=oneshot\n\
         ExecStart={program} {GUARD} {AT_BOOT}\n\
         TimeoutStartSec=120\n"
    );
    info!("installing {RECOVERY_UNIT}");
    files::write(RECOVERY_UNIT, &unit, PUBLIC)?;

    let link = Path::new(RECOVERY_LINK);
    files::create_dir(link.parent().unwrap_or(link))?;
    files::remove(link)?;
    symlink(RECOVERY_UNIT, link).and_then(|()| sync_parent_dir(link)).map_err(UplinkError::at(link))
}

fn remove_recovery_unit() -> Result<(), UplinkError> {
    if Path::new(RECOVERY_UNIT).exists() {
        info!("removing {RECOVERY_UNIT}");
    }
    files::remove(RECOVERY_LINK)?;
    files::remove(RECOVERY_UNIT)
}
