//! Authorization tests: for each kind of caller, against a naive reference implementation, and with
//! conflicting edits from a partition.

mod pools;
mod realms;
mod succession;

use std::collections::BTreeSet;
use std::sync::Arc;

use peerage_cluster::roster::{Roster, member_path};
use peerage_crdt::{Actor, Edit, Limits, Replica, SignedChange};
use peerage_types::id::{
    DataCenterId, GrantId, GroupId, NodeId, RoleId, SessionId, TokenId, UserId,
};
use peerage_types::identity::Keypair;
use peerage_types::time::Now;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;

const PEERAGE: u32 = 990;
const NOW_MS: u64 = 1_800_000_000_000;
const READ: Requirement<'static> = Privilege::SettingsAudit.on(Resource::Setting("storage/nas1"));
const STATUS: Requirement<'static> = Privilege::NodeAudit.on(Resource::ThisNode);
const WRITE: Requirement<'static> = Privilege::SettingsModify.on(Resource::Setting("storage/nas1"));
const ALICE: UserId = UserId([0xa1; 16]);
const OPS: GroupId = GroupId([0xb1; 16]);

#[test]
fn local_users_see_the_nodes_and_the_group_writes_by_default() {
    let policy = policy_of(&partition_side(1));
    assert!(decide(&policy, &process_caller(1000, 1000, &[]), STATUS).allows());
    assert!(!decide(&policy, &process_caller(1000, 1000, &[]), READ).allows());
    assert!(!decide(&policy, &process_caller(1000, 1000, &[]), WRITE).allows());
    let listed = Host { members: vec!["bob".into(), "alice".into()], ..(*policy.host).clone() };
    let listed = Policy { host: Arc::new(listed), ..policy.clone() };
    for (policy, caller) in [
        (&policy, process_caller(1000, PEERAGE, &[])),
        (&policy, process_caller(1000, 1000, &[27, PEERAGE])),
        (&listed, process_caller(1000, 1000, &[])),
    ] {
        let decision = decide(policy, &caller, WRITE);
        assert!(decision.allows(), "{decision}");
        let reason = decision.reason(policy);
        assert_eq!(reason, "local:group has the role Administrator on / (by default)");
    }
}

#[test]
fn root_and_agent_user_bypass_deny_rules() {
    let mut side = partition_side(1);
    for rank in Rank::ALL {
        side.add_grant(&Grant { forbid: true, ..admin_grant(Grantee::Local(rank, None)) });
    }
    let policy = policy_of(&side);
    for (uid, reason) in [(0, "root has all privileges"), (991, "the agent's own system user")] {
        let caller = process_caller(uid, 5, &[]);
        let decision = decide(&policy, &caller, WRITE);
        assert!(decision.allows() && decision.to_string().starts_with(reason), "{decision}");
    }
    assert!(!decide(&policy, &process_caller(1000, PEERAGE, &[]), READ).allows());
}

#[test]
fn denial_names_the_missing_right_and_a_fix() {
    let side = side_with_alice();
    let policy = policy_of(&side);
    let refusal = |caller: &Caller| match decide(&policy, caller, WRITE) {
        Decision::Refused(refusal) => (refusal.to_string(), refusal.hint()),
        Decision::Allowed(_) => panic!("{caller}"),
    };
    let missing = "permission denied for alice: this requires settings.modify on \
         /settings/storage/nas1; the role SettingsEditor includes it";
    let (message, hint) = refusal(&process_caller(1000, 1000, &[27]));
    assert_eq!(message, missing);
    assert_eq!(
        hint,
        "use sudo; root can also make you an administrator of the whole cluster: usermod -aG peerage alice"
    );
    let (message, hint) = refusal(&user_caller(ALICE));
    assert_eq!(message, missing);
    let command = "`peerage grant add --to user:alice --role SettingsEditor --path \
                   /settings/storage/nas1`";
    assert!(hint.starts_with("root on any node can") && hint.ends_with(command), "{hint}");
    let nameless = Process { user: None, ..local_process(1000, 1000, &[]) };
    let (message, hint) = refusal(&Caller::Process(nameless));
    assert!(
        message.starts_with("permission denied for uid 1000") && !hint.contains("usermod"),
        "{hint}"
    );
}

#[test]
fn missing_host_group_has_no_members() {
    let policy = policy_of(&partition_side(1));
    let host = Host { group_id: None, members: vec!["alice".into()], ..(*policy.host).clone() };
    let policy = Policy { host: Arc::new(host), ..policy };
    let caller = process_caller(1000, 1000, &[0]);
    let Decision::Refused(refusal) = decide(&policy, &caller, WRITE) else { panic!() };
    assert!(refusal.hint().contains("does not exist on this host"), "{}", refusal.hint());
}

/// Restores the permissions into a new cluster, which has a different first node and no other
/// members.
#[test]
fn restore_keeps_rights_and_disabled_defaults() {
    let mut old = partition_side(1);
    old.add_member(1, "pve-1");
    old.add_member(7, "pve-7");
    old.add_user(ALICE, "alice");
    old.add_group(OPS, "ops");
    old.update_user(ALICE, &joining(OPS));
    let role = BuiltInRole::reference;
    let storage = old.resource_path("/settings/storage");
    old.add_grant(&Grant::new(Grantee::Group(OPS), role(BuiltInRole::SettingsEditor), storage));
    let own = old.resource_path(&format!("/nodes/{}", old.id()));
    old.add_grant(&Grant::new(Grantee::User(ALICE), role(BuiltInRole::Operator), own));
    let on_gone = old.resource_path("/nodes/pve-7");
    old.add_grant(&Grant::new(Grantee::User(ALICE), role(BuiltInRole::Operator), on_gone));
    let all = Grantee::Local(Rank::Group, None);
    // This grant's role was removed, which revoked the grant.
    let of_old = RoleRef::Custom(RoleId([5; 16]));
    let default = old.add_grant(&Grant::new(all, of_old, ResourcePath::root()));
    old.revoke_grant(default);
    let mut new = partition_side_with_founder(2, 2);
    new.add_member(2, "pve-2");
    let was = old.id();
    let is = new.id();

    let takes_place = |node: &NodeId| (*node == was).then_some(is);
    let roster = Roster::of(&old.replica);
    let plan = Access::of(&old.replica).plan_restore(&roster, takes_place, &audit_stamp());
    plan.edits.into_iter().for_each(|(path, edit)| new.write_edit(path, edit));

    assert_eq!(plan.left_out, ["the grant of Operator to user:alice on /nodes/pve-7"]);
    let policy = policy_of(&new);
    assert!(decide(&policy, &user_caller(ALICE), WRITE).allows());
    let own = is.to_string();
    let steers = Privilege::NodeModify.on(Resource::Node(&own));
    assert!(decide(&policy, &user_caller(ALICE), steers).allows());
    assert!(
        !decide(&policy, &process_caller(1000, PEERAGE, &[]), WRITE).allows(),
        "it was taken away"
    );
}

