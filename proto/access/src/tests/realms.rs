//! Realms and their users across a partition.

use std::time::Duration;

use super::*;

fn corp() -> Realm {
    let options =
        serde_json::json!({"server": "ldaps://dc1", "base_dn": "dc=org", "autocreate": true});
    let options =
        serde_json::from_value::<RealmOptions>(options).unwrap().with_defaults(RealmType::Ldap);
    let rules = [MappingRule { from: "admins".into(), to: OPS }].into();
    Realm { name: "corp".into(), kind: RealmType::Ldap, options, rules, ..Realm::default() }
}

fn ada(groups: &[&str]) -> Identity {
    let sure: BTreeSet<_> = groups.iter().map(|name| (*name).to_owned()).collect();
    Identity {
        subject: "1".into(),
        login: "ada".into(),
        groups: ProviderGroups { maybe: sure.clone(), sure },
        ..Identity::default()
    }
}

/// Returns two sides that have the realm, whose group `admins` has all privileges.
fn two_sides() -> (Side, Side) {
    let mut one = partition_side(1);
    let mut other = partition_side(2);
    one.add_group(OPS, "ops");
    one.add_grant(&admin_grant(Grantee::Group(OPS)));
    one.store_realm(&corp());
    one.sync_with(&mut other);
    (one, other)
}

type Planned = Result<(UserId, Vec<(peerage_crdt::Path, Edit)>), ProvisionError>;

impl Side {
    fn store_realm(&mut self, realm: &Realm) {
        let (path, edit) = realm.edit(None);
        self.write_edit(path, edit);
    }

    fn change_users(&mut self, plan: impl FnOnce(RealmUsers<'_>) -> Planned) -> UserId {
        let replica = &self.replica;
        let access = &Access::of(&self.replica);
        let (id, edits) = plan(RealmUsers {
            replica,
            access,
            realm: &corp(),
            stamp: &audit_stamp(),
            generation: "next",
        })
        .unwrap();
        for (path, edit) in edits {
            self.write_edit(path, edit);
        }
        id
    }

    fn sign_in(&mut self, groups: &[&str]) -> UserId {
        self.change_users(|users| users.sign_in(&ada(groups)))
    }

    fn allows(&self, user: UserId) -> bool {
        decide(&policy_of(self), &user_caller(user), WRITE).allows()
    }
}

#[test]
fn first_sign_ins_on_both_sides_end_with_one_user_and_keep_both_sessions() {
    let (mut one, mut other) = two_sides();
    let id = one.sign_in(&["admins"]);
    other.sign_in(&["admins"]);
    let before = Access::of(&one.replica).account(&id).cloned().unwrap();
    one.sync_with(&mut other);
    assert_eq!(Access::of(&other.replica).accounts().collect::<Vec<_>>(), [&before]);
    assert!(other.allows(id));
}

#[test]
fn group_that_one_side_did_not_see_counts_only_after_the_next_sign_in() {
    let (mut one, mut other) = two_sides();
    other.sign_in(&[]);
    let id = one.sign_in(&["admins"]);
    one.sync_with(&mut other);
    assert!(!one.allows(id));
    one.sign_in(&["admins"]);
    assert!(one.allows(id));
}

#[test]
fn removal_wins_over_a_concurrent_sign_in_and_a_return_is_a_new_user() {
    let (mut one, mut other) = two_sides();
    let id = one.sign_in(&["admins"]);
    one.change_users(|users| {
        Ok((id, users.access.remove_edits(users.replica, Subject::User(id), users.stamp)))
    });
    other.sign_in(&["admins"]);
    one.sync_with(&mut other);
    assert!(!other.allows(id));
    assert_ne!(other.sign_in(&["admins"]), id);
}

#[test]
fn local_user_keeps_its_name_although_the_realms_user_had_it_first() {
    let (mut one, mut other) = two_sides();
    one.sign_in(&[]);
    for _ in 0..20 {
        other.advance_clock();
    }
    other.add_user(ALICE, "ada@corp");
    one.sync_with(&mut other);
    assert_eq!(Access::of(&one.replica).account_of("ada@corp").unwrap().id, ALICE);
}

#[test]
fn link_wins_over_a_concurrent_password_and_a_concurrent_first_sign_in() {
    let (mut one, mut other) = two_sides();
    one.add_user(ALICE, "alice");
    one.sync_with(&mut other);
    one.change_users(|users| users.link("alice", &ada(&[]), false));
    other.update_user(
        ALICE,
        &AccountUpdate { password: Some("hash".into()), ..AccountUpdate::default() },
    );
    other.sign_in(&[]);
    one.sync_with(&mut other);
    assert_eq!(Access::of(&other.replica).account(&ALICE).unwrap().password, None);
    assert_eq!(other.sign_in(&[]), ALICE);
}

#[test]
fn realm_that_both_sides_changed_gives_no_access_until_it_is_saved() {
    let (mut one, mut other) = two_sides();
    let id = one.sign_in(&["admins"]);
    one.store_realm(&Realm { rules: BTreeSet::new(), ..corp() });
    for _ in 0..20 {
        other.advance_clock();
    }
    other.store_realm(&Realm {
        options: RealmOptions { comment: Some("later".into()), ..corp().options },
        ..corp()
    });
    one.sync_with(&mut other);
    let merged = Access::of(&one.replica).realms().named("corp").cloned().unwrap();
    assert!(merged.options.comment.is_some());
    assert!(merged.rules.is_empty());
    assert_eq!(merged.options.enabled, Some(false));
    assert!(!one.allows(id));

    one.store_realm(&corp());
    assert!(one.allows(id));
}

#[test]
fn every_node_of_a_thousand_steps_in_within_a_minute_and_the_last_one_first() {
    let nodes: Vec<_> = (0..1000_u32)
        .map(|number| NodeId(peerage_types::hash::sha256(&[&number.to_le_bytes()])))
        .collect();
    let success =
        SyncRecord { at_ms: NOW_MS, node: nodes[7], revision: corp().revision(), problem: None };
    let status = RealmStatus { success: Some(success), ..RealmStatus::default() };
    for node in &nodes {
        let delay = status.takeover_delay(*node, nodes.iter().copied());
        assert!(delay < Duration::from_secs(60) && delay.is_zero() == (*node == nodes[7]));
    }
    assert_eq!(
        [NOW_MS, NOW_MS - 3_600_000].map(|now_ms| status.sync_age(&corp(), now_ms)),
        [Some(Duration::ZERO), None]
    );
}

#[test]
fn tokens_of_a_leaver_are_revoked_after_a_day() {
    let (mut side, _) = two_sides();
    let id = side.sign_in(&["admins"]);
    let token = ApiToken::new(TokenId([1; 16]), Default::default());
    side.write_edit(
        Subject::Token(token.id).path(),
        Token::create_edit("ci", id, &token, &[Scope::Read], None, &audit_stamp()),
    );
    for (hours, tokens) in [(0, 1), (23, 1), (24, 0)] {
        let stamp = &AuditStamp { at_ms: NOW_MS + hours * 3_600_000, ..audit_stamp() };
        side.change_users(|users| {
            let account = users.access.account(&id).unwrap();
            let edits = RealmUsers { stamp, ..users }.update(account, None, false);
            Ok((id, edits))
        });
        assert_eq!((side.allows(id), Access::of(&side.replica).tokens().count()), (false, tokens));
    }
}
