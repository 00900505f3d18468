//! Creating or joining a cluster.

use std::sync::Arc;
use std::time::Duration;

use peerage_cluster::invitation::{JoinInformation, Secret, TokenError};
use peerage_cluster::roster::{NodeName, Roster, datacenter_name, datacenter_path, member_path};
use peerage_crdt::{Actor, Outputs, Replica};
use peerage_mesh::{DialError, Mesh};
use peerage_store::Write;
use peerage_types::address::Address;
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::notice::NoticeTopic;
use quinn::Connection;
use tokio::sync::watch;
use tokio::time::timeout;

use super::disk::{META_DATACENTER, META_NOTICE, META_PAST};
use super::{Node, NodeError};
use crate::admission::join::{Dialler, JoinError, Joiner, SeedDialError};
use crate::admission::steps::JoinProgress;
use crate::membership::Membership;
use crate::replica::{Edits, WriteFailure, new_incarnation};

/// Timeout for a dry run of a join.
const CHECK_JOIN_TIMEOUT: Duration = Duration::from_secs(8);

/// The parameters for a dry run of a join.
#[derive(Debug, Clone, Default)]
pub struct CheckJoin {
    /// The Join Information.
    pub token: String,
    /// The password, if the Join Information has no embedded secret.
    pub password: Option<String>,
    /// The node name, or `None` for the default.
    pub name: Option<String>,
    /// Whether the joining node takes over the name of a member that is down.
    pub replace: bool,
    /// The addresses to advertise. If empty, the node's own links are used.
    pub addresses: Vec<Address>,
}

impl Node {
    /// Creates a cluster.
    pub async fn create(&self, name: &str, actor: Actor) -> Result<Arc<Membership>, NodeError> {
        let mut transition = self.transition.lock().await;
        self.check_standalone()?;
        let name = datacenter_name(name)?;
        let own = self.own_name()?;
        self.finish_pending_archive(&mut transition).await?;
        let me = self.id();
        let now = self.now();
        let datacenter = DataCenterId::founded(&me, now.wall_ms);
        let mut replica = Replica::new(datacenter, self.deps.key.clone(), self.limits.clone());
        let edits = founding_edits(&name, me, &own, &self.addresses(), now.wall_ms);
        let (_, outputs) = replica.write_all(edits, actor.clone(), new_incarnation(), now)?;
        self.become_member(replica, &outputs).await?;
        let message = format!("{} created the cluster {name} on {own}", actor.who);
        self.publish_event("created", message);
        self.membership().ok_or(NodeError::Standalone)
    }

    /// Joins a cluster with Join Information. Also returns the name of the admitting seed. With
    /// `replace`, this node takes over the name of a member that is down, which is removed.
    pub async fn join(
        &self,
        token: &str,
        password: Option<&str>,
        name: Option<&str>,
        replace: bool,
    ) -> Result<(Arc<Membership>, String), NodeError> {
        let mut transition = self.transition.lock().await;
        self.check_standalone()?;
        let (information, secret) = parse_join_information(token, password)?;
        let joiner = self.build_joiner(name, replace)?;
        self.finish_pending_archive(&mut transition).await?;
        let _joining = JoiningGuard::mark_joining(&self.deps.entering);
        let _progress = self.join_progress.begin();
        let dialler = JoinDialler(self.deps.mesh.clone());
        // The join is cancellable because the seed nodes can be slow, and must not hold up a
        // shutdown.
        let joining = joiner.join(&information, &secret, &dialler);
        let admission = self.stopping.run_until_cancelled(joining).await;
        let admission = admission.ok_or(WriteFailure::Stopping)??;
        self.become_member(admission.replica, &admission.outputs).await?;
        let membership = self.membership().ok_or(NodeError::Standalone)?;
        let datacenter = membership.roster().datacenter_name.clone();
        self.publish_event(
            "joined",
            format!("{} joined {datacenter} through {}", joiner.name, admission.seed),
        );
        Ok((membership, admission.seed))
    }

    /// Performs a dry run of [`join`](Self::join). Returns the name of the seed that would admit
    /// this node.
    pub async fn check_join(&self, request: &CheckJoin) -> Result<String, NodeError> {
        // Fail instead of waiting for a running create, join or leave.
        let _transition = self.transition.try_lock().map_err(|_| NodeError::Turning)?;
        self.check_standalone()?;
        let (information, secret) =
            parse_join_information(&request.token, request.password.as_deref())?;
        let mut joiner = self.build_joiner(request.name.as_deref(), request.replace)?;
        if !request.addresses.is_empty() {
            joiner.addresses.clone_from(&request.addresses);
        }
        // The seed node dials back during the check, and that connection is accepted only while
        // this node is marked as joining.
        let _joining = JoiningGuard::mark_joining(&self.deps.entering);
        let dialler = JoinDialler(self.deps.mesh.clone());
        let checking = timeout(CHECK_JOIN_TIMEOUT, joiner.check(&information, &secret, &dialler));
        match self.stopping.run_until_cancelled(checking).await.ok_or(WriteFailure::Stopping)? {
            Ok(seed) => Ok(seed?),
            Err(_) => {
                Err(JoinError::Unreachable { tried: Vec::new(), after: CHECK_JOIN_TIMEOUT }.into())
            }
        }
    }