#[test]
fn renaming_a_node_or_user_keeps_rights() {
    let mut side = side_with_alice();
    let node = side.add_member(7, "pve-7");
    let place = side.resource_path("/nodes/pve-7");
    side.add_grant(&Grant::new(Grantee::User(ALICE), BuiltInRole::Operator.reference(), place));
    let may = |side: &Side, name: &str| {
        let policy = policy_of(side);
        decide(&policy, &user_caller(ALICE), Privilege::NodeModify.on(Resource::Node(name)))
            .allows()
    };
    assert!(may(&side, "pve-7") && !may(&side, "pve-1"));
    side.write_edit(member_path(&node), Roster::rename_edit(&"web".parse().unwrap()));
    side.update_user(
        ALICE,
        &AccountUpdate { name: Some("alicia".into()), ..AccountUpdate::default() },
    );
    assert!(may(&side, "web") && may(&side, &node.to_string()) && !may(&side, "pve-7"));
    let access = Access::of(&side.replica);
    let shown: Vec<_> = access
        .grants()
        .map(|g| access.format_resource_path(&g.place, &Roster::of(&side.replica)))
        .collect();
    assert_eq!(shown, ["/nodes/web"]);
}

/// A token with full scope must not invite nodes or manage access. Otherwise a stolen token could
/// give permanent administrator access through another token, a new user, or root on an invited
/// host.
#[test]
fn full_scope_token_cannot_escalate() {
    let mut side = side_with_admin_alice();
    let token = ApiToken::new(TokenId([3; 16]), [0; 24]);
    let edit = Token::create_edit("t", ALICE, &token, &[Scope::All], None, &audit_stamp());
    side.write_edit(Subject::Token(token.id).path(), edit);
    let policy = policy_of(&side);
    let by = AuthMethod::Token(token.id);
    let caller = Caller::User(User { id: ALICE, name: "alice".into(), by });
    let may =
        |privilege: Privilege| decide(&policy, &caller, privilege.on(Resource::Root)).allows();
    assert!(may(Privilege::SettingsModify) && may(Privilege::AccessAudit));
    assert!(
        !may(Privilege::MemberInvite)
            && !may(Privilege::AccessModify)
            && !may(Privilege::AccessKeys)
    );
}

#[test]
fn administrator_token_is_told_why_it_lacks_a_newer_privilege() {
    let mut side = side_with_admin_alice();
    let token = ApiToken::new(TokenId([3; 16]), [0; 24]);
    let scopes = [Scope::Role(BuiltInRole::Administrator.reference(), side.resource_path("/"))];
    let edit = Token::create_edit("ci", ALICE, &token, &scopes, None, &audit_stamp());
    side.write_edit(Subject::Token(token.id).path(), edit);
    let policy = policy_of(&side);
    let by = AuthMethod::Token(token.id);
    let caller = Caller::User(User { id: ALICE, name: "alice".into(), by });

    for (privilege, way_out) in [
        (Privilege::GuestCreate, "--role VmAdministrator --path /`"),
        (Privilege::NodeShell, "`peerage role add ROLE node.shell`"),
    ] {
        let Decision::Refused(refusal) = decide(&policy, &caller, privilege.on(Resource::Root))
        else {
            panic!("the token has {}", privilege.name());
        };
        let hint = refusal.hint();
        assert!(hint.contains("an upgrade widens no token") && hint.contains(way_out), "{hint}");
        assert!(!hint.contains("--scope Administrator"), "{hint}");
    }
}

#[test]
fn node_rules_transfer_to_its_replacement() {
    let mut side = side_with_admin_alice();
    let old = side.add_member(7, "pve-7");
    let new = side.add_member(8, "pve-8");
    let place = side.resource_path("/nodes/pve-7");
    side.add_grant(&Grant {
        place: place.clone(),
        forbid: true,
        ..admin_grant(Grantee::User(ALICE))
    });
    let token = ApiToken::new(TokenId([3; 16]), [0; 24]);
    let scope = [Scope::Role(BuiltInRole::Operator.reference(), place)];
    let edit = Token::create_edit(
        "t",
        ALICE,
        &token,
        &scope,
        None,
        &AuditStamp { by: old, ..audit_stamp() },
    );
    side.write_edit(Subject::Token(token.id).path(), edit);
    let edits = Access::replace_node_edits(&side.replica, old, new);
    assert_eq!(edits.len(), 2);
    edits.into_iter().for_each(|(path, edit)| side.write_edit(path, edit));
    let policy = policy_of(&side);
    let may = |name| {
        let requirement = Privilege::NodeModify.on(Resource::Node(name));
        decide(&policy, &user_caller(ALICE), requirement).allows()
    };
    assert!(may("pve-7") && !may("pve-8"));
    let scopes = &policy.access.token(&token.id).unwrap().scopes;
    assert_eq!(scopes[0].to_string(), format!("Operator@/nodes/{new}"));
    let record = side.replica.document(&Subject::Token(token.id).path()).unwrap();
    let made_on =
        record.fields().find(|(field, ..)| field.as_str() == "token").unwrap().1["by"].clone();
    assert_eq!(made_on, serde_json::json!(old), "where it was made stays history");
}

#[test]
fn grant_on_root_path_permanently_replaces_default() {
    let mut side = partition_side(1);
    let others = Grantee::Local(Rank::Others, None);
    let looks = |place| Grant::new(others, BuiltInRole::Auditor.reference(), place);
    let caller = process_caller(1000, 1000, &[]);
    let sees = |side: &Side, path: &str| {
        let policy = policy_of(side);
        decide(&policy, &caller, Privilege::SettingsAudit.on(Resource::Setting(path))).allows()
    };
    let part = side.add_grant(&looks(side.resource_path("/settings/storage")));
    side.revoke_grant(part);
    assert!(
        decide(&policy_of(&side), &caller, STATUS).allows(),
        "who may grant on a part takes nothing away elsewhere"
    );
    let all = side.add_grant(&looks(ResourcePath::root()));
    side.revoke_grant(all);
    assert!(!sees(&side, "storage/nas1") && !decide(&policy_of(&side), &caller, STATUS).allows());
    side.add_grant(&looks(side.resource_path("/settings/storage")));
    assert!(sees(&side, "storage/nas1") && !sees(&side, "dns"));
}

#[test]
fn grants_and_accounts_are_valid_until_expiry() {
    let mut side = side_with_alice();
    side.add_grant(&Grant { until_ms: Some(NOW_MS + 1000), ..admin_grant(Grantee::User(ALICE)) });
    let policy = policy_of(&side);
    let at = |now_ms| Policy { now_ms, ..policy.clone() };
    assert!(decide(&at(NOW_MS + 999), &user_caller(ALICE), WRITE).allows());
    assert!(!decide(&at(NOW_MS + 1000), &user_caller(ALICE), WRITE).allows());
    let update = AccountUpdate { expires_ms: Some(Some(NOW_MS + 500)), ..AccountUpdate::default() };
    side.update_user(ALICE, &update);
    let policy = Policy { now_ms: NOW_MS + 500, ..self::policy_of(&side) };
    let alice = user_caller(ALICE);
    let own = Privilege::AccessKeys.on(Resource::Own);
    let decision = decide(&policy, &alice, own);
    assert_eq!(decision.to_string(), "the user alice has expired");
}

