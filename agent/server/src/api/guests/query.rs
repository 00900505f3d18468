//! Read-only handlers for guests: list, tree, detail, watch and lookup by address.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use peerage_access_proto::Caller;
use peerage_api::guests::{
    Branch, GetGuest, GetTree, Guest, GuestChange, GuestDetail, Holder, ListGuests, Sample,
    WatchGuests, WhoHas,
};
use peerage_api::monitor::events::StreamEntry;
use peerage_api::target::Target;
use peerage_api::{ApiError, ApiResult, ErrorCode, Span};
use peerage_base::task::spawn;
use peerage_inventory::{Action, GuestKey, PowerRequirement, mac};
use peerage_types::id::NodeId;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::api::calls::Target as CallTarget;
use crate::api::{Agent, ItemStream, Lazy, List, Serve, StreamLimits, StreamStep, members};

/// Estimated size of one guest in a response, in bytes.
const GUEST_BYTES: usize = 1024;

/// Debounce delay of a stream of guest changes. [`POLL_INTERVAL`] is the longest time between two
/// polls of the guest list; each poll keeps the other nodes' inventories being watched.
const DEBOUNCE: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_secs(20);

impl Serve<ListGuests> for Agent {
    async fn serve(&self, caller: &Caller, request: ListGuests) -> ApiResult<List<Guest>> {
        let target = self.parse_selector(&request.target)?;
        Ok(List::from_vec(self.visible_guests(caller, &target).await))
    }
}

impl Serve<GetTree> for Agent {
    async fn serve(&self, caller: &Caller, request: GetTree) -> ApiResult<List<Branch>> {
        let mut tree = self.fetch_guest_tree(caller, &self.parse_selector(&request.target)?).await;
        if request.bare {
            for branch in &mut tree {
                branch.guests = Vec::new();
            }
        }
        let total_bytes = tree.iter().map(branch_bytes).sum();
        let branches = tree.into_iter().map(|branch| Lazy::new(branch_bytes(&branch), || branch));
        Ok(List::new(total_bytes, branches))
    }
}

fn branch_bytes(branch: &Branch) -> usize {
    (branch.guests.len() + 1) * GUEST_BYTES
}

impl Serve<GetGuest> for Agent {
    async fn serve(&self, caller: &Caller, request: GetGuest) -> ApiResult<GuestDetail> {
        let GetGuest { node, engine, key } = request;
        let key = GuestKey { engine, key };
        let id = self.locate_guest(self.resolve_node_id(&node)?, &key).await;
        let target = self.parse_selector(&format!("node:{id}"))?;
        let (tree, detail) = tokio::join!(
            self.fetch_guest_tree(caller, &target),
            self.guests.detail(id, key.clone())
        );

        let missing = || unknown_guest_error(&key, &node);
        let Branch { name, engines, guests, .. } = tree.into_iter().next().ok_or_else(missing)?;
        let guest = guests
            .into_iter()
            .find(|guest| guest.engine == engine && guest.key == key.key)
            .ok_or_else(missing)?;
        let node_guests = self.guests.cached_guests(&[id]).remove(&id).ok_or_else(missing)?;
        let listed = node_guests.inventory.guest(&key).ok_or_else(missing)?;

        let effects = Action::ALL.map(|action| {
            let effect = match action.requirement(engine, guest.kind, guest.state) {
                PowerRequirement::Engine => action.effect(listed),
                PowerRequirement::Nothing => format!("it is already {}", guest.state),
                PowerRequirement::Impossible(why) => why.to_owned(),
            };
            (action.to_string(), effect)
        });
        let status =
            engines.iter().find(|status| (status.engine, status.user) == (engine, listed.user));
        let samples = detail.samples.iter().map(|sample| Sample {
            cpu_percent: sample.cpu_percent(),
            memory_bytes: sample.memory_bytes(),
        });
        Ok(GuestDetail {
            path: format!("/nodes/{name}/guests/{engine}/{}", key.key),
            trouble: status.and_then(|status| status.error_message(&name)),
            effects: effects.into(),
            samples: samples.collect(),
            events: detail.history,
            guest,
        })
    }
}

pub(super) fn unknown_guest_error(key: &GuestKey, node: &str) -> ApiError {
    ApiError::new(ErrorCode::NotFound, format!("no guest {key} is known on {node}"))
        .hint("`peerage guest list` lists the guests")
}

impl Agent {
    /// Returns `node`, or the node to which its guest has migrated, so that links keep working.
    async fn locate_guest(&self, node: NodeId, guest: &GuestKey) -> NodeId {
        let policy = self.sign_in.rights().policy();
        let hosts = policy.access.pve_hosts().hosts_of(&node, guest.engine, &guest.key);
        if !guest.engine.is_manageable(&guest.key) || hosts.len() == 1 {
            return node;
        }

        let inventories = self.guests.fetch_guests(&hosts).await;
        let mut holders = hosts;
        holders.retain(|host| {
            inventories.get(host).is_some_and(|known| known.inventory.guest(guest).is_some())
        });
        // Prefer a current list, which has no age. The last known list of a node that is down may
        // be from before the migration.
        holders.into_iter().min_by_key(|host| inventories[host].age.is_some()).unwrap_or(node)
    }
}

