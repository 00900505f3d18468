use std::time::Duration;

use peerage_crdt::{Actor, COMMIT_CHANGES_MAX, Limits, SignedChange, Writer};
use peerage_types::id::DataCenterId;
use peerage_types::identity::Keypair;
use peerage_types::time::Now;
use proptest::prelude::*;
use serde_json::json;

use super::*;

const TARGET: &str = "metrics/influx";

/// The writer, which determines the checks that are applied.
#[derive(Debug, Clone, Copy, PartialEq)]
enum User {
    Admin,
    Editor,
    /// A write path of the current version that fails to call [`approval_record_edits`].
    Unchecked,
    /// An agent of version 0.1, which records no approvals.
    Legacy,
}

/// Two replicas that sync only on request.
struct Pair {
    replicas: [Replica; 2],
    unsent: [Vec<SignedChange>; 2],
    now_ms: u64,
    /// Whether the next writes are reverts.
    reverts: bool,
}

fn target_path() -> Path {
    TARGET.parse().unwrap()
}

/// Returns a value that counts as encrypted. `text` identifies the secret's owner.
fn fake_encrypted_value(text: &str) -> Value {
    json!({ "$sealed": format!("{}.{text}", "0".repeat(32)) })
}

/// Returns the edit that sets the members of an object, and unsets those that are null.
fn edit_from_json(fields: &Value) -> Edit {
    let mut edit = Edit::default();
    for (name, value) in fields.as_object().unwrap() {
        match value {
            Value::Null => drop(edit.unset.insert(parse_field(name))),
            value => drop(edit.set.insert(parse_field(name), value.clone())),
        }
    }
    edit
}

impl Pair {
    /// Returns two synced replicas that hold a metrics target with port 1 and the administrator's
    /// token.
    fn new(creator: User) -> Self {
        let replica = |seed| {
            Replica::new(DataCenterId([7; 16]), Keypair::from_seed([seed; 32]), Limits::default())
        };
        let mut pair = Self {
            replicas: [replica(1), replica(2)],
            unsent: Default::default(),
            now_ms: 1_000,
            reverts: false,
        };
        let fields = json!({"type": "influxdb", "server": "db", "port": 1, "token": fake_encrypted_value("admin")});
        assert!(pair.write_as_user(0, creator, edit_from_json(&fields)));
        pair.sync_replicas();
        pair
    }

    fn now(&self) -> Now {
        Now { mono: Duration::from_millis(self.now_ms), wall_ms: self.now_ms }
    }

    /// Writes to the metrics target's document, and returns whether the write was accepted.
    fn write_as_user(&mut self, node: usize, user: User, edit: Edit) -> bool {
        // The editor knows the plaintext of her own secrets only. She can merely write back the
        // administrator's encrypted values.
        let token = edit.set.get("token").map(Value::to_string).unwrap_or_default();
        let own = if user == User::Admin { "admin" } else { "editor" };
        let stored =
            self.replicas[node].document(&target_path()).into_iter().flat_map(Document::history);
        let is_replay =
            stored.into_iter().any(|(change, _)| change.set.get("token") == edit.set.get("token"));
        let supplies = token.contains(own) && (user != User::Admin || !is_replay);
        let supplied =
            supplies.then(|| (target_path(), parse_field("token"))).into_iter().collect();
        let mut edits = vec![(target_path(), edit)];
        if matches!(user, User::Admin | User::Editor) {
            let author = Author {
                name: &format!("{user:?}"),
                can_read_secrets: &|_| user == User::Admin,
                can_read_secrets_below: &|_| false,
                supplied: &supplied,
                is_revert: self.reverts,
            };
            let Ok(records) = approval_record_edits(&self.replicas[node], &edits, author) else {
                return false;
            };
            edits.extend(records);
        }
        self.commit_edits(node, user, edits)
    }

