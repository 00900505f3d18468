//! Applies the affinity rules to the guests that the nodes list, and reports the broken ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_api::target::{Key, PoolReading, Subject, Target};
use peerage_api::{ApiError, ErrorCause, ErrorCode};
use peerage_guest::vm::{TEMPLATE_STATUS, VmId};
use peerage_guests::NodeGuests;
use peerage_inventory::affinity::{AffinityKind, AffinityRule, Breach, Placement};
use peerage_inventory::{Engine, Guest, GuestKey, Load, vm_index};
use peerage_node::membership::Membership;
use peerage_node::replica::Views;
use peerage_types::id::{NodeId, PoolId};
use peerage_types::notice::{NoticeText, NoticeTopic};
use tokio::time::sleep;

use crate::Vms;
use crate::backups::is_test_copy;

/// The engines that can migrate. Rules select only their guests.
pub const MIGRATING_ENGINES: [Engine; 3] = [Engine::Libvirt, Engine::Incus, Engine::Pve];

/// How often the rules are checked, and how many checks in a row must fail for the notice.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const FAILED_CHECKS_MIN: u32 = 3;

/// Everyone sees the notice, so it names no guest.
const NOTICE: &str = "a guest of this node breaks an affinity rule";
const NOTICE_HINT: &str =
    "`peerage affinity list` shows the rule, and `peerage guest balance` proposes migrations";

/// What the filter of a rule sees of a guest.
#[derive(Debug, Clone, Default)]
pub struct GuestTraits {
    /// Its key, which is empty before it is created.
    pub key: String,
    /// Its name.
    pub name: String,
    /// Its tags in peerage. Those of an engine do not count, since peerage cannot reserve them.
    pub tags: Vec<String>,
    /// Its pool.
    pub pool: Option<PoolId>,
}

impl GuestTraits {
    fn read(views: &Views, host: NodeId, engine: Engine, key: &str, name: &str) -> Self {
        let hosts = views.access.pve_hosts().hosts_of(&host, engine, key);
        Self {
            key: key.to_owned(),
            name: name.to_owned(),
            tags: views.labels.tags_across(&hosts, engine, key),
            pool: views.access.pools_of(host, engine, key).sure,
        }
    }
}

impl Subject for GuestTraits {
    fn has(&self, key: Option<Key>, predicate: &dyn Fn(&str) -> bool) -> bool {
        match key {
            Some(Key::Id) => predicate(&self.key),
            Some(Key::Name) => predicate(&self.name),
            Some(Key::Tag) => self.tags.iter().any(|tag| predicate(tag)),
            _ => false,
        }
    }

    fn pool_labels(&self, _: PoolReading) -> Vec<String> {
        self.pool.iter().map(ToString::to_string).collect()
    }
}

/// The guests of the cluster under its rules. The default has neither.
#[derive(Clone, Default)]
pub struct GuestMap {
    /// The rules in the order of `placement`, without the nodes that have left.
    pub rules: Vec<(String, AffinityRule)>,
    /// The nodes of the guests. Those of nodes that are down have none.
    pub placement: Placement,
    /// The listed guests with their nodes, by their numbers in `placement`.
    pub guests: Vec<(NodeId, Guest, Load)>,
    /// The lists of the nodes, as far as they are known.
    pub lists: BTreeMap<NodeId, NodeGuests>,
    filters: Vec<Option<Target>>,
    /// The numbers of the guests that `locate` has added, by key.
    unlisted: BTreeMap<String, usize>,
}