#[test]
fn suspended_grant_resumes_afterwards() {
    let mut side = side_with_alice();
    let id = side.add_grant(&admin_grant(Grantee::User(ALICE)));
    side.write_edit(Subject::Grant(id).path(), Grant::suspend_edit(&audit_stamp(), NOW_MS + 1000));
    let forbid = Grant { forbid: true, ..admin_grant(Grantee::Local(Rank::Others, None)) };
    let forbid = side.add_grant(&forbid);
    side.write_edit(
        Subject::Grant(forbid).path(),
        Grant::suspend_edit(&audit_stamp(), NOW_MS + 1000),
    );
    let policy = policy_of(&side);
    let at = |now_ms| Policy { now_ms, ..policy.clone() };
    let others = process_caller(1000, 1000, &[]);
    for (now_ms, alice, other) in [(NOW_MS + 999, false, true), (NOW_MS + 1000, true, false)] {
        assert_eq!(decide(&at(now_ms), &user_caller(ALICE), WRITE).allows(), alice, "{now_ms}");
        assert_eq!(decide(&at(now_ms), &others, STATUS).allows(), other, "{now_ms}");
    }
    side.revoke_grant(id);
    let policy = Policy { now_ms: NOW_MS + 9999, ..self::policy_of(&side) };
    assert!(!decide(&policy, &user_caller(ALICE), WRITE).allows(), "it ended for good");
}

#[test]
fn concurrent_edits_resolve_to_fewer_rights() {
    let mut a = side_with_alice();
    let mut b = partition_side(2);
    let groups = [OPS, GroupId([0xb2; 16])];
    groups.iter().for_each(|group| a.add_group(*group, "ops"));
    let [ops, barred] = groups;
    a.update_user(ALICE, &joining(ops));
    a.add_grant(&admin_grant(Grantee::Group(ops)));
    a.add_grant(&Grant { forbid: true, ..admin_grant(Grantee::Group(barred)) });
    b.sync_with(&mut a);
    let may = |side: &Side| decide(&policy_of(side), &user_caller(ALICE), WRITE).allows();
    assert!(may(&a) && may(&b));

    // One side removes alice from the privileged group, the other re-adds her.
    a.update_user(ALICE, &leaving(ops));
    b.update_user(ALICE, &leaving(ops));
    b.update_user(ALICE, &joining(ops));
    assert!(!may(&a) && may(&b));
    b.sync_with(&mut a);
    assert!(!may(&a) && !may(&b));
    a.update_user(ALICE, &joining(ops));
    b.sync_with(&mut a);
    assert!(may(&a) && may(&b), "a later decision settles it");

    // One side adds her to the denied group, the other removes her from it.
    a.update_user(ALICE, &joining(barred));
    b.sync_with(&mut a);
    a.update_user(ALICE, &leaving(barred));
    b.update_user(ALICE, &leaving(barred));
    b.update_user(ALICE, &joining(barred));
    b.sync_with(&mut a);
    assert!(!may(&a) && !may(&b));
    b.update_user(ALICE, &leaving(barred));
    b.sync_with(&mut a);
    assert!(may(&a));

    // One side disables her, the other changes her in other ways, and enables her.
    a.update_user(ALICE, &AccountUpdate { enabled: Some(false), ..AccountUpdate::default() });
    b.update_user(ALICE, &AccountUpdate { enabled: Some(false), ..AccountUpdate::default() });
    b.update_user(ALICE, &AccountUpdate { enabled: Some(true), ..AccountUpdate::default() });
    b.sync_with(&mut a);
    assert!(!may(&a) && !may(&b));
}

#[test]
fn removal_wins_over_concurrent_edits() {
    let mut a = side_with_alice();
    let mut b = partition_side(2);
    let id = a.add_grant(&admin_grant(Grantee::User(ALICE)));
    b.sync_with(&mut a);
    let gone =
        Access::of(&a.replica).remove_edits(&a.replica, Subject::User(ALICE), &audit_stamp());
    assert_eq!(gone.len(), 2, "the user, and the grant to it");
    gone.into_iter().for_each(|(path, edit)| a.write_edit(path, edit));
    let update = AccountUpdate {
        enabled: Some(true),
        password: Some("x".into()),
        ..AccountUpdate::default()
    };
    b.update_user(ALICE, &update);
    b.sync_with(&mut a);
    for side in [&a, &b] {
        let access = Access::of(&side.replica);
        assert!(access.account(&ALICE).is_none() && access.grant_named(&id.to_string()).is_none());
        let policy = policy_of(side);
        let caller = user_caller(ALICE);
        let decision = decide(&policy, &caller, READ);
        assert!(decision.to_string().contains("no longer exists"), "{decision}");
    }
}

#[test]
fn first_claim_wins_a_user_name_conflict() {
    let mut a = partition_side(1);
    let mut b = partition_side(2);
    a.now_ms += 5;
    a.add_user(UserId([1; 16]), "carol");
    b.add_user(UserId([2; 16]), "Carol");
    b.sync_with(&mut a);
    for side in [&a, &b] {
        let access = Access::of(&side.replica);
        assert_eq!(access.account_named("carol").unwrap().id, UserId([2; 16]));
        assert_eq!(access.name_of(&UserId([1; 16])), "carol~01010101");
    }
}

#[test]
fn full_id_takes_precedence_over_a_name() {
    let mut side = side_with_alice();
    let bob = UserId([0xb0; 16]);
    let carol = UserId([0xca; 16]);
    side.add_user(bob, &ALICE.to_string());
    side.add_user(carol, &ALICE.to_string()[..8]);
    let access = Access::of(&side.replica);
    let found = |text: &str| access.account_named(text).map(|account| account.id);
    assert_eq!(found(&ALICE.to_string()), Some(ALICE));
    assert_eq!(found(&ALICE.to_string()[..8]), Some(carol), "a name comes before a part of an id");
    assert_eq!(found(&bob.to_string()[..8]), Some(bob));
    assert_eq!(found(&bob.to_string()[..7]), None);
}

#[test]
fn ambiguous_id_prefix_matches_nothing() {
    let mut side = partition_side(1);
    let mut other = ALICE;
    other.0[15] ^= 1;
    side.add_user(ALICE, "alice");
    side.add_user(other, "bob");
    let access = Access::of(&side.replica);
    assert!(access.account_named(&ALICE.to_string()[..8]).is_none());
    assert_eq!(access.account_named(&other.to_string()).unwrap().id, other);
}

#[test]
fn lockout_of_last_administrator_is_detected() {
    let mut side = side_with_admin_alice();
    let without_password = policy_of(&side);
    side.update_user(
        ALICE,
        &AccountUpdate { password: Some("hash".into()), ..AccountUpdate::default() },
    );
    let now = policy_of(&side);
    let after = |update: &AccountUpdate| {
        let subject = Subject::User(ALICE);
        let edit = Access::update_edit(&side.replica, subject, update);
        let edits = [(subject.path(), edit)];
        let access =
            now.access.with_edits(&side.replica, &edits, peerage_types::time::Hlc::at(NOW_MS));
        Policy { access: Arc::new(access), ..now.clone() }
    };
    assert!(now.is_locked_out_by(&after(&AccountUpdate {
        enabled: Some(false),
        ..AccountUpdate::default()
    })));
    let expires = AccountUpdate { expires_ms: Some(Some(NOW_MS * 2)), ..AccountUpdate::default() };
    assert!(now.is_locked_out_by(&after(&expires)), "that would be later, but for good");
    assert!(!now.is_locked_out_by(&after(&AccountUpdate {
        comment: Some("x".into()),
        ..AccountUpdate::default()
    })));
    assert!(!without_password.is_locked_out_by(&after(&expires)), "there was none before");

    // A deny rule on `/access` is a lockout too, because the user could not remove that rule.
    side.deny_alice("/access");
    assert!(now.is_locked_out_by(&policy_of(&side)));
}