    fn commit_edits(&mut self, node: usize, user: User, edits: Vec<(Path, Edit)>) -> bool {
        self.now_ms += 1;
        let incarnation =
            if user == User::Legacy { 1 } else { Writer::tagged_incarnation(1 << 63) };
        let actor = Actor { who: format!("{user:?}"), via: "test".into() };
        let now = self.now();
        let written = self.replicas[node].write_all(edits, actor, incarnation, now);
        written.map(|(_, outputs)| self.unsent[node].extend(outputs.send)).is_ok()
    }

    fn set_fields(&mut self, node: usize, user: User, fields: Value) -> bool {
        self.write_as_user(node, user, edit_from_json(&fields))
    }

    fn set_fields_on_trial(&mut self, node: usize, user: User, fields: Value, ms: u64) -> bool {
        self.write_as_user(
            node,
            user,
            Edit { until_ms: Some(self.now_ms + ms), ..edit_from_json(&fields) },
        )
    }

    fn sync_replicas(&mut self) {
        let now = self.now();
        for node in 0..2 {
            for change in std::mem::take(&mut self.unsent[node]) {
                drop(self.replicas[1 - node].merge(change, false, now));
            }
        }
    }

    fn advance_clock(&mut self, ms: u64) {
        self.now_ms += ms;
        let now = self.now();
        self.replicas.iter_mut().for_each(|replica| drop(replica.end_trials(now)));
    }

    fn is_approved(&self, node: usize) -> bool {
        check(&self.replicas[node], &target_path()).is_ok()
    }

    /// Returns two replicas whose document awaits approval, because the editor's port and server
    /// were merged with the administrator's concurrent new token.
    fn with_pending_approval() -> Self {
        let mut pair = Self::new(User::Admin);
        let own = json!({"token": fake_encrypted_value("editor"), "port": 6, "server": "rogue"});
        assert!(pair.set_fields(1, User::Editor, own));
        assert!(pair.set_fields(0, User::Admin, json!({"token": fake_encrypted_value("admin2")})));
        pair.sync_replicas();
        assert!(!pair.is_approved(0) && !pair.is_approved(1));
        pair
    }
}

#[test]
fn binding_digest_is_stable_across_versions() {
    let pair = Pair::new(User::Admin);
    let bindings = Vec::from_iter(approved_bindings(&pair.replicas[1], &target_path()));
    // SHA-256 of ["peerage approval 1","metrics/influx",["field","token",{"$sealed":"00…0.admin"}],
    // {"port":1,"server":"db","type":"influxdb"}]
    assert_eq!(bindings, [Binding("CbMs7iOa53KGVDAoDLvHrJC8tlB2Yy4fRaoBisgU8Us".into())]);
}

#[test]
fn v0_1_document_is_approved_until_unchecked_write() {
    let mut pair = Pair::new(User::Legacy);
    assert!(pair.is_approved(1));
    assert!(!pair.set_fields(1, User::Editor, json!({"port": 6})));
    assert!(pair.set_fields(1, User::Editor, json!({"comment": "x"})) && pair.is_approved(1));
    assert!(pair.set_fields(1, User::Unchecked, json!({"port": 6})));
    assert!(!pair.is_approved(1));
}

#[test]
fn legacy_node_can_change_an_approved_document() {
    let mut pair = Pair::new(User::Legacy);
    assert!(pair.set_fields(1, User::Admin, json!({"port": 2})));
    pair.sync_replicas();
    for fields in [json!({"port": 3}), json!({"token": fake_encrypted_value("admin2")})] {
        assert!(pair.set_fields(0, User::Legacy, fields));
        pair.sync_replicas();
        assert!(pair.is_approved(1));
    }
}

#[test]
fn every_state_of_an_administrators_trials_is_approved() {
    for creator in [User::Admin, User::Legacy] {
        let mut pair = Pair::new(creator);
        assert!(pair.set_fields_on_trial(0, User::Admin, json!({"port": 2}), 100));
        assert!(pair.set_fields_on_trial(0, User::Admin, json!({"bucket": "b"}), 200));
        assert!(pair.set_fields(0, User::Admin, json!({"token": fake_encrypted_value("admin2")})));
        pair.sync_replicas();
        for _ in 0..3 {
            assert!(pair.is_approved(0) && pair.is_approved(1), "{creator:?} at {}", pair.now_ms);
            pair.advance_clock(100);
        }
    }
}

