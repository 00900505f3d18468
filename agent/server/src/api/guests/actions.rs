//! Handlers for guest power actions and for tags.

use std::time::Duration;

use peerage_api::guests::{PowerGuest, Powered, TagGuest, TagNode, Tagged};
use peerage_api::{ApiError, ErrorCode, Span, Wait};
use peerage_crdt::Replica;
use peerage_model::access::{Area, Caller, Resource, Verb, decide};
use peerage_model::guests::{DEADLINE_MAX, GuestKey, TagRules};
use peerage_node::replica::Views;
use peerage_services::guests::PowerRequest;
use peerage_types::id::NodeId;
use serde_json::json;
use tokio::time::sleep;

use crate::api::calls::Target;
use crate::api::{Agent, ApiResult, FeedEvent, Serve, commit};

/// Maximum length of an operation ID, in bytes.
const ID_BYTES_MAX: usize = 64;

/// Number of retries of an action whose response was lost. `RETRY_DELAY` is the delay between
/// them.
const RETRIES: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl Serve<PowerGuest> for Agent {
    async fn serve(&self, caller: &Caller, request: PowerGuest) -> ApiResult<Powered> {
        let timeout = validate_timeout(request.timeout)?;
        let operation = request.operation.clone().unwrap_or_else(PowerRequest::new_id);
        if !(1..=ID_BYTES_MAX).contains(&operation.len())
            || !operation.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
        {
            let message = format!(
                "an operation ID must have 1 to {ID_BYTES_MAX} letters, digits and hyphens"
            );
            return Err(ApiError::new(ErrorCode::BadRequest, message));
        }
        let (guest, action) =
            (GuestKey { engine: request.engine, key: request.key }, request.action);
        let power_request =
            PowerRequest { guest, action, timeout, operation, by: self.caller_label(caller) };
        match self.resolve_target(&request.node)? {
            Target::Here => self.guests.power.perform(power_request).await,
            Target::There(node) => {
                let powered = self
                    .forward_power_action(
                        caller,
                        (node.id, &node.name),
                        power_request,
                        request.timeout,
                    )
                    .await?;
                self.guests.refresh(node.id);
                Ok(powered)
            }
        }
    }
}

impl Serve<TagNode> for Agent {
    async fn serve(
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
}

impl Serve<TagGuest> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        TagGuest { node, engine, key, add, remove }: TagGuest,
    ) -> ApiResult<Tagged> {
        let (id, guest) = (self.resolve_node_id(&node)?, GuestKey { engine, key });
        // Look up the guest, but require it to exist only when tags are added: tags can still be
        // removed from a deleted guest.
        let node_guests = self.guests.fetch_guests(&[id]).await.remove(&id);
        let listed =
            node_guests.as_ref().and_then(|node_guests| node_guests.inventory.guest(&guest));
        if let Some(tag) =
            remove.iter().find(|tag| listed.is_some_and(|listed| listed.tags.contains(tag)))
        {
            let message = format!("the tag {tag} of this guest is set by {engine}");
            return Err(
                ApiError::new(ErrorCode::Refused, message).hint("remove the tag in that engine")
            );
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
}

impl Agent {
    pub(super) fn node_name(&self, node: &NodeId) -> String {
        self.sign_in.rights().policy().roster.name_of(node)
    }

    /// Returns the caller's name, including the forwarding member if there is one.
    pub(in crate::api) fn caller_label(&self, caller: &Caller) -> String {
        match caller {
            Caller::Forwarded(forwarded) => {
                format!("{} via {}", forwarded.asker, self.node_name(&forwarded.by))
            }
            _ => caller.actor().who,
        }
    }

    /// Forwards a power action to another node, which authorizes it against its own copy of the
    /// policy.
    async fn forward_power_action(
        &self,
        caller: &Caller,
        (node, name): (NodeId, &str),
        power_request: PowerRequest,
        timeout: Option<Span>,
    ) -> ApiResult<Powered> {
        let PowerRequest { guest, action, operation, by, .. } = power_request;
        let request = PowerGuest {
            node: node.to_string(),
            engine: guest.engine,
            key: guest.key.clone(),
            action,
            timeout,
            operation: Some(operation.clone()),
        };
        let call = self.call_node_by_id(caller, node).await?;
        let data = json!({"id": node, "engine": guest.engine, "key": guest.key, "operation": operation, "step": "sent"});
        let sent = FeedEvent::local_observation(
            "guest-power",
            name,
            format!(
                "{name}/{guest}: {by} requested to {action} it; the request was sent to {name}"
            ),
        );
        self.node.events().publish(FeedEvent { data, ..sent }, self.now_ms());
        let mut answer = call.request(&request).await;
        for _ in 0..RETRIES {
            if !answer.as_ref().is_err_and(|error| error.code == ErrorCode::NodeUnreachable) {
                return answer;
            }
            sleep(RETRY_DELAY).await;
            if let Ok(call) = self.call_node_by_id(caller, node).await {
                answer = call.request(&request).await;
            }
        }
        answer.map_err(|error| match error.code {
            ErrorCode::NodeUnreachable => error.hint(format!(
                "the result is unknown; repeat the request with `--operation {operation}` to make \
                 sure that it runs at most once"
            )),
            _ => error,
        })
    }

    async fn update_tags(
        &self,
        caller: &Caller,
        node: NodeId,
        guest: Option<GuestKey>,
        add: Vec<String>,
        remove: Vec<String>,
    ) -> ApiResult<()> {
        let rules_all = Verb::modify(Area::DataCenter).on(Resource::Root);
        let rules_all = decide(&self.sign_in.rights().policy(), caller, rules_all).allows();
        let decision = move |replica: &Replica, views: &Views, _: &_| {
            let hosts = guest.as_ref().map_or(vec![node], |guest| {
                views.access.pve_hosts().hosts_of(&node, guest.engine, &guest.key)
            });
            // A guest that has migrated also has the tags that it got on its earlier hosts.
            let edits = hosts.iter().map(|host| {
                let add = if *host == node { &add[..] } else { &[] };
                views.marks.tag_edit(host, guest.as_ref(), (add, &remove))
            });
            let edits: Result<Vec<_>, _> = edits.collect();
            let edits = edits.map_err(|why| ApiError::new(ErrorCode::BadRequest, why))?;
            let rules = TagRules::of(replica, &views.marks);
            if let Some(tag) =
                add.iter().chain(&remove).find(|tag| !rules_all && rules.is_reserved(tag))
            {
                let message = format!(
                    "adding or removing the tag {tag} requires the privilege dc.modify on /"
                );
                return Err(ApiError::new(ErrorCode::Forbidden, message).hint(
                    "this is configured by `registered-tags` and `user-tag-access` in `options`",
                ));
            }
            Ok(edits.into_iter().flatten().collect())
        };
        commit::commit_and_wait(
            &self.node,
            &self.visibility_filter(caller),
            Wait::Local,
            None,
            decision,
        )
        .await
        .map(drop)
    }
}

/// Validates the timeout of a guest action.
pub(super) fn validate_timeout(timeout: Option<Span>) -> ApiResult<Option<Duration>> {
    match timeout.map(Span::duration) {
        Some(timeout) if timeout < Duration::from_secs(1) || timeout > DEADLINE_MAX => {
            Err(ApiError::new(
                ErrorCode::BadRequest,
                "the timeout for a guest must be between 1s and 1h",
            ))
        }
        timeout => Ok(timeout),
    }
}
