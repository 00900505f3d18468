//! Keeps root's copy of the firewall's policy current, and publishes what the other nodes need for theirs.
//!
//! A task does that after each change. Whatever is about to connect a guest calls [`Vms::sync_firewall`]
//! first, so it never depends on that task's timing. A cluster that has never used the firewall or a port
//! forward runs no worker for them.

mod facts;
mod publisher;

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use peerage_api::ApiError;
use peerage_firewall::{FirewallReport, FirewallRequest, Rule, Scope};
use peerage_guest::vm::{VmContext, VmId, VmOutcome, VmRequest};
use peerage_node::membership::Membership;
use peerage_node::replica::Views;
use peerage_types::features::Feature;
use peerage_types::id::NodeId;
use peerage_types::notice::{NoticeText, NoticeTopic};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tracing::warn;

pub use self::facts::FirewallFacts;
use self::publisher::Publisher;
use crate::Vms;
use crate::identity::{commit_edits, guest_key};
use crate::worker::{failed, read_error, unexpected_outcome, vm_error};

/// How often the rules are read back from the kernel, and how soon after a failure.
const VERIFY_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The least time between the starts of two passes of the task.
const PASS_INTERVAL: Duration = Duration::from_millis(50);

const WORKER_TIMEOUT: Duration = Duration::from_secs(150);

/// New claims change the policy, and that changes the targets of forwards.
const ROUNDS_MAX: usize = 3;

const NOTICE: &str = "the guests' firewall cannot be loaded";
const HINT: &str = "`peerage firewall show GUEST` says why, for any guest of this node";

#[derive(Default)]
pub(crate) struct FirewallState {
    /// Whether this host has a stored policy, or a guest with firewall options.
    pub(crate) is_needed: watch::Sender<bool>,
    /// The facts, with what they were built from.
    facts: Mutex<Option<(FactInputs, Arc<FirewallFacts>)>>,
    host: Mutex<HostState>,
}

struct FactInputs {
    views: Views,
    online: BTreeSet<NodeId>,
}

#[derive(Default)]
struct HostState {
    /// The facts whose policy root's side has, with its report.
    sent: Option<(Arc<FirewallFacts>, FirewallReport)>,
    /// The guests that were listed then, each with its MAC addresses, and whether it was migrating.
    listed: BTreeSet<(String, Vec<String>, bool)>,
    publisher: Publisher,
}

/// How much a sync asks of root's side.
#[derive(Clone, PartialEq, Eq)]
enum SyncDepth {
    /// Nothing, unless the policy or the list of guests has changed.
    Changes,
    /// To look at the guests again.
    Guests,
    /// Also to read the rules back from the kernel, and the counters of this guest.
    Kernel(Option<String>),
}

impl Vms {
    /// Follows the policy, whenever this node is in a cluster. Outside one, the last policy stays in force.
    pub async fn run_firewall(self) {
        self.0.guests.wait_for_inventory().await;
        let mut memberships = self.0.node.watch_membership();
        loop {
            let membership = memberships.borrow_and_update().clone();
            tokio::select! {
                () = self.follow_policy(membership.as_deref()) => {}
                changed = memberships.changed() => if changed.is_err() { return },
            }
            *self.0.firewall.facts.lock().await = None;
        }
    }

    /// Never returns.
    async fn follow_policy(&self, membership: Option<&Membership>) {
        let Some(membership) = membership else { return pending().await };
        let mut views = membership.replica.views().clone();
        let mut guests = self.0.guests.changes();
        let mut needs = self.0.firewall.is_needed.subscribe();
        let mut verify_at = Instant::now();
        loop {
            let began = Instant::now();
            views.mark_unchanged();
            guests.mark_unchanged();
            let is_in_use = self.is_firewall_in_use().await;
            if is_in_use && self.has_run_workers().await {
                let is_due = began >= verify_at;
                let depth = if is_due { SyncDepth::Kernel(None) } else { SyncDepth::Changes };
                let problem = match self.sync_firewall(depth).await {
                    Ok(synced) => synced.and_then(|(_, report)| report.problem),
                    // Without guests, it does not matter that the helper refuses.
                    Err(_) if !self.0.health.has_managed_guests() => None,
                    Err(error) => Some(error.message),
                };
                if let Some(problem) = &problem {
                    warn!(problem, "{NOTICE}");
                    verify_at = Instant::now() + RETRY_INTERVAL;
                } else if is_due {
                    verify_at = Instant::now() + VERIFY_INTERVAL;
                }
                let notice = match problem {
                    Some(_) => Some(NoticeText::new(NOTICE, HINT)),
                    None => self.find_outdated_members(membership).await,
                };
                self.0.node.notices().set(NoticeTopic::Firewall, notice);
            } else {
                verify_at = began + VERIFY_INTERVAL;
            }

            sleep_until(began + PASS_INTERVAL).await;
            tokio::select! {
                changed = views.changed() => if changed.is_err() { return pending().await },
                Ok(()) = guests.changed(), if is_in_use => {}
                Ok(()) = needs.changed() => {}
                () = sleep_until(verify_at), if is_in_use => {}
            }
        }
    }

