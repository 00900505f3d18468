//! Checks the UUID, the MAC addresses and the VMID that the source of an import claims.
//!
//! Anybody can write those into an archive. They may equal only those of the VM's *original* in Proxmox
//! VE, and only for a caller who may read the original's disks. The copy then gets its permissions.

use std::collections::{BTreeMap, BTreeSet};

use peerage_access_proto::{Caller, ExpectedVm, Privilege, Resource, inherited_grants};
use peerage_api::ApiResult;
use peerage_guest::vm::import::{
    ImportOptions, ImportSource, NO_NETWORK, SourceVm, VMID_TAG_PREFIX,
};
use peerage_guest::vm::{Difference, VmId};
use peerage_guests::NodeGuests;
use peerage_inventory::imports::pve_origins::PveOrigin;
use peerage_inventory::imports::reservations::ImportReservation;
use peerage_inventory::{Engine, Guest, GuestKey, Labels, TagRules, machine_id_hash, vm_index};
use peerage_types::id::NodeId;
use peerage_vms::Inheritance;
use peerage_vms::sentences::describe_pool;

use super::leftovers::Leftovers;
use crate::api::failure::{read_replica, refused_error, require_membership};
use crate::api::guests::vms::AUDIT;
use crate::api::{Agent, VisibilityFilter};

/// Who an imported VM will be.
pub(super) struct Identity {
    pub(super) id: VmId,
    pub(super) inheritance: Inheritance,
    pub(super) may_inherit_backups: bool,
    pub(super) differences: Vec<Difference>,
    pub(super) notes: Vec<String>,
}

/// What the replica has under a source's VMID and UUID.
struct Records {
    origins: Vec<PveOrigin>,
    expected: Vec<ExpectedVm>,
    /// The nodes on which the VM index has the UUID.
    indexed_on: Vec<NodeId>,
    reservations: Vec<ImportReservation>,
    tag_rules: TagRules,
}

/// An import's claim to an identity. Its methods check the claim step by step, and fill in `identity`.
struct Claim<'a> {
    vm: &'a SourceVm,
    options: &'a ImportOptions,
    visibility: VisibilityFilter,
    labels: &'a Labels,
    /// The last known guests of every member.
    listings: BTreeMap<NodeId, NodeGuests>,
    records: Records,
    identity: Identity,
}

impl Agent {
    pub(super) async fn check_identity(
        &self,
        caller: &Caller,
        source: &ImportSource,
        vm: &SourceVm,
        options: &ImportOptions,
    ) -> ApiResult<Identity> {
        let membership = require_membership(&self.node)?;
        let id = match &vm.uuid {
            // Only a VM keeps the UUID of its source.
            Some(uuid) if !options.new_uuid && !vm.container && uuid.kind() == vm.kind() => {
                uuid.clone()
            }
            _ => VmId::for_kind(vm.kind(), rand::random()),
        };

        let uuid = id.to_string();
        let vmid = vm.vmid.unwrap_or_default();
        let labels = membership.labels();
        let vms = self.vms.clone();
        let records = read_replica(&membership, move |replica| Records {
            origins: PveOrigin::recorded(replica, vmid),
            expected: ExpectedVm::recorded(replica, vmid),
            indexed_on: vm_index::nodes_of(replica, &uuid),
            reservations: vms.import_reservations(replica),
            tag_rules: TagRules::of(replica, &labels),
        })
        .await?;
        // The copy of a trial may just have been removed.
        for node in &records.indexed_on {
            self.guests.refresh(*node);
        }
        let listings = self.fetch_guests_of(&self.all_nodes()).await;

        let visibility = self.visibility_filter(caller);
        let may_inherit_backups = visibility.may_read_all_backups()
            && visibility.is_allowed(Privilege::AccessModify.on(Resource::Root));
        let inheritance = Inheritance { vmid, gets_grants: true, ..Inheritance::default() };
        let identity = Identity {
            id,
            inheritance,
            may_inherit_backups,
            differences: Vec::new(),
            notes: Vec::new(),
        };
        let mut claim = Claim {
            vm,
            options,
            visibility,
            labels: &membership.labels(),
            listings,
            records,
            identity,
        };

        // The original comes first, because only it may share its UUID and addresses with the VM.
        let has_vmid = claim.find_original();
        claim.check_original_is_stopped(source)?;
        claim.check_clashes()?;
        claim.check_reservations()?;
        if vm.uuid.as_ref() == Some(&claim.identity.id) {
            let leftovers = self.find_leftovers(&claim.identity.id).await?;
            claim.check_leftovers(leftovers)?;
        }

        let vmid_tag = if has_vmid { claim.claim_vmid_tag() } else { None };
        claim.choose_tags(membership.me, vmid_tag);
        if has_vmid {
            claim.choose_pool(&self.id());
        }
        claim.describe_permissions(membership.me, self.node.now().wall_ms);
        Ok(claim.identity)
    }
}

