//! The released names of methods that have been renamed. See `docs/compatibility.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_cluster::roster::Roster;
use peerage_crdt::{Edit, Path, Replica, SignedChange};
use peerage_types::id::{NodeId, SessionId, UserId};
use peerage_types::time::{Hlc, Now};
use serde_json::Value;

use crate::access::compat::{Area, Right};
use crate::access::{
    Access, AccessRestorePlan, AccountUpdate, ApiToken, Attempt, Attempts, AuditStamp, Caller,
    CustomRole, Grant, OriginalCaller, Policy, PrivilegeSet, Rank, ResourcePath, ResourcePathError,
    Scope, Subject, Token, TooManyAttempts, TotpKey, TotpState, VerifiedCode,
};
use crate::certs::challenge::Claim;
use crate::certs::{
    Account, Bucket, CaRequestKind, Caa, Catalog, CertCase, Deployed, FailedAttempt, Fleet, Issued,
    Key, Leaf, Limit, NextAction, Order, OrderBlockers, Plugin, RateLimitUsage, Reason, Slot,
    Source,
};
use crate::guests::{
    Action, Delta, Engine, Guest, GuestCollector, GuestKey, Health, Inventory, InventoryPlacement,
    Kind, Labels, Offer, Phase, Report, State, TagRules,
};
use crate::helper::{HostConfigKind, Text};
use crate::node_meta::{InvalidMessage, MetaExchangeOutcome, NodeMeta, NodeMetaTable};
use crate::notify::{Deduplicator, EventId, Notification, Outbox, Severity};
use crate::settings::{Condition, Section};
use crate::tasks::TaskRecord;

#[doc(hidden)]
impl Access {
    #[deprecated = "renamed to `with_changes`"]
    pub fn after<'p>(
        &self,
        replica: &Replica,
        changed: impl IntoIterator<Item = &'p Path>,
    ) -> Self {
        self.with_changes(replica, changed)
    }

    #[deprecated = "renamed to `plan_restore`"]
    pub fn anew(
        &self,
        roster: &Roster,
        replacement_of: impl Fn(&NodeId) -> Option<NodeId>,
        stamp: &AuditStamp,
    ) -> AccessRestorePlan {
        self.plan_restore(roster, replacement_of, stamp)
    }

    #[deprecated = "renamed to `update_edit`"]
    pub fn changing(replica: &Replica, subject: Subject, update: &AccountUpdate) -> Edit {
        Self::update_edit(replica, subject, update)
    }

    #[deprecated = "renamed to `with_edits`"]
    pub fn edited(&self, replica: &Replica, edits: &[(Path, Edit)], at: Hlc) -> Self {
        self.with_edits(replica, edits, at)
    }

    #[deprecated = "renamed to `revoke_session_edit`"]
    pub fn ending(&self, session: SessionId, ends_ms: u64, now_ms: u64) -> Option<Edit> {
        self.revoke_session_edit(session, ends_ms, now_ms)
    }

    #[deprecated = "renamed to `deny_rules_of`"]
    pub fn forbids_of(&self, subject: Subject) -> impl Iterator<Item = &Grant> {
        self.deny_rules_of(subject)
    }

    #[deprecated = "renamed to `replace_node_edits`"]
    pub fn handing_over(replica: &Replica, from: NodeId, to: NodeId) -> Vec<(Path, Edit)> {
        Self::replace_node_edits(replica, from, to)
    }

    #[deprecated = "renamed to `is_session_revoked`"]
    pub fn has_ended(&self, session: &SessionId) -> bool {
        self.is_session_revoked(session)
    }

    #[deprecated = "renamed to `format_resource_path`"]
    pub fn name_of_place(&self, resource_path: &ResourcePath, roster: &Roster) -> String {
        self.format_resource_path(resource_path, roster)
    }

    #[deprecated = "renamed to `custom_roles`"]
    pub fn own_roles(&self) -> impl Iterator<Item = &CustomRole> {
        self.custom_roles()
    }

    #[deprecated = "renamed to `parse_resource_path`"]
    pub fn place(&self, path: &str, roster: &Roster) -> Result<ResourcePath, ResourcePathError> {
        self.parse_resource_path(path, roster)
    }

    #[deprecated = "renamed to `is_access_path`"]
    pub fn reads(path: &Path) -> bool {
        Self::is_access_path(path)
    }

    #[deprecated = "renamed to `remove_edits`"]
    pub fn removing(
        &self,
        replica: &Replica,
        subject: Subject,
        stamp: &AuditStamp,
    ) -> Vec<(Path, Edit)> {
        self.remove_edits(replica, subject, stamp)
    }

    #[deprecated = "renamed to `describe_change`"]
    pub fn told(&self, change: &SignedChange, roster: &Roster) -> Option<String> {
        self.describe_change(change, roster)
    }
}