#[test]
fn editor_trial_with_own_secret_stays_approved() {
    for creator in [User::Admin, User::Legacy] {
        let mut pair = Pair::new(creator);
        assert!(pair.set_fields_on_trial(
            0,
            User::Editor,
            json!({"token": fake_encrypted_value("editor"), "port": 6}),
            100
        ));
        assert!(pair.is_approved(0));
        assert!(
            !pair.set_fields(0, User::Editor, json!({"server": "rogue"})),
            "it outlasts the trial"
        );
        pair.advance_clock(200);
        assert!(pair.is_approved(0));
    }
}

#[test]
fn concurrent_admin_edits_need_no_approval() {
    let mut pair = Pair::new(User::Admin);
    assert!(pair.set_fields(0, User::Admin, json!({"port": 2})));
    assert!(pair.set_fields(1, User::Admin, json!({"port": 3})));
    pair.sync_replicas();
    assert!(pair.is_approved(0) && pair.is_approved(1));
}

#[test]
fn partial_repair_of_a_pending_document_approves_nothing() {
    let mut pair = Pair::with_pending_approval();
    assert!(pair.set_fields(0, User::Admin, json!({"port": 1})));
    assert!(!pair.is_approved(0), "the server is still the editor's");
    assert!(pair.set_fields(0, User::Admin, json!({"server": "db"})));
    assert!(pair.is_approved(0), "this state was approved before");

    let mut pair = Pair::with_pending_approval();
    assert!(pair.set_fields(
        0,
        User::Admin,
        json!({"type": "influxdb", "server": "new", "port": 2})
    ));
    assert!(pair.is_approved(0), "the write names the whole destination");
}

#[test]
fn restoring_a_secret_does_not_approve_fields_that_an_editor_planted() {
    for creator in [User::Admin, User::Legacy] {
        for (reverts, port) in [(false, None), (true, None), (true, Some(6))] {
            let mut pair = Pair::new(creator);
            assert!(pair.set_fields(0, User::Editor, json!({"token": null, "port": 6})));
            let mut restore = edit_from_json(&json!({"token": fake_encrypted_value("admin")}));
            restore.set.extend(port.map(|port| (parse_field("port"), json!(port))));
            pair.reverts = reverts;

            assert!(pair.write_as_user(0, User::Admin, restore));
            assert!(!pair.is_approved(0), "{creator:?}, revert: {reverts}");
            assert!(pair.set_fields(0, User::Admin, json!({"port": 1})) && pair.is_approved(0));
        }
    }
}

#[test]
fn approval_replicates_and_ends_with_the_document() {
    let mut pair = Pair::with_pending_approval();
    let pending = Pending::all(&pair.replicas[0], "").pop().unwrap();
    assert_eq!(pending.secrets, [Secret::Field(parse_field("token"))]);
    assert_eq!(
        json!(pending.destination),
        json!({"port": 6, "server": "rogue", "type": "influxdb"})
    );
    assert!(
        export_approval_records(&pair.replicas[0], |_, _| None).is_empty(),
        "a copy must not approve it"
    );

    assert!(pair.commit_edits(0, User::Admin, vec![pending.approval_edit(5).unwrap()]));
    assert_eq!(approved_document_path(&pair.unsent[0][0]), Some(target_path()));
    pair.sync_replicas();
    assert!(
        pair.is_approved(1) && export_approval_records(&pair.replicas[1], |_, _| None).len() == 1
    );

    assert!(pair.write_as_user(1, User::Editor, Edit { remove: true, ..Edit::default() }));
    assert!(!approval_record(&pair.replicas[1], &target_path()).unwrap().exists());
}

