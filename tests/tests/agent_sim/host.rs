//! A simulated host with its disk, clock and agent. Operator commands go through the same API as
//! every front end.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use peerage::daemon::{AssembledAgent, HostEnv, assemble};
use peerage_access::{Rights, SignIn};
use peerage_access_proto::{Caller, Process};
use peerage_api::cluster::invites::{CreateInvite, RevokeInvite, Uses};
use peerage_api::cluster::members::{RemoveMember, RenameMember};
use peerage_api::cluster::node::{CreateDataCenter, GetStatus, Join, Leave};
use peerage_api::settings::{
    Conflict, Document, GetHistory, HistoryEntry, ListConflicts, ListDocuments, SetFields,
};
use peerage_api::{ApiResult, Span, Wait};
use peerage_apply::Programs;
use peerage_guests::Guests;
use peerage_helper::HelperClient;
use peerage_host::clock::Clock;
use peerage_host::links::{LinkInputs, LinksHandle, META_LINKS};
use peerage_node::membership::node_meta::host::Sample;
use peerage_node::node::{Node, OwnName};
use peerage_server::api::{Agent, Serve, WebStatus};
use peerage_store::{Disk, Store};
use peerage_swim::isolation::Network;
use peerage_tests::sim::rng::SimRng;
use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;
use peerage_types::links::{Link, Priority};
use tokio::sync::mpsc;

use crate::disk::SimulatedDisk;
use crate::hostile::Attack;
use crate::injected_bugs::AgentSimBug;
use crate::wire::{SimMedium, socket_binder};

/// Mesh port of every host.
pub(crate) const PORT: u16 = 4747;

/// Wall-clock time at the start of every run, in milliseconds since the Unix epoch.
pub(crate) const START_TIME_MS: i64 = 1_800_000_000_000;

/// Maximum simulated disk latency, in milliseconds. It applies both before and after a commit is
/// written. One delay in ten is ten times longer.
const DISK_MS_MAX: u64 = 6;

/// Timeout of a write that waits for other nodes, in seconds.
const WAIT_S: u64 = 5;

/// A command to a simulated agent.
#[derive(Debug, Clone)]
pub(crate) enum SimCommand {
    Create,
    Invite {
        uses: Uses,
    },
    Revoke {
        invite: String,
    },
    Join {
        token: String,
        name: String,
    },
    Set {
        path: String,
        field: String,
        value: u64,
        wait: Wait,
    },
    Remove {
        node: String,
    },
    Rename {
        node: String,
        name: String,
    },
    Leave,
    Status,
    /// Runs an attack from a compromised host. Unlike the other commands, it does not come from the
    /// operator.
    Attack {
        attack: Attack,
        path: String,
        seed: u64,
    },
    ReadSettings {
        histories: Vec<String>,
    },
    /// Stops the agent gracefully.
    Stop,
}

/// The result of a successful command.
#[derive(Debug, Clone)]
pub(crate) enum SimReply {
    Done,
    Invited { token: String, id: String },
    Joined { name: String },
    Written { stamp: String, on: u32, of: u32 },
    Notified { names: Vec<String> },
    Status { state: String },
    Settings(Box<SimSettingsView>),
}

/// All settings data that a member exposes.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct SimSettingsView {
    pub(crate) documents: Vec<Document>,
    pub(crate) conflicts: Vec<Conflict>,
    pub(crate) histories: Vec<(String, Vec<HistoryEntry>)>,
}