#[doc(hidden)]
impl AccountUpdate {
    #[deprecated = "renamed to `create_edit`"]
    pub fn adding(&self, stamp: &AuditStamp) -> Edit {
        self.create_edit(stamp)
    }
}

#[doc(hidden)]
impl Area {
    #[deprecated = "renamed to `as_str`"]
    pub const fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl Attempts {
    #[deprecated = "renamed to `begin_reauth`"]
    pub fn begin_own(&mut self, user: UserId, now: Duration) -> Result<Attempt, TooManyAttempts> {
        self.begin_reauth(user, now)
    }

    #[deprecated = "renamed to `refund`"]
    pub fn give_back(&mut self, attempt: Attempt) {
        self.refund(attempt);
    }
}

#[doc(hidden)]
impl AuditStamp {
    #[deprecated = "renamed to `stamp_creation`"]
    pub fn adding(&self, edit: Edit) -> Edit {
        self.stamp_creation(edit)
    }
}

#[doc(hidden)]
impl CustomRole {
    #[deprecated = "renamed to `update_edit`"]
    pub fn editing(
        before: Option<&Self>,
        name: Option<&str>,
        comment: Option<&str>,
        verbs: Option<PrivilegeSet>,
    ) -> Edit {
        Self::update_edit(before, name, comment, verbs)
    }
}

#[doc(hidden)]
impl Grant {
    #[deprecated = "renamed to `revoke_edit`"]
    pub fn ending(stamp: &AuditStamp) -> Edit {
        Self::revoke_edit(stamp)
    }

    #[deprecated = "renamed to `is_active_at`"]
    pub fn holds_at(&self, now_ms: u64) -> bool {
        self.is_active_at(now_ms)
    }

    #[deprecated = "renamed to `create_edit`"]
    pub fn making(&self, stamp: &AuditStamp) -> Edit {
        self.create_edit(stamp)
    }

    #[deprecated = "renamed to `suspend_edit`"]
    pub fn resting(stamp: &AuditStamp, until_ms: u64) -> Edit {
        Self::suspend_edit(stamp, until_ms)
    }

    #[deprecated = "renamed to `is_suspended_at`"]
    pub fn rests_at(&self, now_ms: u64) -> bool {
        self.is_suspended_at(now_ms)
    }

    #[deprecated = "renamed to `describe`"]
    pub fn told(&self, access: &Access, roster: &Roster) -> String {
        self.describe(access, roster)
    }
}

#[doc(hidden)]
impl Policy {
    #[deprecated = "renamed to `identity_to_forward`"]
    pub fn asker(&self, caller: &Caller) -> Option<OriginalCaller> {
        self.identity_to_forward(caller)
    }
}

#[doc(hidden)]
impl Rank {
    #[deprecated = "renamed to `as_str`"]
    pub const fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl Token {
    #[deprecated = "renamed to `is_valid_at`"]
    pub fn holds_at(&self, now_ms: u64) -> bool {
        self.is_valid_at(now_ms)
    }

    #[deprecated = "renamed to `create_edit`"]
    pub fn making(
        name: &str,
        user: UserId,
        token: &ApiToken,
        scopes: &[Scope],
        expires_ms: Option<u64>,
        stamp: &AuditStamp,
    ) -> Edit {
        Self::create_edit(name, user, token, scopes, expires_ms, stamp)
    }

    #[deprecated = "renamed to `revoke_edit`"]
    pub fn revoking(stamp: &AuditStamp) -> Edit {
        Self::revoke_edit(stamp)
    }

    #[deprecated = "renamed to `should_record_use`"]
    pub fn use_is_news(&self, now_ms: u64) -> bool {
        self.should_record_use(now_ms)
    }

    #[deprecated = "renamed to `record_use_edit`"]
    pub fn using(now_ms: u64) -> Edit {
        Self::record_use_edit(now_ms)
    }
}

#[doc(hidden)]
impl TotpKey {
    #[deprecated = "renamed to `verify`"]
    pub fn shown(&self, code: &str, now_ms: u64) -> Option<VerifiedCode> {
        self.verify(code, now_ms)
    }
}

#[doc(hidden)]
impl TotpState {
    #[deprecated = "renamed to `enroll_edit`"]
    pub fn anew(
        before: Option<&Self>,
        user: &UserId,
        key: Value,
        verified: &VerifiedCode,
        recovery: &[String],
    ) -> Edit {
        Self::enroll_edit(before, user, key, verified, recovery)
    }

