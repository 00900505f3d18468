//! Corruption tests for every file and journal record. Startup must either repair the damage or
//! fail with instructions that recover the host. It must never panic, lose data silently or change
//! the node's identity.

use std::fs;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use peerage_cluster::roster::{NodeName, Roster, datacenter_path, member_path};
use peerage_crdt::{
    Actor, Commit, Edit, Limits, Outputs, Path as DocumentPath, Replica, ReplicaSnapshot,
    SignedChange, VersionVector,
};
use peerage_host::links::META_LINKS;
use peerage_store::testing::{RecordLayout, records};
use peerage_store::{DataDir, Folder, Label, StoreError, Write};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use peerage_types::time::Now;
use serde_json::json;

use super::disk::{META_DATACENTER, META_DUPLICATE_IDENTITY, META_NOTICE, META_PAST};
use super::notice::{DUPLICATE_IDENTITY_HINT, LEFT_HINT, Notice};
use super::repair::{META_BOOT, META_PORT, repair};
use super::reset_identity::reset_stopped;
use crate::admission::last_membership::LastMembership;

const SOUTH: DataCenterId = DataCenterId([0x53; 16]);
const WALL_MS: u64 = 1_790_000_000_000;

/// The membership state of the node under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NodeRole {
    Member,
    /// A member that is inactive because another host has its key.
    Duplicate,
    Left,
}

const ROLES: [NodeRole; 3] = [NodeRole::Member, NodeRole::Duplicate, NodeRole::Left];

/// The data directory of a stopped or killed node.
struct DamageFixture {
    dir: tempfile::TempDir,
    standing: NodeRole,
    node: NodeId,
    /// The other member.
    peer: Replica,
    /// The number of live changes in the directory.
    changes: usize,
    /// Whether the node must stay inactive, because its duplicate-identity record can still be
    /// identified in the damaged journal.
    stays_inactive: bool,
}

fn now() -> Now {
    Now { mono: Duration::from_secs(60), wall_ms: WALL_MS }
}

