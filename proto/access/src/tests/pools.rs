//! Which guests the rules on a pool reach, also after partitions and changes of nodes.

use peerage_cluster::roster::Roster;
use peerage_crdt::{Edit, Path};
use peerage_inventory::{Engine, Guest, GuestKey, Kind, State, vm_index};
use peerage_types::id::{GrantId, NodeId, PoolId, TokenId};

use super::{
    ALICE, NOW_MS, Side, audit_stamp, partition_side, partition_side_with_founder, policy_of,
    user_caller,
};
use crate::succession::replacement_edits;
use crate::{
    Access, Allocation, ApiToken, AuditStamp, AuthMethod, BuiltInRole, Caller, Claim, Decision,
    Grant, Grantee, LimitKind, Pool, Privilege, Quota, Resource, RestoredRules, SavedRule, Scope,
    Subject, Token, User, decide, reused_vmid_edits,
};

const DEV: PoolId = PoolId([0xd1; 16]);
const PROD: PoolId = PoolId([0xd2; 16]);
const UUID: &str = "00000000-0000-4000-8000-000000000001";

fn vm() -> GuestKey {
    GuestKey { engine: Engine::Libvirt, key: UUID.to_owned() }
}

impl Side {
    fn write_all(&mut self, edits: impl IntoIterator<Item = (Path, Edit)>) {
        for (path, edit) in edits {
            self.write_edit(path, edit);
        }
    }

    fn move_vm(&mut self, node: NodeId, pool: Option<PoolId>) {
        self.write_all(Access::of(&self.replica).move_guest_edits(node, &vm(), pool));
    }

    fn link_hosts(&mut self, from: NodeId, to: NodeId) {
        self.write_all(Access::of(&self.replica).pve_hosts().vms().edit(UUID, from, to));
    }

    fn add_rule(&mut self, role: BuiltInRole, path: &str, forbid: bool) {
        let grant = Grant::new(Grantee::User(ALICE), role.reference(), self.resource_path(path));
        self.add_grant(&Grant { forbid, ..grant });
    }

    fn caller_may(&self, caller: &Caller, privilege: Privilege, node: NodeId) -> bool {
        let vm = Resource::Guest { node: &node.to_string(), engine: "libvirt", key: UUID };
        decide(&policy_of(self), caller, privilege.on(vm)).allows()
    }

    fn alice_may(&self, privilege: Privilege, node: NodeId) -> bool {
        self.caller_may(&user_caller(ALICE), privilege, node)
    }
}

/// Returns a cluster with alice, the pools `dev` and `prod`, and three nodes.
fn cluster() -> (Side, [NodeId; 3]) {
    let mut side = partition_side(1);
    let nodes = [1, 2, 3].map(|seed| side.add_member(seed, &format!("pve-{seed}")));
    side.add_user(ALICE, "alice");
    for (id, name) in [(DEV, "dev"), (PROD, "prod")] {
        side.write_all([Pool::create_edit(id, name, None, Quota::default(), &audit_stamp())]);
    }
    (side, nodes)
}

/// Returns the other side of a partition, which starts with all that `side` has.
fn split_from(side: &mut Side) -> Side {
    let mut other = partition_side(2);
    side.sync_with(&mut other);
    other
}

#[test]
fn grant_reaches_a_member_on_its_hosts_only_and_survives_a_rename() {
    let (mut side, [first, second, unrelated]) = cluster();
    side.add_rule(BuiltInRole::VmUser, "/pools/DEV", false);
    assert!(!side.alice_may(Privilege::GuestAudit, first));

    side.move_vm(first, Some(DEV));
    side.link_hosts(first, second);
    let dev = Access::of(&side.replica).pools().get(&DEV).unwrap().clone();
    side.write_all(dev.update_edit(Some("staging"), None, Quota::default()));
    assert!(side.alice_may(Privilege::GuestConsole, first));
    assert!(side.alice_may(Privilege::GuestConsole, second));
    assert!(!side.alice_may(Privilege::GuestModify, second));
    assert!(!side.alice_may(Privilege::GuestAudit, unrelated));

    side.move_vm(second, Some(PROD));
    assert!(!side.alice_may(Privilege::GuestAudit, first));
    side.add_rule(BuiltInRole::VmUser, "/pools", false);
    assert!(side.alice_may(Privilege::GuestAudit, first));
    side.move_vm(second, None);
    assert!(!side.alice_may(Privilege::GuestAudit, first));
}