    #[deprecated = "renamed to `claim_edit`"]
    pub fn claiming(&self, verified: &VerifiedCode, claim_id: &str) -> Edit {
        self.claim_edit(verified, claim_id)
    }

    #[deprecated = "renamed to `disable_edit`"]
    pub fn ending(&self) -> Edit {
        self.disable_edit()
    }

    #[deprecated = "renamed to `is_unused`"]
    pub fn has(&self, verified: &VerifiedCode) -> bool {
        self.is_unused(verified)
    }

    #[deprecated = "renamed to `is_sole_claim`"]
    pub fn is_only_by(&self, verified: &VerifiedCode, claim_id: &str) -> bool {
        self.is_sole_claim(verified, claim_id)
    }
}

#[doc(hidden)]
impl Account {
    #[deprecated = "renamed to `has_pending_setup`"]
    pub fn is_unsettled(&self) -> bool {
        self.has_pending_setup()
    }
}

#[doc(hidden)]
impl Caa {
    #[deprecated = "renamed to `check_records`"]
    pub fn judge(records: &[Self], name: &str, claim: &Claim, method: &str) -> Result<(), String> {
        Self::check_records(records, name, claim, method)
    }
}

#[doc(hidden)]
impl Catalog {
    #[deprecated = "renamed to `with_changes`"]
    #[must_use]
    pub fn after<'p>(&self, replica: &Replica, changed: impl Iterator<Item = &'p Path>) -> Self {
        self.with_changes(replica, changed)
    }

    #[deprecated = "renamed to `is_catalog_path`"]
    pub fn reads(path: &Path) -> bool {
        Self::is_catalog_path(path)
    }
}

#[doc(hidden)]
impl<'f> CertCase<'f> {
    #[deprecated = "renamed to `renewal_requested_ms`"]
    pub fn asked_ms(&self) -> u64 {
        self.renewal_requested_ms()
    }

    #[deprecated = "renamed to `retry_trigger_hash`"]
    pub fn basis(&self) -> u64 {
        self.retry_trigger_hash()
    }

    #[deprecated = "renamed to `deployment_status`"]
    pub fn deployed(&self, node: NodeId) -> Option<&'f Deployed> {
        self.deployment_status(node)
    }

    #[deprecated = "renamed to `deployment_hash`"]
    pub fn deployment(&self) -> Option<u64> {
        self.deployment_hash()
    }

    #[deprecated = "renamed to `next_action`"]
    pub fn duty(&self) -> NextAction {
        self.next_action()
    }

    #[deprecated = "renamed to `failure_entry`"]
    pub fn failed(&self, message: &str, at_ms: u64, pause_ms: u64) -> FailedAttempt {
        self.failure_entry(message, at_ms, pause_ms)
    }

    #[deprecated = "renamed to `is_maintainer`"]
    pub fn is_keeper(&self) -> bool {
        self.is_maintainer()
    }

    #[deprecated = "renamed to `issued_entry`"]
    pub fn issued(&self, leaf: Leaf, key: Key, source: Source, at_ms: u64) -> Issued {
        self.issued_entry(leaf, key, source, at_ms)
    }

    #[deprecated = "renamed to `renewal_reason_and_time`"]
    pub fn need(&self) -> (Reason, u64) {
        self.renewal_reason_and_time()
    }

    #[deprecated = "renamed to `attempt_timeout_ms`"]
    pub fn patience_ms(&self) -> u64 {
        self.attempt_timeout_ms()
    }

    #[deprecated = "renamed to `queued_order`"]
    pub fn queued(&self, key: &Key, attempt: u64) -> Order {
        self.queued_order(key, attempt)
    }