fn name(text: &str) -> NodeName {
    text.parse().unwrap()
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

impl DamageFixture {
    fn new(standing: NodeRole, is_closed: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let home = open(dir.path()).unwrap();
        let (node, key, store) = (home.key.node_id(), home.key.clone(), home.store.clone());
        let label = |datacenter| Label { name: "pve-1".into(), boot: 7, datacenter };
        let north = DataCenterId::founded(&node, WALL_MS);
        let mut own = Replica::new(north, key, Limits::default());
        let mut peer = Replica::new(north, Keypair::from_seed([2; 32]), Limits::default());
        block_on(async {
            let boot = Write::Meta { name: META_BOOT, value: 7u64.to_be_bytes().to_vec() };
            let port = Write::Meta { name: META_PORT, value: 4711u16.to_be_bytes().to_vec() };
            store.commit(vec![boot, port]).await.unwrap();
            store.label(label(None)).await.unwrap();
            let past = LastMembership {
                datacenter: SOUTH,
                how: "left South: root".into(),
                evidence: vec![],
            };
            let value = past.encode();
            store.commit(vec![Write::Meta { name: META_PAST, value }]).await.unwrap();

            let mut outputs =
                write(&mut own, &datacenter_path(), Roster::create_cluster_edit("North", WALL_MS));
            for (id, name, port) in [(node, "pve-1", 4711), (peer.node_id(), "pve-2", 4712)] {
                let address = format!("192.0.2.1:{port}").parse().unwrap();
                let roster = Roster::of(&own);
                let admission = roster.admission(&id, &self::name(name), &[address], None, WALL_MS);
                outputs.extend(write(&mut own, &member_path(&id), admission));
            }
            let mut writes = vec![
                Write::ClearReplica,
                Write::Meta { name: META_DATACENTER, value: north.0.to_vec() },
                Write::MetaDelete { name: META_NOTICE },
            ];
            writes.extend(outputs.commit.ops.iter().cloned().map(Write::Replica));
            store.commit(writes).await.unwrap();
            own.committed(&outputs.commit);
            store.label(label(Some((north, "North".into())))).await.unwrap();
            let links = json!([{"address": "192.0.2.1", "priority": 1, "name": "cable"}]);
            let value = serde_json::to_vec(&links).unwrap();
            store.commit(vec![Write::Meta { name: META_LINKS, value }]).await.unwrap();
            for i in 0..4 {
                let path: DocumentPath = format!("storage/nas{i}").parse().unwrap();
                let outputs = write(&mut own, &path, setting(i));
                commit(&store, &outputs.commit).await;
                own.committed(&outputs.commit);
            }
            sync_pair(&mut own, &mut peer);
            let outputs = write(&mut peer, &"network/br0".parse().unwrap(), setting(9));
            peer.committed(&outputs.commit);
            let news = absorb(&mut own, &peer);
            commit(&store, &news).await;
            own.committed(&news);
            match standing {
                NodeRole::Member => {}
                NodeRole::Duplicate => store
                    .commit(vec![duplicate_notice().to_write(META_DUPLICATE_IDENTITY)])
                    .await
                    .unwrap(),
                NodeRole::Left => {
                    let leaving = Roster::leave_edit(WALL_MS);
                    let outputs = write(&mut own, &member_path(&node), leaving);
                    commit(&store, &outputs.commit).await;
                    own.committed(&outputs.commit);
                    let past = LastMembership::of(&own, &node, "left North: root".into());
                    let notice = Notice {
                        message: "root took this node out of North".into(),
                        hint: LEFT_HINT.into(),
                        removed: false,
                    };
                    let writes = vec![
                        Write::MetaDelete { name: META_DATACENTER },
                        notice.to_write(META_NOTICE),
                        Write::Meta { name: META_PAST, value: past.encode() },
                    ];
                    store.commit(writes).await.unwrap();
                    store.archive("left").await.unwrap();
                    store.label(label(None)).await.unwrap();
                }
            }
            if is_closed {
                store.close().await;
            }
        });
        let changes = own.changes().count();
        drop(store);
        kill(home);
        Self { dir, standing, node, peer, changes, stays_inactive: false }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.file(name)).unwrap()
    }

    /// Runs startup on the damaged data directory and checks all invariants. Returns whether
    /// startup succeeded.
    fn check_startup(&self, what: &str) -> bool {
        let damaged = fs::read(self.file("journal")).ok();
        let (mut home, messages) = match start(self.dir.path()) {
            Ok(started) => started,
            Err(error) => {
                self.assert_recovery_works(&error, damaged, what);
                return false;
            }
        };
        assert_eq!(home.key.node_id(), self.node, "{what}: another node");
        self.assert_role_unchanged(&home, what);
        let image = home.image.clone();
        if self.standing != NodeRole::Left {
            self.assert_sync_heals(&mut home, what);
        }
        // A second start must not report damage that the first one repaired.
        block_on(home.store.close());
        kill(home);
        let (home, again) = start(self.dir.path()).unwrap_or_else(|e| panic!("{what}: {e}"));
        assert_eq!(again, Vec::<String>::new(), "{what}, reported before: {messages:?}");
        assert!(home.image.damage.is_none() && !home.is_behind, "{what}: {:?}", home.image.damage);
        assert_eq!(home.image.meta, image.meta, "{what}");
        self.assert_role_unchanged(&home, what);
        block_on(home.store.close());
        kill(home);
        true
    }

    fn assert_role_unchanged(&self, home: &DataDir, what: &str) {
        let meta = &home.image.meta;
        let datacenter = meta.get(META_DATACENTER).map(Vec::as_slice);
        match self.standing {
            NodeRole::Member | NodeRole::Duplicate => {
                assert_eq!(
                    datacenter,
                    Some(&self.peer.datacenter().0[..]),
                    "{what}: it left by itself"
                );
                let is_apart = Notice::read(&home.image, META_DUPLICATE_IDENTITY).is_some();
                assert!(is_apart || !self.stays_inactive, "{what}: it takes part as a copy");
            }
            NodeRole::Left => {
                assert_eq!(datacenter, None, "{what}: it came back by itself");
                assert!(meta.contains_key(META_NOTICE), "{what}: it might join by itself");
                assert!(Notice::read(&home.image, META_NOTICE).is_some(), "{what}");
            }
        }
        let boot = meta.get(META_BOOT).map(|boot| boot.as_slice().try_into().unwrap());
        assert_eq!(boot.map(u64::from_be_bytes), Some(7), "{what}");
    }

    /// Asserts that a sync with the other member restores the lost changes, and that the other
    /// member loses nothing.
    fn assert_sync_heals(&self, home: &mut DataDir, what: &str) {
        let seen = VersionVector::from(home.image.seen.clone());
        let changes = home.image.changes.iter();
        let changes = changes.map(|bytes| SignedChange::verify(bytes.clone()).unwrap());
        let (key, limits) = (home.key.clone(), Limits::default());
        let mut own = Replica::load(
            self.peer.datacenter(),
            key,
            limits,
            changes,
            seen,
            home.image.floor.clone(),
            now(),
        );
        let mut peer = copy_of(&self.peer);
        block_on(async {
            let news = absorb(&mut own, &peer);
            commit(&home.store, &news).await;
            own.committed(&news);
            let news = absorb(&mut peer, &own);
            peer.committed(&news);
        });
        assert_eq!(own.digest(), peer.digest(), "{what}");
        let held = own.changes().count();
        assert!(held >= self.changes, "{what}: {held} changes of {}", self.changes);
        assert!(Roster::of(&own).is_current(&self.node), "{what}");
    }

    /// Asserts that the error explains the recovery, and that following it gives a new node with
    /// the old data archived.
    fn assert_recovery_works(&self, error: &StoreError, damaged: Option<Vec<u8>>, what: &str) {
        assert!(error.needs_operator(), "{what}: {error}");
        let error_text = error.to_string();
        assert!(error_text.contains("reset --identity --data-dir"), "{what}: {error_text}");
        assert!(error_text.contains("from a backup"), "{what}: {error_text}");
        let renewed =
            block_on(reset_stopped(self.dir.path())).unwrap_or_else(|e| panic!("{what}: {e}"));
        assert_ne!(renewed.is, self.node, "{what}");
        let backup = renewed.backup.unwrap_or_else(|| panic!("{what}: no backup"));
        if let Some(damaged) = damaged {
            assert!(fs::read(backup.join("journal")).unwrap() == damaged, "{what}");
        }
        let (home, messages) = start(self.dir.path()).unwrap_or_else(|e| panic!("{what}: {e}"));
        assert_eq!((home.key.node_id(), messages), (renewed.is, vec![]), "{what}");
        assert!(!home.image.meta.contains_key(META_DATACENTER), "{what}");
        kill(home);
    }
}