#[test]
fn concurrent_moves_keep_all_deny_rules_and_no_grant() {
    for other_pool in [Some(PROD), None] {
        let (mut side, [first, second, _]) = cluster();
        let old = PoolId([0xd3; 16]);
        side.write_all([Pool::create_edit(old, "old", None, Quota::default(), &audit_stamp())]);
        side.move_vm(first, Some(old));
        side.link_hosts(first, second);
        side.add_rule(BuiltInRole::VmAdministrator, "/pools", false);
        side.add_rule(BuiltInRole::VmUser, "/nodes", false);
        let mut other = split_from(&mut side);

        side.move_vm(first, Some(DEV));
        other.move_vm(second, other_pool);
        side.sync_with(&mut other);
        for side in [&side, &other] {
            assert!(side.alice_may(Privilege::GuestPower, second));
            assert!(!side.alice_may(Privilege::GuestModify, second), "{other_pool:?}");
        }

        side.move_vm(second, Some(DEV));
        side.sync_with(&mut other);
        assert!(other.alice_may(Privilege::GuestModify, second));
    }

    for denied in ["/pools/dev", "/pools/prod"] {
        let (mut side, [first, ..]) = cluster();
        side.add_rule(BuiltInRole::VmUser, "/", false);
        side.add_rule(BuiltInRole::VmUser, denied, true);
        let mut other = split_from(&mut side);
        side.move_vm(first, Some(DEV));
        other.move_vm(first, Some(PROD));
        side.sync_with(&mut other);
        assert!(!side.alice_may(Privilege::GuestAudit, first), "{denied}");
    }
}

#[test]
fn pool_removed_in_a_partition_keeps_a_concurrent_deny_rule_but_no_grant() {
    let (mut side, [first, ..]) = cluster();
    side.move_vm(first, Some(DEV));
    let mut other = split_from(&mut side);
    let dev = Access::of(&side.replica).pools().get(&DEV).unwrap().clone();
    side.write_all([dev.remove_edit(&audit_stamp())]);
    side.write_all([Pool::create_edit(
        PoolId([9; 16]),
        "dev",
        None,
        Quota::default(),
        &audit_stamp(),
    )]);
    other.add_rule(BuiltInRole::VmAdministrator, "/pools/dev", false);
    side.sync_with(&mut other);
    assert!(!side.alice_may(Privilege::GuestAudit, first));

    let place = Access::of(&side.replica).grants().next().unwrap().place.clone();
    let deny = Grant::new(Grantee::User(ALICE), BuiltInRole::VmUser.reference(), place);
    side.add_rule(BuiltInRole::VmUser, "/", false);
    assert!(side.alice_may(Privilege::GuestAudit, first));
    side.add_grant(&Grant { forbid: true, ..deny });
    assert!(!side.alice_may(Privilege::GuestAudit, first));
}

#[test]
fn removed_vm_loses_the_grants_of_its_pool_and_stays_hidden_by_its_deny_rules() {
    let (mut side, [first, ..]) = cluster();
    side.add_rule(BuiltInRole::VmUser, "/pools/dev", false);
    side.move_vm(first, Some(DEV));
    side.write_all(Access::of(&side.replica).removed_guest_edits(first, &vm()));
    assert!(!side.alice_may(Privilege::GuestAudit, first));
    assert_eq!(Access::of(&side.replica).pools().entries().count(), 0);

    side.add_rule(BuiltInRole::VmUser, "/", false);
    side.add_rule(BuiltInRole::VmUser, "/pools/prod", true);
    side.move_vm(first, Some(PROD));
    side.write_all(Access::of(&side.replica).removed_guest_edits(first, &vm()));
    assert!(!side.alice_may(Privilege::GuestAudit, first));
    assert!(Access::of(&side.replica).removed_guest_edits(first, &vm()).is_empty());
}