    /// A node of release 0.4 can join after the Data Center has got rules.
    async fn find_outdated_members(&self, membership: &Membership) -> Option<NoticeText> {
        let has_rules = !self.firewall_facts().await.ok()?.policy.settings.rules.entries.is_empty();
        let is_ignored = has_rules && !membership.members_without(Feature::Firewall).is_empty();
        is_ignored.then(|| {
            NoticeText::new(
                "a node ignores the Data Center's firewall rules",
                "upgrade each node that `peerage node list` shows with version 0.4",
            )
        })
    }

    /// Returns what the cluster knows about the firewall. A standalone node knows nothing.
    ///
    /// # Errors
    /// The agent is stopping.
    pub async fn firewall_facts(&self) -> Result<Arc<FirewallFacts>, ApiError> {
        let Some(membership) = self.0.node.membership() else { return Ok(Arc::default()) };
        let mut cached = self.0.firewall.facts.lock().await;
        let me = membership.me;
        let views = membership.replica.views().borrow().clone();
        let mut online = membership.members.reachable_members();
        online.insert(me);
        if let Some((inputs, facts)) = &*cached
            && has_same_inputs(&inputs.views, &views)
            && inputs.online == online
        {
            return Ok(facts.clone());
        }

        let known = views.clone();
        let read = membership.replica.read(move |replica| FirewallFacts::read(replica, &known, me));
        let facts = Arc::new(read.await.map_err(read_error)?.with_guests(&views, &online));
        *cached = Some((FactInputs { views, online }, facts.clone()));
        Ok(facts)
    }

    pub(crate) async fn is_firewall_in_use(&self) -> bool {
        let is_needed = *self.0.firewall.is_needed.borrow();
        is_needed || self.firewall_facts().await.is_ok_and(|facts| facts.is_in_use)
    }

    /// Notes that this host has a guest with firewall options, or a stored policy.
    pub(crate) fn need_firewall(&self) {
        self.0.firewall.is_needed.send_if_modified(|is_needed| !std::mem::replace(is_needed, true));
    }

    /// Loads a change on this host now, and returns a warning if that fails.
    pub async fn apply_firewall(&self) -> Option<String> {
        let why = match self.sync_firewall(SyncDepth::Guests).await {
            Ok(synced) => synced?.1.problem?,
            Err(error) => error.message,
        };
        Some(format!("{NOTICE}: {why}"))
    }

    /// Reads the state of a guest's firewall from the kernel, with the facts that are in force.
    ///
    /// # Errors
    /// The helper does not answer.
    pub async fn observe_firewall(
        &self,
        id: &VmId,
    ) -> Result<Option<(Arc<FirewallFacts>, FirewallReport)>, ApiError> {
        self.sync_firewall(SyncDepth::Kernel(Some(id.to_string()))).await
    }

    /// Returns once root's side has the current policy, and this node's claims are published. Returns
    /// `None` if the firewall is not in use.
    async fn sync_firewall(
        &self,
        mut depth: SyncDepth,
    ) -> Result<Option<(Arc<FirewallFacts>, FirewallReport)>, ApiError> {
        if !self.is_firewall_in_use().await {
            return Ok(None);
        }
        let membership = self.0.node.membership();
        let mut host = self.0.firewall.host.lock().await;
        let HostState { sent, listed, publisher } = &mut *host;
        for round in 1..=ROUNDS_MAX {
            let facts = self.firewall_facts().await?;
            let inventory = self.0.guests.inventory();
            let managed = inventory.guests.iter().filter(|guest| guest.is_manageable());
            let now_listed = managed
                .map(|guest| (guest.id.clone(), guest.macs.clone(), guest.is_migrating()))
                .collect();
            let is_sent = sent
                .as_ref()
                .is_some_and(|(old, _)| Arc::ptr_eq(old, &facts) || old.policy == facts.policy);
            let report = match sent.take() {
                Some((_, report))
                    if is_sent && depth == SyncDepth::Changes && now_listed == *listed =>
                {
                    report
                }
                _ => {
                    let policy = (membership.is_some() && !is_sent).then(|| facts.policy.clone());
                    self.ask_firewall_worker(policy, &depth).await?
                }
            };
            *listed = now_listed;
            let (facts, report) = &*sent.insert((facts, report));

            let edits = publisher.edits(facts, report, &inventory, self.0.node.now().wall_ms);
            let Some(membership) =
                membership.as_ref().filter(|_| !edits.is_empty() && round < ROUNDS_MAX)
            else {
                break;
            };
            commit_edits(membership, move |_, _| edits).await.map_err(read_error)?;
            if !matches!(depth, SyncDepth::Kernel(Some(_))) {
                depth = SyncDepth::Changes;
            }
        }
        Ok(sent.clone())
    }

