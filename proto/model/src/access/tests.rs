//! Authorization tests: for each kind of caller, against a naive reference implementation, and with
//! conflicting edits from a partition.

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
const LOOK: Right<'static> = Verb::audit(Area::Settings).on(Resource::Setting("storage/nas1"));
const WRITE: Right<'static> = Verb::modify(Area::Settings).on(Resource::Setting("storage/nas1"));
const ALICE: UserId = UserId([0xa1; 16]);
const OPS: GroupId = GroupId([0xb1; 16]);

#[test]
fn everyone_on_the_host_looks_and_the_group_writes() {
    let policy = policy(&side(1));
    assert!(decide(&policy, &process(1000, 1000, &[]), LOOK).allows());
    assert!(!decide(&policy, &process(1000, 1000, &[]), WRITE).allows());
    let listed = Host { members: vec!["bob".into(), "alice".into()], ..(*policy.host).clone() };
    let listed = Policy { host: Arc::new(listed), ..policy.clone() };
    for (policy, caller) in [
        (&policy, process(1000, PEERAGE, &[])),
        (&policy, process(1000, 1000, &[27, PEERAGE])),
        (&listed, process(1000, 1000, &[])),
    ] {
        let decision = decide(policy, &caller, WRITE);
        assert!(decision.allows(), "{decision}");
        let reason = decision.reason(policy);
        assert_eq!(reason, "local:group has the role Administrator on / (by default)");
    }
}

#[test]
fn root_and_the_agents_own_user_may_do_all_whatever_is_forbidden() {
    let mut side = side(1);
    for rank in Rank::ALL {
        side.grant(&Grant { forbid: true, ..everything(Grantee::Local(rank, None)) });
    }
    let policy = policy(&side);
    for (uid, reason) in [(0, "root may do everything"), (991, "the user that the agent runs as")] {
        let caller = process(uid, 5, &[]);
        let decision = decide(&policy, &caller, WRITE);
        assert!(decision.allows() && decision.to_string().starts_with(reason), "{decision}");
    }
    assert!(!decide(&policy, &process(1000, PEERAGE, &[]), LOOK).allows());
}

#[test]
fn a_refusal_says_what_is_missing_and_what_would_help() {
    let mut side = side(1);
    side.user(ALICE, "alice");
    let policy = policy(&side);
    let refusal = |caller: &Caller| match decide(&policy, caller, WRITE) {
        Decision::Refused(refusal) => (refusal.to_string(), refusal.hint()),
        Decision::Allowed(_) => panic!("{caller}"),
    };
    let missing = "you (alice) may not do this: it takes settings.modify on /settings/storage/nas1; \
                   the role SettingsEditor has it";
    let (words, hint) = refusal(&process(1000, 1000, &[27]));
    assert_eq!(words, missing);
    assert_eq!(hint, "use sudo, or have root run: usermod -aG peerage alice");
    let (words, hint) = refusal(&user(ALICE));
    assert_eq!(words, missing);
    let command = "`peerage grant add --to user:alice --role SettingsEditor --path \
                   /settings/storage/nas1`";
    assert!(hint.starts_with("root of any node can") && hint.ends_with(command), "{hint}");
    let nameless = Process { user: None, ..of_host(1000, 1000, &[]) };
    let (words, hint) = refusal(&Caller::Process(nameless));
    assert!(words.starts_with("you (uid 1000) may not") && !hint.contains("usermod"), "{hint}");
}

#[test]
fn where_the_group_is_missing_nobody_is_in_it() {
    let policy = policy(&side(1));
    let host = Host { group_id: None, members: vec!["alice".into()], ..(*policy.host).clone() };
    let (policy, caller) = (Policy { host: Arc::new(host), ..policy }, process(1000, 1000, &[0]));
    let Decision::Refused(refusal) = decide(&policy, &caller, WRITE) else { panic!() };
    assert!(refusal.hint().contains("no group \"peerage\""), "{}", refusal.hint());
}

/// A cluster restored from a backup has a different first node and no other members.
#[test]
fn written_anew_everybody_has_the_rights_that_were_decided_and_a_default_stays_off() {
    let mut old = side(1);
    old.member(1, "pve-1");
    old.member(7, "pve-7");
    old.user(ALICE, "alice");
    old.group(OPS, "ops");
    old.change(ALICE, &Wish { enters: vec![OPS], ..Wish::default() });
    let role = |role| RoleRef::BuiltIn(role);
    let storage = old.place("/settings/storage");
    old.grant(&Grant::new(Grantee::Group(OPS), role(BuiltIn::SettingsEditor), storage));
    let own = old.place(&format!("/nodes/{}", old.id()));
    old.grant(&Grant::new(Grantee::User(ALICE), role(BuiltIn::Operator), own));
    let on_gone = old.place("/nodes/pve-7");
    old.grant(&Grant::new(Grantee::User(ALICE), role(BuiltIn::Operator), on_gone));
    let all = Grantee::Local(Rank::Group, None);
    // This grant's role was removed, which revoked the grant.
    let of_old = RoleRef::Own(RoleId([5; 16]));
    let default = old.grant(&Grant::new(all, of_old, Place::root()));
    old.write(Subject::Grant(default).path(), Grant::ending(&touch()));
    let mut new = side_of(2, 2);
    new.member(2, "pve-2");
    let (was, is) = (old.id(), new.id());

    let takes_place = |node: &NodeId| (*node == was).then_some(is);
    let roster = Roster::of(&old.replica);
    let anew = Access::of(&old.replica).anew(&roster, takes_place, &touch());
    anew.edits.into_iter().for_each(|(path, edit)| new.write(path, edit));

    assert_eq!(anew.left_out, ["the grant of Operator to user:alice on /nodes/pve-7"]);
    let policy = policy(&new);
    assert!(decide(&policy, &user(ALICE), WRITE).allows());
    let own = is.to_string();
    let steers = Verb::modify(Area::Node).on(Resource::Node(&own));
    assert!(decide(&policy, &user(ALICE), steers).allows());
    assert!(!decide(&policy, &process(1000, PEERAGE, &[]), WRITE).allows(), "it was taken away");
}