#[test]
fn scope_on_a_pool_limits_a_token_and_counts_as_a_rule_in_a_move() {
    let (mut side, [first, ..]) = cluster();
    side.add_rule(BuiltInRole::Administrator, "/", false);
    let token = ApiToken::new(TokenId([7; 16]), [0; 24]);
    let scopes = [Scope::Role(BuiltInRole::VmUser.reference(), side.resource_path("/pools/dev"))];
    let edit = Token::create_edit("ci", ALICE, &token, &scopes, None, &audit_stamp());
    side.write_edit(Subject::Token(token.id).path(), edit);
    let by = AuthMethod::Token(token.id);
    let caller = Caller::User(User { id: ALICE, name: "alice".into(), by });

    let access = Access::of(&side.replica);
    let before = access.pools_of(first, Engine::Libvirt, UUID);
    assert!(access.pool_change(&before, Some(DEV), NOW_MS).changes_rules_of_guest);
    assert!(!access.pool_change(&before, Some(PROD), NOW_MS).changes_rules_of_guest);

    assert!(!side.caller_may(&caller, Privilege::GuestPower, first));
    side.move_vm(first, Some(DEV));
    assert!(side.caller_may(&caller, Privilege::GuestPower, first));
    assert!(!side.caller_may(&caller, Privilege::GuestModify, first));
}

#[test]
fn pool_follows_a_replaced_node_and_a_restored_cluster() {
    let (mut side, [old, new, third]) = cluster();
    side.add_rule(BuiltInRole::VmUser, "/pools/dev", false);
    side.move_vm(old, Some(DEV));
    side.write_all(vm_index::listing_edits(&side.replica, old, &[UUID.into()].into(), |_| true));
    side.write_all(replacement_edits(&side.replica, &Access::of(&side.replica), old, new));
    assert!(side.alice_may(Privilege::GuestPower, new));
    assert!(!side.alice_may(Privilege::GuestPower, third));

    let mut restored = partition_side_with_founder(8, 8);
    let successor = restored.add_member(8, "pve-8");
    let replacement_of = |node: &NodeId| (*node == new).then_some(successor);
    let roster = Roster::of(&side.replica);
    let plan = Access::of(&side.replica).plan_restore(&roster, replacement_of, &audit_stamp());
    assert_eq!(plan.left_out, [""; 0]);
    restored.write_all(plan.edits);
    assert!(restored.alice_may(Privilege::GuestPower, successor));

    // The entries under both nodes change together, or the VM would end up in two pools.
    side.move_vm(new, Some(PROD));
    assert_eq!(Access::of(&side.replica).pools_of(old, Engine::Libvirt, UUID).sure, Some(PROD));
}

#[test]
fn new_guest_with_a_reused_vmid_is_not_in_the_pool() {
    let (mut side, [node, ..]) = cluster();
    let stamp = AuditStamp { by: node, ..audit_stamp() };
    let guest = |machine| Guest {
        machine: Some(machine),
        ..Guest::new(Engine::Pve, "100", "web", Kind::Vm, State::Running, "running")
    };
    side.write_all(Access::of(&side.replica).move_guest_edits(
        node,
        &guest(1).full_key(),
        Some(DEV),
    ));
    for (machine, expected) in [(1, Some(DEV)), (1, Some(DEV)), (2, None)] {
        let access = Access::of(&side.replica);
        side.write_all(reused_vmid_edits(&side.replica, &access, &[guest(machine)], &stamp));
        assert_eq!(Access::of(&side.replica).pools_of(node, Engine::Pve, "100").sure, expected);
    }
}

#[test]
fn hint_for_a_team_never_covers_other_guests() {
    let (mut side, [_, target, _]) = cluster();
    side.add_rule(BuiltInRole::VmAdministrator, "/pools/dev", false);
    let policy = policy_of(&side);
    let caller = user_caller(ALICE);
    let node = target.to_string();

    for requirement in [
        Privilege::GuestMigrate.on(Resource::Node(&node)),
        Privilege::GuestPower.on(Resource::Node(&node)),
        Privilege::GuestBackup.on(Resource::Root),
    ] {
        let Decision::Refused(refusal) = decide(&policy, &caller, requirement) else {
            panic!("allowed")
        };
        let hint = refusal.hint();
        assert!(!hint.contains("grant add") || hint.contains("--no-propagate"), "{hint}");
    }
}