#[test]
fn group_nesting_is_bounded_and_detects_cycles() {
    let mut side = partition_side(1);
    let group = |n: u8| GroupId([n; 16]);
    (0..10).for_each(|n| side.add_group(group(n), &format!("g{n}")));
    side.add_user(ALICE, "alice");
    side.update_user(ALICE, &joining(group(0)));
    for n in 0..9 {
        side.update_group(group(n), &joining(group(n + 1)));
    }
    let access = Access::of(&side.replica);
    let all = &access.account(&ALICE).unwrap().all_groups;
    assert_eq!((all.sure.len(), all.maybe.len()), (NESTING_MAX, 10), "a forbid reaches farther");
    assert!(access.nesting_of_group(group(2)) > NESTING_MAX, "ten stand in a row");
    side.update_group(group(7), &leaving(group(8)));
    let access = Access::of(&side.replica);
    assert_eq!(access.nesting_of_group(group(2)), NESTING_MAX);
    assert_eq!(access.nesting_of_group(group(8)), 2);
    side.update_group(group(9), &joining(group(8)));
    let access = Access::of(&side.replica);
    assert!(access.nesting_of_group(group(9)) > NESTING_MAX, "a circle is deeper than any bound");
    assert_eq!(
        access.nesting_of_group(group(2)),
        NESTING_MAX,
        "which is none of the others' fault"
    );
}

/// Six fully connected layers of 18 groups form 34 million nesting chains, so computing the depth
/// must not enumerate them.
#[test]
fn nesting_depth_is_not_exponential() {
    let mut side = partition_side(1);
    let group = |layer: u8, n: u8| GroupId([layer * 18 + n; 16]);
    for layer in 0..6 {
        for n in 0..18 {
            let outer = (layer > 0).then(|| (0..18).map(|n| group(layer - 1, n)).collect());
            let name = Some(format!("g{layer}-{n}"));
            let update = AccountUpdate {
                name,
                enters: outer.unwrap_or_default(),
                ..AccountUpdate::default()
            };
            side.write_edit(
                Subject::Group(group(layer, n)).path(),
                update.create_edit(&audit_stamp()),
            );
        }
    }
    assert_eq!(Access::of(&side.replica).nesting_of_group(group(3, 3)), 6);
}

#[test]
fn deny_rule_matches_any_unicode_form_of_its_path() {
    let mut side = side_with_admin_alice();
    side.deny_alice("/settings/dns/caf\u{e9}");
    let policy = policy_of(&side);
    for path in ["dns/caf\u{e9}", "dns/cafe\u{301}", "dns/cafe\u{301}/x"] {
        let requirement = Privilege::SettingsAudit.on(Resource::Setting(path));
        assert!(!decide(&policy, &user_caller(ALICE), requirement).allows(), "{path}");
    }
}

#[test]
fn account_manager_cannot_manage_stronger_accounts() {
    let mut side = partition_side(1);
    let bob = UserId([0xb0; 16]);
    let carol = UserId([0xca; 16]);
    for (id, name) in [(ALICE, "alice"), (bob, "bob"), (carol, "carol")] {
        side.add_user(id, name);
    }
    side.add_grant(&admin_grant(Grantee::User(ALICE)));
    let place = side.resource_path("/access");
    side.add_grant(&Grant { place, ..admin_grant(Grantee::User(bob)) });
    let policy = policy_of(&side);
    for privilege in [Privilege::AccessKeys, Privilege::AccessModify] {
        let may = |who, whom| {
            decide(&policy, &user_caller(who), privilege.on(Resource::Account(whom))).allows()
        };
        assert!(may(bob, "carol") && may(bob, "bob") && may(ALICE, "bob") && may(ALICE, "alice"));
        assert!(!may(bob, "alice"));
        let bob = user_caller(bob);
        let requirement = privilege.on(Resource::Account("alice"));
        let Decision::Refused(refusal) = decide(&policy, &bob, requirement) else { panic!() };
        assert!(refusal.to_string().contains("alice has access.modify on /"), "{refusal}");
        assert_eq!(refusal.hint(), "ask alice or root on any node to do this");
    }
    let looks = Privilege::AccessAudit.on(Resource::Account("alice"));
    assert!(decide(&policy, &user_caller(bob), looks).allows());

    // A user who invites their own host becomes root on a member, and can then manage permissions.
    let invites = BuiltInRole::Inviter.reference();
    side.add_grant(&Grant::new(Grantee::User(carol), invites, ResourcePath::root()));
    let policy = self::policy_of(&side);
    let bob = user_caller(bob);
    for on in [Resource::Account("carol"), Resource::Path("/access/users/carol")] {
        let decision = decide(&policy, &bob, Privilege::AccessKeys.on(on));
        assert!(decision.to_string().contains("carol has member.invite on /"), "{decision}");
    }
}

#[test]
fn any_deny_rule_makes_is_allowed_everywhere_false() {
    let mut side = side_with_alice();
    let bob = UserId([0xb0; 16]);
    side.add_user(bob, "bob");
    side.add_grant(&Grant { propagate: false, ..admin_grant(Grantee::User(ALICE)) });
    let everywhere = |side: &Side, id| {
        is_allowed_everywhere(&policy_of(side), &user_caller(id), Privilege::MemberInvite)
    };
    assert!(!everywhere(&side, ALICE));
    side.add_grant(&admin_grant(Grantee::User(ALICE)));
    assert!(everywhere(&side, ALICE) && !everywhere(&side, bob));
    side.deny_alice("/nodes");
    assert!(!everywhere(&side, ALICE));
    assert!(is_allowed_everywhere(
        &policy_of(&side),
        &process_caller(0, 0, &[]),
        Privilege::MemberInvite
    ));
}

#[test]
fn denial_hint_names_the_overriding_deny_rule() {
    let mut side = side_with_alice();
    let place = side.resource_path("/settings/dns");
    let may = Grant { place, ..admin_grant(Grantee::User(ALICE)) };
    side.add_grant(&may);
    side.add_grant(&Grant { forbid: true, ..may });
    let policy = policy_of(&side);
    let alice = user_caller(ALICE);
    let requirement = Privilege::SettingsModify.on(Resource::Anywhere);
    let Decision::Refused(refusal) = decide(&policy, &alice, requirement) else { panic!() };
    assert!(refusal.hint().contains("`peerage grant remove"), "{}", refusal.hint());
}

#[test]
fn grant_path_must_match_a_resource_type() {
    let mut side = partition_side(1);
    side.add_member(1, "pve-1");
    side.add_user(ALICE, "alice");
    for path in ["/", "/nodes", "/nodes/pve-1", "/settings/dns/lan", "/access/users/alice"] {
        let _ = side.resource_path(path);
    }
    let access = Access::of(&side.replica);
    let error = |path| {
        access.parse_resource_path(path, &Roster::of(&side.replica)).unwrap_err().to_string()
    };
    for path in ["/access/user/alice", "/access/groups", "/node/pve-1", "/nodes/pve-1/x", "dns"] {
        assert!(error(path).contains("not a valid permission path"), "{path}");
    }
    assert!(error("/settings/a b").contains("contains ' '"), "{}", error("/settings/a b"));
}

