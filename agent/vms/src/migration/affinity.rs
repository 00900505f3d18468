//! Applies the affinity rules to the migrations of this node's guests.

use peerage_api::guests::migration::CheckKind;
use peerage_guest::vm::MigrationCheck;
use peerage_inventory::GuestKey;
use peerage_inventory::affinity::Placement;
use peerage_types::id::NodeId;

use super::outgoing::MigrationOrder;
use crate::Vms;
use crate::affinity::judge;

/// How a migration treats the affinity rules.
#[derive(Debug, Clone)]
pub enum AffinityMode {
    /// The guest moves alone.
    Obey,
    /// All guests leave this node. These already have their targets.
    Drain(Vec<(GuestKey, NodeId)>),
    /// The rules were checked before, or an administrator overrides them.
    Ignore,
}

impl Vms {
    /// Returns the placement in which an order is judged, with the number of its guest.
    pub(super) async fn placement_for(&self, order: &MigrationOrder) -> Option<(Placement, usize)> {
        let me = self.0.node.id();
        let mut map = self.map_guests().await;
        match &order.affinity {
            AffinityMode::Obey => {}
            AffinityMode::Drain(planned) => {
                map.vacate(me);
                for (key, target) in planned {
                    if let Some(guest) = map.find(key, me) {
                        map.placement.place(guest, Some(*target));
                    }
                }
            }
            AffinityMode::Ignore => return None,
        }
        let guest = map.find(&order.guest.full_key(), me)?;
        Some((map.placement, guest))
    }

    /// Returns the failed check or the warning, if the guest would break a rule on its `target`.
    pub(super) async fn check_order_affinity(
        &self,
        order: &MigrationOrder,
        target: &str,
    ) -> Option<MigrationCheck> {
        let (placement, guest) = self.placement_for(order).await?;
        Some(match judge(placement.breach(guest, order.target)?, target) {
            Ok(warning) => CheckKind::Affinity.warning(warning),
            Err(refusal) => CheckKind::Affinity.failed(refusal.message),
        })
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