impl Side {
    /// Writes the rules of `guest`, which is restored on `node` from a backup of [`vm`].
    fn restore(
        &mut self,
        node: NodeId,
        guest: &GuestKey,
        saved: &[SavedRule],
        pool: Option<PoolId>,
    ) {
        let access = Access::of(&self.replica);
        let rules = RestoredRules {
            replica: &self.replica,
            access: &access,
            original: &vm(),
            guest,
            saved,
            stamp: &AuditStamp { by: node, ..audit_stamp() },
        };
        let mut number = self.written.len() as u8;
        let mut edits = rules.deny_edits(pool, || {
            number += 1;
            GrantId([number; 16])
        });
        edits.extend(rules.grant_edits());
        self.write_all(edits);
    }

    fn revoke_all(&mut self, revoke: fn(&AuditStamp) -> Edit) {
        for id in Access::of(&self.replica).grants().filter_map(|grant| grant.id) {
            self.write_edit(Subject::Grant(id).path(), revoke(&audit_stamp()));
        }
    }
}

#[test]
fn grant_returns_with_its_guest_until_a_user_revokes_it() {
    let (mut side, [first, second, _]) = cluster();
    side.add_rule(BuiltInRole::VmUser, &format!("/nodes/pve-1/guests/libvirt/{UUID}"), false);
    let saved = SavedRule::all_on(&Access::of(&side.replica), first, &vm());

    for _ in 0..3 {
        side.revoke_all(Grant::revoke_with_guest_edit);
        assert!(!side.alice_may(Privilege::GuestPower, second));
        side.restore(second, &vm(), &saved, None);
        side.restore(second, &vm(), &saved, None);
        assert!(side.alice_may(Privilege::GuestPower, second));
        assert_eq!(Access::of(&side.replica).grants().count(), 1);
    }

    side.revoke_all(Grant::revoke_edit);
    side.restore(second, &vm(), &saved, None);
    assert!(!side.alice_may(Privilege::GuestPower, second));
}

#[test]
fn grant_of_a_removed_guest_returns_in_a_restored_cluster() {
    let (mut side, [first, ..]) = cluster();
    side.add_rule(BuiltInRole::VmUser, &format!("/nodes/pve-1/guests/libvirt/{UUID}"), false);
    let saved = SavedRule::all_on(&Access::of(&side.replica), first, &vm());
    side.revoke_all(Grant::revoke_with_guest_edit);

    let mut restored = partition_side_with_founder(8, 8);
    let node = restored.add_member(8, "pve-8");
    let roster = Roster::of(&side.replica);
    restored.write_all(
        Access::of(&side.replica).plan_restore(&roster, |_| Some(node), &audit_stamp()).edits,
    );
    assert!(!restored.alice_may(Privilege::GuestPower, node));

    restored.restore(node, &vm(), &saved, None);
    assert!(restored.alice_may(Privilege::GuestPower, node));
}

#[test]
fn copy_keeps_the_deny_rules_of_its_original_and_of_its_pool() {
    let copy = GuestKey { key: UUID.replace('1', "2"), ..vm() };
    let own_path = format!("/nodes/pve-1/guests/libvirt/{UUID}");
    for (path, pool) in [(&*own_path, None), ("/pools/prod", None), ("/pools/prod", Some(DEV))] {
        let (mut side, [first, second, _]) = cluster();
        side.move_vm(first, Some(PROD));
        side.add_rule(BuiltInRole::VmUser, "/", false);
        side.add_rule(BuiltInRole::VmUser, path, true);

        side.restore(second, &copy, &[], pool);
        if pool.is_some() {
            side.write_all(Access::of(&side.replica).move_guest_edits(second, &copy, pool));
        }
        let written = side.written.len();
        side.restore(second, &copy, &[], None);
        assert_eq!(side.written.len(), written);

        let target =
            Resource::Guest { node: &second.to_string(), engine: "libvirt", key: &copy.key };
        let power = Privilege::GuestPower.on(target);
        assert!(!decide(&policy_of(&side), &user_caller(ALICE), power).allows(), "{path}");
    }
}

impl Side {
    fn set_quota(&mut self, quota: Quota) {
        let access = Access::of(&self.replica);
        self.write_all(access.pools().get(&DEV).unwrap().update_edit(None, None, quota));
    }