impl Serve<WatchGuests> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: WatchGuests,
    ) -> ApiResult<ItemStream<GuestChange>> {
        let target = self.parse_selector(&request.target)?;
        let (sender, steps) = mpsc::channel(1);
        let agent = self.clone();
        let caller = caller.clone();
        spawn(async move {
            tokio::select! {
                _ = agent.stream_guest_changes(&caller, &target, &sender) => {}
                () = sender.closed() => {}
            }
        });
        Ok(ItemStream {
            steps,
            end: StreamLimits { after: request.lasts.map(Span::duration), items: request.limit },
        })
    }
}

impl Serve<WhoHas> for Agent {
    async fn serve(&self, caller: &Caller, WhoHas { what }: WhoHas) -> ApiResult<List<Holder>> {
        let what = what.trim();
        // `what` is an IP or MAC address, or else a name or an ID.
        let address = match what.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(ip) => Some(ip.to_canonical().to_string()),
            Err(_) => mac(what),
        };
        // Replace spaces and commas with a wildcard, because a selector treats them as separators.
        let pattern = what.replace(|c: char| c == ',' || c.is_whitespace(), "?");
        let name_selector = Target::of_guests(&format!("name:{pattern}"))?;

        let mut guests = self.visible_guests(caller, &Target::default()).await;
        guests.retain(|guest| match &address {
            Some(address) => guest.addresses.contains(address) || guest.macs.contains(address),
            None => name_selector.matches(guest) || guest.id == what,
        });

        let known = self.guests.known_inventories();
        let nodes = members::list_members(&self.node).into_iter().filter(|member| match &address {
            _ if member.state.is_gone() => false,
            Some(address) => {
                let has_mac = known.iter().any(|(node, inventory)| {
                    inventory.macs.contains(address) && node.to_string() == member.id
                });
                let mut endpoints = member.addresses.iter().chain(&member.seen_at);
                has_mac || endpoints.any(|endpoint| host_of(endpoint) == Some(address))
            }
            None => name_selector.matches(member) || member.id == what,
        });

        let nodes =
            nodes.map(|member| Holder { node: member.name, node_id: member.id, guest: None });
        let guests = guests.into_iter().map(|guest| Holder {
            node: guest.node.clone(),
            node_id: guest.node_id.clone(),
            guest: Some(guest),
        });
        Ok(List::from_vec(nodes.chain(guests).collect()))
    }
}

/// Returns the host of `HOST:PORT`, without the brackets of an IPv6 address.
pub(super) fn host_of(endpoint: &str) -> Option<&str> {
    let (host, _) = endpoint.rsplit_once(':')?;
    Some(host.trim_matches(['[', ']']))
}

impl Agent {
    /// Resolves a node name or ID to the node's ID.
    pub(in crate::api) fn resolve_node_id(&self, node: &str) -> ApiResult<NodeId> {
        Ok(match self.resolve_target(node)? {
            CallTarget::Here => self.node.id(),
            CallTarget::There(other) => other.id,
        })
    }

    pub(in crate::api) async fn visible_guests(
        &self,
        caller: &Caller,
        target: &Target,
    ) -> Vec<Guest> {
        let tree = self.fetch_guest_tree(caller, target).await;
        tree.into_iter().flat_map(|branch| branch.guests).collect()
    }

    /// Sends all guests, and then each change. Returns once the receiver is dropped.
    async fn stream_guest_changes(
        &self,
        caller: &Caller,
        target: &Target,
        steps: &mpsc::Sender<StreamStep<Lazy<GuestChange>>>,
    ) -> Option<()> {
        let mut changes_watcher = self.watch_changes();
        let mut reported = BTreeMap::new();
        let mut step_id = 0_u64;
        steps.send(StreamStep { id: step_id.to_string(), entry: None }).await.ok()?;
        loop {
            let mut before = std::mem::take(&mut reported);
            let mut changes = Vec::new();
            for guest in self.visible_guests(caller, target).await {
                let key = (guest.node_id.clone(), guest.engine, guest.key.clone());
                let previous = before.remove(&key);
                if previous.is_none_or(|previous| !guest.is_unchanged_from(&previous)) {
                    changes.push(GuestChange { gone: false, guest: guest.clone() });
                }
                reported.insert(key, guest);
            }
            changes.extend(before.into_values().map(|guest| GuestChange { gone: true, guest }));

            for change in changes {
                step_id += 1;
                let entry = StreamEntry::Item(Lazy::from_value(change));
                steps
                    .send(StreamStep { id: step_id.to_string(), entry: Some(entry) })
                    .await
                    .ok()?;
            }

            // A timeout only means that it is time to poll.
            let _ = timeout(POLL_INTERVAL, changes_watcher.next()).await;
            // Lengthen the delay with the number of guests, because every iteration spends a few
            // microseconds per guest.
            sleep(DEBOUNCE + Duration::from_micros(50) * reported.len() as u32).await;
        }
    }
}
