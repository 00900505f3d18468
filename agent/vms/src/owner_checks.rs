//! Has workers compare this host's VMs with the owner records beside their disks, and reports what
//! they find. Only the storage shows a takeover to a host that is cut off, so it is polled.
//!
//! The workers divide the VMs into *groups*, and each report lists all groups. A group has at most
//! one worker at a time, so that a hung storage does not hold up the checks of the others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use peerage_guest::vm::{
    OwnerFinding, OwnerFindingKind, OwnerReport, OwnershipRequest, VmId, VmOutcome, VmRequest,
};
use peerage_inventory::{Engine, State};
use peerage_monitor_proto::tasks::{TaskRecord, TaskStatus};
use peerage_types::notice::NoticeTopic;
use tokio::time::{MissedTickBehavior, interval};
use tracing::{debug, warn};

use super::Vms;
use super::identity::{Presence, guest_key};
use super::job::task_subject;

/// The time between two checks. It bounds how long a lost VM runs on, and how old the firmware
/// state on the storage is.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// While no VM runs, only every so many checks are made.
const IDLE_FACTOR: u32 = 4;

/// A group without VMs. Its check touches no storage, and only lists the other groups.
const NO_GROUP: &str = "";

const FROZEN_NOTICE: &str = "another node has taken over a VM that was still running on this node";
const IN_DOUBT_NOTICE: &str = "a storage names another node as the owner of a VM of this node";
const FAILED_NOTICE: &str = "the owner record of a VM cannot be read or updated";
const HINT: &str = "`peerage task list --action guest.check-owner` names the VM, and \
    `peerage task show ID` says what to do";

/// The findings of one group of VMs.
#[derive(Default)]
struct GroupFindings {
    /// Those of the last check.
    last: Vec<OwnerFinding>,
    /// Those among them that have been recorded as tasks.
    reported: Vec<OwnerFinding>,
}

