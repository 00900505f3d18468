//! The released names of methods that have been renamed. See `docs/compatibility.md`.

use std::net::SocketAddr;
use std::time::Duration;

use peerage_crdt::{Edit, Field, Replica};
use peerage_types::address::Address;
use peerage_types::id::NodeId;
use rand::{CryptoRng, Rng};
use serde_json::Value;

use crate::admission::check::Check;
use crate::admission::refusal::Refusal;
use crate::black_hole::{BlackHoleDetector, BlackHoleProbes, UnackedPeriod};
use crate::invitation::{Invitation, JoinInformation, Secret, Terms};
use crate::mesh::{
    AdaptiveTimeout, Attempts, Condition, Path, PathAction, Precedence, RosterAddrs, Routes,
};
use crate::preauth::{HandshakeLimiter, Source};
use crate::roster::{HostKey, Member, MembershipStamp, NodeName, Roster};
use crate::secrets::{Epochs, KeyWrapJob, Sealer};
use crate::wire::{BootId, DuplicateIdentityProof, Hello};

#[doc(hidden)]
impl Check {
    #[deprecated = "renamed to `as_str`"]
    pub const fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl Refusal {
    #[deprecated = "renamed to `is_seed_specific`"]
    pub fn is_of_this_member(&self) -> bool {
        self.is_seed_specific()
    }

    #[deprecated = "renamed to `is_transient`"]
    pub fn may_pass(&self) -> bool {
        self.is_transient()
    }
}

#[doc(hidden)]
impl BlackHoleDetector {
    #[deprecated = "renamed to `poll_stalled`"]
    pub fn look(
        &mut self,
        now: Duration,
        unacked: Option<UnackedPeriod>,
        received: u64,
        timeout: Duration,
    ) -> bool {
        self.poll_stalled(now, unacked, received, timeout)
    }
}

#[doc(hidden)]
impl BlackHoleProbes {
    #[deprecated = "renamed to `record_failure`"]
    pub fn failed(&mut self, now: Duration, small_arrived: bool) -> bool {
        self.record_failure(now, small_arrived)
    }
}

#[doc(hidden)]
impl JoinInformation {
    #[deprecated = "renamed to `matches_secret`"]
    pub fn opens_with(&self, secret: &Secret) -> bool {
        self.matches_secret(secret)
    }
}

#[doc(hidden)]
impl Terms {
    #[deprecated = "renamed to `needs_usage_query`"]
    pub fn needs_asking(&self, member: NodeId) -> bool {
        self.needs_usage_query(member)
    }
}

#[doc(hidden)]
impl AdaptiveTimeout {
    #[deprecated = "renamed to `relay_delay`"]
    pub fn before_detours(&self, overload_factor: u32) -> Duration {
        self.relay_delay(overload_factor)
    }

    #[deprecated = "renamed to `timeout`"]
    pub fn with(&self, rtt: Duration, overload_factor: u32) -> Duration {
        self.timeout(rtt, overload_factor)
    }
}

#[doc(hidden)]
impl Attempts {
    #[deprecated = "renamed to `record_upgrade_result`"]
    pub fn after_betterment(&mut self, has_moved: bool) {
        self.record_upgrade_result(has_moved);
    }

    #[deprecated = "renamed to `record_failover_result`"]
    pub fn after_rescue(&mut self, is_reached: bool, jitter: f64) -> Option<Duration> {
        self.record_failover_result(is_reached, jitter)
    }

    #[deprecated = "renamed to `upgrade_delay`"]
    pub fn before_betterment(
        &self,
        wait_max: Duration,
        early_failures: u32,
        jitter: f64,
    ) -> Duration {
        self.upgrade_delay(wait_max, early_failures, jitter)
    }
}

#[doc(hidden)]
impl Path {
    #[deprecated = "renamed to `relay`"]
    pub fn between(&self) -> Option<NodeId> {
        self.relay()
    }
}

#[doc(hidden)]
impl Precedence {
    #[deprecated = "renamed to `new_wins`"]
    pub fn new_counts(self) -> bool {
        self.new_wins()
    }
}

#[doc(hidden)]
impl Routes {
    #[deprecated = "renamed to `order_relays`"]
    pub fn detours(&self, id: NodeId, candidates: Vec<NodeId>, rng: &mut impl Rng) -> Vec<NodeId> {
        self.order_relays(id, candidates, rng)
    }

    #[deprecated = "renamed to `retry_dial_if_node_returned`"]
    pub fn dials_again(&mut self, id: NodeId, now: Duration) -> bool {
        self.retry_dial_if_node_returned(id, now)
    }

    #[deprecated = "renamed to `record_relay_dial_failure`"]
    pub fn failed_to_carry(&mut self, id: NodeId) {
        self.record_relay_dial_failure(id);
    }

    #[deprecated = "renamed to `flap_count`"]
    pub fn falls(&self, id: NodeId) -> u32 {
        self.flap_count(id)
    }

    #[deprecated = "renamed to `reset_backoff`"]
    pub fn forgive(&mut self, id: NodeId) {
        self.reset_backoff(id);
    }

    #[deprecated = "renamed to `record_hello`"]
    pub fn hear(
        &mut self,
        id: NodeId,
        advertised: &[Address],
        roster: RosterAddrs,
        value: Condition,
        resolve_ips: impl Fn(&[Address]) -> Vec<SocketAddr>,
    ) {
        self.record_hello(id, advertised, roster, value, resolve_ips);
    }

    #[deprecated = "renamed to `set_relay_hint`"]
    pub fn heard_through(&mut self, id: NodeId, through: NodeId) {
        self.set_relay_hint(id, through);
    }

