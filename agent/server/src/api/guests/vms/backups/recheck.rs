//! Has the nodes that can read the recorded backups check that their files still exist.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt as _;
use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::cluster::members::{Member, MemberState};
use peerage_api::guests::Guest;
use peerage_api::guests::backups::{BackupRef, CheckVmBackups, CheckedBackup};
use peerage_api::guests::vms::{VmId, vm_resource};
use peerage_backups::jobs::BackupRecord;
use peerage_base::task::spawn;
use peerage_inventory::vm_index;
use peerage_types::id::NodeId;
use tokio::time::timeout;

use crate::api::failure::{read_replica, require_membership};
use crate::api::fan_out::FanOut;
use crate::api::guests::vms::AUDIT;
use crate::api::members::list_members;
use crate::api::{Agent, Serve};

/// The timeout exceeds that of a node for its own check, so that it can report what it has found.
const LIMITS: FanOut = FanOut::new(32, Duration::from_secs(9));

/// How long a brief request waits for the findings.
const BRIEF_WAIT: Duration = Duration::from_millis(50);

/// Maximum number of copies that one request has a node check. Its hourly check has no such limit.
const COPIES_MAX: usize = 2000;

/// The copies to check, by the ID of the node that checks them.
type Assignments = BTreeMap<String, Vec<BackupRef>>;

impl Serve<CheckVmBackups> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: CheckVmBackups,
    ) -> ApiResult<Vec<CheckedBackup>> {
        let membership = require_membership(&self.node)?;
        let me = membership.me;
        let visibility = self.visibility_filter(caller);
        let settings = self.vms.settings().await?;
        let mut copies = request.copies;
        copies.truncate(COPIES_MAX);

        let copies = read_replica(&membership, move |replica| {
            copies.retain(|id| {
                let mut hosts = vm_index::nodes_of(replica, id.uuid.as_str());
                if hosts.is_empty() {
                    hosts.push(me);
                }
                let is_visible = hosts.iter().any(|host| {
                    visibility.is_allowed(AUDIT.on(vm_resource(&host.to_string(), &id.uuid)))
                });

                // Another node's local storage of the same ID has other backups.
                let is_shared =
                    settings.defined_storage(&id.storage).is_ok_and(|storage| storage.is_shared);
                let record = BackupRecord::of(replica, id.uuid.as_str());
                let is_expected_here = record.expected_copies().any(|(storage, copy)| {
                    *storage == id.storage
                        && copy.name == id.backup.as_str()
                        && (is_shared || copy.node == me)
                });
                is_visible && is_expected_here
            });
            copies
        });
        Ok(self.vms.check_backups(copies.await?).await)
    }
}

impl Agent {
    /// Checks the copies of `guests`, and returns the findings that arrive in time.
    pub(super) async fn recheck_backups(
        &self,
        caller: &Caller,
        guests: &[Guest],
        is_brief: bool,
    ) -> ApiResult<Vec<CheckedBackup>> {
        let mut members = list_members(&self.node);
        // A forwarded request cannot be passed on to other nodes.
        let is_forwarded = matches!(caller, Caller::Forwarded(_));
        members.retain(|member| {
            member.is_self || (member.state == MemberState::Alive && !is_forwarded)
        });
        let assignments = self.assign_checks(guests, &members).await?;
        members.retain(|member| assignments.contains_key(&member.id));

        let checks = spawn(self.clone().run_checks(caller.clone(), members, assignments));
        if is_brief {
            let findings = timeout(BRIEF_WAIT, checks).await;
            return Ok(findings.ok().and_then(Result::ok).unwrap_or_default());
        }
        Ok(checks.await.unwrap_or_default())
    }

    /// Chooses one of `members` for each copy. Only its holder can read a local storage. For a shared
    /// one, the VM's node is preferred, because it makes the other writes to the record.
    async fn assign_checks(&self, guests: &[Guest], members: &[Member]) -> ApiResult<Assignments> {
        let membership = require_membership(&self.node)?;
        let me = membership.me;
        let roster = membership.roster();
        let settings = self.vms.settings().await?;
        let available: BTreeSet<NodeId> =
            members.iter().filter_map(|member| member.id.parse().ok()).collect();
        let mut vms = Vec::new();
        for guest in guests {
            if let (Ok(uuid), Ok(node)) =
                (guest.key.parse::<VmId>(), guest.node_id.parse::<NodeId>())
            {
                vms.push((uuid, node));
            }
        }

        read_replica(&membership, move |replica| {
            let mut assignments = Assignments::new();
            for (uuid, vm_node) in vms {
                for (id, copy) in BackupRecord::of(replica, uuid.as_str()).expected_copies() {
                    let Ok(storage) = settings.defined_storage(id) else { continue };
                    let candidates: &[NodeId] =
                        if storage.is_shared { &[vm_node, copy.node, me] } else { &[copy.node] };
                    let checker = candidates.iter().find(|node| {
                        available.contains(*node) && settings.is_storage_enabled(id, &roster, node)
                    });
                    if let Some(checker) = checker
                        && let Ok(backup) = copy.name.parse()
                    {
                        let copy = BackupRef { storage: id.clone(), uuid: uuid.clone(), backup };
                        assignments.entry(checker.to_string()).or_default().push(copy);
                    }
                }
            }
            assignments
        })
        .await
    }

    /// A node that does not answer adds no findings, so its copies keep the time when they were seen.
    async fn run_checks(
        self,
        caller: Caller,
        members: Vec<Member>,
        mut assignments: Assignments,
    ) -> Vec<CheckedBackup> {
        let own_copies = assignments.remove(&self.id()).unwrap_or_default();
        let responses = self.fan_out(&caller, members, LIMITS, |member| {
            let copies = assignments.get(&member.id).into_iter().flatten();
            CheckVmBackups { copies: copies.take(COPIES_MAX).cloned().collect() }
        });
        let (mut findings, responses) =
            tokio::join!(self.vms.check_backups(own_copies), responses.collect::<Vec<_>>());
        for (_, response) in responses {
            findings.extend(response.unwrap_or_default());
        }
        findings
    }
}
