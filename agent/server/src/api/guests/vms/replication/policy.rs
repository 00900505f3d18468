//! Handlers that set and remove the policy of one guest, and the validation of every policy.

use peerage_access_proto::{Caller, Privilege};
use peerage_api::access::pools::PooledGuest;
use peerage_api::guests::Guest;
use peerage_api::guests::backups::JobFilter;
use peerage_api::guests::replication::{
    ReplicationChange, ReplicationOptions, SetReplication, StopReplication,
};
use peerage_api::guests::vms::{GetVm, VmId, vm_resource};
use peerage_api::target::Target;
use peerage_api::{ApiError, ApiResult, AtField as _, ErrorCode, HumanDuration};
use peerage_backups::replication::{
    DEFAULT_EVERY_S, EVERY_S_MIN, ReplicationJob, ReplicationPolicy, home_edit, home_of,
};
use peerage_cluster::roster::Roster;
use peerage_crdt::Replica;
use peerage_guest::vm::{StorageUse, VmStorage};
use peerage_inventory::vm_index;
use peerage_node::replica::Edits;
use peerage_settings::{applies_to_node, effective_fields};
use peerage_types::features::Feature;
use peerage_types::id::NodeId;

use crate::api::failure::{bad_request, parse_path, refused_error, require_membership};
use crate::api::guests::vms::AUDIT;
use crate::api::guests::vms::planner::storage_path;
use crate::api::{Agent, Serve, VisibilityFilter};

/// The longest interval between two rounds, in seconds.
const EVERY_S_MAX: u32 = 24 * 3600;

/// A change of a policy, with its nodes resolved and its bandwidth authorized.
pub(super) struct PolicyChange {
    nodes: Option<Vec<NodeId>>,
    options: ReplicationOptions,
}

impl Serve<SetReplication> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: SetReplication,
    ) -> ApiResult<ReplicationChange> {
        let SetReplication { node, uuid, options } = request;
        let owner = self.resolve_node_id(&node)?;
        self.visibility_filter(caller).authorize(AUDIT.on(vm_resource(&node, &uuid)))?;
        self.check_can_replicate(owner)?;
        // This fails unless peerage manages the guest.
        self.serve(caller, GetVm { node, uuid: uuid.clone() }).await?;
        let guest = self.find_vm_on(caller, owner, &uuid).await?;
        let change = self.prepare_policy_change(caller, options).await?;

        self.commit_with_result(caller, move |replica, visibility| {
            let roster = &visibility.policy.roster;
            check_is_owner(replica, visibility, Privilege::GuestMigrate, &guest, owner, &uuid)?;
            let mut old = ReplicationPolicy::of_guest(replica, uuid.as_str())
                .or_else(|| Some(selecting_job(replica, visibility, &guest)?.1.policy));
            if let Some(old) = &mut old {
                // After the direction has reversed, the new target may lack the chosen storage.
                // Without a choice, each replica stays where it is.
                if old.nodes.contains(&owner) {
                    old.storage = None;
                }
                // The owner becomes the home, so the former home must be named from now on.
                old.nodes = old.targets(owner, home_of(replica, uuid.as_str()));
            }

            let policy = change.apply(old, &[uuid.capabilities().disk_use], replica, visibility)?;
            if policy.nodes.contains(&owner) {
                let message = format!("{} is on {}: choose another node", guest.name, guest.node);
                return Err(bad_request(message).at("nodes"));
            }
            for node in &policy.nodes {
                visibility.authorize_arrival(node, uuid.engine(), uuid.as_str())?;
            }

            let nodes = node_names(&policy, roster).join(", ");
            let every = HumanDuration::ms(u64::from(policy.every_s) * 1000);
            let message = format!("{} is replicated to {nodes} every {every}", guest.name);
            let edits = vec![
                ReplicationPolicy::guest_edit(uuid.as_str(), Some(&policy)),
                home_edit(uuid.as_str(), owner),
            ];
            Ok((ReplicationChange { message }, edits))
        })
        .await
    }
}