fn duplicate_notice() -> Notice {
    Notice {
        message: "pve-2 refuses this node".into(),
        hint: DUPLICATE_IDENTITY_HINT.into(),
        removed: false,
    }
}

fn open(dir: &Path) -> Result<DataDir, StoreError> {
    // The previous owner may still be releasing the directory lock.
    let bound = Instant::now() + Duration::from_secs(20);
    let folder = loop {
        match Folder::open(dir) {
            Err(StoreError::InUse { .. }) if Instant::now() < bound => thread::yield_now(),
            opened => break opened.unwrap(),
        }
    };
    DataDir::open(Arc::new(folder))
}

/// Runs the storage part of agent startup.
fn start(dir: &Path) -> Result<(DataDir, Vec<String>), StoreError> {
    let mut home = open(dir)?;
    match block_on(repair(&mut home, Some(name("pve-1")), now())) {
        Ok(messages) => Ok((home, messages)),
        Err(error) => {
            kill(home);
            Err(error)
        }
    }
}

/// Drops the store without closing it, as a kill does.
fn kill(home: DataDir) {
    let folder = home.path().to_owned();
    drop(home);
    // The store's thread holds the lock until it has seen that all handles are gone.
    let bound = Instant::now() + Duration::from_secs(20);
    while matches!(Folder::open(&folder), Err(StoreError::InUse { .. })) {
        assert!(Instant::now() < bound, "somebody holds the store");
        thread::yield_now();
    }
}

fn setting(i: u8) -> Edit {
    Edit {
        set: [("server".parse().unwrap(), json!(format!("10.0.0.{i}")))].into(),
        ..Edit::default()
    }
}

fn write(replica: &mut Replica, path: &DocumentPath, edit: Edit) -> Outputs {
    let actor = Actor { who: "root".into(), via: "test".into() };
    replica.write(path, edit, actor, 5, now()).unwrap().1
}

