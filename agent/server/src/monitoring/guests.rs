//! The metrics of guests, their backups and their replicas. An unknown figure has no sample.

use peerage_api::guests::backups::{BackupState, LastVmBackup};
use peerage_inventory::State;

use super::metric::{Metric, VM_LABEL, guest_gauge, host_gauge, replica_gauge, vm_counter};
use crate::api::GuestMetrics;

/// Each row reads its samples from a guest (`g`), the host's snapshot (`h`) or a replica (`r`).
pub(super) const GUEST_METRICS: &[Metric] = &[
    guest_gauge(
        "peerage_guest_running",
        "1 if a VM or a container of peerage is running, otherwise 0.",
        |g| g.is_in_state(State::Running),
    ),
    guest_gauge("peerage_guest_crashed", "1 if the guest has crashed, otherwise 0.", |g| {
        g.is_in_state(State::Crashed)
    }),
    guest_gauge(
        "peerage_guest_cpu_usage_ratio",
        "CPU time that the guest uses, where 1 is one CPU of the host.",
        |g| Some(g.guest.cpu_percent? / 100.0),
    ),
    guest_gauge("peerage_guest_memory_bytes", "Memory of the host that the guest uses.", |g| {
        Some(g.guest.memory_bytes? as f64)
    }),
    guest_gauge(
        "peerage_guest_backup_state",
        "State of the guest's backups: 0 ok, 1 scheduled, 2 due, 3 unprotected, 4 uncovered, \
         5 overdue, 6 missing, 7 failed.",
        GuestMetrics::backup_state,
    ),
    guest_gauge(
        "peerage_guest_backup_protected",
        "1 if the guest has a backup that would outlast the loss of its disks, otherwise 0.",
        |g| Some(f64::from(g.backups.as_ref()?.is_protected())),
    ),
    guest_gauge(
        "peerage_guest_backup_time_seconds",
        "Time of the guest's newest good backup, in Unix seconds; one that protects it is preferred.",
        |g| g.backup_time(|last| last.time_ms),
    ),
    guest_gauge(
        "peerage_guest_backup_seen_time_seconds",
        "When the files of that backup were last seen, in Unix seconds.",
        |g| g.backup_time(|last| last.seen_ms),
    ),
    guest_gauge(
        "peerage_guest_backup_verified_time_seconds",
        "When the checksums of that backup were last compared, in Unix seconds.",
        |g| g.backup_time(|last| last.verified_ms),
    ),
    guest_gauge(
        "peerage_guest_backup_booted_time_seconds",
        "When a backup of the guest last passed a boot test, in Unix seconds.",
        |g| g.backups.as_ref()?.booted_ms.map(to_seconds),
    ),
    replica_gauge(
        "peerage_guest_replica_time_seconds",
        "Point in time of each replica on this node, in Unix seconds; absent during the first copy.",
        |r| r.time_ms.map(to_seconds),
    ),
    replica_gauge(
        "peerage_guest_replica_interval_seconds",
        "Interval between two rounds of that replica.",
        |r| Some(f64::from(r.every_s)),
    ),
    replica_gauge(
        "peerage_guest_replica_late",
        "1 if that replica has missed its rounds, otherwise 0.",
        |r| Some(f64::from(r.is_late)),
    ),
    host_gauge("peerage_vm_cores", Some(VM_LABEL), "Cores of each running libvirt VM.", |h| {
        h.vms(|vm| Some(vm.cores.into()))
    }),
    host_gauge(
        "peerage_vm_memory_total_bytes",
        Some(VM_LABEL),
        "Size of the memory of each running libvirt VM.",
        |h| h.vms(|vm| Some(vm.memory_bytes)),
    ),
    host_gauge(
        "peerage_vm_memory_used_bytes",
        Some(VM_LABEL),
        "Memory that the guest uses, without caches; absent if it reports none.",
        |h| h.vms(|vm| vm.memory_used_bytes),
    ),
    vm_counter(
        "peerage_vm_disk_read_bytes_total",
        "Bytes that the VM has read from its disks.",
        |h| h.vms(|vm| Some(vm.totals?.disk_read)),
    ),
    vm_counter(
        "peerage_vm_disk_written_bytes_total",
        "Bytes that the VM has written to its disks.",
        |h| h.vms(|vm| Some(vm.totals?.disk_write)),
    ),
    vm_counter(
        "peerage_vm_network_received_bytes_total",
        "Bytes that the VM's network cards have received.",
        |h| h.vms(|vm| Some(vm.totals?.net_in)),
    ),
    vm_counter(
        "peerage_vm_network_sent_bytes_total",
        "Bytes that the VM's network cards have sent.",
        |h| h.vms(|vm| Some(vm.totals?.net_out)),
    ),
];

impl GuestMetrics {
    /// Returns 1 if the guest is in this state, and otherwise 0.
    fn is_in_state(&self, state: State) -> Option<f64> {
        (self.guest.state != State::Unknown).then_some(f64::from(self.guest.state == state))
    }

    /// Returns a time of the guest's newest good backup, in Unix seconds.
    fn backup_time(&self, read_ms: fn(&LastVmBackup) -> Option<u64>) -> Option<f64> {
        read_ms(self.backups.as_ref()?.last.as_ref()?).map(to_seconds)
    }

    /// Returns the number of the backups' state. Alert rules depend on these numbers.
    fn backup_state(&self) -> Option<f64> {
        Some(match self.backups.as_ref()?.state {
            BackupState::Ok => 0.0,
            BackupState::Scheduled => 1.0,
            BackupState::Due => 2.0,
            BackupState::Unprotected => 3.0,
            BackupState::Uncovered => 4.0,
            BackupState::Overdue => 5.0,
            BackupState::Missing => 6.0,
            BackupState::Failed => 7.0,
        })
    }
}

fn to_seconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}
