//! A simulated host: a key, a disk, a possibly skewed clock, and an optional running agent.

use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::time::Duration;

use peerage_cluster::roster::MembershipState;
use peerage_crdt::sync::{ProvenVector, SyncSummary};
use peerage_crdt::{Dot, Limits, Replica, VersionVector};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use peerage_types::time::Now;

use super::disk::Disk;
use super::injected_bugs::InjectedBug;
use super::invariant::{Invariant, InvariantViolation, ensure_invariant};
use super::network::{Body, Part};
use super::process::{Effect, Process};

/// Start time of every simulation, in milliseconds since the Unix epoch.
pub const EPOCH_MS: u64 = 1_700_000_000_000;

/// The cluster ID in every simulation. The first host creates the cluster at the start.
pub static DATACENTER: LazyLock<DataCenterId> =
    LazyLock::new(|| DataCenterId::founded(&Host::new(0).key.node_id(), EPOCH_MS));

/// The lifecycle state of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostState {
    /// The host exists; its agent may or may not be running.
    Present,
    /// The agent left the cluster voluntarily.
    Left,
    /// The host and its disk were destroyed.
    Destroyed,
}

/// The state that a host must not lose unless its disk is rolled back.
#[derive(Debug, Clone, Default)]
struct DurableBaseline {
    /// How many commits had been applied to the disk.
    commits: u64,
    covered: VersionVector,
    above_gaps: BTreeSet<Dot>,
    removed: BTreeSet<NodeId>,
}

/// A simulated host.
#[derive(Debug)]
pub struct Host {
    key: Keypair,
    /// The durable state.
    pub disk: Disk,
    /// Snapshots of the disk, oldest first.
    pub snapshots: Vec<Disk>,
    /// Clock offset in milliseconds; positive is ahead.
    pub skew_ms: i64,
    /// The agent, if it runs.
    pub process: Option<Process>,
    /// The lifecycle state.
    pub state: HostState,
    /// Whether the next commit fails.
    pub disk_fails: bool,
    runs: u64,
    baseline: DurableBaseline,
    /// The removed nodes that the running process knows about, whether or not their removal is on
    /// disk yet.
    known_removed: BTreeSet<NodeId>,
}

impl Host {
    /// Creates a host with an empty disk.
    pub fn new(number: usize) -> Self {
        let byte = u8::try_from(number + 1).expect("a world has few hosts");
        Self {
            key: Keypair::from_seed([byte; 32]),
            disk: Disk::default(),
            snapshots: Vec::new(),
            skew_ms: 0,
            process: None,
            state: HostState::Present,
            disk_fails: false,
            runs: 0,
            baseline: DurableBaseline::default(),
            known_removed: BTreeSet::new(),
        }
    }

    /// Returns the node ID.
    pub fn node_id(&self) -> NodeId {
        self.key.node_id()
    }

    /// Returns the time according to this host's clock.
    pub fn now(&self, time_ms: u64) -> Now {
        Now {
            mono: Duration::from_millis(time_ms),
            wall_ms: (EPOCH_MS + time_ms).saturating_add_signed(self.skew_ms),
        }
    }

    /// Starts the agent from the state on disk.
    pub fn start_agent(
        &mut self,
        time_ms: u64,
        incarnation: u64,
        limits: Limits,
        bug: Option<InjectedBug>,
    ) {
        let now = self.now(time_ms);
        let replica = self.disk.load_replica(*DATACENTER, self.key.clone(), limits, now);
        self.runs += 1;
        self.known_removed.clear();
        self.process = Some(Process::new(self.runs, incarnation, replica, self.disk.joined, bug));
    }

    /// Handles a failed commit. The agent reloads its replica from disk and continues with a new
    /// incarnation (writer ID).
    pub fn fail_commit(&mut self, time_ms: u64, incarnation: u64, limits: Limits) {
        let stored = self.stored_replica(time_ms, limits);
        self.known_removed.clear();
        if let Some(process) = &mut self.process {
            process.on_store_failed(stored, incarnation);
        }
    }

    /// Restores a disk snapshot while the agent is stopped. Also resets the durability baseline, so
    /// that losing the commits made after the snapshot is not a violation.
    pub fn roll_back(&mut self, image: Disk) {
        self.disk = image;
        self.baseline = DurableBaseline::default();
    }

    /// Returns the agent if it is running, has joined, and does not know that it was removed.
    pub fn member_process(&self) -> Option<&Process> {
        self.process.as_ref().filter(|p| p.is_member() && !p.knows_it_was_removed())
    }

    /// Returns the replica that a restart would recover now.
    pub fn stored_replica(&self, time_ms: u64, limits: Limits) -> Replica {
        self.disk.load_replica(*DATACENTER, self.key.clone(), limits, self.now(time_ms))
    }