async fn commit(store: &peerage_store::Store, commit: &Commit) {
    store.commit(commit.ops.iter().cloned().map(Write::Replica).collect()).await.unwrap();
}

/// Merges all changes of `from` into `into`, and returns the resulting commit.
fn absorb(into: &mut Replica, from: &Replica) -> Commit {
    let (changes, vector) = from.delta(into.vector());
    let mut outputs = Outputs::default();
    for change in changes {
        outputs.extend(into.merge(change, false, now()));
    }
    outputs.extend(into.absorb(&vector));
    outputs.commit
}

fn sync_pair(one: &mut Replica, other: &mut Replica) {
    let news = absorb(one, other);
    one.committed(&news);
    let news = absorb(other, one);
    other.committed(&news);
}

fn copy_of(replica: &Replica) -> Replica {
    let ReplicaSnapshot { changes, vector, floor: gc_watermark, .. } = replica.snapshot();
    let key = Keypair::from_seed([2; 32]);
    Replica::load(
        replica.datacenter(),
        key,
        Limits::default(),
        changes,
        vector,
        gc_watermark,
        now(),
    )
}

// Kinds of damage.

type Damage = (&'static str, fn(&mut Vec<u8>, &RecordLayout));

/// The kinds of corruption applied to each record.
const DAMAGES: [Damage; 14] = [
    ("a bit of its length", |bytes, placed| flip(bytes, placed.at[0] + 3)),
    ("a high bit of its length", |bytes, placed| flip(bytes, placed.at[0])),
    ("a bit of its kind", |bytes, placed| flip(bytes, placed.at[0] + 4)),
    ("the mark of a commit's end", |bytes, placed| flip(bytes, placed.at[0] + 5)),
    ("a bit of the key's length", |bytes, placed| flip(bytes, placed.at[0] + 7)),
    ("a bit of the commit's number", |bytes, placed| flip(bytes, placed.at[0] + 15)),
    ("a bit of the value's checksum", |bytes, placed| flip(bytes, placed.at[0] + 20)),
    ("a bit of its checksum", |bytes, placed| flip(bytes, placed.at[0] + 30)),
    ("a bit of its body", |bytes, placed| flip(bytes, placed.at[3] - 1)),
    ("cut before it", |bytes, placed| bytes.truncate(placed.at[0])),
    ("cut within it", |bytes, placed| bytes.truncate(placed.at[1])),
    ("zeroed", |bytes, placed| bytes[placed.at[0]..placed.at[3]].fill(0)),
    ("zeroed to the end", |bytes, placed| bytes[placed.at[0]..].fill(0)),
    ("twice", |bytes, placed| {
        let twice = bytes[placed.at[0]..placed.at[3]].to_vec();
        bytes.splice(placed.at[3]..placed.at[3], twice);
    }),
];

fn flip(bytes: &mut [u8], at: usize) {
    bytes[at] ^= 1;
}

/// Applies every kind of damage to every record. For example, a flipped bit in the `datacenter`
/// record must not take the node out of its cluster.
fn check_all_record_damage(standing: NodeRole) {
    for is_closed in [true, false] {
        let whole = DamageFixture::new(standing, is_closed);
        let journal = whole.read("journal");
        let records = records(&journal);
        assert!(records.len() > 8, "{records:?}");
        let (mut came_up, mut broken) = (0, Vec::new());
        for (what, damage) in DAMAGES {
            for placed in &records {
                let mut lab = whole.copy();
                let mut bytes = journal.clone();
                damage(&mut bytes, placed);
                lab.stays_inactive = has_duplicate_record(&bytes, &journal, &records);
                fs::write(lab.file("journal"), &bytes).unwrap();
                let what = format!("{standing:?}, closed: {is_closed}; {}: {what}", placed.about);
                match catch_unwind(AssertUnwindSafe(|| lab.check_startup(&what))) {
                    Ok(is_up) => came_up += usize::from(is_up),
                    Err(_) => broken.push(what),
                }
            }
        }
        let cases = DAMAGES.len() * records.len();
        eprintln!("{standing:?}, closed: {is_closed}: {came_up} of {cases} starts came up");
        assert!(broken.is_empty(), "{broken:#?}");
        assert!(came_up * 2 > cases, "repairable damage is repaired");
    }
}

/// Returns whether the record that marks this host as a clone is still identifiable in a damaged
/// journal. It is not if its header is unreadable, or if the damage is at the end and looks like a
/// torn commit. The other members then detect the clone again.
fn has_duplicate_record(damaged: &[u8], whole: &[u8], records: &[RecordLayout]) -> bool {
    let duplicate_record =
        records.iter().find(|placed| placed.about == format!("Meta({META_DUPLICATE_IDENTITY:?})"));
    duplicate_record.is_some_and(|RecordLayout { at, .. }| {
        let same = |part: Range<usize>| damaged.get(part.clone()) == whole.get(part);
        same(at[0]..at[2]) && (same(at[2]..at[3]) || whole.len() > at[3])
    })
}

#[test]
fn member_repairs_or_reports_record_damage() {
    check_all_record_damage(NodeRole::Member);
}

#[test]
fn duplicate_stays_inactive_after_record_damage() {
    check_all_record_damage(NodeRole::Duplicate);
}

#[test]
fn ex_member_stays_out_after_record_damage() {
    check_all_record_damage(NodeRole::Left);
}

/// A lost or corrupt `node.key` must not give the host a new identity, with which it would
/// acknowledge writes that no other node accepts.
#[test]
fn file_damage_is_repaired_or_reported_by_name() {
    let other = DamageFixture::new(NodeRole::Member, true);
    for standing in ROLES {
        let whole = DamageFixture::new(standing, true);
        for file in ["node.key", "journal", "node.about"] {
            let bytes = whole.read(file);
            let half = bytes.len() / 2;
            let with = |at: usize| {
                let mut bytes = bytes.clone();
                bytes[at] ^= 1;
                Some(bytes)
            };
            let mut cases: Vec<(String, Option<Vec<u8>>)> = vec![
                ("missing".into(), None),
                ("empty".into(), Some(vec![])),
                ("cut in half".into(), Some(bytes[..half].to_vec())),
                ("zeroed".into(), Some(vec![0; bytes.len()])),
                ("something else".into(), Some(b"dear diary\n".to_vec())),
                ("another node's".into(), Some(other.read(file))),
            ];
            let places = (0..bytes.len().min(64)).chain([half, bytes.len() - 2]);
            cases.extend(places.map(|at| (format!("bit at {at}"), with(at))));
            for (what, content) in cases {
                let lab = whole.copy();
                match content {
                    Some(content) => fs::write(lab.file(file), content).unwrap(),
                    None => fs::remove_file(lab.file(file)).unwrap(),
                }
                let what = format!("{standing:?}; {file}: {what}");
                let error_text = start(lab.dir.path()).map(|(home, _)| {
                    assert_eq!(home.key.node_id(), lab.node, "{what}: another node");
                    kill(home);
                });
                if let Err(error) = error_text {
                    let error_text = error.to_string();
                    assert!(error_text.contains(file), "{what}: {error_text}");
                    assert!(error_text.contains("pve-1"), "{what}: {error_text}");
                    assert_ne!(file, "node.about", "{what}: {error_text}");
                }
                lab.check_startup(&what);
            }
        }
    }
}

impl DamageFixture {
    fn copy(&self) -> Self {
        let dir = tempfile::tempdir().unwrap();
        copy_all(self.dir.path(), dir.path());
        Self { dir, peer: copy_of(&self.peer), ..*self }
    }
}

fn copy_all(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let to = to.join(path.file_name().unwrap());
        if path.is_dir() {
            fs::create_dir(&to).unwrap();
            copy_all(&path, &to);
        } else {
            fs::copy(&path, &to).unwrap();
        }
    }
}