impl Claim<'_> {
    fn guests(&self) -> impl Iterator<Item = (NodeId, &Guest)> {
        self.listings
            .iter()
            .flat_map(|(node, listing)| listing.inventory.guests.iter().map(|guest| (*node, guest)))
    }

    fn hosts_of(&self, node: NodeId, engine: Engine, key: &str) -> Vec<NodeId> {
        self.visibility.policy.access.pve_hosts().hosts_of(&node, engine, key)
    }

    fn is_allowed(&self, privilege: Privilege, node: NodeId, engine: Engine, key: &str) -> bool {
        let guest = Resource::Guest { node: &node.to_string(), engine: engine.as_str(), key };
        self.visibility.is_allowed(privilege.on(guest))
    }

    fn is_original(&self, node: NodeId, guest: &Guest) -> bool {
        let Inheritance { vmid, hosts, .. } = &self.identity.inheritance;
        guest.engine == Engine::Pve && hosts.contains(&node) && guest.id == vmid.to_string()
    }

    /// Sets the hosts of the original. Returns whether the VM has a VMID, and may keep it.
    fn find_original(&mut self) -> bool {
        let Some(vmid) = self.vm.vmid else { return false };
        let key = vmid.to_string();
        let mut listed = Vec::new();
        for (node, guest) in self.guests() {
            if guest.engine == Engine::Pve && guest.id == key {
                listed.push(PveOrigin {
                    node,
                    vmid,
                    machine: guest.machine,
                    macs: guest.macs.clone(),
                });
            }
        }
        // What Proxmox VE lists is newer than a record.
        let recorded = self.records.origins.iter().filter(|origin| {
            let hosts = self.hosts_of(origin.node, Engine::Pve, &key);
            listed.iter().all(|guest| !hosts.contains(&guest.node))
        });
        let candidates: Vec<_> = listed.iter().chain(recorded).collect();

        let machine = self.vm.uuid.as_ref().and_then(|id| machine_id_hash(id.as_str()));
        let macs: Vec<String> = self.vm.nets.iter().filter_map(|nic| nic.mac.clone()).collect();
        let mut hosts = Vec::new();
        for origin in candidates.iter().filter(|origin| origin.has_identity(machine, &macs)) {
            let node = self.successor_of(origin.node);
            if self.is_allowed(AUDIT, node, Engine::Pve, &key)
                && self.is_allowed(Privilege::GuestBackup, node, Engine::Pve, &key)
            {
                hosts.push(node);
                hosts.extend(self.hosts_of(origin.node, Engine::Pve, &key));
            }
        }
        if hosts.is_empty() && !candidates.is_empty() {
            let effect = "this VMID belongs to another guest, or to one that you may not back up, so its \
                 permissions and backup jobs do not apply";
            self.identity.differences.push(Difference::visible("vmid", vmid, effect));
            return false;
        }
        self.identity.inheritance.hosts = hosts;
        true
    }

    /// Returns the member that has taken a node's name and permissions after it was reinstalled.
    fn successor_of(&self, node: NodeId) -> NodeId {
        let roster = &self.visibility.policy.roster;
        let Some(former) = roster.member(&node).filter(|_| !roster.is_current(&node)) else {
            return node;
        };
        roster.current().find(|member| member.name == former.name).map_or(node, |member| member.id)
    }

    /// Refuses to copy the disks of a running original, and notes that an archive of one is outdated.
    /// It asks the inventories, because no lock shows that another host uses a shared block device.
    fn check_original_is_stopped(&mut self, source: &ImportSource) -> ApiResult<()> {
        let running = self.guests().find(|(node, guest)| {
            let is_listing_current = self.listings[node].age.is_none();
            self.is_original(*node, guest) && !guest.state.is_off() && is_listing_current
        });
        let Some((node, _)) = running else {
            if matches!(source, ImportSource::Local(_)) {
                self.note_silent_hosts();
            }
            return Ok(());
        };
        let node = self.visibility.policy.roster.name_of(&node);
        if matches!(source, ImportSource::Local(_)) {
            return Err(refused_error(format!("the VM is running on {node}: shut it down first")));
        }
        let effect =
            format!("the original is running on {node}, so the copy lacks its latest data");
        self.identity.differences.push(Difference::visible("vmid", "", effect));
        Ok(())
    }

    fn note_silent_hosts(&mut self) {
        let roster = &self.visibility.policy.roster;
        let hosts = &self.identity.inheritance.hosts;
        if let Some(host) = hosts.iter().find(|host| self.is_silent(host)) {
            let node = roster.name_of(host);
            let effect = format!(
                "{node} does not answer: if the original is running there, its copy will be damaged"
            );
            self.identity.differences.push(Difference::visible("vmid", "", effect));
        }
    }

    /// Returns whether the guests of a member are unknown, or may be outdated.
    fn is_silent(&self, node: &NodeId) -> bool {
        self.visibility.policy.roster.is_current(node)
            && self.listings.get(node).is_none_or(|listing| listing.age.is_some())
    }

    /// Returns the MAC addresses of the source that the VM keeps.
    fn kept_macs(&self) -> Vec<&String> {
        let is_kept = |nic: &&_| {
            !self.options.new_macs
                && self.options.mapping_of(nic).is_some_and(|mapping| mapping.to != NO_NETWORK)
        };
        self.vm.nets.iter().filter(is_kept).filter_map(|nic| nic.mac.as_ref()).collect()
    }

    fn check_reservations(&self) -> ApiResult<()> {
        let macs = self.kept_macs();
        let clash = self.records.reservations.iter().find(|other| {
            other.uuid == self.identity.id.as_str()
                || other.macs.iter().any(|mac| macs.contains(&mac))
        });
        let Some(other) = clash else { return Ok(()) };
        let node = self.visibility.policy.roster.name_of(&other.node);
        let message = if self.is_silent(&other.node) {
            format!(
                "{node} was importing a VM with this UUID or MAC address, and does not answer: start \
                 it, or remove it with `peerage node remove {node}`"
            )
        } else {
            format!(
                "{node} is importing a VM with this UUID or MAC address: cancel that task, or add \
                 --new-uuid --new-macs"
            )
        };
        Err(refused_error(message).at("new_uuid"))
    }

    fn check_clashes(&self) -> ApiResult<()> {
        let id = &self.identity.id;
        let machine = machine_id_hash(id.as_str());
        let others = || self.guests().filter(|(node, guest)| !self.is_original(*node, guest));
        let uuid_owner = others().find(|(_, guest)| {
            guest.id == id.as_str() || (machine.is_some() && guest.machine == machine)
        });
        // A node that does not answer may never have sent its list to this one.
        let has_uuid_clash =
            uuid_owner.is_some() || self.records.indexed_on.iter().any(|node| self.is_silent(node));

        let macs = self.kept_macs();
        let mac_owner =
            others().find(|(_, guest)| guest.macs.iter().any(|mac| macs.contains(&mac)));
        // The original can be a member itself.
        let has_no_original = self.identity.inheritance.hosts.is_empty();
        let mut host_macs = self.listings.values().flat_map(|listing| &listing.inventory.macs);
        let has_mac_clash =
            mac_owner.is_some() || (has_no_original && host_macs.any(|mac| macs.contains(&mac)));

        let (field, message) = match (has_uuid_clash, has_mac_clash) {
            (false, false) => return Ok(()),
            (true, true) => {
                ("new_uuid", "the VM's UUID and MAC address are in use: add --new-uuid --new-macs")
            }
            (true, false) => ("new_uuid", "the VM's UUID is in use: add --new-uuid"),
            (false, true) => ("new_macs", "the VM's MAC address is in use: add --new-macs"),
        };
        let mut error = refused_error(message);
        if let Some((node, guest)) = uuid_owner.or(mac_owner)
            && self.is_allowed(AUDIT, node, guest.engine, guest.key())
        {
            let owner = format!("{}/{}", self.visibility.policy.roster.name_of(&node), guest.name);
            error = error.hint(format!(
                "the other guest is {owner}; if that is an earlier copy, you can remove it instead"
            ));
        }
        Err(error.at(field))
    }

    fn check_leftovers(&mut self, leftovers: Leftovers) -> ApiResult<()> {
        let id = &self.identity.id;
        let has_original = !self.identity.inheritance.hosts.is_empty();
        match leftovers {
            Leftovers::Found => {}
            Leftovers::Unknown if !has_original && !self.identity.may_inherit_backups => {
                let message = format!(
                    "not all backups can be read, so another VM may have left some under the UUID \
                     {id}: add --new-uuid, or ask an administrator to import the VM"
                );
                return Err(refused_error(message).at("new_uuid"));
            }
            Leftovers::Unknown => {
                let effect = "not all backups can be read, so the VM may get those of an earlier one \
                              with its UUID";
                self.identity.differences.push(Difference::minor("uuid", "", effect));
                return Ok(());
            }
            Leftovers::None => return Ok(()),
        }

        if !self.identity.may_inherit_backups {
            let message = format!(
                "another VM has left permissions, tags or backups under the UUID {id}: add --new-uuid"
            );
            return Err(refused_error(message).at("new_uuid"));
        }
        let effect = "the VM gets the permissions, tags and backups that an earlier one with its UUID \
                      has left: add --new-uuid unless that was a copy of the same VM";
        self.identity.differences.push(Difference::visible("uuid", "", effect));
        Ok(())
    }

    /// Returns the tag with the VMID, unless another VM has it. A second copy gets no permissions.
    fn claim_vmid_tag(&mut self) -> Option<String> {
        let tag = format!("{VMID_TAG_PREFIX}{}", self.identity.inheritance.vmid);
        let gets_new_uuid = self.options.new_uuid || self.vm.container;
        if gets_new_uuid && self.options.new_macs {
            self.identity.inheritance.gets_grants = false;
            let effect = "with a new UUID and new MAC addresses it is another VM, so the original's \
                          permissions and backup jobs do not apply";
            self.identity.differences.push(Difference::visible("tags", tag, effect));
            return None;
        }

        let is_taken =
            self.guests().filter(|(_, guest)| guest.is_manageable()).any(|(node, guest)| {
                let hosts = self.hosts_of(node, guest.engine, &guest.id);
                self.labels.tags_across(&hosts, guest.engine, &guest.id).contains(&tag)
            });
        if !is_taken && self.records.reservations.iter().all(|other| !other.tags.contains(&tag)) {
            return Some(tag);
        }
        if gets_new_uuid {
            self.identity.inheritance.gets_grants = false;
        }
        let effect = "another VM has this tag, so imported backup jobs do not select this one";
        self.identity.differences.push(Difference::visible("tags", tag, effect));
        None
    }

    fn choose_tags(&mut self, node: NodeId, vmid_tag: Option<String>) {
        let Identity { id, inheritance, differences, notes, .. } = &mut self.identity;
        let guest = GuestKey { engine: id.engine(), key: id.to_string() };
        let may_set_all =
            self.visibility.is_allowed(Privilege::DataCenterModify.on(Resource::Root));
        let of_original =
            self.labels.tags_across(&inheritance.hosts, Engine::Pve, &inheritance.vmid.to_string());

        let tags = &mut inheritance.tags;
        for tag in vmid_tag.iter().chain(&self.vm.tags).chain(&of_original) {
            if tags.contains(tag) {
                continue;
            }
            // The tag is added on trial, because the limits apply to the whole list.
            tags.push(tag.clone());
            let is_own_vmid = vmid_tag.as_ref() == Some(tag);
            let has_original = !inheritance.hosts.is_empty();
            let may_set = may_set_all
                || (is_own_vmid && has_original)
                || !self.records.tag_rules.is_reserved(tag);
            let is_other_vmid = !is_own_vmid && tag.starts_with(VMID_TAG_PREFIX);
            let is_allowed = may_set
                && !is_other_vmid
                && self.labels.tag_edit(&node, Some(&guest), (tags, &[])).is_ok();
            if !is_allowed {
                tags.pop();
                let effect = "this tag is invalid, reserved, or one too many";
                // Without its VMID, the VM falls out of its backup jobs.
                let difference = Difference::minor("tags", tag, effect);
                differences.push(Difference { needs_consent: is_own_vmid, ..difference });
            }
        }
        if !tags.is_empty() {
            notes.push(format!("the guest gets these tags: {}", tags.join(", ")));
        }
    }

    /// Chooses the pool of the original. If that was on no member, anybody can have written its
    /// identity, so the caller must be allowed to create VMs in the pool.
    fn choose_pool(&mut self, node: &str) {
        let access = &self.visibility.policy.access;
        let Identity { inheritance, differences, notes, .. } = &mut self.identity;
        let key = inheritance.vmid.to_string();
        let mut choices = BTreeSet::new();
        for host in &inheritance.hosts {
            let pools = access.pools_of(*host, Engine::Pve, &key);
            choices.extend(pools.sure);
            inheritance.original_pools.extend(pools.maybe);
        }
        if inheritance.original_pools.len() == 1 {
            inheritance.pool = choices.pop_first();
        }
        if inheritance.pool.is_none() && !inheritance.original_pools.is_empty() {
            let effect = "the original's pool is in conflict or was removed, so only its deny rules \
                          apply";
            differences.push(Difference::minor("pool", "", effect));
        }

        let machine = self.vm.uuid.as_ref().and_then(|id| machine_id_hash(id.as_str()));
        let macs: Vec<String> = self.vm.nets.iter().filter_map(|nic| nic.mac.clone()).collect();
        if inheritance.hosts.is_empty()
            && let Some(expected) =
                self.records.expected.iter().find(|vm| vm.has_identity(machine, &macs))
            && access.pools().get(&expected.pool).is_some()
        {
            inheritance.original_pools.insert(expected.pool);
            let permitted = self.visibility.pools_for_new_vms(node, self.vm.kind());
            if permitted.iter().any(|pool| pool.id == expected.pool) {
                inheritance.pool = Some(expected.pool);
            } else {
                let effect = "you may not create VMs in the original's pool, so its grants and \
                              backup jobs do not apply";
                differences.push(Difference::visible("pool", "", effect));
            }
        }

        if let Some(id) = inheritance.pool
            && inheritance.gets_grants
        {
            let name = access.pools().name_of(&id);
            notes.push(describe_pool(self.vm.kind(), &name));
        }
    }

    fn describe_permissions(&mut self, node: NodeId, now_ms: u64) {
        let Identity { id, inheritance, notes, .. } = &mut self.identity;
        let access = &self.visibility.policy.access;
        let grants = inherited_grants(
            access,
            &inheritance.hosts,
            inheritance.vmid,
            node,
            id.as_str(),
            now_ms,
        );
        if inheritance.gets_grants && !grants.is_empty() {
            notes.push(format!(
                "the guest gets the permissions of the Proxmox VE guest {}",
                inheritance.vmid
            ));
        }
    }
}
