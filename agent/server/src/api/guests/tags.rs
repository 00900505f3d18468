//! Handlers for the tags of guests and nodes.

use peerage_access_proto::{Caller, Pool, Privilege, Resource, decide, forwarded_label};
use peerage_api::guests::{TagGuest, TagNode, Tagged};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_inventory::imports::pve_origins::VMID_TAG_PREFIX;
use peerage_inventory::{GuestKey, Labels, TagRules};
use peerage_types::id::{NodeId, PoolId};

use crate::api::Agent;
use crate::api::failure::{bad_request, read_replica, refused_error, require_membership};

impl Agent {
    pub(in crate::api) async fn tag_node(
        &self,
        caller: &Caller,
        TagNode { node, add, remove }: TagNode,
    ) -> ApiResult<Tagged> {
        let id = self.resolve_node_id(&node)?;
        self.update_tags(caller, id, None, add, remove).await?;
        Ok(Tagged {
            name: self.node_name(&id),
            tags: self.node_and_guest_labels().tags_of_node(&id).to_vec(),
        })
    }

    pub(in crate::api) async fn tag_guest(
        &self,
        caller: &Caller,
        TagGuest { node, engine, key, add, remove }: TagGuest,
    ) -> ApiResult<Tagged> {
        let id = self.resolve_node_id(&node)?;
        let guest = GuestKey { engine, key };
        // Look up the guest, but require it to exist only when tags are added: tags can still be
        // removed from a deleted guest.
        let node_guests = self.guests.fetch_guests(&[id]).await.remove(&id);
        let listed = node_guests.as_ref().and_then(|known| known.inventory.guest(&guest));
        if let Some(listed) = listed
            && let Some(tag) = remove.iter().find(|tag| listed.tags.contains(tag))
        {
            let message = format!("the tag {tag} of this guest is set by {engine}");
            return Err(refused_error(message).hint("remove the tag in that engine"));
        }
        if !add.is_empty() && listed.is_none() {
            let message = format!("no guest {guest} is known on {node}");
            return Err(ApiError::new(ErrorCode::NotFound, message)
                .hint("`peerage guest list` lists the guests"));
        }

        self.update_tags(caller, id, Some(guest.clone()), add, remove).await?;
        let policy = self.sign_in.rights().policy();
        let hosts = policy.access.pve_hosts().hosts_of(&id, engine, &guest.key);
        let tags = self.node_and_guest_labels().tags_across(&hosts, engine, &guest.key);
        Ok(Tagged { name: format!("{}/{guest}", self.node_name(&id)), tags })
    }

    /// Checks the tags of a guest that does not exist yet, as tagging it in its pool would.
    pub(super) async fn authorize_new_tags(
        &self,
        caller: &Caller,
        guest: Resource<'_>,
        pool: Option<PoolId>,
        tags: &[String],
    ) -> ApiResult<()> {
        if tags.is_empty() {
            return Ok(());
        }
        Labels::default().tag_edit(&self.node.id(), None, (tags, &[])).map_err(bad_request)?;

        let visibility = self.visibility_filter(caller);
        let modify = Privilege::NodeModify;
        let pool_path =
            pool.and_then(|id| visibility.policy.access.pools().get(&id)).map(Pool::path);
        if let Some(path) = &pool_path {
            visibility
                .check_not_denied(modify.on(Resource::Path(path)))
                .map_err(tagging_denied_error)?;
        }
        if pool_path.is_some_and(|path| visibility.is_allowed(modify.on(Resource::Path(&path)))) {
            visibility.check_not_denied(modify.on(guest)).map_err(tagging_denied_error)?;
        } else {
            visibility.authorize(modify.on(guest)).map_err(tagging_denied_error)?;
        }
        if visibility.is_allowed(Privilege::DataCenterModify.on(Resource::Root)) {
            return Ok(());
        }

        let membership = require_membership(&self.node)?;
        let labels = membership.labels();
        let rules =
            read_replica(&membership, move |replica| TagRules::of(replica, &labels)).await?;
        match tags.iter().find(|tag| rules.is_reserved(tag)) {
            Some(tag) => Err(reserved_tag_error(tag)),
            None => Ok(()),
        }
    }

    pub(in crate::api) fn node_name(&self, node: &NodeId) -> String {
        self.sign_in.rights().policy().roster.name_of(node)
    }

    /// Returns the caller's name, including the forwarding member if there is one.
    pub(in crate::api) fn caller_label(&self, caller: &Caller) -> String {
        match caller {
            Caller::Forwarded(forwarded) => {
                forwarded_label(&forwarded.asker, self.node_name(&forwarded.by))
            }
            _ => caller.actor().who,
        }
    }

    async fn update_tags(
        &self,
        caller: &Caller,
        node: NodeId,
        guest: Option<GuestKey>,
        add: Vec<String>,
        remove: Vec<String>,
    ) -> ApiResult<()> {
        let modify = Privilege::DataCenterModify.on(Resource::Root);
        let may_use_reserved = decide(&self.sign_in.rights().policy(), caller, modify).allows();

        self.commit_locally(caller, move |replica, views, _| {
            let hosts = match &guest {
                Some(guest) => views.access.pve_hosts().hosts_of(&node, guest.engine, &guest.key),
                None => vec![node],
            };
            // A guest that has migrated also has the tags that it got on its earlier hosts.
            let mut edits = Vec::new();
            for host in &hosts {
                let add = if *host == node { &add[..] } else { &[] };
                let edit = views.labels.tag_edit(host, guest.as_ref(), (add, &remove));
                edits.extend(edit.map_err(bad_request)?);
            }

            let rules = TagRules::of(replica, &views.labels);
            let mut changed = add.iter().chain(&remove);
            if !may_use_reserved && let Some(tag) = changed.find(|tag| rules.is_reserved(tag)) {
                return Err(reserved_tag_error(tag));
            }
            Ok(edits)
        })
        .await
    }
}

fn reserved_tag_error(tag: &str) -> ApiError {
    let message = format!("adding or removing the tag {tag} requires the privilege dc.modify on /");
    let hint = if tag.starts_with(VMID_TAG_PREFIX) {
        "the backup jobs from Proxmox VE select their VMs by this tag"
    } else {
        "a firewall or affinity rule names it, or `registered-tags` or `user-tag-access` in `options` reserves it"
    };
    ApiError::new(ErrorCode::Forbidden, message).hint(hint)
}

/// Rewords the denial of a new guest's tags, which would otherwise not mention them.
fn tagging_denied_error(mut error: ApiError) -> ApiError {
    error.message =
        String::from("you may not tag the new guest: that needs node.modify on it or on its pool");
    error.hint("leave out --tag to create it without tags")
}
