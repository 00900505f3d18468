//! Checks that a member is absent before a joiner may take over its name or key.

use peerage_cluster::admission::refusal::Refusal;
use peerage_cluster::admission::verdict::ValidatedJoin;
use peerage_types::address::Address;
use peerage_types::id::NodeId;

use super::admit::Admitter;
use super::transport::{AdmissionTransport, Presence};

impl<S: AdmissionTransport> Admitter<S> {
    /// Rejects a joining node whose key belongs to a running member. Rejoining after a crash is
    /// allowed, but if the member's agent is alive, the joining node must be a clone.
    pub(super) async fn check_not_cloned(&self, joiner: NodeId) -> Result<(), Refusal> {
        let place = match joiner == self.me {
            true => Some("on the host that handles this join".to_owned()),
            false => self.transport.locate_agent(joiner).await,
        };
        let name = self.roster().name_of(&joiner);
        let Some(place) = place else { return Ok(()) };
        Err(Refusal::Copy { name, place })
    }

    /// Checks that the member whose name is being taken over is offline. It must not respond, and
    /// this node must reach enough other members to rule out being partitioned itself.
    pub(super) async fn check_replaced_member_is_gone(
        &self,
        validated: &ValidatedJoin,
    ) -> Result<(), Refusal> {
        let Some(replaced) = validated.replaces else { return Ok(()) };
        let presence = match replaced == self.me {
            true => Presence::Online("it is the node that handles this join".to_owned()),
            false => self.transport.presence(replaced).await,
        };
        let roster = self.roster();
        let name = validated.name.to_string();
        let short = replaced.short();
        let why = match presence {
            Presence::Online(why) => {
                let addresses = roster.member(&replaced).map(|member| member.addresses.as_slice());
                let addresses = addresses.unwrap_or_default().iter().map(Address::to_string);
                let addresses = addresses.collect();
                return Err(Refusal::NotGone { name, holder: short, why, addresses });
            }
            Presence::Uncertain(why) => why,
            Presence::Gone => {
                let others = roster.others(self.me).filter(|other| *other != replaced).count();
                let alive = self.transport.alive().len();
                // Require a majority, so that neither half of an even split replaces a member.
                if others == 0 || alive * 2 > others {
                    return Ok(());
                }
                format!(
                    "{} reaches only {alive} of {others} other members, so it cannot be sure; \
                     remove the ones that are permanently gone with `peerage node remove`",
                    roster.name_of(&self.me)
                )
            }
        };
        Err(Refusal::MaybeGone { name, holder: short, why })
    }
}