/// The error for a missing key file names the file, the node that owns the directory, and the
/// remedy.
#[test]
fn missing_key_error_names_the_owner() {
    for with_about in [true, false] {
        let lab = DamageFixture::new(NodeRole::Member, true);
        fs::remove_file(lab.file("node.key")).unwrap();
        if !with_about {
            fs::remove_file(lab.file("node.about")).unwrap();
        }
        let error_text = start(lab.dir.path()).unwrap_err().to_string();
        let of = format!(
            "pve-1 ({}), a member of the Data Center North ({})",
            lab.node.short(),
            lab.peer.datacenter().short()
        );
        for part in ["node.key is missing", &of, "Bring node.key back", "join --replace"] {
            assert!(error_text.contains(part), "{part:?}: {error_text}");
        }
    }
}

#[test]
fn torn_first_commit_differs_from_a_lost_journal() {
    let lab = DamageFixture::new(NodeRole::Member, false);
    let journal = lab.read("journal");
    let first = records(&journal)[2].at;
    // The journal holds its owner, a mark, and a part of the first commit.
    fs::write(lab.file("journal"), &journal[..first[1]]).unwrap();
    let error_text = start(lab.dir.path()).unwrap_err().to_string();
    assert!(error_text.contains("lost") && error_text.contains("North"), "{error_text}");
    // Without the `node.about` file there is no evidence that the journal was ever longer.
    fs::remove_file(lab.file("node.about")).unwrap();
    let (home, messages) = start(lab.dir.path()).unwrap();
    assert!(home.image.meta.is_empty() && messages.is_empty() && home.key.node_id() == lab.node);
    kill(home);
}