impl Serve<StopReplication> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: StopReplication,
    ) -> ApiResult<ReplicationChange> {
        let uuid = request.uuid;
        let owner = self.resolve_node_id(&request.node)?;
        let guest = self.find_vm_on(caller, owner, &uuid).await?;

        self.commit_with_result(caller, move |replica, visibility| {
            check_is_owner(replica, visibility, Privilege::GuestMigrate, &guest, owner, &uuid)?;
            let name = &guest.name;
            let has_policy = ReplicationPolicy::of_guest(replica, uuid.as_str()).is_some();
            let message = match selecting_job(replica, visibility, &guest) {
                Some((job, _)) if has_policy => format!(
                    "{name} no longer has its own policy, but the replication job {job} selects it: \
                     the job's --exclude can leave it out"
                ),
                Some((job, _)) => {
                    let error = refused_error(format!("the replication job {job} selects {name}"));
                    return Err(error.hint(format!(
                        "leave it out with `peerage guest replication-job set {job} --exclude \
                         name:{name}`, which replaces the job's other exclusions"
                    )));
                }
                None if has_policy => {
                    format!("{name} is no longer replicated, and its replicas will be deleted")
                }
                None => format!("{name} is not replicated"),
            };

            let mut edits = Vec::new();
            if has_policy {
                edits.push(ReplicationPolicy::guest_edit(uuid.as_str(), None));
            }
            Ok((ReplicationChange { message }, edits))
        })
        .await
    }
}

impl Agent {
    /// Makes the checks of a change that do not depend on the old policy.
    pub(super) async fn prepare_policy_change(
        &self,
        caller: &Caller,
        options: ReplicationOptions,
    ) -> ApiResult<PolicyChange> {
        if options.every_s.is_some_and(|every_s| !(EVERY_S_MIN..=EVERY_S_MAX).contains(&every_s)) {
            let message = format!("the interval must be between {EVERY_S_MIN} s and 24 h");
            return Err(bad_request(message).at("every_s"));
        }
        if let Some(bwlimit) = options.bwlimit.filter(|bwlimit| *bwlimit > 0) {
            let configured = self.vms.settings().await?.migration.bwlimit;
            self.visibility_filter(caller).authorize_bwlimit(Some(bwlimit), configured)?;
        }

        let Some(names) = &options.nodes else { return Ok(PolicyChange { nodes: None, options }) };
        let mut nodes = Vec::new();
        for name in names.iter().map(|name| name.trim()).filter(|name| !name.is_empty()) {
            let node = self.resolve_node_id(name).at_field("nodes")?;
            self.check_can_replicate(node).at_field("nodes")?;
            if !nodes.contains(&node) {
                nodes.push(node);
            }
        }
        Ok(PolicyChange { nodes: Some(nodes), options })
    }

    /// Commits the edits that `decide` returns, and returns its other result.
    pub(in crate::api::guests::vms) async fn commit_with_result<T: Send + 'static>(
        &self,
        caller: &Caller,
        decide: impl FnOnce(&Replica, &VisibilityFilter) -> ApiResult<(T, Edits)> + Send + 'static,
    ) -> ApiResult<T> {
        let (sender, mut receiver) = tokio::sync::oneshot::channel();
        self.commit_locally(caller, move |replica, _, visibility| {
            let (result, edits) = decide(replica, visibility)?;
            // This fails only if the request was cancelled, and then nobody needs the result.
            let _ = sender.send(result);
            Ok(edits)
        })
        .await?;
        receiver.try_recv().map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))
    }

    fn check_can_replicate(&self, node: NodeId) -> ApiResult<()> {
        let membership = require_membership(&self.node)?;
        if membership.lacks_feature(&node, Feature::Replicas) {
            let name = membership.roster().name_of(&node);
            return Err(refused_error(format!("{name} is too old for replication: upgrade it")));
        }
        Ok(())
    }

    /// Finds a guest that the caller may see in the last known inventory of a node.
    pub(in crate::api::guests::vms) async fn find_vm_on(
        &self,
        caller: &Caller,
        node: NodeId,
        uuid: &VmId,
    ) -> ApiResult<Guest> {
        // The guest may just have been created.
        self.guests.refresh(node);
        let target = Target::of_guests(&format!("node:{node}"))?;
        let guests = self.visible_guests(caller, &target).await;
        let found =
            guests.into_iter().find(|guest| guest.is_manageable() && guest.key == uuid.as_str());
        found.ok_or_else(|| {
            ApiError::new(ErrorCode::NotFound, format!("that node has no guest {uuid}"))
                .hint("`peerage guest list` lists the guests")
        })
    }
}