#[test]
fn deny_rule_outlives_its_role_and_group() {
    let mut a = side_with_admin_alice();
    let mut b = partition_side(2);
    let barred = OPS;
    let inner = GroupId([0xb2; 16]);
    let role = RoleId([7; 16]);
    a.add_group(barred, "barred");
    a.add_group(inner, "inner");
    a.update_group(inner, &joining(barred));
    a.update_user(ALICE, &joining(inner));
    let privileges = PrivilegeSet::of([Privilege::SettingsModify]);
    let edit = CustomRole::update_edit(None, Some("writes"), None, Some(privileges));
    a.write_edit(Subject::Role(role).path(), audit_stamp().stamp_creation(edit));
    b.sync_with(&mut a);
    let may = |side: &Side| decide(&policy_of(side), &user_caller(ALICE), WRITE).allows();
    assert!(may(&a) && may(&b));

    // One side denies the role, the other removes it.
    let forbid = Grant::new(Grantee::User(ALICE), RoleRef::Custom(role), ResourcePath::root());
    let forbid = a.add_grant(&Grant { forbid: true, ..forbid });
    let gone = Access::of(&b.replica).remove_edits(&b.replica, Subject::Role(role), &audit_stamp());
    gone.into_iter().for_each(|(path, edit)| b.write_edit(path, edit));
    b.sync_with(&mut a);
    assert!(!may(&a) && !may(&b));
    a.revoke_grant(forbid);
    b.sync_with(&mut a);
    assert!(may(&a) && may(&b));

    // One side denies a group, the other removes the subgroup through which alice is in it.
    a.add_grant(&Grant { forbid: true, ..admin_grant(Grantee::Group(barred)) });
    let gone =
        Access::of(&b.replica).remove_edits(&b.replica, Subject::Group(inner), &audit_stamp());
    gone.into_iter().for_each(|(path, edit)| b.write_edit(path, edit));
    b.sync_with(&mut a);
    assert!(!may(&a) && !may(&b));
    let access = Access::of(&a.replica);
    let groups = &access.account(&ALICE).unwrap().groups;
    assert_eq!(access.names_of_groups(groups), ["inner~b2b2b2b2"], "so that she can be taken out");
    assert_eq!(access.group_among(groups, "inner~b2b2b2b2"), Some(inner));
    a.update_user(ALICE, &leaving(inner));
    b.sync_with(&mut a);
    assert!(may(&a) && may(&b));
}

#[test]
fn concurrent_passwords_are_void_and_end_sessions() {
    let mut a = side_with_alice();
    let mut b = partition_side(2);
    let set = |password: &str, generation: &str| AccountUpdate {
        password: Some(password.into()),
        generation: Some(generation.into()),
        ..AccountUpdate::default()
    };
    a.update_user(ALICE, &set("old", "g0"));
    b.sync_with(&mut a);
    a.update_user(ALICE, &set("the administrator's", "g1"));
    b.update_user(
        ALICE,
        &AccountUpdate { generation: Some("g2".into()), ..AccountUpdate::default() },
    );
    b.sync_with(&mut a);
    let account = |side: &Side| Access::of(&side.replica).account(&ALICE).unwrap().clone();
    for side in [&a, &b] {
        let account = account(side);
        assert_eq!(account.password.as_deref(), Some("the administrator's"));
        assert!(!["g1", "g2"].contains(&&*account.generation), "{}", account.generation);
    }
    a.update_user(ALICE, &set("the administrator's next", "g3"));
    b.update_user(ALICE, &set("the thief's", "g4"));
    b.sync_with(&mut a);
    for side in [&a, &b] {
        assert!(account(side).password.is_none() && account(side).password_contested);
    }
    a.update_user(ALICE, &set("hers", "g5"));
    b.sync_with(&mut a);
    let account = account(&b);
    assert_eq!((account.password.as_deref(), &*account.generation), (Some("hers"), "g5"));
    assert!(!account.password_contested);
}

#[test]
fn ticket_is_valid_on_all_members_until_revoked() {
    let mut a = side_with_alice();
    let mut b = partition_side(2);
    a.update_user(
        ALICE,
        &AccountUpdate { generation: Some("g1".into()), ..AccountUpdate::default() },
    );
    let signer = a.add_member(1, "pve-1");
    b.sync_with(&mut a);
    let key = Keypair::from_seed([1; 32]);
    let dc = Some(partition_side(1).replica.datacenter());
    let bearer = Bearer::User { id: ALICE, generation: "g1".into() };
    let ticket = Ticket::new(signer, dc, SessionId([5; 16]), bearer, NOW_MS);
    let text = ticket.signed(&key);
    let read = Ticket::read(&text).unwrap();
    assert_eq!(read, ticket);
    let caller = |side: &Side, now_ms| read.caller(&Policy { now_ms, ..policy_of(side) }, dc);
    assert!(matches!(caller(&b, NOW_MS), Ok(Caller::User(_))));
    let hour = IDLE_MAX.as_millis() as u64;
    assert_eq!(caller(&b, NOW_MS + hour), Err(TicketError::Idle));
    assert_eq!(caller(&b, NOW_MS + 24 * hour), Err(TicketError::Over));
    assert_eq!(read.caller(&policy_of(&b), None), Err(TicketError::Elsewhere));
    let renewed = read.renewed(b.id(), dc, NOW_MS + hour / 2).unwrap();
    assert_eq!((renewed.session, renewed.times.begun_ms), (ticket.session, NOW_MS));
    assert_eq!(renewed.times.idle_ms(), NOW_MS + hour / 2 + hour);

    // A ticket cannot be altered, or signed on behalf of another node.
    for at in (0..text.len()).step_by(7) {
        let mut other = text.clone().into_bytes();
        other[at] = if other[at] == b'A' { b'B' } else { b'A' };
        assert!(Ticket::read(std::str::from_utf8(&other).unwrap()).is_err(), "{at}");
    }
    let stolen = ticket.signed(&Keypair::from_seed([2; 32]));
    assert_eq!(Ticket::read(&stolen), Err(TicketError::Altered));

    // A member cannot issue a ticket that outlives its own removal, or that begins in the future.
    let times = Times { begun_ms: NOW_MS + 99 * hour, made_ms: NOW_MS, is_extended: false };
    let early = Ticket { times, ..ticket.clone() }.caller(&policy_of(&b), dc);
    assert_eq!(early, Err(TicketError::Early));
    let mut apart = partition_side(3);
    a.sync_with(&mut apart);
    let renewed = read.renewed(apart.id(), dc, NOW_MS + hour / 2).unwrap();
    apart.remove_member(signer);
    let gone = renewed.caller(&Policy { now_ms: NOW_MS + hour / 2, ..policy_of(&apart) }, dc);
    assert_eq!(gone, Err(TicketError::SignerGone("pve-1".into())));

    // A session ends when it is revoked, when all of its user's are, or when its signer is removed.
    let ended =
        Access::of(&a.replica).revoke_session_edit(ticket.session, ticket.times.ends_ms(), NOW_MS);
    a.write_edit(Subject::Ended.path(), ended.unwrap());
    assert_eq!(caller(&a, NOW_MS), Err(TicketError::Ended));
    b.update_user(
        ALICE,
        &AccountUpdate { generation: Some("g2".into()), ..AccountUpdate::default() },
    );
    assert_eq!(caller(&b, NOW_MS), Err(TicketError::Ended));
    b.remove_member(signer);
    assert_eq!(caller(&b, NOW_MS), Err(TicketError::SignerGone("pve-1".into())));
}