    #[deprecated = "renamed to `has_relay_hint`"]
    pub fn is_heard_elsewhere(&self, id: NodeId) -> bool {
        self.has_relay_hint(id)
    }

    #[deprecated = "renamed to `is_backing_off`"]
    pub fn rests(&self, id: NodeId, now: Duration) -> bool {
        self.is_backing_off(id, now)
    }

    #[deprecated = "renamed to `path_action`"]
    pub fn want(
        &self,
        id: NodeId,
        condition: Condition,
        roster: RosterAddrs,
        resolve_ips: impl Fn(&[Address]) -> Vec<SocketAddr>,
    ) -> PathAction {
        self.path_action(id, condition, roster, resolve_ips)
    }
}

#[doc(hidden)]
impl HandshakeLimiter {
    #[deprecated = "renamed to `needs_address_validation`"]
    pub fn is_crowded(&self, source: Source) -> bool {
        self.needs_address_validation(source)
    }
}

#[doc(hidden)]
impl HostKey {
    #[deprecated = "renamed to `publish_edit`"]
    pub fn publishing(self, nonce: u32) -> Edit {
        self.publish_edit(nonce)
    }
}

#[doc(hidden)]
impl Member {
    #[deprecated = "renamed to `pending_removal`"]
    pub fn asked_out(&self) -> Option<&MembershipStamp> {
        self.pending_removal()
    }

    #[deprecated = "renamed to `can_refute`"]
    pub fn may_object(&self) -> bool {
        self.can_refute()
    }

    #[deprecated = "renamed to `all_addresses`"]
    pub fn places(&self) -> Vec<Address> {
        self.all_addresses()
    }

    #[deprecated = "renamed to `has_removal_vote_from`"]
    pub fn was_asked_out_by(&self, node: &NodeId) -> bool {
        self.has_removal_vote_from(node)
    }
}

#[doc(hidden)]
impl MembershipStamp {
    #[deprecated = "renamed to `describe`"]
    pub fn in_words(&self, roster: &Roster) -> String {
        self.describe(roster)
    }
}

#[doc(hidden)]
impl Roster {
    #[deprecated = "renamed to `accept_edit`"]
    pub fn accepting(member: &Member) -> Edit {
        Self::accept_edit(member)
    }

    #[deprecated = "renamed to `addresses_edit`"]
    pub fn addressing(addresses: &[Address]) -> Edit {
        Self::addresses_edit(addresses)
    }

    #[deprecated = "renamed to `with_changes`"]
    pub fn after<'p>(
        &self,
        replica: &Replica,
        changed: impl IntoIterator<Item = &'p peerage_crdt::Path>,
    ) -> Self {
        self.with_changes(replica, changed)
    }

    #[deprecated = "renamed to `rename_cluster_edit`"]
    pub fn calling(name: &str) -> Edit {
        Self::rename_cluster_edit(name)
    }

    #[deprecated = "renamed to `create_cluster_edit`"]
    pub fn founding(name: &str, at_ms: u64) -> Edit {
        Self::create_cluster_edit(name, at_ms)
    }

    #[deprecated = "renamed to `name_conflict_winner`"]
    pub fn holder_above(&self, member: &Member) -> Option<&Member> {
        self.name_conflict_winner(member)
    }

    #[deprecated = "renamed to `invite_edit`"]
    pub fn inviting(invitation: &Invitation) -> Edit {
        Self::invite_edit(invitation)
    }

    #[deprecated = "renamed to `leave_edit`"]
    pub fn leaving(at_ms: u64) -> Edit {
        Self::leave_edit(at_ms)
    }

    #[deprecated = "renamed to `refute_edit`"]
    pub fn objecting(at_ms: u64) -> Edit {
        Self::refute_edit(at_ms)
    }

    #[deprecated = "renamed to `rename_edit`"]
    pub fn renaming(name: &NodeName) -> Edit {
        Self::rename_edit(name)
    }

    #[deprecated = "renamed to `revoke_edit`"]
    pub fn revoking() -> Edit {
        Self::revoke_edit()
    }

    #[deprecated = "renamed to `with_observed_addresses`"]
    pub fn seen_at(&self, id: &NodeId, seen: &[SocketAddr], admission: Edit) -> Edit {
        self.with_observed_addresses(id, seen, admission)
    }
}

#[doc(hidden)]
impl Epochs {
    #[deprecated = "renamed to `with_changes`"]
    #[must_use]
    pub fn after<'p>(
        &self,
        replica: &Replica,
        changed: impl Iterator<Item = &'p peerage_crdt::Path>,
    ) -> Self {
        self.with_changes(replica, changed)
    }
}

#[doc(hidden)]
impl KeyWrapJob {
    #[deprecated = "renamed to `wrap_key`"]
    pub fn wrapped(&self, rng: &mut impl CryptoRng) -> Option<(peerage_crdt::Path, Field, Value)> {
        self.wrap_key(rng)
    }
}

#[doc(hidden)]
impl<'r> Sealer<'r> {
    #[deprecated = "renamed to `into_new_epoch`"]
    pub fn made(self) -> Option<(peerage_crdt::Path, Edit)> {
        self.into_new_epoch()
    }
}

#[doc(hidden)]
impl DuplicateIdentityProof {
    #[deprecated = "renamed to `proves_earlier_duplicate`"]
    pub fn puts_aside(&self, node: NodeId, own: BootId) -> bool {
        self.proves_earlier_duplicate(node, own)
    }
}

#[doc(hidden)]
impl Hello {
    #[deprecated = "renamed to `boot_id`"]
    pub fn start(&self) -> Option<BootId> {
        self.boot_id()
    }
}
