//! Observes whether the recorded backups still exist, and which storages have the disks of the VMs.
//!
//! Each node does so every hour, and whenever a user opens the status of the backups. One commit
//! saves all that a check has found.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use peerage_api::guests::backups::CheckedBackup;
use peerage_backups::jobs::BackupRecord;
use peerage_backups::pin::{NoAuthority, repin_edits};
use peerage_guest::vm::{BackupRef, BackupRequest, VmId, VmOutcome, VmRequest};
use peerage_node::membership::Membership;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{debug, warn};

use super::records::check_in_listing;
use crate::Vms;
use crate::identity::commit_edits;
use crate::snapshots::vm_id;

/// An agent that has just started first catches up with the records, and mounts its storages.
const FIRST_CHECK_DELAY: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// The time limits of a periodic check, and of one for which a user waits.
const PERIODIC_TIMEOUT: Duration = Duration::from_secs(600);
const REQUESTED_TIMEOUT: Duration = Duration::from_secs(7);

/// The IDs of the storages with the disks of each VM.
type DiskStorages = BTreeMap<VmId, BTreeSet<String>>;

impl Vms {
    /// Checks the backups that this node is responsible for, for as long as the agent runs.
    pub async fn run_backup_checks(self) {
        sleep(FIRST_CHECK_DELAY).await;
        loop {
            if let Some(membership) = self.0.node.membership() {
                convert_pins(&membership).await;
                let copies = self.own_copies(&membership).await.unwrap_or_default();
                self.check_copies(copies, Instant::now() + PERIODIC_TIMEOUT).await;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Looks for backups on this node's storages, and updates their records. Returns the findings
    /// that it has within a few seconds.
    ///
    /// The caller must have read `copies` from the records, and this node must hold those that are
    /// not on a shared storage.
    pub async fn check_backups(&self, copies: Vec<BackupRef>) -> Vec<CheckedBackup> {
        self.check_copies(copies, Instant::now() + REQUESTED_TIMEOUT).await
    }

    /// Returns the copies that this node holds, and those of its VMs on its shared storages.
    async fn own_copies(&self, membership: &Membership) -> Option<Vec<BackupRef>> {
        let me = membership.me;
        let roster = membership.roster();
        let settings = self.settings().await.ok()?;
        let local_vms = self.local_vm_ids();

        let read = membership.replica.read(move |replica| {
            let mut copies = Vec::new();
            for (uuid, record) in BackupRecord::all(replica) {
                let Ok(uuid) = uuid.parse::<VmId>() else { continue };
                for (storage, copy) in record.expected_copies() {
                    let is_shared_with_vm = local_vms.contains(&uuid)
                        && settings.defined_storage(storage).is_ok_and(|found| found.is_shared)
                        && settings.is_storage_enabled(storage, &roster, &me);
                    if (copy.node == me || is_shared_with_vm)
                        && let Ok(backup) = copy.name.parse()
                    {
                        let storage = storage.clone();
                        copies.push(BackupRef { storage, uuid: uuid.clone(), backup });
                    }
                }
            }
            copies
        });
        read.await.ok()
    }

    fn local_vm_ids(&self) -> BTreeSet<VmId> {
        self.0.guests.inventory().guests.iter().filter_map(vm_id).collect()
    }

    async fn check_copies(&self, copies: Vec<BackupRef>, deadline: Instant) -> Vec<CheckedBackup> {
        let mut local_vms = self.local_vm_ids();
        local_vms.retain(|vm| copies.iter().any(|copy| copy.uuid == *vm));
        let mut by_storage = BTreeMap::<String, Vec<BackupRef>>::new();
        for copy in copies {
            by_storage.entry(copy.storage.clone()).or_default().push(copy);
        }

        let listings = by_storage.into_values().map(|copies| self.check_storage(copies, deadline));
        let disks = timeout_at(deadline, self.find_disk_storages(&local_vms));
        let (findings, disks) = tokio::join!(join_all(listings), disks);

        let findings: Vec<CheckedBackup> = findings.into_iter().flatten().collect();
        self.save_observations(findings.clone(), disks.unwrap_or_default()).await;
        findings
    }

    /// Checks copies that are all on one storage. It is listed once, and then again for each VM that
    /// a partial listing has left out.
    async fn check_storage(
        &self,
        mut pending: Vec<BackupRef>,
        deadline: Instant,
    ) -> Vec<CheckedBackup> {
        let mut findings = Vec::new();
        let mut lists_all = pending.len() > 1;
        while let Some(BackupRef { storage, uuid, .. }) = pending.last().cloned() {
            let vm_filter = (!lists_all).then(|| uuid.to_string());
            let request = BackupRequest::List(storage, vm_filter.clone());
            let Ok(listing) = timeout_at(deadline, self.query_backups(request)).await else {
                break;
            };
            match listing {
                Ok(report) => {
                    let at_ms = self.0.node.now().wall_ms;
                    pending.retain(|id| {
                        let checked =
                            check_in_listing(id.clone(), vm_filter.as_deref(), &report, at_ms);
                        let is_open = checked.is_none();
                        findings.extend(checked);
                        is_open
                    });
                }
                Err(error) => {
                    debug!(error = error.message, "cannot check the backups on a storage");
                    // One unreadable directory must not hide the other VMs.
                    if lists_all {
                        break;
                    }
                }
            }
            if !lists_all {
                pending.retain(|id| id.uuid != uuid);
            }
            lists_all = false;
        }
        findings
    }

    /// Returns the storages of those of `vms` whose disks the worker reports.
    async fn find_disk_storages(&self, vms: &BTreeSet<VmId>) -> DiskStorages {
        let mut storages = DiskStorages::new();
        if vms.is_empty() {
            return storages;
        }
        let Ok(settings) = self.settings().await else { return storages };
        let outcome = self.query(VmRequest::ListUsage, settings.context_with_disabled()).await;
        let Ok(VmOutcome::Usage(usages)) = outcome else { return storages };
        for usage in usages {
            let Some(id) = usage.id.filter(|id| vms.contains(id)) else { continue };
            // Neither a CD nor the lease of a VM has a size.
            let disks = usage.volumes.into_iter().filter(|volume| volume.size.is_some());
            storages.insert(id, disks.filter_map(|disk| disk.storage).collect());
        }
        storages
    }

    /// Saves where a VM's disks are, which decides whether its backups protect it.
    pub(super) async fn record_disk_storages(&self, vm: &VmId) {
        if let Some(storages) = self.find_disk_storages(&[vm.clone()].into()).await.remove(vm) {
            self.update_backup_record(vm, |record| record.disk_storages = Some(storages)).await;
        }
    }

    /// Updates the records in one commit. A failure is only logged, since the next check finds the
    /// same.
    pub(super) async fn save_observations(
        &self,
        findings: Vec<CheckedBackup>,
        mut disks: DiskStorages,
    ) {
        let Some(membership) = self.0.node.membership() else { return };
        let mut by_vm = BTreeMap::<VmId, Vec<CheckedBackup>>::new();
        for checked in findings {
            by_vm.entry(checked.id.uuid.clone()).or_default().push(checked);
        }
        for vm in disks.keys() {
            by_vm.entry(vm.clone()).or_default();
        }
        if by_vm.is_empty() {
            return;
        }

        let written = commit_edits(&membership, move |replica, _| {
            let mut edits = Vec::new();
            for (vm, findings) in by_vm {
                edits.extend(BackupRecord::update(replica, vm.as_str(), |record| {
                    for checked in &findings {
                        checked.apply_to(record);
                    }
                    // The record of a VM that has just been removed must stay empty.
                    if let Some(storages) = disks.remove(&vm)
                        && !record.last.is_empty()
                    {
                        record.disk_storages = Some(storages);
                    }
                }));
            }
            edits
        });
        if let Err(why) = written.await {
            warn!("the state of a VM's backups cannot be saved: {why}");
        }
    }
}

/// Gives the valid pins of storages the form that suits the members' versions.
///
/// A job is one value, so this write could undo a concurrent one. Therefore only one node makes it,
/// and only while all members are online.
async fn convert_pins(membership: &Membership) {
    let roster = membership.roster();
    let alive = membership.members.alive();
    let is_responsible =
        roster.others(membership.me).all(|other| other > membership.me && alive.contains(&other));
    if !is_responsible {
        return;
    }

    let form = membership.pin_form();
    let written =
        commit_edits(membership, move |replica, _| repin_edits(replica, &[], form, &NoAuthority));
    if let Err(error) = written.await {
        debug!(%error, "cannot convert the pins of backup storages");
    }
}