    /// Returns the progress of a running join.
    pub fn steps(&self) -> &JoinProgress {
        &self.join_progress
    }

    fn build_joiner(&self, name: Option<&str>, replace: bool) -> Result<Joiner, NodeError> {
        let name = match name {
            Some(name) => name.parse::<NodeName>()?,
            None => self.own_name()?,
        };
        Ok(Joiner {
            key: self.deps.key.clone(),
            name: name.to_string(),
            addresses: self.addresses(),
            version: self.deps.version.clone(),
            replace,
            limits: self.limits.clone(),
            store: self.deps.store.clone(),
            clock: self.deps.clock,
            steps: self.join_progress.clone(),
        })
    }

    pub(super) fn check_standalone(&self) -> Result<(), NodeError> {
        if self.stopping.is_cancelled() {
            return Err(WriteFailure::Stopping.into());
        }
        self.check_not_duplicate()?;
        match self.membership() {
            None => Ok(()),
            Some(membership) => {
                Err(already_member_error(&membership.roster(), membership.datacenter))
            }
        }
    }

    /// Fails if this node is inactive because another host has its key.
    pub(super) fn check_not_duplicate(&self) -> Result<(), NodeError> {
        match &*self.duplicate_identity.borrow() {
            Some(notice) => Err(NodeError::DuplicateIdentity(notice.message.clone())),
            None => Ok(()),
        }
    }

    /// Commits a new replica and starts the membership.
    pub(super) async fn become_member(
        &self,
        mut replica: Replica,
        outputs: &Outputs,
    ) -> Result<(), NodeError> {
        let mut writes = vec![
            Write::ClearReplica,
            Write::Meta { name: META_DATACENTER, value: replica.datacenter().0.to_vec() },
            Write::MetaDelete { name: META_NOTICE },
        ];
        writes.extend(outputs.commit.ops.iter().cloned().map(Write::Replica));
        let is_rejoining =
            self.last_membership().is_some_and(|past| past.datacenter == replica.datacenter());
        if is_rejoining {
            writes.push(Write::MetaDelete { name: META_PAST });
        }
        self.deps.store.commit(writes).await?;
        replica.committed(&outputs.commit);

        if is_rejoining {
            self.deps.past.send_if_modified(|past| past.take().is_some());
        }
        self.notice.send_replace(None);
        self.refresh_departure_notices();
        self.notices.set(NoticeTopic::Joins, None);
        self.start_membership(replica).await;
        Ok(())
    }
}

/// Returns the first records of a cluster: its name, and the admission of its founder.
pub(super) fn founding_edits(
    cluster_name: &str,
    founder: NodeId,
    founder_name: &NodeName,
    addresses: &[Address],
    at_ms: u64,
) -> Edits {
    let admission = Roster::default().admission(&founder, founder_name, addresses, None, at_ms);
    let cluster = Roster::create_cluster_edit(cluster_name, at_ms);
    vec![(datacenter_path(), cluster), (member_path(&founder), admission)]
}

/// Parses Join Information, and obtains and checks its secret.
fn parse_join_information(
    token: &str,
    password: Option<&str>,
) -> Result<(JoinInformation, Secret), NodeError> {
    let information = JoinInformation::parse(token)?;
    let secret = match (&information.secret, password) {
        (Some(secret), _) => secret.clone(),
        (None, Some(password)) => Secret::from_password(password)?,
        (None, None) => return Err(NodeError::PasswordNeeded),
    };
    if !information.matches_secret(&secret) {
        return Err(TokenError::Password.into());
    }
    Ok((information, secret))
}

/// Returns the error for a member that tries to create or join a cluster.
pub(super) fn already_member_error(roster: &Roster, datacenter: DataCenterId) -> NodeError {
    NodeError::AlreadyMember { name: roster.datacenter_name.clone(), id: datacenter }
}

/// Marks the node as joining, for the code that authorizes incoming peers, until dropped.
struct JoiningGuard<'a>(&'a watch::Sender<bool>);

impl<'a> JoiningGuard<'a> {
    fn mark_joining(entering: &'a watch::Sender<bool>) -> Self {
        entering.send_replace(true);
        Self(entering)
    }
}

impl Drop for JoiningGuard<'_> {
    fn drop(&mut self) {
        self.0.send_replace(false);
    }
}

struct JoinDialler(Mesh);

impl Dialler for JoinDialler {
    async fn dial(&self, node: NodeId, address: Address) -> Result<Connection, SeedDialError> {
        self.0.dial_join(node, &[address]).await.map_err(|error| match error {
            DialError::Full => SeedDialError::Full,
            error => SeedDialError::Failed(error.to_string()),
        })
    }
}