impl SimSettingsView {
    /// Describes the first difference from another member's view.
    pub(crate) fn describe_difference(&self, other: &Self) -> String {
        fn first_missing_item<T: PartialEq + std::fmt::Debug>(
            ours: &[T],
            theirs: &[T],
        ) -> Option<String> {
            let differs = |thing: &&T| !theirs.contains(thing);
            let thing = ours.iter().find(differs)?;
            Some(format!("{thing:?}"))
        }
        let (a, b) = (self, other);
        first_missing_item(&a.documents, &b.documents)
            .or_else(|| first_missing_item(&b.documents, &a.documents))
            .or_else(|| first_missing_item(&a.conflicts, &b.conflicts))
            .or_else(|| first_missing_item(&b.conflicts, &a.conflicts))
            .or_else(|| {
                let of = |view: &Self| {
                    view.histories.clone().into_iter().flat_map(|(_, h)| h).collect::<Vec<_>>()
                };
                first_missing_item(&of(a), &of(b)).or_else(|| first_missing_item(&of(b), &of(a)))
            })
            .unwrap_or_else(|| "their order".to_owned())
    }
}

/// A command with its request number.
pub(crate) type NumberedCommand = (u64, SimCommand);

/// A response with its request number.
pub(crate) type NumberedReply = (u64, ApiResult<SimReply>);

/// A function that runs on a host, with its agent.
pub(crate) type Job = Box<dyn FnOnce(Agent, Arc<Node>) + Send>;

/// State shared between the simulation driver and a host's agent.
#[derive(Debug, Default)]
struct HostMailbox {
    commands: Option<mpsc::UnboundedSender<NumberedCommand>>,
    jobs: Option<mpsc::UnboundedSender<Job>>,
    replies: Vec<NumberedReply>,
    node: Weak<Node>,
    start_count: u64,
    exit_error: Option<String>,
}

/// A simulated host.
#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) number: usize,
    pub(crate) disk: SimulatedDisk,
    key: Keypair,
    seed: u64,
    /// Maximum number of peers that the agent keeps connections to (its active view).
    connections: usize,
    skew_ms: Mutex<i64>,
    backups: PathBuf,
    network: Arc<SimMedium>,
    mailbox: Mutex<HostMailbox>,
}

impl Host {
    pub(crate) fn new(
        number: usize,
        seed: u64,
        skew_ms: i64,
        bug: Option<AgentSimBug>,
        network: Arc<SimMedium>,
        backups: PathBuf,
        connections: usize,
    ) -> Arc<Self> {
        let mut rng = SimRng::new(seed);
        let mut secret = [0; 32];
        secret.chunks_mut(8).for_each(|c| c.copy_from_slice(&rng.next_u64().to_le_bytes()));
        Arc::new(Self {
            number,
            disk: SimulatedDisk::new(bug),
            key: Keypair::from_seed(secret),
            seed: rng.next_u64(),
            connections,
            skew_ms: Mutex::new(skew_ms),
            backups,
            network,
            mailbox: Mutex::default(),
        })
    }

    pub(crate) fn id(&self) -> NodeId {
        self.key.node_id()
    }

    /// Returns the default node name.
    pub(crate) fn name(&self) -> String {
        format!("h{}", self.number)
    }

    pub(crate) fn ip(&self) -> IpAddr {
        self.ipv4().into()
    }