/// After a crash while creating a directory or a new identity, the directory has either the old key
/// or the new one.
#[test]
fn key_change_is_atomic() {
    let lab = DamageFixture::new(NodeRole::Left, true);
    let key = lab.read("node.key");
    let renewed = block_on(reset_stopped(lab.dir.path())).unwrap();
    let new_key = lab.read("node.key");
    // The journal already belongs to the new identity, but the key has not been renamed yet.
    fs::write(lab.file("node.key"), &key).unwrap();
    fs::write(lab.file("node.key.new"), &new_key).unwrap();
    let (home, _) = start(lab.dir.path()).unwrap();
    assert_eq!(home.key.node_id(), renewed.is);
    kill(home);
    assert_eq!(lab.read("node.key.old-2"), key);
    // Leave a key in `node.key.new` while the journal still belongs to the current key. Startup
    // must delete it.
    fs::write(lab.file("node.key.new"), &key).unwrap();
    let (home, _) = start(lab.dir.path()).unwrap();
    assert_eq!(home.key.node_id(), renewed.is);
    assert!(!lab.file("node.key.new").exists(), "no key is left that is nobody's");
    kill(home);
}

/// A single node must write its lost records again, because it has no other member to recover them
/// from.
#[test]
fn single_node_rewrites_its_lost_records() {
    let dir = tempfile::tempdir().unwrap();
    let home = open(dir.path()).unwrap();
    let node = home.key.node_id();
    let north = DataCenterId::founded(&node, WALL_MS);
    let mut own = Replica::new(north, home.key.clone(), Limits::default());
    let mut outputs =
        write(&mut own, &datacenter_path(), Roster::create_cluster_edit("North", WALL_MS));
    let admission = Roster::default().admission(&node, &name("pve-1"), &[], None, WALL_MS);
    outputs.extend(write(&mut own, &member_path(&node), admission));
    let mut writes =
        vec![Write::ClearReplica, Write::Meta { name: META_DATACENTER, value: north.0.to_vec() }];
    writes.extend(outputs.commit.ops.iter().cloned().map(Write::Replica));
    let datacenter = Some((north, "North".into()));
    block_on(async {
        home.store.commit(writes).await.unwrap();
        home.store.label(Label { name: "pve-1".into(), boot: 1, datacenter }).await.unwrap();
        home.store.close().await;
    });
    kill(home);
    let journal = fs::read(dir.path().join("journal")).unwrap();
    let changes = records(&journal).into_iter().filter(|placed| placed.about.starts_with("Put"));
    for placed in changes {
        let mut bytes = journal.clone();
        flip(&mut bytes, placed.at[3] - 1);
        fs::write(dir.path().join("journal"), bytes).unwrap();
        let (home, messages) = start(dir.path()).unwrap();
        assert!(!messages.is_empty());
        let seen = VersionVector::from(home.image.seen.clone());
        let changes = home.image.changes.iter().map(|b| SignedChange::verify(b.clone()).unwrap());
        let (key, gc_watermark) = (home.key.clone(), home.image.floor.clone());
        let own = Replica::load(north, key, Limits::default(), changes, seen, gc_watermark, now());
        let roster = Roster::of(&own);
        assert_eq!(roster.datacenter_name, "North");
        assert_eq!(roster.name_of(&node), "pve-1");
        assert!(roster.is_current(&node));
        block_on(home.store.close());
        kill(home);
    }
}