    fn quota(&self) -> Quota {
        Access::of(&self.replica).pools().get(&DEV).unwrap().quota
    }

    /// Returns the cores that count in a pool, and the number of its guests of unknown size.
    fn cores_of(&self, pool: PoolId, claims: &[Claim]) -> (u64, u32) {
        let policy = policy_of(self);
        let usage = policy.access.pool_usage(&self.replica, &policy.roster, claims);
        let usage = usage.get(&pool).copied().unwrap_or_default();
        (usage.allocated.cores, usage.uncounted)
    }
}

#[test]
fn limits_of_a_quota_merge_and_survive_other_edits_and_a_restore() {
    let (mut side, _) = cluster();
    side.set_quota(Quota { cores: Some(4), memory: Some(9), disk: None });
    let mut other = split_from(&mut side);
    side.set_quota(Quota { memory: Some(0), ..Quota::default() });
    other.set_quota(Quota { disk: Some(7), ..Quota::default() });
    // A node of 0.4 writes the same edit.
    let dev = Access::of(&other.replica).pools().get(&DEV).unwrap().clone();
    other.write_all(dev.update_edit(Some("lab"), Some("ours"), Quota::default()));
    side.sync_with(&mut other);
    assert_eq!(side.quota(), Quota { cores: Some(4), memory: None, disk: Some(7) });

    let mut restored = partition_side(3);
    restored.write_all(
        Access::of(&side.replica).restore_pool_edits(&|_: &NodeId| None, &audit_stamp()),
    );
    assert_eq!(restored.quota(), side.quota());
}

#[test]
fn guest_counts_once_in_each_of_its_pools_while_one_of_its_hosts_is_a_member() {
    let (mut side, [_, second, third]) = cluster();
    side.move_vm(second, Some(DEV));
    assert_eq!(side.cores_of(DEV, &[]), (0, 1));
    let size = Allocation { cores: 3, memory: 10, disk: 10 };
    side.write_all(Allocation::edit(&side.replica, UUID, Some(size)));
    side.move_vm(third, Some(DEV));
    side.link_hosts(second, third);
    assert_eq!(side.cores_of(DEV, &[]), (3, 0));

    // A copy that has only the deny rules of a pool is not in it.
    side.add_rule(BuiltInRole::VmUser, "/pools/dev", true);
    side.write_all(Access::of(&side.replica).deny_through_pool_edits(second, &vm(), &[DEV].into()));
    assert_eq!(side.cores_of(DEV, &[]), (0, 0));

    let mut other = split_from(&mut side);
    side.move_vm(second, Some(DEV));
    other.move_vm(third, Some(PROD));
    side.sync_with(&mut other);
    assert_eq!([DEV, PROD].map(|pool| side.cores_of(pool, &[])), [(3, 0), (3, 0)]);

    let claims = [Claim { node: third, id: 1, pools: [PROD].into(), growth: size }];
    side.remove_member(second);
    assert_eq!(side.cores_of(PROD, &claims), (6, 0));
    side.remove_member(third);
    assert_eq!(side.cores_of(PROD, &claims), (0, 0));
}

#[test]
fn pool_over_one_limit_refuses_only_more_of_that() {
    let (mut side, [first, ..]) = cluster();
    side.move_vm(first, Some(DEV));
    let size = Allocation { cores: 8, memory: 10, disk: 10 };
    side.write_all(Allocation::edit(&side.replica, UUID, Some(size)));
    side.set_quota(Quota { cores: Some(4), memory: Some(15), disk: None });

    let policy = policy_of(&side);
    let usage = policy.access.pool_usage(&side.replica, &policy.roster, &[]);
    for (after, refusal) in [
        (Allocation { cores: 7, memory: 15, disk: u64::MAX }, None),
        (Allocation { cores: 9, ..size }, Some((LimitKind::Cores, 0))),
        (Allocation { memory: 16, ..size }, Some((LimitKind::Memory, 5))),
    ] {
        let growth = after.growth_since(size);
        let claim = Claim { node: first, id: 1, pools: [DEV].into(), growth };
        let error = claim.check(policy.access.pools(), &usage).err();
        assert_eq!(error.map(|error| (error.kind, error.left)), refusal, "{after:?}");
    }
}