    pub(crate) fn ipv4(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, 0, self.number as u8 + 1)
    }

    /// Sets the clock offset, effective from the agent's next start.
    pub(crate) fn set_skew_ms(&self, skew_ms: i64) {
        *self.skew_ms.lock().unwrap_or_else(PoisonError::into_inner) = skew_ms;
    }

    /// Sends a command to the agent. Returns `false` if no agent is running.
    pub(crate) fn send_command(&self, command: NumberedCommand) -> bool {
        self.mailbox().commands.as_ref().is_some_and(|orders| orders.send(command).is_ok())
    }

    /// Runs `job` in the agent's runtime during the next step. Returns `false` if no agent is
    /// running.
    pub(crate) fn send_job(&self, job: Job) -> bool {
        self.mailbox().jobs.as_ref().is_some_and(|jobs| jobs.send(job).is_ok())
    }

    /// Takes the responses received since the last call.
    pub(crate) fn take_replies(&self) -> Vec<NumberedReply> {
        std::mem::take(&mut self.mailbox().replies)
    }

    /// Returns the running node, if any.
    pub(crate) fn node(&self) -> Option<Arc<Node>> {
        self.mailbox().node.upgrade()
    }

    /// Takes the error with which the agent exited since the last call, if any.
    pub(crate) fn take_exit_error(&self) -> Option<String> {
        self.mailbox().exit_error.take()
    }

    /// Drops the handles to the previous agent.
    pub(crate) fn clear_agent_handles(&self) {
        let mut mailbox = self.mailbox();
        mailbox.commands = None;
        mailbox.jobs = None;
        mailbox.node = Weak::new();
    }

    fn mailbox(&self) -> MutexGuard<'_, HostMailbox> {
        self.mailbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs an agent until it is stopped or fails.
    pub(crate) async fn run_agent(self: Arc<Self>) -> turmoil::Result {
        if let Err(error) = self.clone().serve_commands().await {
            self.mailbox().exit_error = Some(error.to_string());
        }
        Ok(())
    }

    async fn serve_commands(self: Arc<Self>) -> turmoil::Result {
        let (orders, mut command_rx) = mpsc::unbounded_channel();
        let (jobs, mut job_rx) = mpsc::unbounded_channel();
        let boots = {
            let mut mailbox = self.mailbox();
            mailbox.commands = Some(orders);
            mailbox.jobs = Some(jobs);
            mailbox.start_count += 1;
            mailbox.start_count
        };
        let mut disk = self.disk.clone();
        let image = disk.load()?;
        let (store, owner) = Store::with_disk(disk, self.backups.clone());
        let mut rng = SimRng::new(self.seed.wrapping_add(boots));
        tokio::spawn(owner.serve(move || {
            let slow = if rng.chance(10) { 10 } else { 1 };
            Duration::from_millis(rng.below(DISK_MS_MAX) * slow)
        }));
        let bind = socket_binder(&self.network, self.ipv4());
        let underlay = bind((Ipv4Addr::UNSPECIFIED, PORT).into())?;
        let clock = Clock::start_at(self.wall_ms());
        let link_sources = LinkInputs {
            configured: Some((self.links(), "the simulation".into())),
            kept: image.meta.get(META_LINKS).cloned(),
            bound: underlay.local_address()?,
        };
        let links = LinksHandle::spawn(link_sources, store.clone(), clock);
        let host_env = HostEnv {
            key: self.key.clone(),
            name: OwnName::Given(self.name().parse()?),
            addresses: links.addresses(),
            clock,
            look: Sample::default,
            connections: self.connections,
            network: Network::default,
            underlay,
            bind,
            store,
            image,
            key_place: None,
        };
        let AssembledAgent { node, mut breaks, .. } = assemble(host_env).await?;
        self.mailbox().node = Arc::downgrade(&node);
        let rights = Rights::new(node.clone(), "peerage".into(), "/no/such/file".into());
        let sign_in = SignIn::new(node.clone(), rights);
        let nowhere = Path::new("/nonexistent");
        let programs = Programs::new(None, None, HelperClient::at(nowhere.into()), nowhere);
        let agent = Agent::new(
            node.clone(),
            links,
            sign_in,
            WebStatus::Off,
            programs,
            Default::default(),
            Guests::disabled(node.clone(), HelperClient::at(nowhere.into()), nowhere),
        );
        loop {
            tokio::select! {
                biased;
                Some(cause) = breaks.recv() => return Err(cause.to_string().into()),
                Some(job) = job_rx.recv() => job(agent.clone(), node.clone()),
                Some((number, command)) = command_rx.recv() => {
                    if matches!(command, SimCommand::Stop) {
                        node.stop().await;
                        self.mailbox().replies.push((number, Ok(SimReply::Done)));
                        return Ok(());
                    }
                    let (host, agent, node) = (self.clone(), agent.clone(), node.clone());
                    tokio::spawn(async move {
                        let answer = match command {
                            SimCommand::Attack { attack, path, seed } => {
                                if let Some(membership) = node.membership() {
                                    attack.execute(&membership, &host.key, &path, seed).await;
                                }
                                Ok(SimReply::Done)
                            }
                            command => execute_command(&agent, command).await,
                        };
                        host.mailbox().replies.push((number, answer));
                    });
                }
            }
        }
    }

    /// Returns a link for each of the host's addresses, best first.
    fn links(&self) -> Vec<Link> {
        let link = |(index, ip): (usize, Ipv4Addr)| Link {
            address: SocketAddr::from((ip, PORT)).to_string().parse().expect("an address"),
            priority: Priority::from_index(index),
            name: None,
        };
        let routes = self.network.routes();
        [self.ipv4()].into_iter().chain(routes.aliases(self.ipv4())).enumerate().map(link).collect()
    }

    fn wall_ms(&self) -> u64 {
        let elapsed = turmoil::sim_elapsed().unwrap_or_default();
        let skew_ms = *self.skew_ms.lock().unwrap_or_else(PoisonError::into_inner);
        (START_TIME_MS + elapsed.as_millis() as i64 + skew_ms) as u64
    }
}