#[test]
fn another_name_of_a_node_or_of_a_user_changes_no_right() {
    let mut side = side(1);
    let node = side.member(7, "pve-7");
    side.user(ALICE, "alice");
    let place = side.place("/nodes/pve-7");
    side.grant(&Grant::new(Grantee::User(ALICE), RoleRef::BuiltIn(BuiltIn::Operator), place));
    let may = |side: &Side, name: &str| {
        let policy = policy(side);
        decide(&policy, &user(ALICE), Verb::modify(Area::Node).on(Resource::Node(name))).allows()
    };
    assert!(may(&side, "pve-7") && !may(&side, "pve-1"));
    side.write(member_path(&node), Roster::renaming(&"web".parse().unwrap()));
    side.change(ALICE, &Wish { name: Some("alicia".into()), ..Wish::default() });
    assert!(may(&side, "web") && may(&side, &node.to_string()) && !may(&side, "pve-7"));
    let access = Access::of(&side.replica);
    let shown: Vec<_> = access
        .grants()
        .map(|g| access.name_of_place(&g.place, &Roster::of(&side.replica)))
        .collect();
    assert_eq!(shown, ["/nodes/web"]);
}

/// A stolen token could otherwise give permanent administrator access: through another token, a new
/// user, or root on an invited host.
#[test]
fn a_token_for_all_that_its_user_may_leads_to_no_further_rights() {
    let mut side = side(1);
    side.user(ALICE, "alice");
    side.grant(&everything(Grantee::User(ALICE)));
    let token = ApiToken::new(TokenId([3; 16]), [0; 24]);
    let edit = Token::making("t", ALICE, &token, &[Scope::All], None, &touch());
    side.write(Subject::Token(token.id).path(), edit);
    let policy = policy(&side);
    let by = Proof::Token(token.id);
    let caller = Caller::User(User { id: ALICE, name: "alice".into(), by });
    let may = |verb: Verb| decide(&policy, &caller, verb.on(Resource::Root)).allows();
    assert!(may(Verb::modify(Area::Settings)) && may(Verb::audit(Area::Access)));
    assert!(!may(Verb::INVITE) && !may(Verb::modify(Area::Access)) && !may(Verb::KEYS));
}