    /// Checks that nothing durable was lost since the last call, and records the current state.
    pub fn check_nothing_lost(&mut self) -> Result<(), InvariantViolation> {
        if self.disk.commit_count() != self.baseline.commits {
            self.check_disk_lost_nothing()?;
        }
        let disk = &self.disk;
        if let Some(process) = &self.process {
            let durable = process.replica().durable_vector();
            ensure_invariant(
                Invariant::CommitBeforeSend,
                disk.version_vector().dominates(durable),
                || {
                    format!(
                        "{durable:?} is called durable; the disk holds {:?}",
                        disk.version_vector()
                    )
                },
            )?;
            let is_out = |id: &NodeId| {
                let member = process.roster().member(id);
                member.is_some_and(|m| matches!(m.standing, MembershipState::Removed(_)))
            };
            let heard = disk.removed_nodes().iter().chain(&self.known_removed);
            let back = heard.copied().find(|id| !is_out(id));
            ensure_invariant(Invariant::RemovedStaysRemoved, back.is_none(), || {
                format!("{back:?} was removed, and is back in the roster")
            })?;
            let out = process.roster().all().map(|m| m.id).filter(is_out);
            self.known_removed.extend(out.collect::<Vec<_>>());
        }
        Ok(())
    }

    /// Checks that after a commit the disk still holds all that it held before.
    fn check_disk_lost_nothing(&mut self) -> Result<(), InvariantViolation> {
        let (disk, held) = (&self.disk, &self.baseline);
        let covered = disk.version_vector().dominates(&held.covered);
        // A change is allowed to be missing if a GC round has closed its writer, because GC can
        // then drop superseded changes even if they were stored out of order.
        let holds = |dot: &Dot| disk.contains(dot) || disk.is_writer_closed(dot);
        let kept = covered && held.above_gaps.iter().all(holds);
        ensure_invariant(Invariant::AcknowledgedMeansKept, kept, || {
            format!("the disk held {:?}, now only {:?}", held.covered, disk.version_vector())
        })?;
        ensure_invariant(
            Invariant::RemovedStaysRemoved,
            disk.removed_nodes().is_superset(&held.removed),
            || {
                format!(
                    "the disk forgot a removal: {:?} of {:?}",
                    disk.removed_nodes(),
                    held.removed
                )
            },
        )?;
        self.baseline = DurableBaseline {
            commits: disk.commit_count(),
            covered: disk.version_vector().clone(),
            above_gaps: disk.dots_above_gaps().copied().collect(),
            removed: disk.removed_nodes().clone(),
        };
        Ok(())
    }

    /// Checks that every change that `effect` sends, shows or acknowledges is already on disk. The
    /// admission records attached to a message as membership proof are exempt, because other nodes
    /// wrote and stored them. So is the push of a setting, which a crash or a failed commit can
    /// therefore leave on other nodes alone.
    pub fn check_effect_is_durable(&self, effect: &Effect) -> Result<(), InvariantViolation> {
        let missing = match effect {
            Effect::Acknowledge(dot) if !self.disk.contains(dot) => {
                return Err(InvariantViolation {
                    invariant: Invariant::AcknowledgedMeansKept,
                    found: format!("the write {dot:?} has returned and is not on the disk"),
                });
            }
            Effect::Show(dots) => {
                let missing = dots.iter().find(|dot| !self.disk.contains(dot));
                missing.map(|dot| format!("what the write {dot:?} says"))
            }
            Effect::Admit(node) => {
                let known =
                    self.disk.removed_nodes().contains(node) || self.known_removed.contains(node);
                return ensure_invariant(Invariant::RemovedStaysRemoved, !known, || {
                    format!("{node:?} was admitted although its removal is known")
                });
            }
            Effect::Send { body: Body::Push(change, _), .. } if !change.path.is_reserved() => None,
            Effect::Send { body: Body::Push(change, _) | Body::Refusal(change), .. } => {
                (!self.disk.contains(&change.dot)).then(|| format!("the change {change:?}"))
            }
            Effect::Send { body: Body::Part { part, .. }, .. } => match part {
                Part::GcCertificates(_) | Part::Watermark(_) => None,
                Part::Open(SyncSummary { vector, .. }) | Part::End(ProvenVector { vector, .. }) => {
                    let stored = self.disk.version_vector().dominates(vector);
                    (!stored).then(|| format!("the vector {vector:?}"))
                }
                Part::Changes(changes) => {
                    let missing = changes.iter().find(|change| !self.disk.contains(&change.dot));
                    missing.map(|change| format!("the change {change:?}"))
                }
            },
            _ => None,
        };
        ensure_invariant(Invariant::CommitBeforeSend, missing.is_none(), || {
            format!("{} was revealed but is not on the disk", missing.unwrap_or_default())
        })
    }
}