#[test]
fn bulk_commit_reserves_capacity_for_records() {
    let edits = |section: &str| {
        let paths = (0..COMMIT_CHANGES_MAX).map(|n| format!("{section}/n{n}").parse().unwrap());
        let mut edits = Vec::from_iter(paths.map(|path| (path, Edit::default())));
        truncate_to_fit_commit(&mut edits, 0);
        edits.len()
    };
    assert_eq!(edits("app"), COMMIT_CHANGES_MAX);
    assert_eq!(edits("credentials"), COMMIT_CHANGES_MAX / 2 - 1);
}

#[derive(Debug, Clone)]
enum Step {
    Write {
        node: usize,
        user: User,
        fields: Value,
        trial_ms: Option<u64>,
    },
    Remove {
        node: usize,
        user: User,
    },
    /// The administrator writes the whole document with a new token.
    Reset {
        node: usize,
    },
    Sync,
    Wait,
    Compact {
        node: usize,
    },
}

fn arbitrary_step() -> impl Strategy<Value = Step> {
    let choice = |values: Vec<Value>| prop::option::of(prop::sample::select(values));
    let token =
        choice(vec![fake_encrypted_value("admin"), fake_encrypted_value("editor"), Value::Null]);
    let port = choice(vec![json!(1), json!(6)]);
    let bucket = choice(vec![json!("b"), Value::Null]);
    let fields = (token, port, bucket).prop_map(|(token, port, bucket)| {
        let all = [("token", token), ("port", port), ("bucket", bucket)].into_iter();
        Value::from_iter(all.filter_map(|(name, value)| Some((name, value?))))
    });
    let node = 0..2_usize;
    let user = prop::sample::select(vec![User::Editor, User::Unchecked]);
    let write = (node.clone(), user.clone(), fields, prop::option::weighted(0.3, 5..50_u64));
    prop_oneof![
        8 => write.prop_map(|(node, user, fields, trial_ms)| Step::Write { node, user, fields, trial_ms }),
        1 => (node.clone(), user).prop_map(|(node, user)| Step::Remove { node, user }),
        2 => node.clone().prop_map(|node| Step::Reset { node }),
        3 => Just(Step::Sync),
        2 => Just(Step::Wait),
        1 => node.prop_map(|node| Step::Compact { node }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// The administrator's token must never be used with a destination that another user chose,
    /// even if writes skip the approval check.
    #[test]
    fn admin_secret_is_never_sent_elsewhere(
        creator in prop::sample::select(vec![User::Admin, User::Legacy]),
        steps in prop::collection::vec(arbitrary_step(), 1..20),
    ) {
        let mut pair = Pair::new(creator);
        for step in steps {
            match step {
                Step::Write { node, user, fields, trial_ms } => {
                    let until_ms = trial_ms.map(|ms| pair.now_ms + ms);
                    pair.write_as_user(node, user, Edit { until_ms, ..edit_from_json(&fields) });
                }
                Step::Remove { node, user } => {
                    pair.write_as_user(node, user, Edit { remove: true, ..Edit::default() });
                }
                Step::Reset { node } => {
                    pair.write_as_user(node, User::Admin, Edit { remove: true, ..Edit::default() });
                    let token = fake_encrypted_value(&format!("admin{}", pair.now_ms));
                    let fields = json!({"type": "influxdb", "server": "db", "port": 1, "token": token});
                    prop_assert!(pair.set_fields(node, User::Admin, fields) && pair.is_approved(node));
                }
                Step::Sync => pair.sync_replicas(),
                Step::Wait => pair.advance_clock(20),
                Step::Compact { node } => drop(pair.replicas[node].compact()),
            }
            for node in (0..2).filter(|node| pair.is_approved(*node)) {
                let document = pair.replicas[node].document(&target_path());
                let used = json!(document.map(|document| effective_fields(&target_path(), document)));
                if used["token"].to_string().contains("admin") {
                    prop_assert!(used["port"] == 1 && used["bucket"].is_null(), "{used}");
                }
            }
        }
    }
}
