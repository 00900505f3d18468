//! Applies the affinity rules to the migrations of this node's guests.

use std::sync::Arc;

use peerage_guest::vm::{MigrationPhase, VmError, VmErrorKind};
use peerage_inventory::GuestKey;
use peerage_inventory::affinity::Placement;
use peerage_node::membership::Membership;
use peerage_types::id::NodeId;

use crate::Vms;
use crate::affinity::{GuestMap, GuestTraits, forbidden_node_error};
use crate::identity::guest_key;

/// How a migration treats the affinity rules.
#[derive(Debug, Clone)]
pub enum AffinityMode {
    /// The guest moves alone.
    Obey,
    /// All guests that run leave this node. These already have their targets.
    Drain(Vec<(GuestKey, NodeId)>),
    /// The rules were checked before, or an administrator overrides them.
    Ignore,
}

impl Vms {
    /// Puts the guests that this node is sending or receiving on their targets.
    pub(crate) fn place_migrating_guests(&self, map: &mut GuestMap) {
        let me = self.0.node.id();
        for entry in self.0.migrations.entries.borrow().values() {
            if entry.state.phase == MigrationPhase::Sending
                && let Some(guest) = map.find(&guest_key(&entry.state.vm), me)
            {
                map.placement.place(guest, entry.state.peer.parse().ok());
            }
        }
        for traits in self.0.migrations.admitted.borrow().iter().filter_map(|weak| weak.upgrade()) {
            let guest = map.locate(&traits);
            map.placement.place(guest, Some(me));
        }
    }

    /// Checks the required rules for an incoming guest, which occupies this node while the result lives.
    /// Only the target knows of all migrations to it.
    pub(super) async fn admit_arrival(
        &self,
        membership: &Membership,
        traits: GuestTraits,
    ) -> Result<Arc<GuestTraits>, VmError> {
        let mut map = GuestMap::new(membership, self.0.guests.cached_guests(&[])).await;
        // The guest is entered before the check, so of two concurrent arrivals one sees the other.
        let traits = Arc::new(traits);
        self.0.migrations.admitted.send_modify(|admitted| {
            admitted.retain(|other| other.strong_count() > 0);
            admitted.push(Arc::downgrade(&traits));
        });
        self.place_migrating_guests(&mut map);
        let guest = map.locate(&traits);
        match map.placement.forbidding_rule(guest, membership.me) {
            Some(rule) => Err(VmErrorKind::Refused
                .error(forbidden_node_error(&rule, &self.0.node.name()).message)),
            None => Ok(traits),
        }
    }

    /// Returns the placement in which a guest of this node is judged, with its number.
    pub(super) async fn placement_for(
        &self,
        key: &GuestKey,
        mode: &AffinityMode,
    ) -> Option<(Placement, usize)> {
        let me = self.0.node.id();
        let mut map = self.map_guests().await;
        match mode {
            AffinityMode::Obey => {}
            AffinityMode::Drain(planned) => {
                map.placement = map.vacated(me, |guest| !guest.state.is_off());
                for (key, target) in planned {
                    if let Some(guest) = map.find(key, me) {
                        map.placement.place(guest, Some(*target));
                    }
                }
            }
            AffinityMode::Ignore => return None,
        }
        self.place_migrating_guests(&mut map);
        let guest = map.find(key, me)?;
        Some((map.placement, guest))
    }

    /// Returns, for each guest that could come back from its host, the rule that keeps it there.
    pub(super) async fn plan_returns(&self, guests: &[(GuestKey, NodeId)]) -> Vec<Option<String>> {
        let me = self.0.node.id();
        let mut map = self.map_guests().await;
        let numbers = Vec::from_iter(guests.iter().map(|(key, host)| map.find(key, *host)));
        for guest in numbers.iter().flatten() {
            map.placement.place(*guest, None);
        }
        let rules = numbers.into_iter().zip(guests).map(|(guest, (_, host))| {
            let guest = guest?;
            let placement = &mut map.placement;
            let is_worse = placement.rank(guest, me) > placement.rank(guest, *host);
            let breach =
                placement.breach(guest, me).filter(|breach| breach.is_forbidden || is_worse);
            placement.place(guest, Some(if breach.is_some() { *host } else { me }));
            breach.map(|breach| breach.rule)
        });
        rules.collect()
    }
}