#[test]
fn login_link_ticket_is_valid_on_its_host_only() {
    let side = partition_side(1);
    let bearer = Bearer::Local { uid: 0, name: Some("root".into()) };
    let alone = Ticket::new(side.id(), None, SessionId([5; 16]), bearer.clone(), NOW_MS);
    let policy = policy_of(&side);
    let caller = alone.caller(&policy, Some(side.replica.datacenter())).unwrap();
    assert!(decide(&policy, &caller, WRITE).allows(), "and it outlasts the founding");
    assert_eq!(caller.actor().via, "session");
    let here = policy.clone();
    let dc = Some(side.replica.datacenter());
    let other = Policy { me: NodeId([8; 32]), ..policy };
    assert_eq!(alone.caller(&other, None), Err(TicketError::Elsewhere));
    let member = Ticket { datacenter: dc, ..alone };
    assert!(member.caller(&here, dc).is_ok());
    assert!(member.caller(&other, dc).is_err(), "a user of one host is nobody on others");
}

#[test]
fn caller_maps_to_actor_and_round_trips() {
    let process = local_process(1000, 1000, &[27]);
    let forwarded = |asker| Caller::Forwarded(Forwarded { by: NodeId([0xab; 32]), asker });
    let local = Local { name: "alice".into(), rank: Rank::Group };
    let carol = |by| User { id: UserId([7; 16]), name: "carol".into(), by };
    let session = AuthMethod::Session { id: SessionId([1; 16]), signer: NodeId([0xcd; 32]) };
    let node = format!("node {}", "ab".repeat(32));
    for (caller, who, via) in [
        (Caller::Process(process.clone()), "alice", "socket"),
        (Caller::Process(Process { user: None, ..process.clone() }), "uid 1000", "socket"),
        (Caller::Process(Process { user: None, uid: 0, ..process.clone() }), "root", "socket"),
        (Caller::User(carol(session.clone())), "carol", "session cdcdcdcd"),
        (Caller::User(carol(AuthMethod::Token(TokenId([2; 16])))), "carol", "token 02020202"),
        (forwarded(OriginalCaller::User(carol(session))), "carol via abababab", node.as_str()),
        (forwarded(OriginalCaller::Local(local)), "alice via abababab", node.as_str()),
    ] {
        assert_eq!(caller.actor(), Actor { who: who.into(), via: via.into() });
        let bytes = peerage_types::codec::encode(&caller);
        assert_eq!(peerage_types::codec::decode::<Caller>(&bytes, 4096).unwrap(), caller);
    }
}

/// A generated RBAC configuration, for comparing decisions with the reference implementation. Small
/// indices stand for IDs.
#[derive(Debug, Clone)]
struct Case {
    /// The groups of each of two users, and of each of four groups.
    users: [BTreeSet<usize>; 2],
    groups: [BTreeSet<usize>; 4],
    grants: Vec<GeneratedGrant>,
    scopes: Vec<(Option<usize>, usize)>,
}