/// Returns the caller of all operator commands.
pub(crate) fn root_caller() -> Caller {
    Caller::Process(Process { uid: 0, gid: 0, user: None, groups: Vec::new(), session: None })
}

/// Executes an operator command as root.
async fn execute_command(agent: &Agent, command: SimCommand) -> ApiResult<SimReply> {
    let root = &root_caller();
    Ok(match command {
        SimCommand::Create => {
            agent
                .serve(root, CreateDataCenter { name: "Simulated".into(), private: false })
                .await?;
            SimReply::Done
        }
        SimCommand::Invite { uses } => {
            let made = agent.serve(root, CreateInvite { uses, ..CreateInvite::default() }).await?;
            SimReply::Invited { token: made.token, id: made.id }
        }
        SimCommand::Revoke { invite } => {
            agent.serve(root, RevokeInvite { id: invite }).await?;
            SimReply::Done
        }
        SimCommand::Join { token, name } => {
            let join = Join { token, name: Some(name), password: None, replace: false };
            SimReply::Joined { name: agent.serve(root, join).await?.result.node.name }
        }
        SimCommand::Set { path, field, value, wait } => {
            let set = [(field, value.into())].into();
            let timeout = Some(Span::seconds(WAIT_S));
            let fields = SetFields { path, set, wait, timeout, ..SetFields::default() };
            let written = agent.serve(root, fields).await?;
            SimReply::Written {
                stamp: written.stamp,
                on: written.wait.reached,
                of: written.wait.of,
            }
        }
        SimCommand::Remove { node } => SimReply::Notified {
            names: agent
                .serve(root, RemoveMember { node, force: true, confirm: false })
                .await?
                .result
                .told,
        },
        SimCommand::Rename { node, name } => SimReply::Joined {
            name: agent.serve(root, RenameMember { node, name }).await?.result.name,
        },
        SimCommand::Leave => SimReply::Notified {
            names: agent.serve(root, Leave { force: true }).await?.result.told,
        },
        SimCommand::Status => {
            SimReply::Status { state: agent.serve(root, GetStatus {}).await?.node.state }
        }
        SimCommand::ReadSettings { histories } => {
            let all = ListDocuments { full: true, ..ListDocuments::default() };
            let documents = agent.serve(root, all).await?.all();
            let conflicts = agent.serve(root, ListConflicts {}).await?.all();
            let mut entries = Vec::new();
            for path in histories {
                let history = agent.serve(root, GetHistory { path: path.clone() }).await?.all();
                entries.push((path, history));
            }
            SimReply::Settings(Box::new(SimSettingsView {
                documents,
                conflicts,
                histories: entries,
            }))
        }
        SimCommand::Stop | SimCommand::Attack { .. } => SimReply::Done,
    })
}