impl GuestMap {
    pub(crate) async fn new(membership: &Membership, lists: BTreeMap<NodeId, NodeGuests>) -> Self {
        let nodes = Vec::from_iter(lists.keys().copied());
        let stale = membership.replica.read(move |replica| {
            Vec::from_iter(nodes.into_iter().map(|node| vm_index::stale_on(replica, node)))
        });
        let mut stale = stale.await.unwrap_or_default().into_iter();
        let views = membership.replica.views().borrow().clone();
        let mut map = Self::default();
        for (name, mut rule) in views.labels.affinity_rules().clone() {
            rule.nodes.retain(|node| views.roster.is_current(node));
            map.filters.push(Target::of_guests(&rule.guests).ok());
            map.rules.push((name, rule));
        }
        map.placement = Placement::new(map.rules.clone());

        // Several nodes list a guest that was recovered, and only its live copy counts. A migrating
        // guest occupies both of its nodes.
        let alive = membership.members.alive();
        let is_up = |node: &NodeId| *node == membership.me || alive.contains(node);
        for (node, list) in &lists {
            let stale: BTreeSet<String> = stale.next().unwrap_or_default();
            let guests = list.inventory.guests.iter().enumerate();
            for (index, guest) in guests.filter(|(_, guest)| !stale.contains(&guest.id)) {
                let load = list.loads.get(index).copied().unwrap_or_default();
                map.guests.push((*node, guest.clone(), load));
            }
        }
        map.guests.sort_by_cached_key(|(node, guest, _)| {
            (guest.full_key(), !is_up(node), guest.state.is_off(), guest.state)
        });
        map.guests.dedup_by(|(_, copy, _), (_, guest, _)| {
            guest.is_manageable() && guest.full_key() == copy.full_key() && !copy.is_migrating()
        });

        for (node, guest, _) in &map.guests {
            let mut rules = Vec::new();
            if MIGRATING_ENGINES.contains(&guest.engine)
                && guest.word != TEMPLATE_STATUS
                && !is_test_copy(&guest.id, &guest.name)
            {
                let Guest { engine, name, .. } = guest;
                rules = map.select(&GuestTraits::read(&views, *node, *engine, guest.key(), name));
            }
            map.placement.add(is_up(node).then_some(*node), rules);
        }
        Self { lists, ..map }
    }

    /// Returns the number of a guest that `node` lists.
    pub(crate) fn find(&self, key: &GuestKey, node: NodeId) -> Option<usize> {
        self.guests.iter().position(|(host, guest, _)| {
            (guest.engine, guest.key()) == (key.engine, key.key.as_str())
                && (*host == node || guest.is_manageable())
        })
    }

    /// Returns the number of a managed guest. One that no node lists is added without a node.
    pub fn locate(&mut self, traits: &GuestTraits) -> usize {
        let mut listed = self.guests.iter();
        let found =
            listed.position(|(_, guest, _)| guest.is_manageable() && guest.id == traits.key);
        if let Some(guest) = found.or(self.unlisted.get(&traits.key).copied()) {
            return guest;
        }
        let guest = self.placement.add(None, self.select(traits));
        if !traits.key.is_empty() {
            self.unlisted.insert(traits.key.clone(), guest);
        }
        guest
    }

    /// Returns the placement after those guests of `node` have left it for which `leaves` holds.
    pub(crate) fn vacated(&self, node: NodeId, leaves: impl Fn(&Guest) -> bool) -> Placement {
        let mut placement = self.placement.clone();
        for (number, (host, guest, _)) in self.guests.iter().enumerate() {
            if *host == node && leaves(guest) {
                placement.place(number, None);
            }
        }
        placement
    }

    fn select(&self, traits: &GuestTraits) -> Vec<usize> {
        let matches = self
            .filters
            .iter()
            .map(|filter| filter.as_ref().is_some_and(|filter| filter.matches(traits)));
        matches.enumerate().filter_map(|(rule, is_match)| is_match.then_some(rule)).collect()
    }
}

/// Returns the refusal of a node that a rule forbids. It names no guest, which the caller may not see.
pub fn forbidden_node_error(rule: &str, node: &str) -> ApiError {
    let message = format!(
        "the affinity rule {rule} keeps the guest off {node}: choose another node, or run `peerage \
         affinity set {rule} --required false`"
    );
    ApiError::new(ErrorCode::Refused, message).caused_by(ErrorCause::UnavailableOnNode)
}

/// Returns the warning about a breach on `node`, or the refusal if that is forbidden.
pub(crate) fn judge(Breach { rule, is_forbidden }: Breach, node: &str) -> Result<String, ApiError> {
    if is_forbidden {
        return Err(forbidden_node_error(&rule, node));
    }
    Ok(format!("on {node}, the guest breaks the affinity rule {rule}"))
}