#[test]
fn what_was_decided_of_a_node_holds_for_the_host_that_takes_its_place() {
    let mut side = side(1);
    let (old, new) = (side.member(7, "pve-7"), side.member(8, "pve-8"));
    side.user(ALICE, "alice");
    side.grant(&everything(Grantee::User(ALICE)));
    let place = side.place("/nodes/pve-7");
    side.grant(&Grant { place: place.clone(), forbid: true, ..everything(Grantee::User(ALICE)) });
    let token = ApiToken::new(TokenId([3; 16]), [0; 24]);
    let scope = [Scope::Role(RoleRef::BuiltIn(BuiltIn::Operator), place)];
    let edit = Token::making("t", ALICE, &token, &scope, None, &Touch { by: old, ..touch() });
    side.write(Subject::Token(token.id).path(), edit);
    let edits = Access::handing_over(&side.replica, old, new);
    assert_eq!(edits.len(), 2);
    edits.into_iter().for_each(|(path, edit)| side.write(path, edit));
    let policy = policy(&side);
    let may = |name| {
        let right = Verb::modify(Area::Node).on(Resource::Node(name));
        decide(&policy, &user(ALICE), right).allows()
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
fn a_grant_to_users_of_a_host_takes_the_place_of_what_holds_by_default_and_its_end_gives_nothing_back()
 {
    let mut side = side(1);
    let others = Grantee::Local(Rank::Others, None);
    let looks = |place| Grant::new(others, RoleRef::BuiltIn(BuiltIn::Auditor), place);
    let caller = process(1000, 1000, &[]);
    let sees = |side: &Side, path: &str| {
        let policy = policy(side);
        decide(&policy, &caller, Verb::audit(Area::Settings).on(Resource::Setting(path))).allows()
    };
    let part = side.grant(&looks(side.place("/settings/storage")));
    side.write(Subject::Grant(part).path(), Grant::ending(&touch()));
    assert!(sees(&side, "dns"), "who may grant on a part takes nothing away elsewhere");
    let all = side.grant(&looks(Place::root()));
    side.write(Subject::Grant(all).path(), Grant::ending(&touch()));
    assert!(!sees(&side, "storage/nas1") && !sees(&side, "dns"));
    side.grant(&looks(side.place("/settings/storage")));
    assert!(sees(&side, "storage/nas1") && !sees(&side, "dns"));
}

#[test]
fn what_ends_by_itself_holds_until_then() {
    let mut side = side(1);
    side.user(ALICE, "alice");
    side.grant(&Grant { until_ms: Some(NOW_MS + 1000), ..everything(Grantee::User(ALICE)) });
    let policy = policy(&side);
    let at = |now_ms| Policy { now_ms, ..policy.clone() };
    assert!(decide(&at(NOW_MS + 999), &user(ALICE), WRITE).allows());
    assert!(!decide(&at(NOW_MS + 1000), &user(ALICE), WRITE).allows());
    let wish = Wish { expires_ms: Some(Some(NOW_MS + 500)), ..Wish::default() };
    side.change(ALICE, &wish);
    let policy = Policy { now_ms: NOW_MS + 500, ..self::policy(&side) };
    let (alice, own) = (user(ALICE), Verb::KEYS.on(Resource::Own));
    let decision = decide(&policy, &alice, own);
    assert_eq!(decision.to_string(), "the user alice has expired");
}

#[test]
fn a_grant_that_rests_counts_for_nothing_until_then_and_then_as_before() {
    let mut side = side(1);
    side.user(ALICE, "alice");
    let id = side.grant(&everything(Grantee::User(ALICE)));
    side.write(Subject::Grant(id).path(), Grant::resting(&touch(), NOW_MS + 1000));
    let forbid = Grant { forbid: true, ..everything(Grantee::Local(Rank::Others, None)) };
    let forbid = side.grant(&forbid);
    side.write(Subject::Grant(forbid).path(), Grant::resting(&touch(), NOW_MS + 1000));
    let policy = policy(&side);
    let at = |now_ms| Policy { now_ms, ..policy.clone() };
    let others = process(1000, 1000, &[]);
    for (now_ms, alice, other) in [(NOW_MS + 999, false, true), (NOW_MS + 1000, true, false)] {
        assert_eq!(decide(&at(now_ms), &user(ALICE), WRITE).allows(), alice, "{now_ms}");
        assert_eq!(decide(&at(now_ms), &others, LOOK).allows(), other, "{now_ms}");
    }
    side.write(Subject::Grant(id).path(), Grant::ending(&touch()));
    let policy = Policy { now_ms: NOW_MS + 9999, ..self::policy(&side) };
    assert!(!decide(&policy, &user(ALICE), WRITE).allows(), "it ended for good");
}

#[test]
fn of_two_sides_of_a_partition_the_reading_that_allows_less_counts() {
    let (mut a, mut b) = (side(1), side(2));
    let groups = [OPS, GroupId([0xb2; 16])];
    a.user(ALICE, "alice");
    groups.iter().for_each(|group| a.group(*group, "ops"));
    let [ops, barred] = groups;
    a.change(ALICE, &Wish { enters: vec![ops], ..Wish::default() });
    a.grant(&everything(Grantee::Group(ops)));
    a.grant(&Grant { forbid: true, ..everything(Grantee::Group(barred)) });
    b.meet(&mut a);
    let may = |side: &Side| decide(&policy(side), &user(ALICE), WRITE).allows();
    assert!(may(&a) && may(&b));

    // One side removes alice from the privileged group, the other re-adds her.
    a.change(ALICE, &Wish { quits: vec![ops], ..Wish::default() });
    b.change(ALICE, &Wish { quits: vec![ops], ..Wish::default() });
    b.change(ALICE, &Wish { enters: vec![ops], ..Wish::default() });
    assert!(!may(&a) && may(&b));
    b.meet(&mut a);
    assert!(!may(&a) && !may(&b));
    a.change(ALICE, &Wish { enters: vec![ops], ..Wish::default() });
    b.meet(&mut a);
    assert!(may(&a) && may(&b), "a later decision settles it");

    // One side adds her to the denied group, the other removes her from it.
    a.change(ALICE, &Wish { enters: vec![barred], ..Wish::default() });
    b.meet(&mut a);
    a.change(ALICE, &Wish { quits: vec![barred], ..Wish::default() });
    b.change(ALICE, &Wish { quits: vec![barred], ..Wish::default() });
    b.change(ALICE, &Wish { enters: vec![barred], ..Wish::default() });
    b.meet(&mut a);
    assert!(!may(&a) && !may(&b));
    b.change(ALICE, &Wish { quits: vec![barred], ..Wish::default() });
    b.meet(&mut a);
    assert!(may(&a));

    // One side disables her, the other changes her in other ways, and enables her.
    a.change(ALICE, &Wish { enabled: Some(false), ..Wish::default() });
    b.change(ALICE, &Wish { enabled: Some(false), ..Wish::default() });
    b.change(ALICE, &Wish { enabled: Some(true), ..Wish::default() });
    b.meet(&mut a);
    assert!(!may(&a) && !may(&b));
}

#[test]
fn what_one_side_removed_stays_removed_whatever_the_other_wrote() {
    let (mut a, mut b) = (side(1), side(2));
    a.user(ALICE, "alice");
    let id = a.grant(&everything(Grantee::User(ALICE)));
    b.meet(&mut a);
    let gone = Access::of(&a.replica).removing(&a.replica, Subject::User(ALICE), &touch());
    assert_eq!(gone.len(), 2, "the user, and the grant to it");
    gone.into_iter().for_each(|(path, edit)| a.write(path, edit));
    let wish = Wish { enabled: Some(true), password: Some("x".into()), ..Wish::default() };
    b.change(ALICE, &wish);
    b.meet(&mut a);
    for side in [&a, &b] {
        let access = Access::of(&side.replica);
        assert!(access.account(&ALICE).is_none() && access.grant_named(&id.to_string()).is_none());
        let (policy, caller) = (policy(side), user(ALICE));
        let decision = decide(&policy, &caller, LOOK);
        assert!(decision.to_string().contains("any more"), "{decision}");
    }
}

#[test]
fn of_two_that_took_one_name_the_first_shows_it_everywhere() {
    let (mut a, mut b) = (side(1), side(2));
    a.now_ms += 5;
    a.user(UserId([1; 16]), "carol");
    b.user(UserId([2; 16]), "Carol");
    b.meet(&mut a);
    for side in [&a, &b] {
        let access = Access::of(&side.replica);
        assert_eq!(access.account_named("carol").unwrap().id, UserId([2; 16]));
        assert_eq!(access.name_of(&UserId([1; 16])), "carol~01010101");
    }
}

#[test]
fn a_name_never_hides_whose_id_it_is() {
    let mut side = side(1);
    let (bob, carol) = (UserId([0xb0; 16]), UserId([0xca; 16]));
    side.user(ALICE, "alice");
    side.user(bob, &ALICE.to_string());
    side.user(carol, &ALICE.to_string()[..8]);
    let access = Access::of(&side.replica);
    let found = |text: &str| access.account_named(text).map(|account| account.id);
    assert_eq!(found(&ALICE.to_string()), Some(ALICE));
    assert_eq!(found(&ALICE.to_string()[..8]), Some(carol), "a name comes before a part of an id");
    assert_eq!(found(&bob.to_string()[..8]), Some(bob));
    assert_eq!(found(&bob.to_string()[..7]), None);
}

#[test]
fn the_beginning_of_two_ids_means_neither() {
    let mut side = side(1);
    let mut other = ALICE;
    other.0[15] ^= 1;
    side.user(ALICE, "alice");
    side.user(other, "bob");
    let access = Access::of(&side.replica);
    assert!(access.account_named(&ALICE.to_string()[..8]).is_none());
    assert_eq!(access.account_named(&other.to_string()).unwrap().id, other);
}

#[test]
fn the_last_administrator_who_can_sign_in_is_told_apart() {
    let mut side = side(1);
    side.user(ALICE, "alice");
    side.grant(&everything(Grantee::User(ALICE)));
    let without_password = policy(&side);
    side.change(ALICE, &Wish { password: Some("hash".into()), ..Wish::default() });
    let now = policy(&side);
    let after = |wish: &Wish| {
        let subject = Subject::User(ALICE);
        let edit = Access::changing(&side.replica, subject, wish);
        let edits = [(subject.path(), edit)];
        let access = now.access.edited(&side.replica, &edits, peerage_types::time::Hlc::at(NOW_MS));
        Policy { access: Arc::new(access), ..now.clone() }
    };
    assert!(now.is_locked_out_by(&after(&Wish { enabled: Some(false), ..Wish::default() })));
    let expires = Wish { expires_ms: Some(Some(NOW_MS * 2)), ..Wish::default() };
    assert!(now.is_locked_out_by(&after(&expires)), "that would be later, but for good");
    assert!(!now.is_locked_out_by(&after(&Wish { comment: Some("x".into()), ..Wish::default() })));
    assert!(!without_password.is_locked_out_by(&after(&expires)), "there was none before");

    // A user who is denied on `/access` could not lift that rule either.
    let place = side.place("/access");
    side.grant(&Grant { place, forbid: true, ..everything(Grantee::User(ALICE)) });
    assert!(now.is_locked_out_by(&policy(&side)));
}

#[test]
fn groups_stand_in_eight_others_at_most_and_in_no_circle() {
    let mut side = side(1);
    let group = |n: u8| GroupId([n; 16]);
    (0..10).for_each(|n| side.group(group(n), &format!("g{n}")));
    side.user(ALICE, "alice");
    side.change(ALICE, &Wish { enters: vec![group(0)], ..Wish::default() });
    for n in 0..9 {
        side.change_group(group(n), &Wish { enters: vec![group(n + 1)], ..Wish::default() });
    }
    let access = Access::of(&side.replica);
    let all = &access.account(&ALICE).unwrap().all_groups;
    assert_eq!((all.sure.len(), all.maybe.len()), (NESTING_MAX, 10), "a forbid reaches farther");
    assert!(access.nesting_of_group(group(2)) > NESTING_MAX, "ten stand in a row");
    side.change_group(group(7), &Wish { quits: vec![group(8)], ..Wish::default() });
    let access = Access::of(&side.replica);
    assert_eq!(access.nesting_of_group(group(2)), NESTING_MAX);
    assert_eq!(access.nesting_of_group(group(8)), 2);
    side.change_group(group(9), &Wish { enters: vec![group(8)], ..Wish::default() });
    let access = Access::of(&side.replica);
    assert!(access.nesting_of_group(group(9)) > NESTING_MAX, "a circle is deeper than any bound");
    assert_eq!(
        access.nesting_of_group(group(2)),
        NESTING_MAX,
        "which is none of the others' fault"
    );
}

/// Six fully connected layers of 18 groups give 34 million chains.
#[test]
fn groups_that_stand_in_many_ways_in_others_are_counted_at_once() {
    let mut side = side(1);
    let group = |layer: u8, n: u8| GroupId([layer * 18 + n; 16]);
    for layer in 0..6 {
        for n in 0..18 {
            let outer = (layer > 0).then(|| (0..18).map(|n| group(layer - 1, n)).collect());
            let name = Some(format!("g{layer}-{n}"));
            let wish = Wish { name, enters: outer.unwrap_or_default(), ..Wish::default() };
            side.write(Subject::Group(group(layer, n)).path(), wish.adding(&touch()));
        }
    }
    assert_eq!(Access::of(&side.replica).nesting_of_group(group(3, 3)), 6);
}

#[test]
fn a_forbid_holds_however_its_path_is_written() {
    let mut side = side(1);
    side.user(ALICE, "alice");
    side.grant(&everything(Grantee::User(ALICE)));
    let place = side.place("/settings/dns/caf\u{e9}");
    side.grant(&Grant { place, forbid: true, ..everything(Grantee::User(ALICE)) });
    let policy = policy(&side);
    for path in ["dns/caf\u{e9}", "dns/cafe\u{301}", "dns/cafe\u{301}/x"] {
        let right = Verb::audit(Area::Settings).on(Resource::Setting(path));
        assert!(!decide(&policy, &user(ALICE), right).allows(), "{path}");
    }
}

#[test]
fn who_handles_accounts_handles_none_that_may_more() {
    let mut side = side(1);
    let (bob, carol) = (UserId([0xb0; 16]), UserId([0xca; 16]));
    for (id, name) in [(ALICE, "alice"), (bob, "bob"), (carol, "carol")] {
        side.user(id, name);
    }
    side.grant(&everything(Grantee::User(ALICE)));
    let place = side.place("/access");
    side.grant(&Grant { place, ..everything(Grantee::User(bob)) });
    let policy = policy(&side);
    for verb in [Verb::KEYS, Verb::modify(Area::Access)] {
        let may =
            |who, whom| decide(&policy, &user(who), verb.on(Resource::Account(whom))).allows();
        assert!(may(bob, "carol") && may(bob, "bob") && may(ALICE, "bob") && may(ALICE, "alice"));
        assert!(!may(bob, "alice"));
        let (bob, right) = (user(bob), verb.on(Resource::Account("alice")));
        let Decision::Refused(refusal) = decide(&policy, &bob, right) else { panic!() };
        assert!(refusal.to_string().contains("alice has access.modify on /"), "{refusal}");
        assert_eq!(refusal.hint(), "alice or root of any node can do it");
    }
    let looks = Verb::audit(Area::Access).on(Resource::Account("alice"));
    assert!(decide(&policy, &user(bob), looks).allows());

    // A user who invites their own host becomes root on a member, and can then manage permissions.
    let invites = RoleRef::BuiltIn(BuiltIn::Inviter);
    side.grant(&Grant::new(Grantee::User(carol), invites, Place::root()));
    let (policy, bob) = (self::policy(&side), user(bob));
    for on in [Resource::Account("carol"), Resource::Path("/access/users/carol")] {
        let decision = decide(&policy, &bob, Verb::KEYS.on(on));
        assert!(decision.to_string().contains("carol has member.invite on /"), "{decision}");
    }
}

#[test]
fn what_holds_everywhere_is_forbidden_nowhere() {
    let mut side = side(1);
    let bob = UserId([0xb0; 16]);
    side.user(ALICE, "alice");
    side.user(bob, "bob");
    side.grant(&Grant { propagate: false, ..everything(Grantee::User(ALICE)) });
    let everywhere = |side: &Side, id| holds_everywhere(&policy(side), &user(id), Verb::INVITE);
    assert!(!everywhere(&side, ALICE));
    side.grant(&everything(Grantee::User(ALICE)));
    assert!(everywhere(&side, ALICE) && !everywhere(&side, bob));
    let place = side.place("/nodes");
    side.grant(&Grant { place, forbid: true, ..everything(Grantee::User(ALICE)) });
    assert!(!everywhere(&side, ALICE));
    assert!(holds_everywhere(&policy(&side), &process(0, 0, &[]), Verb::INVITE));
}

#[test]
fn a_right_that_is_forbidden_wherever_it_is_granted_is_not_asked_for_again() {
    let mut side = side(1);
    side.user(ALICE, "alice");
    let place = side.place("/settings/dns");
    let may = Grant { place, ..everything(Grantee::User(ALICE)) };
    side.grant(&may);
    side.grant(&Grant { forbid: true, ..may });
    let (policy, alice) = (policy(&side), user(ALICE));
    let right = Verb::modify(Area::Settings).on(Resource::Anywhere);
    let Decision::Refused(refusal) = decide(&policy, &alice, right) else { panic!() };
    assert!(refusal.hint().contains("`peerage grant remove"), "{}", refusal.hint());
}

#[test]
fn a_role_is_granted_only_where_something_lies() {
    let mut side = side(1);
    side.member(1, "pve-1");
    side.user(ALICE, "alice");
    for path in ["/", "/nodes", "/nodes/pve-1", "/settings/dns/lan", "/access/users/alice"] {
        let _ = side.place(path);
    }
    let access = Access::of(&side.replica);
    let error = |path| access.place(path, &Roster::of(&side.replica)).unwrap_err().to_string();
    for path in ["/access/user/alice", "/access/groups", "/node/pve-1", "/nodes/pve-1/x", "dns"] {
        assert!(error(path).contains("no path to grant on"), "{path}");
    }
    assert!(error("/settings/a b").contains("holds ' '"), "{}", error("/settings/a b"));
}

#[test]
fn a_forbid_outlasts_the_role_and_the_group_that_it_names() {
    let (mut a, mut b) = (side(1), side(2));
    let (barred, inner, role) = (OPS, GroupId([0xb2; 16]), RoleId([7; 16]));
    a.user(ALICE, "alice");
    a.grant(&everything(Grantee::User(ALICE)));
    a.group(barred, "barred");
    a.group(inner, "inner");
    a.change_group(inner, &Wish { enters: vec![barred], ..Wish::default() });
    a.change(ALICE, &Wish { enters: vec![inner], ..Wish::default() });
    let verbs = [Verb::modify(Area::Settings)].into_iter().collect();
    let edit = OwnRole::editing(None, Some("writes"), None, Some(verbs));
    a.write(Subject::Role(role).path(), touch().adding(edit));
    b.meet(&mut a);
    let may = |side: &Side| decide(&policy(side), &user(ALICE), WRITE).allows();
    assert!(may(&a) && may(&b));

    // One side denies the role, the other removes it.
    let forbid = Grant::new(Grantee::User(ALICE), RoleRef::Own(role), Place::root());
    let forbid = a.grant(&Grant { forbid: true, ..forbid });
    let gone = Access::of(&b.replica).removing(&b.replica, Subject::Role(role), &touch());
    gone.into_iter().for_each(|(path, edit)| b.write(path, edit));
    b.meet(&mut a);
    assert!(!may(&a) && !may(&b));
    a.write(Subject::Grant(forbid).path(), Grant::ending(&touch()));
    b.meet(&mut a);
    assert!(may(&a) && may(&b));

    // One side denies a group, the other removes the subgroup through which alice is in it.
    a.grant(&Grant { forbid: true, ..everything(Grantee::Group(barred)) });
    let gone = Access::of(&b.replica).removing(&b.replica, Subject::Group(inner), &touch());
    gone.into_iter().for_each(|(path, edit)| b.write(path, edit));
    b.meet(&mut a);
    assert!(!may(&a) && !may(&b));
    let access = Access::of(&a.replica);
    let groups = &access.account(&ALICE).unwrap().groups;
    assert_eq!(access.names_of_groups(groups), ["inner~b2b2b2b2"], "so that she can be taken out");
    assert_eq!(access.group_among(groups, "inner~b2b2b2b2"), Some(inner));
    a.change(ALICE, &Wish { quits: vec![inner], ..Wish::default() });
    b.meet(&mut a);
    assert!(may(&a) && may(&b));
}

#[test]
fn of_two_passwords_that_were_set_apart_neither_counts_and_the_sessions_of_both_sides_end() {
    let (mut a, mut b) = (side(1), side(2));
    a.user(ALICE, "alice");
    let set = |password: &str, generation: &str| Wish {
        password: Some(password.into()),
        generation: Some(generation.into()),
        ..Wish::default()
    };
    a.change(ALICE, &set("old", "g0"));
    b.meet(&mut a);
    a.change(ALICE, &set("the administrator's", "g1"));
    b.change(ALICE, &Wish { generation: Some("g2".into()), ..Wish::default() });
    b.meet(&mut a);
    let account = |side: &Side| Access::of(&side.replica).account(&ALICE).unwrap().clone();
    for side in [&a, &b] {
        let account = account(side);
        assert_eq!(account.password.as_deref(), Some("the administrator's"));
        assert!(!["g1", "g2"].contains(&&*account.generation), "{}", account.generation);
    }
    a.change(ALICE, &set("the administrator's next", "g3"));
    b.change(ALICE, &set("the thief's", "g4"));
    b.meet(&mut a);
    for side in [&a, &b] {
        assert!(account(side).password.is_none() && account(side).password_contested);
    }
    a.change(ALICE, &set("hers", "g5"));
    b.meet(&mut a);
    let account = account(&b);
    assert_eq!((account.password.as_deref(), &*account.generation), (Some("hers"), "g5"));
    assert!(!account.password_contested);
}

#[test]
fn a_ticket_holds_on_every_member_until_something_ends_it() {
    let (mut a, mut b) = (side(1), side(2));
    a.user(ALICE, "alice");
    a.change(ALICE, &Wish { generation: Some("g1".into()), ..Wish::default() });
    let signer = a.member(1, "pve-1");
    b.meet(&mut a);
    let (key, dc) = (Keypair::from_seed([1; 32]), Some(side(1).replica.datacenter()));
    let bearer = Bearer::User { id: ALICE, generation: "g1".into() };
    let ticket = Ticket::new(signer, dc, SessionId([5; 16]), bearer, NOW_MS);
    let text = ticket.signed(&key);
    let read = Ticket::read(&text).unwrap();
    assert_eq!(read, ticket);
    let caller = |side: &Side, now_ms| read.caller(&Policy { now_ms, ..policy(side) }, dc);
    assert!(matches!(caller(&b, NOW_MS), Ok(Caller::User(_))));
    let hour = IDLE_MAX.as_millis() as u64;
    assert_eq!(caller(&b, NOW_MS + hour), Err(TicketError::Idle));
    assert_eq!(caller(&b, NOW_MS + 24 * hour), Err(TicketError::Over));
    assert_eq!(read.caller(&policy(&b), None), Err(TicketError::Elsewhere));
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
    let times = Times { begun_ms: NOW_MS + 99 * hour, made_ms: NOW_MS };
    let early = Ticket { times, ..ticket.clone() }.caller(&policy(&b), dc);
    assert_eq!(early, Err(TicketError::Early));
    let mut apart = side(3);
    a.meet(&mut apart);
    let renewed = read.renewed(apart.id(), dc, NOW_MS + hour / 2).unwrap();
    apart.remove(signer);
    let gone = renewed.caller(&Policy { now_ms: NOW_MS + hour / 2, ..policy(&apart) }, dc);
    assert_eq!(gone, Err(TicketError::SignerGone("pve-1".into())));

    // A session ends when it is revoked, when all of its user's are, or when its signer is removed.
    let ended = Access::of(&a.replica).ending(ticket.session, ticket.times.ends_ms(), NOW_MS);
    a.write(Subject::Ended.path(), ended.unwrap());
    assert_eq!(caller(&a, NOW_MS), Err(TicketError::Ended));
    b.change(ALICE, &Wish { generation: Some("g2".into()), ..Wish::default() });
    assert_eq!(caller(&b, NOW_MS), Err(TicketError::Ended));
    b.remove(signer);
    assert_eq!(caller(&b, NOW_MS), Err(TicketError::SignerGone("pve-1".into())));
}

#[test]
fn the_ticket_of_a_sign_in_link_is_that_of_a_user_of_the_host() {
    let side = side(1);
    let bearer = Bearer::Local { uid: 0, name: Some("root".into()) };
    let alone = Ticket::new(side.id(), None, SessionId([5; 16]), bearer.clone(), NOW_MS);
    let policy = policy(&side);
    let caller = alone.caller(&policy, Some(side.replica.datacenter())).unwrap();
    assert!(decide(&policy, &caller, WRITE).allows(), "and it outlasts the founding");
    assert_eq!(caller.actor().via, "session");
    let (here, dc) = (policy.clone(), Some(side.replica.datacenter()));
    let other = Policy { me: NodeId([8; 32]), ..policy };
    assert_eq!(alone.caller(&other, None), Err(TicketError::Elsewhere));
    let member = Ticket { datacenter: dc, ..alone };
    assert!(member.caller(&here, dc).is_ok());
    assert!(member.caller(&other, dc).is_err(), "a user of one host is nobody on others");
}

#[test]
fn a_caller_is_told_by_its_name_and_its_door_and_travels_as_it_is() {
    let process = of_host(1000, 1000, &[27]);
    let forwarded = |asker| Caller::Forwarded(Forwarded { by: NodeId([0xab; 32]), asker });
    let local = Local { name: "alice".into(), rank: Rank::Group };
    let carol = |by| User { id: UserId([7; 16]), name: "carol".into(), by };
    let session = Proof::Session { id: SessionId([1; 16]), signer: NodeId([0xcd; 32]) };
    let node = format!("node {}", "ab".repeat(32));
    for (caller, who, via) in [
        (Caller::Process(process.clone()), "alice", "socket"),
        (Caller::Process(Process { user: None, ..process.clone() }), "uid 1000", "socket"),
        (Caller::Process(Process { user: None, uid: 0, ..process.clone() }), "root", "socket"),
        (Caller::User(carol(session.clone())), "carol", "session cdcdcdcd"),
        (Caller::User(carol(Proof::Token(TokenId([2; 16])))), "carol", "token 02020202"),
        (forwarded(Asker::User(carol(session))), "carol via abababab", node.as_str()),
        (forwarded(Asker::Local(local)), "alice via abababab", node.as_str()),
    ] {
        assert_eq!(caller.actor(), Actor { who: who.into(), via: via.into() });
        let bytes = peerage_types::codec::encode(&caller);
        assert_eq!(peerage_types::codec::decode::<Caller>(&bytes, 4096).unwrap(), caller);
    }
}

/// A generated test case for the oracle. Small indices stand for IDs.
#[derive(Debug, Clone)]
struct Case {
    /// The groups of each of two users, and of each of four groups.
    users: [BTreeSet<usize>; 2],
    groups: [BTreeSet<usize>; 4],
    grants: Vec<Granted>,
    scopes: Vec<(Option<usize>, usize)>,
}

#[derive(Debug, Clone)]
struct Granted {
    to: To,
    role: usize,
    place: usize,
    propagate: bool,
    forbid: bool,
    ended: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum To {
    User(usize),
    Group(usize),
    Token,
    Local(Rank),
}

const ROLES: [BuiltIn; 4] =
    [BuiltIn::Administrator, BuiltIn::Auditor, BuiltIn::SettingsEditor, BuiltIn::Inviter];

/// The paths to grant on. `SELF` stands for the node's ID.
const PLACES: [&str; 7] = [
    "/",
    "/settings",
    "/settings/storage",
    "/settings/storage/nas1",
    "/nodes",
    "/nodes/SELF",
    "/access",
];

fn case() -> impl Strategy<Value = Case> {
    let some = |of: usize| prop::collection::btree_set(0..of, 0..3);
    let to = prop_oneof![
        (0..2_usize).prop_map(To::User),
        (0..4_usize).prop_map(To::Group),
        Just(To::Token),
        select(&Rank::ALL[..]).prop_map(To::Local),
    ];
    let grant = (to, 0..ROLES.len(), 0..PLACES.len(), any::<bool>(), 0..4_u8, 0..6_u8);
    let grant = grant.prop_map(|(to, role, place, propagate, forbid, ended)| Granted {
        to,
        role,
        place,
        propagate,
        forbid: forbid == 0,
        ended: ended == 0,
    });
    let scope = (prop::option::of(0..ROLES.len()), 0..PLACES.len());
    (
        [some(4), some(4)],
        [some(4), some(4), some(4), some(4)],
        prop::collection::vec(grant, 0..8),
        prop::collection::vec(scope, 0..3),
    )
        .prop_map(|(users, groups, grants, scopes)| Case { users, groups, grants, scopes })
}

/// The resources to check, with their paths.
const ASKED: [(Resource<'static>, &str); 9] = [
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
    /// Reference implementation: whether `who` has `verb` on `path`, with every rule spelled out.
    fn allows(&self, who: Asks, verb: Verb, path: &str) -> bool {
        let whose = path.strip_prefix("/access/users/").map(|user| user.parse::<usize>().unwrap());
        let is_own = whose.is_some() && whose == who.user();
        let decides = Verb::modify(Area::Access);
        let has = |who, verb| self.allows(who, verb, "/");
        let more = |user, verb| has(Asks::User(user), verb) && !has(who, verb);
        let above = |user| !has(who, decides) && (more(user, decides) || more(user, Verb::INVITE));
        if verb.deed != Deed::Audit && !is_own && whose.is_some_and(above) {
            return false;
        }
        let mut inside = BTreeSet::new();
        if let Asks::User(user) | Asks::Token(user) = who {
            let mut edge: Vec<usize> = self.users[user].iter().copied().collect();
            while let Some(group) = edge.pop() {
                if inside.insert(group) {
                    edge.extend(&self.groups[group]);
                }
            }
        }
        let is_for = |grant: &Granted| match (grant.to, who) {
            (To::User(to), Asks::User(user) | Asks::Token(user)) => to == user,
            (To::Group(to), Asks::User(_) | Asks::Token(_)) => inside.contains(&to),
            (To::Local(to), Asks::Local(rank)) if grant.forbid => to == rank,
            (To::Local(to), Asks::Local(rank)) => rank <= to,
            _ => false,
        };
        let holds = |grant: &&Granted| {
            let place = PLACES[grant.place];
            let below = place == "/" || path.starts_with(&format!("{place}/"));
            !grant.ended
                && ROLES[grant.role].verbs().has(verb)
                && (path == place || (grant.propagate && below))
        };
        let mut grants = self.grants.iter().filter(holds);
        let is_token = matches!(who, Asks::Token(_));
        let takes = |grant: &Granted| is_for(grant) || (is_token && grant.to == To::Token);
        if self.grants.iter().filter(holds).any(|grant| grant.forbid && takes(grant)) {
            return false;
        }
        let on_all = |grant: &&Granted| !grant.forbid && PLACES[grant.place] == "/";
        let replaced = |rank| self.grants.iter().filter(on_all).any(|g| g.to == To::Local(rank));
        let by_default = match who {
            Asks::Local(of) => Rank::ALL.into_iter().any(|rank| {
                let may = rank != Rank::Others || BuiltIn::Auditor.verbs().has(verb);
                of <= rank && !replaced(rank) && may
            }),
            _ => false,
        };
        let by_owner = is_own && (verb == Verb::KEYS || verb == Verb::audit(Area::Access));
        if !by_default && !by_owner && !grants.any(|grant| !grant.forbid && is_for(grant)) {
            return false;
        }
        let in_scope = |(role, place): &(Option<usize>, usize)| match role {
            None => verb.deed == Deed::Audit && verb.area != Area::Secrets,
            Some(role) => {
                let place = PLACES[*place];
                let covers =
                    path == place || place == "/" || path.starts_with(&format!("{place}/"));
                ROLES[*role].verbs().has(verb) && covers
            }
        };
        let added = |grant: &Granted| !grant.forbid && grant.to == To::Token;
        !is_token || self.scopes.iter().any(in_scope) || self.grants.iter().filter(holds).any(added)
    }
}

#[derive(Debug, Clone, Copy)]
enum Asks {
    User(usize),
    Token(usize),
    Local(Rank),
}

impl Asks {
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
    fn every_decision_is_that_of_an_oracle_without_short_cuts(case in case()) {
        let mut side = side(1);
        side.member(1, "pve-1");
        let user_id = |n: usize| UserId([0x10 + n as u8; 16]);
        let group_id = |n: usize| GroupId([0x20 + n as u8; 16]);
        let token_id = |n: usize| TokenId([0x30 + n as u8; 16]);
        let me = side.id().to_string();
        let place = |n: usize| Place::read(&PLACES[n].replace("SELF", &me)).unwrap();
        let role = |n: usize| RoleRef::BuiltIn(ROLES[n]);
        (0..4).for_each(|n| side.group(group_id(n), &format!("g{n}")));
        for (n, outer) in case.groups.iter().enumerate() {
            let enters = outer.iter().map(|n| group_id(*n)).collect();
            side.change_group(group_id(n), &Wish { enters, ..Wish::default() });
        }
        let scopes: Vec<Scope> = case.scopes.iter().map(|(of, on)| match of {
            None => Scope::Read,
            Some(of) => Scope::Role(role(*of), place(*on)),
        }).collect();
        for (n, groups) in case.users.iter().enumerate() {
            side.user(user_id(n), &format!("u{n}"));
            let enters = groups.iter().map(|n| group_id(*n)).collect();
            side.change(user_id(n), &Wish { enters, ..Wish::default() });
            let token = ApiToken::new(token_id(n), [0; 24]);
            let name = format!("t{n}");
            let edit = Token::making(&name, user_id(n), &token, &scopes, None, &touch());
            side.write(Subject::Token(token_id(n)).path(), edit);
        }
        for grant in &case.grants {
            // The grants to the token are for the tokens of both users.
            let to = match grant.to {
                To::User(n) => vec![Grantee::User(user_id(n))],
                To::Group(n) => vec![Grantee::Group(group_id(n))],
                To::Token => (0..2).map(|n| Grantee::Token(token_id(n))).collect(),
                To::Local(rank) => vec![Grantee::Local(rank, None)],
            };
            for to in to {
                let made = Grant {
                    propagate: grant.propagate,
                    forbid: grant.forbid,
                    ..Grant::new(to, role(grant.role), place(grant.place))
                };
                let id = side.grant(&made);
                if grant.ended {
                    side.write(Subject::Grant(id).path(), Grant::ending(&touch()));
                }
            }
        }
        let policy = policy(&side);
        let mut callers = vec![];
        for n in 0..2 {
            callers.push((Asks::User(n), user(user_id(n))));
            let by = Proof::Token(token_id(n));
            callers.push((Asks::Token(n), Caller::User(User { id: user_id(n), name: "u".into(), by })));
        }
        for rank in Rank::ALL {
            let asker = Asker::Local(Local { name: "x".into(), rank });
            callers.push((Asks::Local(rank), Caller::Forwarded(Forwarded { by: side.id(), asker })));
        }
        for (who, caller) in &callers {
            for verb in Verb::ALL {
                let mut anywhere = false;
                for (resource, path) in ASKED {
                    let expected = case.allows(*who, verb, path);
                    anywhere |= expected;
                    let decision = decide(&policy, caller, verb.on(resource));
                    prop_assert_eq!(decision.allows(), expected, "{:?} {} {}: {}", who, verb, path, decision);
                }
                let decision = decide(&policy, caller, verb.on(Resource::Anywhere));
                prop_assert!(decision.allows() || !anywhere, "{:?} {}: {}", who, verb, decision);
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

fn side(seed: u8) -> Side {
    side_of(seed, 1)
}

/// Returns a node of the cluster that node `founder` created.
fn side_of(seed: u8, founder: u8) -> Side {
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

    fn now(&mut self) -> Now {
        self.now_ms += 1;
        Now { mono: std::time::Duration::ZERO, wall_ms: self.now_ms }
    }

    fn write(&mut self, path: peerage_crdt::Path, edit: Edit) {
        let (now, actor) = (self.now(), Actor { who: "root".into(), via: "socket".into() });
        let written = self.replica.write(&path, edit, actor, 1, now).unwrap().0;
        self.written.extend(written.change);
    }

    /// Exchanges all changes between the two sides.
    fn meet(&mut self, other: &mut Self) {
        for (from, to) in [(0, 1), (1, 0)] {
            let sides = [&mut *self, &mut *other];
            let changes = sides[from].written.clone();
            let now = sides[to].now();
            for change in changes {
                let _ = sides[to].replica.merge(change, false, now);
            }
        }
    }

    fn user(&mut self, id: UserId, name: &str) {
        let wish = Wish { name: Some(name.into()), ..Wish::default() };
        self.write(Subject::User(id).path(), wish.adding(&touch()));
    }

    fn group(&mut self, id: GroupId, name: &str) {
        let wish = Wish { name: Some(name.into()), ..Wish::default() };
        self.write(Subject::Group(id).path(), wish.adding(&touch()));
    }

    fn change(&mut self, id: UserId, wish: &Wish) {
        let subject = Subject::User(id);
        let edit = Access::changing(&self.replica, subject, wish);
        self.write(subject.path(), edit);
    }

    fn change_group(&mut self, id: GroupId, wish: &Wish) {
        let subject = Subject::Group(id);
        let edit = Access::changing(&self.replica, subject, wish);
        self.write(subject.path(), edit);
    }

    fn grant(&mut self, grant: &Grant) -> GrantId {
        let number = self.written.len() as u64;
        let mut id = GrantId([self.id().0[0]; 16]);
        id.0[..8].copy_from_slice(&number.to_be_bytes());
        self.write(Subject::Grant(id).path(), grant.making(&touch()));
        id
    }

    fn member(&mut self, seed: u8, name: &str) -> NodeId {
        let id = Keypair::from_seed([seed; 32]).node_id();
        let roster = Roster::of(&self.replica);
        let edit = roster.admission(&id, &name.parse().unwrap(), &[], None, NOW_MS);
        self.write(member_path(&id), edit);
        id
    }

    fn remove(&mut self, member: NodeId) {
        let edit = Roster::of(&self.replica).removal(self.id(), NOW_MS);
        self.write(member_path(&member), edit);
    }

    fn place(&self, path: &str) -> Place {
        Access::of(&self.replica).place(path, &Roster::of(&self.replica)).unwrap()
    }
}

fn touch() -> Touch {
    let actor = Actor { who: "root".into(), via: "socket".into() };
    Touch { by: NodeId([1; 32]), actor, at_ms: NOW_MS }
}

fn everything(to: Grantee) -> Grant {
    Grant::new(to, RoleRef::BuiltIn(BuiltIn::Administrator), Place::root())
}

fn policy(side: &Side) -> Policy {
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

fn of_host(uid: u32, gid: u32, groups: &[u32]) -> Process {
    Process { uid, gid, user: Some("alice".into()), groups: groups.to_vec(), session: None }
}

fn process(uid: u32, gid: u32, groups: &[u32]) -> Caller {
    Caller::Process(of_host(uid, gid, groups))
}

fn user(id: UserId) -> Caller {
    let by = Proof::Session { id: SessionId([0; 16]), signer: NodeId([0; 32]) };
    Caller::User(User { id, name: "alice".into(), by })
}