    async fn ask_firewall_worker(
        &self,
        policy: Option<peerage_firewall::Policy>,
        depth: &SyncDepth,
    ) -> Result<FirewallReport, ApiError> {
        let (verifies, observed) = match depth {
            SyncDepth::Kernel(observed) => (true, observed.clone()),
            _ => (false, None),
        };
        let request = VmRequest::Firewall(FirewallRequest { policy, verifies, observed }.into());
        let outcome =
            timeout(WORKER_TIMEOUT, self.run_unattended(request, VmContext::default())).await;
        match outcome.map_err(|_| failed(NOTICE))?.map_err(vm_error)? {
            VmOutcome::Firewall(mut report) => {
                // The records under the UUID of a stale original belong to the restored guest.
                report
                    .guests
                    .retain(|guest| guest.uuid.parse().is_ok_and(|id| !self.is_stale(&id)));
                Ok(report)
            }
            _ => Err(unexpected_outcome()),
        }
    }

    /// Makes sure that a guest's rules are in force, before it starts.
    pub(crate) async fn prepare_firewall(&self, id: &VmId) -> Result<(), ApiError> {
        let facts = self.firewall_facts().await?;
        // A VM's hook loads them itself.
        let is_left_to_hook = facts.latest(id.as_str()).is_some() && !id.is_container();
        let depth = if is_left_to_hook { SyncDepth::Changes } else { SyncDepth::Guests };
        let why = match self.sync_firewall(depth).await {
            Ok(Some((_, FirewallReport { problem: Some(why), .. }))) if id.is_container() => why,
            Ok(_) => return Ok(()),
            Err(error) => error.message,
        };
        if self.firewall_facts().await?.is_filtered(id.as_str()) {
            return Err(failed(format!("its firewall cannot be loaded: {why}")));
        }
        Ok(())
    }

    /// Gives root's side the current policy, before a worker connects a guest. Only a guest that is known
    /// to be filtered has to wait for that to succeed.
    pub(crate) async fn update_firewall_for(&self, id: Option<&VmId>) -> Result<(), ApiError> {
        let Err(error) = self.sync_firewall(SyncDepth::Changes).await else { return Ok(()) };
        let facts = self.firewall_facts().await?;
        if id.is_some_and(|id| facts.is_filtered(id.as_str())) { Err(error) } else { Ok(()) }
    }

    /// Gives a new guest the rules that `original` has, or else `saved`, unless it has some already. A copy
    /// also gets the tags by which the Data Center restricts its original.
    pub(crate) async fn inherit_rules(
        &self,
        id: &VmId,
        original: &VmId,
        saved: Vec<Rule>,
    ) -> Result<(), ApiError> {
        let Some(membership) = self.0.node.membership() else { return Ok(()) };
        let me = membership.me;
        let mut tags = self.firewall_facts().await?.policy.restricting_tags(original.as_str());
        tags.retain(|_| id != original);
        let guest = guest_key(id);
        let scope = Scope::Guest(id.to_string());
        let original = Scope::Guest(original.to_string());
        let written = commit_edits(&membership, move |replica, views| {
            let rules =
                Some(original.read(replica)).filter(|rules| !rules.is_empty()).unwrap_or(saved);
            let is_new = !rules.is_empty() && scope.read(replica).is_empty();
            let mut edits = if is_new { scope.edits(replica, &rules) } else { Vec::new() };
            // The original has these tags, so they are valid.
            edits.extend(views.labels.tag_edit(&me, Some(&guest), (&tags, &[])).ok().flatten());
            edits
        });
        written
            .await
            .map_err(|why| failed(format!("the guest's firewall rules cannot be saved: {why}")))
    }
}

fn has_same_inputs(old: &Views, new: &Views) -> bool {
    old.revisions.firewall == new.revisions.firewall
        && Arc::ptr_eq(&old.roster, &new.roster)
        && Arc::ptr_eq(&old.access, &new.access)
        && Arc::ptr_eq(&old.labels, &new.labels)
}