impl Vms {
    /// Returns all guests of the cluster. It waits up to a second for the other nodes.
    pub async fn map_all_guests(&self) -> GuestMap {
        let Some(membership) = self.0.node.membership() else { return GuestMap::default() };
        let nodes = Vec::from_iter(membership.roster().current().map(|member| member.id));
        GuestMap::new(&membership, self.0.guests.fetch_guests(&nodes).await).await
    }

    /// Like [`map_all_guests`](Self::map_all_guests), but empty and free in a cluster without rules.
    pub async fn map_guests(&self) -> GuestMap {
        if self.has_affinity_rules() { self.map_all_guests().await } else { GuestMap::default() }
    }

    pub(crate) fn has_affinity_rules(&self) -> bool {
        self.0.node.membership().is_some_and(|member| !member.labels().affinity_rules().is_empty())
    }

    /// Returns the traits of a managed guest that is or was on the node with the ID `host`.
    pub fn traits_of(&self, id: &VmId, name: &str, host: &str) -> GuestTraits {
        let Some(membership) = self.0.node.membership() else { return GuestTraits::default() };
        let views = membership.replica.views().borrow().clone();
        let host = host.parse().unwrap_or(membership.me);
        GuestTraits::read(&views, host, id.engine(), id.as_str(), name)
    }

    /// Checks the rules for a guest that is to appear on a node. Returns a warning if it breaks one.
    ///
    /// # Errors
    /// A required rule forbids the node.
    pub async fn check_affinity(
        &self,
        traits: &GuestTraits,
        node: NodeId,
    ) -> Result<Option<String>, ApiError> {
        let Some(membership) = self.0.node.membership() else { return Ok(None) };
        let mut map = self.map_guests().await;
        self.place_migrating_guests(&mut map);
        let guest = map.locate(traits);
        let name = membership.roster().name_of(&node);
        map.placement.breach(guest, node).map(|breach| judge(breach, &name)).transpose()
    }

    /// Raises a notice while a guest of this node breaks a rule.
    pub async fn run_affinity_checks(self) {
        let mut failed_checks = 0_u32;
        loop {
            sleep(CHECK_INTERVAL).await;
            let is_broken = Box::pin(self.has_misplaced_guest()).await;
            failed_checks = if is_broken { failed_checks.saturating_add(1) } else { 0 };
            let has_lasted = failed_checks >= FAILED_CHECKS_MIN;
            let notice = has_lasted.then(|| NoticeText::new(NOTICE, NOTICE_HINT));
            self.0.node.notices().set(NoticeTopic::Affinity, notice);
        }
    }

    async fn has_misplaced_guest(&self) -> bool {
        let membership = self.0.node.membership().filter(|_| self.has_affinity_rules());
        let Some(membership) = membership else { return false };
        // Watching the other nodes causes traffic, and only guests that belong together need it.
        let mut map = GuestMap::new(&membership, self.0.guests.cached_guests(&[])).await;
        if map.rules.iter().enumerate().any(|(number, (_, rule))| {
            rule.kind == AffinityKind::Together && !map.placement.members(number).is_empty()
        }) {
            map = self.map_all_guests().await;
        }
        (0..map.guests.len()).any(|guest| {
            map.placement.node_of(guest) == Some(membership.me)
                && map.placement.broken_rule(guest).is_some()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlisted_guest_is_added_once_and_does_not_conflict_with_itself() {
        let guests = "name:db-*".to_owned();
        let filters = vec![Target::of_guests(&guests).ok()];
        let kind = AffinityKind::Apart;
        let rule = AffinityRule { kind, guests, nodes: Vec::new(), required: true };
        let placement = Placement::new([("db".to_owned(), rule)]);
        let mut map = GuestMap { placement, filters, ..GuestMap::default() };
        let [first, second] = ["db-1", "db-2"].map(|name| GuestTraits {
            key: name.to_owned(),
            name: name.to_owned(),
            ..GuestTraits::default()
        });

        let node = NodeId([1; 32]);
        let arriving = map.locate(&first);
        map.placement.place(arriving, Some(node));
        assert_eq!(map.locate(&first), arriving);
        assert_eq!(map.placement.forbidding_rule(arriving, node), None);
        let other = map.locate(&second);
        assert_eq!(map.placement.forbidding_rule(other, node).as_deref(), Some("db"));
    }
}
