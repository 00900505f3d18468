//! Repairs journal damage at startup.
//!
//! An unreadable record is not treated as absent. The cluster id, the end of the last membership
//! and the node's addresses are derived from signed changes if possible. Otherwise the safest
//! assumption applies: a host that may be a clone stays inactive, and one that may have been
//! removed stays out. If too little is left to remain the same member, startup fails with an
//! explanation. Lost changes are recovered from the other members.

use peerage_cluster::roster::{
    MembershipState, NodeName, Roster, datacenter_path, departure_proof, member_path,
};
use peerage_crdt::{Actor, Edit, Outputs, Path, StoreOp};
use peerage_host::links::META_LINKS;
use peerage_store::{DataDir, NodeInfoFile, RecoveredCluster, RecoveredState, StoreError, Write};
use peerage_types::address::Address;
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use peerage_types::links::{Link, Priority};
use peerage_types::time::Now;
use tracing::warn;

use super::disk::{META_DATACENTER, META_DUPLICATE_IDENTITY, META_NOTICE, META_PAST};
use super::notice::{DUPLICATE_IDENTITY_HINT, LEFT_HINT, Notice, REMOVED_HINT};
use crate::admission::last_membership::LastMembership;

/// Store metadata key for the boot number, which increases each time the agent starts.
pub const META_BOOT: &str = "boot";
/// Store metadata key for the agent's port.
pub const META_PORT: &str = "port";

/// Repairs a newly opened data directory as far as possible, both on disk and in the loaded state.
/// Logs and returns a message for each repair.
///
/// # Errors
/// [`StoreError`]: too little is left to remain the same node, or the disk failed.
pub async fn repair(
    home: &mut DataDir,
    name: Option<NodeName>,
    now: Now,
) -> Result<Vec<String>, StoreError> {
    if home.image.damage.is_none() && !home.is_behind {
        return Ok(Vec::new());
    }
    let mut image = home.image.clone();
    let traces = RecoveredCluster::all(&image, &home.key, now);
    let found = RepairContext {
        key: &home.key,
        about: home.about.as_ref(),
        is_behind: home.is_behind,
        now,
    };
    let ended = || {
        home.backups().find_map(|backup| {
            found.find_ended_membership(&RecoveredCluster::all(&backup, found.key, now))
        })
    };
    let plan =
        found.plan(&mut image, traces, name, ended).map_err(|lost| home.data_loss_error(&lost))?;
    home.store.commit(plan.writes).await?;
    if let (true, Some(about)) = (home.is_behind, &home.about) {
        // Rewrite the `node.about` file, which still describes the journal as it was before it lost
        // its tail.
        home.store.label(about.label.clone()).await?;
    }
    for words in &plan.messages {
        warn!("{words}");
    }
    home.image = image;
    Ok(plan.messages)
}

/// The inputs to a repair from outside the journal.
struct RepairContext<'a> {
    key: &'a Keypair,
    about: Option<&'a NodeInfoFile>,
    /// Whether the journal has lost its tail.
    is_behind: bool,
    now: Now,
}

/// The writes and messages of a repair.
#[derive(Default)]
struct RepairPlan {
    writes: Vec<Write>,
    messages: Vec<String>,
}

impl RepairPlan {
    /// Sets a metadata value in the loaded state and adds the corresponding disk write to the plan.
    fn set(&mut self, image: &mut RecoveredState, name: &'static str, value: Vec<u8>) {
        image.meta.insert(name.into(), value.clone());
        self.writes.push(Write::Meta { name, value });
    }

    fn delete(&mut self, image: &mut RecoveredState, name: &'static str) {
        image.meta.remove(name);
        self.writes.push(Write::MetaDelete { name });
    }

    fn report(&mut self, words: impl Into<String>) {
        self.messages.push(words.into());
    }
}