#[derive(Debug, Clone)]
struct GeneratedGrant {
    to: GeneratedGrantee,
    role: usize,
    place: usize,
    propagate: bool,
    forbid: bool,
    ended: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum GeneratedGrantee {
    User(usize),
    Group(usize),
    Token,
    Local(Rank),
}

const ROLES: [BuiltInRole; 4] = [
    BuiltInRole::Administrator,
    BuiltInRole::Auditor,
    BuiltInRole::SettingsEditor,
    BuiltInRole::Inviter,
];

/// The paths to grant on. `SELF` stands for the node's ID.
const GRANT_PATHS: [&str; 7] = [
    "/",
    "/settings",
    "/settings/storage",
    "/settings/storage/nas1",
    "/nodes",
    "/nodes/SELF",
    "/access",
];

fn arbitrary_case() -> impl Strategy<Value = Case> {
    let some = |of: usize| prop::collection::btree_set(0..of, 0..3);
    let to = prop_oneof![
        (0..2_usize).prop_map(GeneratedGrantee::User),
        (0..4_usize).prop_map(GeneratedGrantee::Group),
        Just(GeneratedGrantee::Token),
        select(&Rank::ALL[..]).prop_map(GeneratedGrantee::Local),
    ];
    let grant = (to, 0..ROLES.len(), 0..GRANT_PATHS.len(), any::<bool>(), 0..4_u8, 0..6_u8);
    let grant = grant.prop_map(|(to, role, place, propagate, forbid, ended)| GeneratedGrant {
        to,
        role,
        place,
        propagate,
        forbid: forbid == 0,
        ended: ended == 0,
    });
    let scope = (prop::option::of(0..ROLES.len()), 0..GRANT_PATHS.len());
    (
        [some(4), some(4)],
        [some(4), some(4), some(4), some(4)],
        prop::collection::vec(grant, 0..8),
        prop::collection::vec(scope, 0..3),
    )
        .prop_map(|(users, groups, grants, scopes)| Case { users, groups, grants, scopes })
}

/// The resources to check, with their paths.
const CHECKED_RESOURCES: [(Resource<'static>, &str); 9] = [
    (Resource::Root, "/"),
    (Resource::Setting("storage/nas1"), "/settings/storage/nas1"),
    (Resource::Setting("storage2"), "/settings/storage2"),
    (Resource::ThisNode, "/nodes/SELF"),
    (Resource::Access, "/access"),
    (Resource::Node("nobody"), "/nodes/NOBODY"),
    (Resource::Account("u0"), "/access/users/0"),
    (Resource::Account("u1"), "/access/users/1"),
    (Resource::Path("/access/users/u1"), "/access/users/1"),
];

impl Case {
    /// Reference implementation: whether `who` has `privilege` on `path`, with every rule
    /// spelled out.
    fn allows(&self, who: OracleCaller, privilege: Privilege, path: &str) -> bool {
        let whose = path.strip_prefix("/access/users/").map(|user| user.parse::<usize>().unwrap());
        let is_own = whose.is_some() && whose == who.user();
        let decides = Privilege::AccessModify;
        let has = |who, privilege| self.allows(who, privilege, "/");
        let more =
            |user, privilege| has(OracleCaller::User(user), privilege) && !has(who, privilege);
        let escalating = [decides, Privilege::MemberInvite, Privilege::NodeShell];
        let above =
            |user| !has(who, decides) && escalating.iter().any(|privilege| more(user, *privilege));
        if !privilege.is_audit() && !is_own && whose.is_some_and(above) {
            return false;
        }
        let mut inside = BTreeSet::new();
        if let OracleCaller::User(user) | OracleCaller::Token(user) = who {
            let mut edge: Vec<usize> = self.users[user].iter().copied().collect();
            while let Some(group) = edge.pop() {
                if inside.insert(group) {
                    edge.extend(&self.groups[group]);
                }
            }
        }
        let is_for = |grant: &GeneratedGrant| match (grant.to, who) {
            (GeneratedGrantee::User(to), OracleCaller::User(user) | OracleCaller::Token(user)) => {
                to == user
            }
            (GeneratedGrantee::Group(to), OracleCaller::User(_) | OracleCaller::Token(_)) => {
                inside.contains(&to)
            }
            (GeneratedGrantee::Local(to), OracleCaller::Local(rank)) if grant.forbid => to == rank,
            (GeneratedGrantee::Local(to), OracleCaller::Local(rank)) => rank <= to,
            _ => false,
        };
        let holds = |grant: &&GeneratedGrant| {
            let place = GRANT_PATHS[grant.place];
            let below = place == "/" || path.starts_with(&format!("{place}/"));
            !grant.ended
                && if grant.forbid {
                    privilege.is_denied_by(ROLES[grant.role])
                } else {
                    privilege.is_granted_by(ROLES[grant.role])
                }
                && (path == place || (grant.propagate && below))
        };
        let mut grants = self.grants.iter().filter(holds);
        let is_token = matches!(who, OracleCaller::Token(_));
        let takes = |grant: &GeneratedGrant| {
            is_for(grant) || (is_token && grant.to == GeneratedGrantee::Token)
        };
        if self.grants.iter().filter(holds).any(|grant| grant.forbid && takes(grant)) {
            return false;
        }
        let on_all = |grant: &&GeneratedGrant| !grant.forbid && GRANT_PATHS[grant.place] == "/";
        let replaced =
            |rank| self.grants.iter().filter(on_all).any(|g| g.to == GeneratedGrantee::Local(rank));
        let by_default = match who {
            OracleCaller::Local(of) => Rank::ALL.into_iter().any(|rank| {
                let sees_status = path.starts_with("/nodes")
                    && BuiltInRole::StatusViewer.privileges().contains(privilege);
                let may = rank != Rank::Others || sees_status;
                of <= rank && !replaced(rank) && may
            }),
            _ => false,
        };
        let by_owner =
            is_own && (privilege == Privilege::AccessKeys || privilege == Privilege::AccessAudit);
        if !by_default && !by_owner && !grants.any(|grant| !grant.forbid && is_for(grant)) {
            return false;
        }
        // All of these roles are built in.
        if is_token && privilege.is_opt_in() {
            return false;
        }
        let in_scope = |(role, place): &(Option<usize>, usize)| match role {
            None => privilege.is_audit() && privilege.area() != PrivilegeArea::Secrets,
            Some(role) => {
                let place = GRANT_PATHS[*place];
                let covers =
                    path == place || place == "/" || path.starts_with(&format!("{place}/"));
                ROLES[*role].privileges().contains(privilege) && covers
            }
        };
        let added = |grant: &GeneratedGrant| !grant.forbid && grant.to == GeneratedGrantee::Token;
        !is_token || self.scopes.iter().any(in_scope) || self.grants.iter().filter(holds).any(added)
    }
}

#[derive(Debug, Clone, Copy)]
enum OracleCaller {
    User(usize),
    Token(usize),
    Local(Rank),
}

impl OracleCaller {
    fn user(self) -> Option<usize> {
        match self {
            Self::User(user) | Self::Token(user) => Some(user),
            Self::Local(_) => None,
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn decisions_match_the_reference_oracle(case in arbitrary_case()) {
        let mut side = partition_side(1);
        side.add_member(1, "pve-1");
        let user_id = |n: usize| UserId([0x10 + n as u8; 16]);
        let group_id = |n: usize| GroupId([0x20 + n as u8; 16]);
        let token_id = |n: usize| TokenId([0x30 + n as u8; 16]);
        let me = side.id().to_string();
        let place = |n: usize| ResourcePath::parse_stored(&GRANT_PATHS[n].replace("SELF", &me)).unwrap();
        let role = |n: usize| ROLES[n].reference();
        (0..4).for_each(|n| side.add_group(group_id(n), &format!("g{n}")));
        for (n, outer) in case.groups.iter().enumerate() {
            let enters = outer.iter().map(|n| group_id(*n)).collect();
            side.update_group(group_id(n), &AccountUpdate { enters, ..AccountUpdate::default() });
        }
        let scopes: Vec<Scope> = case.scopes.iter().map(|(of, on)| match of {
            None => Scope::Read,
            Some(of) => Scope::Role(role(*of), place(*on)),
        }).collect();
        for (n, groups) in case.users.iter().enumerate() {
            side.add_user(user_id(n), &format!("u{n}"));
            let enters = groups.iter().map(|n| group_id(*n)).collect();
            side.update_user(user_id(n), &AccountUpdate { enters, ..AccountUpdate::default() });
            let token = ApiToken::new(token_id(n), [0; 24]);
            let name = format!("t{n}");
            let edit = Token::create_edit(&name, user_id(n), &token, &scopes, None, &audit_stamp());
            side.write_edit(Subject::Token(token_id(n)).path(), edit);
        }
        for grant in &case.grants {
            // A generated grant to "the token" is written once for each user's token.
            let to = match grant.to {
                GeneratedGrantee::User(n) => vec![Grantee::User(user_id(n))],
                GeneratedGrantee::Group(n) => vec![Grantee::Group(group_id(n))],
                GeneratedGrantee::Token => (0..2).map(|n| Grantee::Token(token_id(n))).collect(),
                GeneratedGrantee::Local(rank) => vec![Grantee::Local(rank, None)],
            };
            for to in to {
                let made = Grant {
                    propagate: grant.propagate,
                    forbid: grant.forbid,
                    ..Grant::new(to, role(grant.role), place(grant.place))
                };
                let id = side.add_grant(&made);
                if grant.ended {
                    side.revoke_grant(id);
                }
            }
        }
        let policy = policy_of(&side);
        let mut callers = vec![];
        for n in 0..2 {
            callers.push((OracleCaller::User(n), user_caller(user_id(n))));
            let by = AuthMethod::Token(token_id(n));
            callers.push((OracleCaller::Token(n), Caller::User(User { id: user_id(n), name: "u".into(), by })));
        }
        for rank in Rank::ALL {
            let asker = OriginalCaller::Local(Local { name: "x".into(), rank });
            callers.push((OracleCaller::Local(rank), Caller::Forwarded(Forwarded { by: side.id(), asker })));
        }
        for (who, caller) in &callers {
            for privilege in Privilege::all() {
                let mut anywhere = false;
                for (resource, path) in CHECKED_RESOURCES {
                    let expected = case.allows(*who, privilege, path);
                    anywhere |= expected;
                    let decision = decide(&policy, caller, privilege.on(resource));
                    prop_assert_eq!(decision.allows(), expected, "{:?} {} {}: {}", who, privilege, path, decision);
                }
                let decision = decide(&policy, caller, privilege.on(Resource::Anywhere));
                prop_assert!(decision.allows() || !anywhere, "{:?} {}: {}", who, privilege, decision);
            }
        }
    }
}

/// One side of a partition: a replica, and its clock.
struct Side {
    replica: Replica,
    now_ms: u64,
    written: Vec<SignedChange>,
}

fn partition_side(seed: u8) -> Side {
    partition_side_with_founder(seed, 1)
}

/// Returns a node of the cluster that node `founder` created.
fn partition_side_with_founder(seed: u8, founder: u8) -> Side {
    let key = Keypair::from_seed([seed; 32]);
    let founder = Keypair::from_seed([founder; 32]).node_id();
    let datacenter = DataCenterId::founded(&founder, NOW_MS);
    let replica = Replica::new(datacenter, key, Limits::default());
    Side { replica, now_ms: NOW_MS, written: Vec::new() }
}

impl Side {
    fn id(&self) -> NodeId {
        self.replica.node_id()
    }

    fn advance_clock(&mut self) -> Now {
        self.now_ms += 1;
        Now { mono: std::time::Duration::ZERO, wall_ms: self.now_ms }
    }

    fn write_edit(&mut self, path: peerage_crdt::Path, edit: Edit) {
        let now = self.advance_clock();
        let actor = Actor { who: "root".into(), via: "socket".into() };
        let written = self.replica.write(&path, edit, actor, 1, now).unwrap().0;
        self.written.extend(written.change);
    }

    /// Exchanges all changes between the two sides.
    fn sync_with(&mut self, other: &mut Self) {
        for (from, to) in [(0, 1), (1, 0)] {
            let sides = [&mut *self, &mut *other];
            let changes = sides[from].written.clone();
            let now = sides[to].advance_clock();
            for change in changes {
                let _ = sides[to].replica.merge(change, false, now);
            }
        }
    }

    fn deny_alice(&mut self, path: &str) {
        let place = self.resource_path(path);
        self.add_grant(&Grant { place, forbid: true, ..admin_grant(Grantee::User(ALICE)) });
    }

    fn revoke_grant(&mut self, id: GrantId) {
        self.write_edit(Subject::Grant(id).path(), Grant::revoke_edit(&audit_stamp()));
    }

    fn add_user(&mut self, id: UserId, name: &str) {
        let update = AccountUpdate { name: Some(name.into()), ..AccountUpdate::default() };
        self.write_edit(Subject::User(id).path(), update.create_edit(&audit_stamp()));
    }

    fn add_group(&mut self, id: GroupId, name: &str) {
        let update = AccountUpdate { name: Some(name.into()), ..AccountUpdate::default() };
        self.write_edit(Subject::Group(id).path(), update.create_edit(&audit_stamp()));
    }

    fn update_user(&mut self, id: UserId, update: &AccountUpdate) {
        let subject = Subject::User(id);
        let edit = Access::update_edit(&self.replica, subject, update);
        self.write_edit(subject.path(), edit);
    }

    fn update_group(&mut self, id: GroupId, update: &AccountUpdate) {
        let subject = Subject::Group(id);
        let edit = Access::update_edit(&self.replica, subject, update);
        self.write_edit(subject.path(), edit);
    }

    fn add_grant(&mut self, grant: &Grant) -> GrantId {
        let number = self.written.len() as u64;
        let mut id = GrantId([self.id().0[0]; 16]);
        id.0[..8].copy_from_slice(&number.to_be_bytes());
        self.write_edit(Subject::Grant(id).path(), grant.create_edit(&audit_stamp()));
        id
    }

    fn add_member(&mut self, seed: u8, name: &str) -> NodeId {
        let id = Keypair::from_seed([seed; 32]).node_id();
        let roster = Roster::of(&self.replica);
        let edit = roster.admission(&id, &name.parse().unwrap(), &[], None, NOW_MS);
        self.write_edit(member_path(&id), edit);
        id
    }

    fn remove_member(&mut self, member: NodeId) {
        let edit = Roster::of(&self.replica).removal(self.id(), NOW_MS);
        self.write_edit(member_path(&member), edit);
    }

    fn resource_path(&self, path: &str) -> ResourcePath {
        Access::of(&self.replica).parse_resource_path(path, &Roster::of(&self.replica)).unwrap()
    }
}

fn audit_stamp() -> AuditStamp {
    let actor = Actor { who: "root".into(), via: "socket".into() };
    AuditStamp { by: NodeId([1; 32]), actor, at_ms: NOW_MS }
}

fn admin_grant(to: Grantee) -> Grant {
    Grant::new(to, BuiltInRole::Administrator.reference(), ResourcePath::root())
}

fn joining(group: GroupId) -> AccountUpdate {
    AccountUpdate { enters: vec![group], ..AccountUpdate::default() }
}

fn leaving(group: GroupId) -> AccountUpdate {
    AccountUpdate { quits: vec![group], ..AccountUpdate::default() }
}

fn side_with_alice() -> Side {
    let mut side = partition_side(1);
    side.add_user(ALICE, "alice");
    side
}

fn side_with_admin_alice() -> Side {
    let mut side = side_with_alice();
    side.add_grant(&admin_grant(Grantee::User(ALICE)));
    side
}

fn policy_of(side: &Side) -> Policy {
    let host = Host {
        agent_uid: 991,
        group: "peerage".into(),
        group_id: Some(PEERAGE),
        members: Vec::new(),
    };
    Policy {
        host: Arc::new(host),
        me: side.id(),
        roster: Arc::new(Roster::of(&side.replica)),
        access: Arc::new(Access::of(&side.replica)),
        now_ms: NOW_MS,
    }
}

fn local_process(uid: u32, gid: u32, groups: &[u32]) -> Process {
    Process { uid, gid, user: Some("alice".into()), groups: groups.to_vec(), session: None }
}

fn process_caller(uid: u32, gid: u32, groups: &[u32]) -> Caller {
    Caller::Process(local_process(uid, gid, groups))
}

fn user_caller(id: UserId) -> Caller {
    let by = AuthMethod::Session { id: SessionId([0; 16]), signer: NodeId([0; 32]) };
    Caller::User(User { id, name: "alice".into(), by })
}

#[test]
fn vm_administrator_yields_its_name_ignores_its_record_and_is_restored() {
    let mut side = side_with_alice();
    let built_in = BuiltInRole::VmAdministrator;
    let reserved = built_in.reserved_id().unwrap();
    let custom = RoleId([5; 16]);
    for id in [reserved, custom] {
        let privileges = Some(PrivilegeSet::of([WRITE.privilege]));
        let edit = CustomRole::update_edit(None, Some(built_in.name()), None, privileges);
        side.write_edit(Subject::Role(id).path(), audit_stamp().stamp_creation(edit));
    }
    side.add_grant(&Grant::new(Grantee::User(ALICE), built_in.reference(), ResourcePath::root()));
    let access = Access::of(&side.replica);
    assert_eq!(access.role_named("vmadministrator"), Some(RoleRef::Custom(custom)));
    assert_eq!(access.granted_by(&RoleRef::Custom(custom)).count(), 1);
    assert_eq!(
        access.role_named(&access.name_of_role(&built_in.reference())),
        Some(built_in.reference())
    );

    let mut restored = partition_side_with_founder(2, 2);
    let plan = access.plan_restore(&Roster::of(&side.replica), |_| None, &audit_stamp());
    plan.edits.into_iter().for_each(|(path, edit)| restored.write_edit(path, edit));
    for side in [side, restored] {
        let may =
            |requirement| decide(&policy_of(&side), &user_caller(ALICE), requirement).allows();
        assert!(may(Privilege::GuestCreate.on(Resource::Root)) && !may(WRITE));
    }
}