impl PolicyChange {
    /// Returns the policy that results, if it is valid and the caller may use its storage.
    pub(super) fn apply(
        self,
        old: Option<ReplicationPolicy>,
        uses: &[StorageUse],
        replica: &Replica,
        visibility: &VisibilityFilter,
    ) -> ApiResult<ReplicationPolicy> {
        let roster = &visibility.policy.roster;
        let old = old.unwrap_or(ReplicationPolicy {
            nodes: Vec::new(),
            every_s: DEFAULT_EVERY_S,
            storage: None,
            bwlimit: None,
        });
        let mut policy = ReplicationPolicy {
            nodes: self.nodes.unwrap_or(old.nodes),
            every_s: self.options.every_s.unwrap_or(old.every_s),
            storage: self.options.storage.or(old.storage).filter(|id| !id.is_empty()),
            bwlimit: self.options.bwlimit.or(old.bwlimit).filter(|bwlimit| *bwlimit > 0),
        };

        policy.nodes.retain(|node| roster.is_current(node));
        if policy.nodes.is_empty() {
            return Err(bad_request("a replica needs a node: name one with --to").at("nodes"));
        }
        if let Some(id) = &policy.storage {
            visibility.authorize_use(&storage_path(id))?;
            check_storage(id, uses, &policy.nodes, replica, roster).at_field("storage")?;
        }
        Ok(policy)
    }
}

pub(super) fn node_names(policy: &ReplicationPolicy, roster: &Roster) -> Vec<String> {
    policy.nodes.iter().map(|node| roster.name_of(node)).collect()
}

/// Checks that a storage can hold replicas on each of `nodes`.
fn check_storage(
    id: &str,
    uses: &[StorageUse],
    nodes: &[NodeId],
    replica: &Replica,
    roster: &Roster,
) -> ApiResult<()> {
    const HINT: &str = "`peerage storage list` shows the storages of each node";

    let path = parse_path(&storage_path(id))?;
    let Some(document) = replica.document(&path).filter(|document| document.exists()) else {
        return Err(bad_request(format!("there is no storage {id:?}")).hint(HINT));
    };
    let fields = effective_fields(&path, document, roster);
    if let Some(node) = nodes.iter().find(|node| !applies_to_node(&fields, roster, node)) {
        let message = format!("the storage {id} is not enabled on {}", roster.name_of(node));
        return Err(bad_request(message).hint(HINT));
    }

    let storage = VmStorage::from_fields(id, &fields.into_iter().collect());
    if storage.is_shared {
        let message = format!("the storage {id} is shared, and a replica needs a local one");
        return Err(bad_request(message).hint(HINT));
    }
    // One of the uses is enough.
    let checks = uses.iter().map(|purpose| storage.check_use(*purpose));
    checks.reduce(Result::or).unwrap_or(Ok(())).map_err(bad_request)
}

/// Checks that `guest` stands for its UUID, since a policy applies to that UUID on every node.
pub(in crate::api::guests::vms) fn check_is_owner(
    replica: &Replica,
    visibility: &VisibilityFilter,
    privilege: Privilege,
    guest: &Guest,
    owner: NodeId,
    uuid: &VmId,
) -> ApiResult<()> {
    let stale = vm_index::stale_nodes_of(replica, uuid.as_str());
    if stale.contains(&owner) {
        return Err(refused_error(format!(
            "{}/{} is a stale original: name the guest that has replaced it",
            guest.node, guest.name
        )));
    }
    for node in vm_index::nodes_of(replica, uuid.as_str()) {
        if visibility.policy.roster.is_current(&node) && !stale.contains(&node) {
            visibility.authorize(privilege.on(vm_resource(&node.to_string(), uuid)))?;
        }
    }
    Ok(())
}

/// Returns the first job that selects a guest, with its ID.
fn selecting_job(
    replica: &Replica,
    visibility: &VisibilityFilter,
    guest: &Guest,
) -> Option<(String, ReplicationJob)> {
    let pooled = PooledGuest::new(guest, &visibility.policy.access);
    ReplicationJob::all(replica).into_iter().find(|(_, job)| {
        JobFilter::parse(&job.target, &job.exclude).is_ok_and(|filter| filter.matches(&pooled))
    })
}