    #[deprecated = "renamed to `replaced_renewal_id`"]
    pub fn replaced(&self) -> Option<&'f str> {
        self.replaced_renewal_id()
    }

    #[deprecated = "renamed to `usage_after`"]
    pub fn spent(
        &self,
        directory: &str,
        charged: impl IntoIterator<Item = Bucket>,
    ) -> Vec<RateLimitUsage> {
        self.usage_after(directory, charged)
    }

    #[deprecated = "renamed to `last_failure`"]
    pub fn trouble(&self) -> Option<&'f FailedAttempt> {
        self.last_failure()
    }
}

#[doc(hidden)]
impl Fleet {
    #[deprecated = "renamed to `blocked_orders`"]
    pub fn holds(&self) -> OrderBlockers {
        self.blocked_orders()
    }

    #[deprecated = "renamed to `pause_edit`"]
    pub fn pausing(
        &self,
        account: &str,
        kind: CaRequestKind,
        wait: Duration,
        message: &str,
    ) -> Option<(Path, Edit)> {
        self.pause_edit(account, kind, wait, message)
    }

    #[deprecated = "renamed to `permit_due_ms`"]
    pub fn permitting_ms(&self, rank: usize, slot: &Slot, since_ms: u64) -> Option<u64> {
        self.permit_due_ms(rank, slot, since_ms)
    }

    #[deprecated = "renamed to `account_setup_due_ms`"]
    pub fn settling_ms(&self, account: &str) -> Option<u64> {
        self.account_setup_due_ms(account)
    }
}

#[doc(hidden)]
impl Limit {
    #[deprecated = "renamed to `description`"]
    pub const fn words(self) -> &'static str {
        self.description()
    }
}

#[doc(hidden)]
impl Plugin {
    #[deprecated = "renamed to `can_order`"]
    pub fn lets_order(&self, node: &NodeId) -> bool {
        self.can_order(node)
    }
}

#[doc(hidden)]
impl Action {
    #[deprecated = "renamed to `has_taken_effect`"]
    pub fn is_seen(self, before: &Guest, now: Option<&Guest>) -> bool {
        self.has_taken_effect(before, now)
    }