impl RepairContext<'_> {
    fn me(&self) -> NodeId {
        self.key.node_id()
    }

    /// Returns the repair plan, or a description of what is irrecoverably lost. `find_in_archives`
    /// searches the archived data for a record of how the last membership ended.
    fn plan(
        &self,
        image: &mut RecoveredState,
        mut traces: Vec<RecoveredCluster>,
        name: Option<NodeName>,
        ended: impl FnOnce() -> Option<LastMembership>,
    ) -> Result<RepairPlan, String> {
        let mut plan = RepairPlan::default();
        if !image.damage.is_none() {
            plan.report(format!(
                "the journal was damaged: {}. What is left of it counts, what a change said comes \
                 back from the members that have it, and the file as it was is kept as \
                 journal.damaged",
                image.damage
            ));
        }
        if self.is_behind {
            plan.report(format!(
                "the journal lost its end, commits that had been acknowledged: {} changes are left. \
                 What other members hold comes back from them, what only this node held is gone",
                image.changes.len()
            ));
        }
        let datacenter = self.repair_datacenter(image, &traces, &mut plan)?;
        let place = traces.iter().position(|trace| Some(trace.replica.datacenter()) == datacenter);
        let own = place.map(|place| traces.remove(place));
        if let Some(datacenter) = datacenter {
            let Some(mut trace) = own else {
                return Err(format!(
                    "all that it held of its Data Center ({}) is lost",
                    datacenter.short()
                ));
            };
            self.repair_own_membership(image, &mut trace, name, &mut plan)?;
            self.repair_addresses(image, &trace, &mut plan);
            drop_foreign_changes(&traces, &mut plan);
        } else if is_lost(image, META_LINKS) {
            plan.delete(image, META_LINKS);
            plan.report("this node's links, as `peerage links set` kept them, were damaged and are lost: set them again");
        }
        self.repair_last_membership(image, datacenter, &traces, ended, &mut plan);
        if is_lost(image, META_DUPLICATE_IDENTITY) {
            let notice = Notice {
                message: "this host keeps apart: that another host with its node.key was alive is \
                          on its disk, and which one is damaged"
                    .into(),
                hint: DUPLICATE_IDENTITY_HINT.into(),
                removed: false,
            };
            plan.set(image, META_DUPLICATE_IDENTITY, notice.encode());
            plan.report(notice.message);
        }
        self.repair_boot(image, &mut plan);
        if is_lost(image, META_PORT) {
            plan.delete(image, META_PORT);
            plan.report(
                "the port that this agent had was damaged and is lost: it may take another",
            );
        }
        plan.writes.push(Write::Mended);
        Ok(plan)
    }

    /// Determines which cluster the node is in, and repairs that record.
    fn repair_datacenter(
        &self,
        image: &mut RecoveredState,
        traces: &[RecoveredCluster],
        plan: &mut RepairPlan,
    ) -> Result<Option<DataCenterId>, String> {
        let stated = image.meta.get(META_DATACENTER);
        let stated = stated.and_then(|id| id.as_slice().try_into().ok()).map(DataCenterId);
        let by_about = self.about.and_then(|about| about.label.datacenter.as_ref());
        let by_about = by_about.map(|(datacenter, _)| *datacenter);
        let is_uncertain = image.damage.unnamed > 0 || self.is_behind;
        if let (Some(stated), true, Some(_)) = (stated, is_uncertain, self.about) {
            let stands = |trace: &RecoveredCluster| {
                trace.replica.datacenter() == stated && trace.roster.is_current(&self.me())
            };
            return match by_about {
                Some(later) if later != stated && self.is_behind => Err(format!(
                    "its end is lost, in which this node went from the Data Center {} to {}",
                    stated.short(),
                    later.short()
                )),
                None if self.is_behind || !traces.iter().any(stands) => {
                    plan.delete(image, META_DATACENTER);
                    plan.report(
                        "that this node left its Data Center is in a part of the journal that is \
                         lost: it stays out",
                    );
                    Ok(None)
                }
                _ => Ok(Some(stated)),
            };
        }
        let is_sure =
            !is_lost(image, META_DATACENTER) && image.damage.unnamed == 0 && !self.is_behind;
        if stated.is_some() || is_sure {
            return Ok(stated);
        }
        let found = self.derive_datacenter(traces, by_about)?;
        match found {
            Some(trace) => {
                let datacenter = trace.replica.datacenter();
                plan.set(image, META_DATACENTER, datacenter.0.to_vec());
                plan.report(format!(
                    "which Data Center this node is in was damaged; its signed changes say {} ({})",
                    trace.roster.datacenter_name,
                    datacenter.short()
                ));
            }
            None => {
                if is_lost(image, META_DATACENTER) {
                    let is_known =
                        self.about.is_some() || self.find_ended_membership(traces).is_some();
                    if !is_known {
                        return Err("which Data Center this node is in is lost, and all that was \
                                    decided there"
                            .into());
                    }
                    plan.report(
                        "which Data Center this node was in was damaged; it is in none any more",
                    );
                }
                plan.delete(image, META_DATACENTER);
            }
        }
        Ok(found.map(|trace| trace.replica.datacenter()))
    }

    /// Returns the cluster that the node is in according to the signed changes, if any.
    fn derive_datacenter<'t>(
        &self,
        traces: &'t [RecoveredCluster],
        by_about: Option<DataCenterId>,
    ) -> Result<Option<&'t RecoveredCluster>, String> {
        let me = self.me();
        // The `node.about` file names no cluster. Trust it, because it is at least as recent as a
        // journal that lost its tail.
        if self.is_behind && self.about.is_some() && by_about.is_none() {
            return Ok(None);
        }
        let is_ended =
            |trace: &RecoveredCluster| trace.roster.member(&me).is_some_and(|m| !m.is_current());
        let named = traces.iter().find(|trace| Some(trace.replica.datacenter()) == by_about);
        let current: Vec<_> = traces.iter().filter(|t| t.roster.is_current(&me)).collect();
        match (&current[..], named) {
            ([one], _) => Ok(Some(one)),
            ([_, ..], Some(named)) if named.roster.is_current(&me) => Ok(Some(named)),
            ([_, ..], _) => Err("which of several Data Centers this node is in is lost".into()),
            // The node's own admission is among the lost changes.
            ([], Some(named)) if !is_ended(named) => Ok(Some(named)),
            ([], None) => match (by_about, traces) {
                (Some(datacenter), _) => Err(format!(
                    "all that it held of its Data Center ({}) is lost",
                    datacenter.short()
                )),
                (None, [one]) if self.about.is_none() && !is_ended(one) => Ok(Some(one)),
                (None, _) => Ok(None),
            },
            ([], Some(_)) => Ok(None),
        }
    }

    /// Ensures that the roster contains this node. Changes that other members have are recovered
    /// from them; a single node rewrites its own lost records.
    fn repair_own_membership(
        &self,
        image: &mut RecoveredState,
        trace: &mut RecoveredCluster,
        name: Option<NodeName>,
        plan: &mut RepairPlan,
    ) -> Result<(), String> {
        let me = self.me();
        let label = self.about.map(|about| &about.label);
        let datacenter = trace.replica.datacenter();
        let by_me = |at_ms: &u64| DataCenterId::founded(&me, *at_ms) == datacenter;
        if trace.roster.current().next().is_none() && trace.roster.member(&me).is_none() {
            let only_that = image.damage.changes.len() == 1 && image.damage.unnamed == 0;
            if !only_that || self.is_behind {
                return Err("no member of its Data Center is left in it, this node included".into());
            }
            let name = label
                .and_then(|label| label.name.parse().ok())
                .or(name)
                .or_else(|| format!("node-{}", me.short()).parse().ok())
                .ok_or("this node has no name")?;
            let record = trace.replica.document(&datacenter_path());
            let founded = record.and_then(|record| record.value("founded_ms")?.as_u64());
            let at_ms = founded.filter(by_me).ok_or(
                "this node's own admission was damaged, and no other member is left that could let it in",
            )?;
            let admission = trace.roster.admission(&me, &name, &[], None, at_ms);
            self.write_change(image, trace, member_path(&me), admission, plan)?;
            plan.report(
                "this node's own admission was damaged, and no other member holds it: it is \
                 written again",
            );
        }
        let alone = trace.roster.others(me).next().is_none();
        if let (true, "", Some((_, name))) = (
            alone,
            trace.roster.datacenter_name.as_str(),
            label.and_then(|label| label.datacenter.as_ref()),
        ) {
            let own = trace.replica.document(&member_path(&me));
            let admitted = own.and_then(|own| own.value("admitted")?["at_ms"].as_u64());
            let founded = admitted.filter(by_me).unwrap_or(self.now.wall_ms);
            let founding = Roster::create_cluster_edit(name, founded);
            self.write_change(image, trace, datacenter_path(), founding, plan)?;
            plan.report(format!("the Data Center's name was damaged: it is {name} again"));
        }
        Ok(())
    }

    fn write_change(
        &self,
        image: &mut RecoveredState,
        trace: &mut RecoveredCluster,
        path: Path,
        edit: Edit,
        plan: &mut RepairPlan,
    ) -> Result<(), String> {
        let actor = Actor::agent();
        let written = trace.replica.write(&path, edit, actor, rand::random(), self.now);
        let (_, outputs) = written.map_err(|error| error.to_string())?;
        let Outputs { commit, .. } = outputs;
        for op in &commit.ops {
            if let StoreOp::Put(change) = op {
                image.changes.push(change.bytes());
            }
        }
        plan.writes.extend(commit.ops.into_iter().map(Write::Replica));
        trace.roster = Roster::of(&trace.replica);
        Ok(())
    }

    /// Recovers the port and the links from the node's roster record.
    fn repair_addresses(
        &self,
        image: &mut RecoveredState,
        trace: &RecoveredCluster,
        plan: &mut RepairPlan,
    ) {
        let addresses = trace.roster.member(&self.me()).map(|me| me.addresses.clone());
        let addresses: Vec<Address> = addresses.unwrap_or_default();
        if is_lost(image, META_PORT)
            && let Some(address) = addresses.first()
        {
            plan.set(image, META_PORT, address.port().to_be_bytes().to_vec());
            plan.report(format!(
                "the agent's port was damaged; its own record says {}",
                address.port()
            ));
        }
        if !is_lost(image, META_LINKS) {
            return;
        }
        let link = |(place, address): (usize, &Address)| {
            let address = address.to_string().parse().ok()?;
            Some(Link { address, priority: Priority::from_index(place), name: None })
        };
        let links: Vec<_> = addresses.iter().enumerate().filter_map(link).collect();
        match links.is_empty() {
            true => {
                plan.delete(image, META_LINKS);
                plan.report("this node's links, as `peerage links set` kept them, were damaged and are lost: set them again");
            }
            false => {
                let value = serde_json::to_vec(&links).expect("links are plain text and numbers");
                plan.set(image, META_LINKS, value);
                plan.report(
                    "this node's links, as `peerage links set` kept them, were damaged: the \
                     addresses are those that the others know, and their names are lost (`peerage \
                     links`)",
                );
            }
        }
    }

    /// Repairs the record of the last membership. A node that may have been removed stays out until
    /// it is explicitly joined.
    fn repair_last_membership(
        &self,
        image: &mut RecoveredState,
        datacenter: Option<DataCenterId>,
        traces: &[RecoveredCluster],
        ended: impl FnOnce() -> Option<LastMembership>,
        plan: &mut RepairPlan,
    ) {
        let went_out = datacenter.is_none() && !image.meta.contains_key(META_NOTICE);
        if is_lost(image, META_PAST) {
            match self.find_ended_membership(traces).or_else(ended) {
                Some(past) => {
                    plan.set(image, META_PAST, past.encode());
                    plan.report("how this node's last membership ended was damaged; its signed changes say it");
                }
                None => {
                    plan.delete(image, META_PAST);
                    plan.report(
                        "how this node's last membership ended was damaged and is lost: who still \
                         takes it for a member there hears no proof (`peerage remove` there helps)",
                    );
                }
            }
        }
        let past = image.meta.get(META_PAST).and_then(|past| LastMembership::decode(past));
        let leftover = traces.iter().any(|trace| trace.roster.member(&self.me()).is_some());
        let is_hidden = image.damage.unnamed > 0 && (past.is_some() || leftover);
        let wants = is_lost(image, META_NOTICE) || self.is_behind || is_hidden;
        if datacenter.is_some() {
            if is_lost(image, META_NOTICE) {
                plan.delete(image, META_NOTICE);
            }
        } else if went_out && wants {
            let removed = past.as_ref().is_some_and(|past| past.was_removed(&self.me()));
            let how = past.map_or_else(
                || "may have left a Data Center: what would say so on its disk is lost".into(),
                |past| past.how,
            );
            let hint = if removed { REMOVED_HINT } else { LEFT_HINT };
            let notice = Notice { message: format!("this node {how}"), hint: hint.into(), removed };
            plan.set(image, META_NOTICE, notice.encode());
            plan.report(
                "whether this node was taken out of a Data Center is lost: it joins one only when \
                 it is explicitly asked to",
            );
        }
    }

    /// Returns the end of this node's membership, if a signed change records it.
    fn find_ended_membership(&self, traces: &[RecoveredCluster]) -> Option<LastMembership> {
        let me = self.me();
        let ended = |trace: &&RecoveredCluster| {
            !departure_proof(&trace.replica, &trace.roster, &me).is_empty()
        };
        let RecoveredCluster { replica, roster } = traces.iter().find(ended)?;
        let datacenter = &roster.datacenter_name;
        let how = match &roster.member(&me)?.standing {
            MembershipState::Member => return None,
            MembershipState::Left(ending) => {
                format!("left {datacenter}: {} on {}", ending.who, roster.name_of(&ending.by))
            }
            MembershipState::Removed(ending) => {
                let on = roster.name_of(&ending.by);
                format!("was removed from {datacenter} by {} on {on}", ending.who)
            }
        };
        Some(LastMembership::of(replica, &me, how))
    }

    /// Raises the boot number to the highest known value.
    fn repair_boot(&self, image: &mut RecoveredState, plan: &mut RepairPlan) {
        let kept = image.meta.get(META_BOOT).and_then(|boot| boot.as_slice().try_into().ok());
        let kept = kept.map(u64::from_be_bytes);
        let by_about = self.about.map(|about| about.label.boot);
        let known = kept.max(by_about);
        if known != kept || is_lost(image, META_BOOT) {
            plan.set(image, META_BOOT, known.unwrap_or(0).to_be_bytes().to_vec());
        }
        if is_lost(image, META_BOOT) {
            plan.report("the number of this node's starts was damaged: it goes on from the last that is known, and the clock");
        }
    }
}

/// Whether a metadata value was damaged and has not been repaired.
fn is_lost(image: &RecoveredState, name: &str) -> bool {
    image.damage.meta.iter().any(|lost| lost == name) && !image.meta.contains_key(name)
}

/// Drops the changes of clusters that this node is no longer in. They were already archived, but
/// the journal record that cleared them is lost.
fn drop_foreign_changes(traces: &[RecoveredCluster], plan: &mut RepairPlan) {
    let mut forgotten = 0;
    for trace in traces {
        for change in trace.replica.changes() {
            plan.writes.push(Write::Replica(StoreOp::Forget(change.dot)));
            forgotten += 1;
        }
    }
    if forgotten > 0 {
        plan.report(format!(
            "{forgotten} changes of a Data Center that this node is not in are forgotten"
        ));
    }
}