impl Vms {
    /// Checks the owner records regularly, and whenever a VM appears, starts or stops.
    pub async fn run_owner_checks(self) {
        let mut ticks = interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut tick_count = 0_u32;
        let mut guest_changes = self.0.guests.changes();
        let mut memberships = self.0.node.watch_membership();
        let mut vm_states = Vec::new();
        let mut groups = BTreeMap::<String, GroupFindings>::new();
        let mut busy_groups = BTreeSet::new();
        let mut workers = FuturesUnordered::new();
        loop {
            // The groups to check after the next event, unless its branch changes them.
            let mut due: Vec<String> = groups.keys().cloned().collect();
            if due.iter().all(|group| busy_groups.contains(group)) {
                due.push(NO_GROUP.to_owned());
            }

            let has_vms = !vm_states.is_empty() || !groups.is_empty();
            tokio::select! {
                _ = ticks.tick(), if has_vms || tick_count == 0 => {
                    let is_idle = vm_states.iter().all(|(_, state): &(_, State)| state.is_off())
                        && groups.values().all(|findings| findings.last.is_empty());
                    if is_idle && !tick_count.is_multiple_of(IDLE_FACTOR) {
                        due.clear();
                    }
                    tick_count = tick_count.wrapping_add(1);
                }
                Ok(()) = memberships.changed() => {}
                changed = guest_changes.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let current = self.libvirt_states();
                    if current == vm_states {
                        continue;
                    }
                    vm_states = current;
                }
                Some((group, report)) = workers.next() => {
                    busy_groups.remove(&group);
                    let Some(report) = report else { continue };
                    due = self.apply_owner_report(&mut groups, group, report);
                }
            }

            if due.is_empty() || !self.has_run_workers().await {
                continue;
            }
            for group in due {
                // A hung storage keeps its one worker.
                if busy_groups.insert(group.clone()) {
                    workers.push(self.check_group(group));
                }
            }
        }
    }

    fn libvirt_states(&self) -> Vec<(String, State)> {
        let inventory = self.0.guests.inventory();
        let vms = inventory.guests.iter().filter(|guest| guest.engine == Engine::Libvirt);
        vms.map(|guest| (guest.id.clone(), guest.state)).collect()
    }

    /// Checks a group, and has the spec copies replaced that the cluster shows to be stale.
    async fn check_group(&self, group: String) -> (String, Option<OwnerReport>) {
        let Some(report) = self.run_owner_check(&group, Vec::new()).await else {
            return (group, None);
        };
        self.link_former_identities(&report.former_nodes).await;

        let mut stale_copies = Vec::new();
        for finding in &report.findings {
            if let OwnerFindingKind::InDoubt(node) = &finding.kind
                && self.is_absent_elsewhere(&finding.id, node).await
            {
                stale_copies.push(finding.id.clone());
            }
        }
        if !stale_copies.is_empty() {
            // The next check shows the result. A doubt is not reported before that.
            self.run_owner_check(&group, stale_copies).await;
        }
        (group, Some(report))
    }

    /// Runs one worker. `confirmed` lists the VMs whose spec copies are known to be stale.
    async fn run_owner_check(&self, group: &str, confirmed: Vec<VmId>) -> Option<OwnerReport> {
        let context = self.settings_with_key().await.ok()?.context();
        let request =
            VmRequest::Ownership(OwnershipRequest::Check { group: group.to_owned(), confirmed });
        match self.run_unattended(request, context).await {
            Ok(VmOutcome::Owners(report)) => Some(report),
            // Root may have denied VMs, or the helper is restarting. The last findings stay.
            outcome => {
                debug!(?outcome, "the owner records were not checked");
                None
            }
        }
    }

    /// Returns whether the node `owner_name`, and each other that has had the VM, is seen without it.
    async fn is_absent_elsewhere(&self, id: &VmId, owner_name: &str) -> bool {
        let Some(membership) = self.0.node.membership() else { return false };
        let roster = membership.roster();
        let Some(owner) = roster.holder_of(owner_name) else { return false };
        let mut hosts = self.recorded_hosts(id);
        hosts.insert(owner.id);
        hosts.retain(|host| *host != membership.me && roster.is_current(host));
        let hosts: Vec<_> = hosts.into_iter().collect();
        !hosts.is_empty() && self.presence_on(&hosts, &guest_key(id)).await == Presence::Absent
    }

    /// Reports a group's findings, and returns the groups that are new.
    fn apply_owner_report(
        &self,
        groups: &mut BTreeMap<String, GroupFindings>,
        group: String,
        report: OwnerReport,
    ) -> Vec<String> {
        let previous = groups.entry(group).or_default();
        let mut reported = Vec::new();
        for finding in &report.findings {
            // Any other finding must show in two checks in a row, because it can be transient, as
            // while a storage is being mounted at boot.
            let is_certain =
                matches!(finding.kind, OwnerFindingKind::Frozen | OwnerFindingKind::GivenUp);
            if is_certain || previous.last.contains(finding) {
                if !previous.reported.contains(finding) {
                    self.record_finding(finding);
                }
                reported.push(finding.clone());
            }
        }
        *previous = GroupFindings { last: report.findings, reported };

        groups.retain(|group, _| report.groups.contains(group));
        let new_groups: Vec<String> =
            report.groups.into_iter().filter(|group| !groups.contains_key(group)).collect();
        for group in &new_groups {
            groups.insert(group.clone(), GroupFindings::default());
        }
        let findings = groups.values().flat_map(|group| &group.reported);
        let frozen = findings.filter(|finding| finding.kind == OwnerFindingKind::Frozen);
        self.0.guests.power.set_frozen(frozen.map(|finding| guest_key(&finding.id)).collect());
        self.update_owner_notice(groups);
        new_groups
    }

    fn record_finding(&self, OwnerFinding { id, name, kind, message }: &OwnerFinding) {
        warn!(vm = %id, "{message}");
        let status =
            if *kind == OwnerFindingKind::GivenUp { TaskStatus::Ok } else { TaskStatus::Failed };
        let target = format!("{}/{}:{name}", self.0.node.name(), Engine::Libvirt);
        let task = TaskRecord::new("guest.check-owner", &target, task_subject(id));
        self.0.node.tasks().record(task, status, message);
    }

    /// Every user can see a notice, so only the tasks name the VMs.
    fn update_owner_notice(&self, groups: &BTreeMap<String, GroupFindings>) {
        let mut messages = BTreeSet::new();
        for finding in groups.values().flat_map(|group| &group.reported) {
            messages.insert(match finding.kind {
                OwnerFindingKind::Frozen => FROZEN_NOTICE,
                OwnerFindingKind::InDoubt(_) => IN_DOUBT_NOTICE,
                OwnerFindingKind::Failed => FAILED_NOTICE,
                OwnerFindingKind::GivenUp => continue,
            });
        }
        // The notice shows its first source by name.
        for (source, message) in
            [("frozen", FROZEN_NOTICE), ("in-doubt", IN_DOUBT_NOTICE), ("record", FAILED_NOTICE)]
        {
            let state = if messages.contains(message) { Some((message, HINT)) } else { None };
            self.0.node.notices().set_part(NoticeTopic::VmOwner, source, state);
        }
    }
}