    #[deprecated = "renamed to `as_str`"]
    pub const fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl Engine {
    #[deprecated = "renamed to `as_str`"]
    pub const fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl Guest {
    #[deprecated = "renamed to `describe_state`"]
    pub fn state_in_words(&self) -> String {
        self.describe_state()
    }
}

#[doc(hidden)]
impl GuestCollector {
    #[deprecated = "renamed to `record_unqueryable_running_counts`"]
    pub fn count_unasked(&mut self, running: impl Fn(crate::guests::Source) -> Option<u32>) {
        self.record_unqueryable_running_counts(running);
    }

    #[deprecated = "renamed to `remove_source`"]
    pub fn forget(&mut self, source: crate::guests::Source) {
        self.remove_source(source);
    }

    #[deprecated = "renamed to `remove_unit`"]
    pub fn forget_unit(&mut self, key: &GuestKey) {
        self.remove_unit(key);
    }

    #[deprecated = "renamed to `apply_report`"]
    pub fn hear(&mut self, source: crate::guests::Source, report: Report, now_ms: u64) -> bool {
        self.apply_report(source, report, now_ms)
    }
}

#[doc(hidden)]
impl Health {
    #[deprecated = "renamed to `is_unqueryable`"]
    pub const fn is_unasked(self) -> bool {
        self.is_unqueryable()
    }

    #[deprecated = "renamed to `as_str`"]
    pub const fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl Inventory {
    #[deprecated = "renamed to `with_delta`"]
    #[must_use]
    pub fn after(&self, value: Delta) -> Self {
        self.with_delta(value)
    }

    #[deprecated = "renamed to `delta_since`"]
    pub fn since(&self, before: &Self) -> Delta {
        self.delta_since(before)
    }
}

#[doc(hidden)]
impl InventoryPlacement {
    #[deprecated = "renamed to `on_offer_result`"]
    pub fn settle(&mut self, now: Duration, offer: Offer, is_stored: Option<bool>) {
        self.on_offer_result(now, offer, is_stored);
    }
}

#[doc(hidden)]
impl Kind {
    #[deprecated = "renamed to `as_str`"]
    pub const fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl Labels {
    #[deprecated = "renamed to `tag_edit`"]
    pub fn tagging(
        &self,
        node: &NodeId,
        guest: Option<&GuestKey>,
        value: (&[String], &[String]),
    ) -> Result<Option<(Path, Edit)>, String> {
        self.tag_edit(node, guest, value)
    }
}

#[doc(hidden)]
impl Phase {
    #[deprecated = "renamed to `as_str`"]
    pub const fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl State {
    #[deprecated = "renamed to `as_str`"]
    pub const fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl TagRules {
    #[deprecated = "renamed to `is_reserved`"]
    pub fn reserve(&self, tag: &str) -> bool {
        self.is_reserved(tag)
    }
}

#[doc(hidden)]
impl HostConfigKind {
    #[deprecated = "renamed to `render_files`"]
    pub fn texts(
        self,
        documents: &BTreeMap<String, BTreeMap<String, Value>>,
        roster: &Roster,
    ) -> Option<Vec<Text>> {
        self.render_files(documents, roster)
    }
}

#[doc(hidden)]
impl NodeMetaTable {
    #[deprecated = "renamed to `digest_message`"]
    pub fn ask(&self) -> Vec<u8> {
        self.digest_message()
    }

    #[deprecated = "renamed to `evict_stale`"]
    pub fn forget(&mut self, now: Duration) {
        self.evict_stale(now);
    }

    #[deprecated = "renamed to `handle_message`"]
    pub fn hear(
        &mut self,
        now: Duration,
        from: NodeId,
        message: &[u8],
    ) -> Result<MetaExchangeOutcome, InvalidMessage> {
        self.handle_message(now, from, message)
    }

    #[deprecated = "renamed to `last_seen`"]
    pub fn heard(&self, node: &NodeId) -> Option<Duration> {
        self.last_seen(node)
    }

    #[deprecated = "renamed to `set_members`"]
    pub fn keep(&mut self, members: &BTreeSet<NodeId>) {
        self.set_members(members);
    }

    #[deprecated = "renamed to `set_own_metadata`"]
    pub fn tell(&mut self, own: &NodeMeta) {
        self.set_own_metadata(own);
    }
}

#[doc(hidden)]
impl Deduplicator {
    #[deprecated = "renamed to `observe`"]
    pub fn see(
        &mut self,
        kind: &str,
        node: Option<&str>,
        message: &str,
        data: &Value,
        at_ms: u64,
    ) -> Option<Notification> {
        self.observe(kind, node, message, data, at_ms)
    }
}

#[doc(hidden)]
impl Outbox {
    #[deprecated = "renamed to `mark_isolated`"]
    pub fn doubt(&mut self) {
        self.mark_isolated();
    }

    #[deprecated = "renamed to `on_delivered`"]
    pub fn hear(&mut self, sent: &[EventId], now: Now) {
        self.on_delivered(sent, now);
    }

    #[deprecated = "renamed to `enqueue`"]
    pub fn keep(&mut self, notification: Notification, now: Now) {
        self.enqueue(notification, now);
    }

    #[deprecated = "renamed to `accept_offer`"]
    pub fn take(&mut self, from: NodeId, offered: Vec<Notification>, now: Now) -> Vec<EventId> {
        self.accept_offer(from, offered, now)
    }

    #[deprecated = "renamed to `on_send_result`"]
    pub fn tried(&mut self, sent: &[EventId], now: Now) {
        self.on_send_result(sent, now);
    }
}

#[doc(hidden)]
impl Severity {
    #[deprecated = "renamed to `as_str`"]
    pub const fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl Condition {
    #[deprecated = "renamed to `matches`"]
    pub fn holds(&self, value: &str) -> bool {
        self.matches(value)
    }
}

#[doc(hidden)]
impl crate::settings::Kind {
    #[deprecated = "renamed to `coerce`"]
    pub fn meant(&self, value: Value) -> Value {
        self.coerce(value)
    }
}

#[doc(hidden)]
impl Section {
    #[deprecated = "renamed to `can_reference`"]
    pub fn names(&self, other: &Self) -> bool {
        self.can_reference(other)
    }
}

/// Keeps its input only with this crate's feature `test-util`, which a facade cannot see in `cfg`.
#[cfg(feature = "test-util")]
#[doc(hidden)]
#[macro_export]
macro_rules! if_test_util {
    ($($item:item)*) => { $($item)* };
}

#[cfg(not(feature = "test-util"))]
#[doc(hidden)]
#[macro_export]
macro_rules! if_test_util {
    ($($item:item)*) => {};
}

impl TaskRecord {
    /// Returns the privilege that is needed to see this task of `node`.
    pub fn right<'t>(&'t self, node: &'t str) -> Right<'t> {
        self.requirement(node).to_right()
    }
}
