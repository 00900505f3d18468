//! An attacker who holds a member's key and runs random attacks against the other members.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use peerage_access_proto::{CallHead, Local, OriginalCaller, Rank};
use peerage_cluster::invitation::{Invitation, Terms};
use peerage_cluster::roster::{Roster, datacenter_path, invite_path, member_path};
use peerage_cluster::wire::{CloseCode, Refusal, RefusalCode, RelayMessage, StreamKind};
use peerage_crdt::gc::watermark::{ClosedWriter, GcCertificate, GcProposal};
use peerage_crdt::sync::{
    FRAME_BYTES_MAX, GcRequest, ProvenVector, PushFrame, SyncFrame, SyncSummary, chunks,
};
use peerage_crdt::{
    Actor, Change, Dot, Edit, Field, Limits, Replica, SignedChange, SignedHead, VersionVector,
    Writer,
};
use peerage_mesh::{read_frame, write_frame};
use peerage_monitor_proto::node_meta::{NodeMeta, NodeMetaTable};
use peerage_swim::liveness::{Liveness, Outputs};
use peerage_swim::overlay::{ACTIVE_VIEW_MAX, Ring};
use peerage_tests::compromised::{
    CompromisedMember, DialPolicy, lower_thread_priority, now, sign_change,
};
use peerage_tests::sim::rng::SimRng;
use peerage_tests::wait::{LATER, POLL};
use peerage_types::codec;
use peerage_types::id::{InviteId, NodeId};
use peerage_types::identity::Keypair;
use peerage_types::time::{Hlc, Now};
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde::Serialize;
use serde_bytes::{ByteArray, ByteBuf};
use serde_json::json;

/// Name prefix of fake members.
pub(crate) const GUEST: &str = "guest";

/// Prefix of the names that the intruder gives to other members.
pub(crate) const RENAMED: &str = "renamed";

/// Path prefix of the intruder's documents, of which there are at most [`OWN_MAX`].
pub(crate) const OWN: &str = "hostile";
const OWN_MAX: u64 = 3_000;

/// Path prefix of the changes signed by keys that are not members. It is below [`OWN`], so that the
/// test's check for leftover attacker documents covers it too.
const UNADMITTED_PREFIX: &str = "hostile/unadmitted";

/// Maximum number of fake members.
const GUESTS_MAX: usize = 200;
const INVITES_MAX: usize = 500;

/// Number of pushed frames kept for replay.
const FRAMES_KEPT: usize = 64;

/// Timeout for a peer's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const STREAM_HOLD_TIME: Duration = Duration::from_secs(60);

/// Percentage of pushes that carry a wrong GC watermark ID, which makes the receiver hold their
/// changes back for a while.
const WRONG_WATERMARK_PERCENT: u64 = 10;

/// A sequence number that no writer reaches.
const FAR_FUTURE_SEQ: u64 = 1 << 50;

/// An attack by the intruder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum IntruderAttack {
    /// Writes a large number of settings.
    FloodsWithNews,
    /// Repeatedly replays known changes.
    FloodsWithWhatIsKnown,
    /// Claims a huge version vector in a sync session, with invalid signatures.
    ClaimsToHaveSeen,
    /// Writes a change that claims to follow huge sequence numbers of all writers, in order to
    /// supersede their future writes to the document.
    ClaimsTheFuture,
    /// Writes with the maximum timestamp.
    WritesInTheYear9999,
    /// Equivocates: signs two changes with the same dot and sends them to different members.
    SignsTwice,
    /// Requests the removal of other members.
    RemovesMembers,
    /// Admits members that do not exist.
    AdmitsFakeMembers,
    /// Creates invitations.
    Invites,
    /// Unsets the fields with which other members contest their removal.
    SilencesObjections,
    /// Renames other members and the cluster.
    Renames,
    /// Publishes false addresses for other members.
    SaysThatOthersMoved,
    /// Sends oversized records and documents.
    WritesTooMuch,
    /// Sends changes signed by keys that were never admitted to the cluster.
    SendsUnadmittedChanges,
    /// Sends garbage on a stream of a random kind.
    Babbles,
    /// Opens streams of a random kind and holds them open.
    HoldsSessions,
    /// Sends bogus relay requests and forged relayed packets.
    SendsAstray,
    /// Sends a leave message but keeps running.
    FakesLeave,
    /// Declares other members down.
    CallsOthersDead,
    /// Refuses all incoming connections until the next attack, citing a forged removal as the
    /// reason.
    RefusesDials,
    /// Publishes false metadata about itself and other nodes.
    SpoofsVitals,
    /// Sends a large number of datagrams.
    FloodsWithDatagrams,
    /// Forges a GC certificate.
    SaysThatAllAgreed,
    /// As root of its host, asks other members to leave or to remove each other.
    OrdersOthersOut,
}

impl IntruderAttack {
    pub(crate) const ALL: [Self; 24] = [
        Self::FloodsWithNews,
        Self::FloodsWithWhatIsKnown,
        Self::ClaimsToHaveSeen,
        Self::ClaimsTheFuture,
        Self::WritesInTheYear9999,
        Self::SignsTwice,
        Self::RemovesMembers,
        Self::AdmitsFakeMembers,
        Self::Invites,
        Self::SilencesObjections,
        Self::Renames,
        Self::SaysThatOthersMoved,
        Self::WritesTooMuch,
        Self::SendsUnadmittedChanges,
        Self::Babbles,
        Self::HoldsSessions,
        Self::SendsAstray,
        Self::FakesLeave,
        Self::CallsOthersDead,
        Self::RefusesDials,
        Self::SpoofsVitals,
        Self::FloodsWithDatagrams,
        Self::SaysThatAllAgreed,
        Self::OrdersOthersOut,
    ];
}

/// The attacker's state.
pub(crate) struct Intruder {
    member: CompromisedMember,
    rng: SimRng,
    /// The cluster state received so far, and the intruder's own writes.
    replica: Replica,
    /// A failure detector with a fast clock, so that every probe times out.
    detector: Liveness,
    clock_offset: Duration,
    /// The most recently pushed frames.
    recent_frames: VecDeque<Bytes>,
    fake_members: Vec<NodeId>,
    invites: usize,
    attack_counts: BTreeMap<IntruderAttack, usize>,
}

impl Intruder {
    pub(crate) fn new(hostile: CompromisedMember, seed: u64) -> Self {
        let key = hostile.key().clone();
        let detector =
            Liveness::new(key.node_id(), 1 << 20, ACTIVE_VIEW_MAX, StdRng::seed_from_u64(seed));
        Self {
            rng: SimRng::new(seed),
            replica: Replica::new(hostile.datacenter(), key, Limits::default()),
            detector,
            clock_offset: Duration::ZERO,
            recent_frames: VecDeque::new(),
            fake_members: Vec::new(),
            invites: 0,
            attack_counts: BTreeMap::new(),
            member: hostile,
        }
    }

    /// Admits and removes fake members until this node has used up the removals that it can make
    /// without a second member's confirmation. Returns their names.
    pub(crate) fn exhaust_removal_allowance(&mut self) -> Vec<String> {
        self.member.connect_to_all();
        self.pull_changes();
        let guests: Vec<_> =
            (0..peerage_cluster::roster::ALONE_MAX).map(|_| self.admit_fake_member()).collect();
        let me = self.own_node_id();
        let mut changes = Vec::new();
        let mut names = Vec::new();
        for guest in guests {
            let roster = Roster::of(&self.replica);
            let (id, admission) = guest.expect("there is room");
            names.push(roster.name_of(&id));
            changes.push(admission);
            let removal = roster.removal(me, now().wall_ms);
            changes.extend(self.write_locally(&member_path(&id).to_string(), removal));
        }
        // Build the frames directly, with the correct GC watermark, because the test needs the
        // members to accept all of these changes.
        for changes in chunks(&changes) {
            let (relay, receipt, watermark) = (false, false, 0);
            self.push_frame(
                PushFrame::Changes { changes, relay, receipt, floor: watermark }.encode().into(),
            );
        }
        names
    }

    /// Renames members, creates an invitation, admits fake members and writes a setting, in a way
    /// that all node accept. Must be called while connected and before the first attack.
    pub(crate) fn run_audited_attacks(&mut self) {
        for attack in
            [IntruderAttack::Renames, IntruderAttack::Invites, IntruderAttack::AdmitsFakeMembers]
        {
            self.execute_attack(attack);
        }
        let written = self.write_random_document();
        self.push_changes(written.as_slice());
    }

    /// Pushes the recent frames again, since frames on a closed connection are lost.
    pub(crate) fn replay_frames(&self) {
        self.recent_frames.iter().for_each(|frame| _ = self.member.push_frame_to_all(frame));
    }

    /// Gives the calling thread and the attacker's transport the lowest CPU priority.
    pub(crate) fn lower_priority(&self) {
        lower_thread_priority();
        self.member.lower_priority();
    }

    /// Consumes the intruder and returns how often each attack ran.
    pub(crate) fn into_attack_counts(self) -> BTreeMap<IntruderAttack, usize> {
        self.attack_counts
    }

    /// Runs one attack, after reconnecting to all members: earlier attacks may have closed
    /// connections.
    pub(crate) fn reconnect_and_attack(&mut self, attack: IntruderAttack) {
        self.member.set_dial_policy(DialPolicy::Accept);
        // This thread has the lowest priority, so on a busy host its handshakes can time out. It then
        // attacks the members that it has reached.
        let deadline = Instant::now() + LATER;
        while self.member.try_connect_to_all().is_err() && Instant::now() < deadline {
            thread::sleep(POLL);
        }
        *self.attack_counts.entry(attack).or_default() += 1;
        if self.rng.chance(10) {
            self.pull_changes();
        }
        self.execute_attack(attack);
    }

    fn execute_attack(&mut self, attack: IntruderAttack) {
        match attack {
            IntruderAttack::FloodsWithNews => {
                let count = self.rng.between(100, 1_000);
                let written: Vec<_> =
                    (0..count).filter_map(|_| self.write_random_document()).collect();
                self.push_changes(&written);
            }
            IntruderAttack::FloodsWithWhatIsKnown => {
                for _ in 0..self.rng.between(1, 10) {
                    self.replay_frames();
                }
            }
            IntruderAttack::ClaimsToHaveSeen => self.forge_version_vector(),
            IntruderAttack::ClaimsTheFuture => {
                let far: Vec<_> = self.future_dots().take(50).collect();
                self.push_forged_change(|change| {
                    let named = change.set.keys().cloned().map(|f| (f, far.clone().into()));
                    change.based_on = named.collect();
                });
            }
            IntruderAttack::WritesInTheYear9999 => {
                self.push_forged_change(|change| {
                    change.at = Hlc(Hlc::at(253_402_300_799_999).0 | 0xffff)
                });
            }
            IntruderAttack::SignsTwice => self.push_equivocating_changes(),
            IntruderAttack::RemovesMembers => {
                for other in self.random_peers() {
                    let roster = Roster::of(&self.replica);
                    let mut removal = roster.removal(self.own_node_id(), now().wall_ms);
                    if self.rng.chance(30) {
                        let number = self.rng.between(0, 5);
                        let record = json!({"number": number, "at_ms": now().wall_ms});
                        removal.set = [("removed".parse().expect("a field"), record)].into();
                    }
                    self.write_and_push(&member_path(&other).to_string(), removal);
                }
            }
            IntruderAttack::AdmitsFakeMembers => {
                for _ in 0..self.rng.between(1, 10) {
                    if let Some((_, admission)) = self.admit_fake_member() {
                        self.push_changes(&[admission]);
                    }
                }
            }
            IntruderAttack::Invites => self.create_invitation(),
            IntruderAttack::SilencesObjections => {
                self.pull_changes();
                for other in self.member.other_members().to_vec() {
                    let field = *self.rng.pick(&["objects", "revoked"]).expect("there are two");
                    let field: Field = field.parse().expect("a field");
                    let seen: Vec<_> =
                        self.future_dots().filter(|dot| dot.writer.node == other).collect();
                    self.push_forged_change(|change| {
                        change.path = member_path(&other);
                        change.set = [].into_iter().collect();
                        change.unset = [field.clone()].into_iter().collect();
                        change.based_on = [(field, seen.into())].into_iter().collect();
                    });
                }
            }
            IntruderAttack::Renames => {
                for other in self.random_peers() {
                    let name = format!("{RENAMED}-{}", self.rng.below(1_000_000));
                    let renaming = Roster::rename_edit(&name.parse().expect("a name"));
                    self.write_and_push(&member_path(&other).to_string(), renaming);
                }
                let name = format!("owned {}", self.rng.below(1_000_000));
                self.write_and_push(
                    &datacenter_path().to_string(),
                    Roster::rename_cluster_edit(&name),
                );
            }
            IntruderAttack::SaysThatOthersMoved => {
                for other in self.random_peers() {
                    let at = format!("127.0.0.1:{}", self.rng.between(1, 1000));
                    let moving = Roster::addresses_edit(&[at.parse().expect("an address")]);
                    self.write_and_push(&member_path(&other).to_string(), moving);
                }
            }
            IntruderAttack::WritesTooMuch => {
                let other = self.random_peer();
                let path = match self.rng.chance(50) {
                    true => member_path(&other).to_string(),
                    false => format!("{OWN}/large"),
                };
                let fields = self.rng.between(1_000, 6_000);
                self.push_forged_change(|change| {
                    change.path = path.parse().expect("a path");
                    let field = |n: u64| format!("f{n}").parse().expect("a field");
                    change.set = (0..fields).map(|n| (field(n), json!("much"))).collect();
                });
            }
            IntruderAttack::SendsUnadmittedChanges => self.push_unadmitted_changes(),
            IntruderAttack::Babbles => self.send_garbage(),
            IntruderAttack::HoldsSessions => {
                let (other, kind) = (self.random_peer(), self.random_stream_kind());
                for _ in 0..self.rng.between(1, 30) {
                    let mesh = self.member.mesh().clone();
                    self.member.spawn(async move {
                        if let Ok(held) = mesh.open(other, kind).await {
                            tokio::time::sleep(STREAM_HOLD_TIME).await;
                            drop(held);
                        }
                    });
                }
            }
            IntruderAttack::SendsAstray => self.abuse_relay(),
            IntruderAttack::FakesLeave => self.send_fake_leave_message(),
            IntruderAttack::CallsOthersDead => self.declare_others_down(),
            IntruderAttack::RefusesDials => self.refuse_dials(),
            IntruderAttack::SpoofsVitals => self.spoof_node_meta(),
            IntruderAttack::FloodsWithDatagrams => {
                let heard: Vec<_> =
                    self.member.take_datagrams().into_iter().map(|d| d.bytes).collect();
                for _ in 0..self.rng.between(100, 3_000) {
                    let bytes = match self.rng.pick(&heard).filter(|_| self.rng.clone().chance(50))
                    {
                        Some(bytes) => bytes.clone(),
                        None => self.random_bytes(1_000),
                    };
                    self.send_datagram(self.member.other_members()[0], bytes);
                }
            }
            IntruderAttack::SaysThatAllAgreed => {
                let writers = self.replica.vector().iter().map(|(writer, _)| *writer);
                let closes = writers.map(|writer| ClosedWriter { writer, seen: 0, beyond: vec![] });
                let (closes, vector) = (closes.collect(), VersionVector::default());
                let cut = GcProposal { after: 0, vector, closes, forgets: Vec::new(), members: 0 };
                let request = GcRequest::Add(GcCertificate { cut, consents: Vec::new() }).encode();
                self.send_request_to_all(StreamKind::Cut, request);
            }
            IntruderAttack::OrdersOthersOut => self.request_remote_removal(),
        }
    }

    fn own_node_id(&self) -> NodeId {
        self.member.key().node_id()
    }

    fn random_peer(&mut self) -> NodeId {
        *self.rng.pick(self.member.other_members()).expect("there are others")
    }

    fn random_peers(&mut self) -> BTreeSet<NodeId> {
        (0..self.rng.between(1, 4)).map(|_| self.random_peer()).collect()
    }

    fn random_stream_kind(&mut self) -> StreamKind {
        *self.rng.pick(&StreamKind::ALL).expect("there are kinds")
    }

    fn random_bytes(&mut self, bytes_max: u64) -> Bytes {
        let mut noise = SimRng::new(self.rng.next_u64());
        (0..self.rng.below(bytes_max)).map(|_| noise.next_u64() as u8).collect()
    }

    /// Returns, for each writer, a dot beyond anything that it will ever write.
    fn future_dots(&self) -> impl Iterator<Item = Dot> {
        self.replica.vector().iter().map(|(writer, _)| Dot { writer: *writer, seq: FAR_FUTURE_SEQ })
    }

    /// Makes a valid local write without pushing it.
    fn write_locally(&mut self, path: &str, edit: Edit) -> Option<SignedChange> {
        let actor = Actor { who: "root".into(), via: "socket".into() };
        let path = path.parse().expect("a path");
        let written = self.replica.write(&path, edit, actor, self.rng.next_u64(), now());
        // Ignore a failed write, which happens if a field to be unset no longer exists.
        let (written, outputs) = written.ok()?;
        self.replica.committed(&outputs.commit);
        written.change
    }

    fn write_random_document(&mut self) -> Option<SignedChange> {
        let path = format!("{OWN}/{}", self.rng.below(OWN_MAX));
        let set = [("x".parse().expect("a field"), self.rng.next_u64().into())].into();
        self.write_locally(&path, Edit { set, ..Edit::default() })
    }

    fn write_and_push(&mut self, path: &str, edit: Edit) {
        let written = self.write_locally(path, edit);
        self.push_changes(written.as_slice());
    }

    fn push_changes(&mut self, changes: &[SignedChange]) {
        for changes in chunks(changes) {
            let frame = self.encode_push_frame(changes);
            self.push_frame(frame);
        }
    }

    fn push_frame(&mut self, frame: Bytes) {
        self.member.push_frame_to_all(&frame);
        self.recent_frames.push_back(frame);
        self.recent_frames.drain(..self.recent_frames.len().saturating_sub(FRAMES_KEPT));
    }

    fn encode_push_frame(&mut self, changes: Vec<ByteBuf>) -> Bytes {
        let (relay, receipt) = (self.rng.chance(50), self.rng.chance(50));
        // Use a wrong watermark only once the random attacks have begun. The setup writes before
        // that must be accepted.
        let is_wrong = !self.attack_counts.is_empty() && self.rng.chance(WRONG_WATERMARK_PERCENT);
        let watermark = if is_wrong { self.rng.next_u64() } else { 0 };
        PushFrame::Changes { changes, relay, receipt, floor: watermark }.encode().into()
    }

    /// Returns a small unsigned change for an attack to modify. It is attributed to `node`, under a
    /// fresh writer ID.
    fn draft_change(&mut self, node: NodeId) -> Change {
        let mut change = loop {
            if let Some(written) = self.write_random_document() {
                break Change::clone(&written);
            }
        };
        change.dot = Dot { writer: Writer { node, incarnation: self.rng.next_u64() }, seq: 1 };
        change.before = None;
        change.based_on = [].into_iter().collect();
        change
    }

    /// Signs a change that no honest agent would make, and pushes it to all members.
    fn push_forged_change(&mut self, alter: impl FnOnce(&mut Change)) {
        let mut change = self.draft_change(self.own_node_id());
        alter(&mut change);
        let frame = self.encode_push_frame(vec![sign_change(&change, self.member.key())]);
        self.member.push_frame_to_all(&frame);
    }

    fn push_equivocating_changes(&mut self) {
        let one = self.draft_change(self.own_node_id());
        let mut other = one.clone();
        other.set = other.set.keys().map(|field| (field.clone(), json!("fork"))).collect();
        let versions = [one, other].map(|change| sign_change(&change, self.member.key()));
        let frames = versions.map(|version| self.encode_push_frame(vec![version]));
        let mesh = self.member.mesh().clone();
        let others = self.member.other_members().to_vec();
        self.member.block_on(async move {
            for (at, other) in others.into_iter().enumerate() {
                mesh.push(other, frames[at % 2].clone());
            }
        });
    }

    fn push_unadmitted_changes(&mut self) {
        let unadmitted_keys = (0..self.rng.between(1, 20)).map(|_| {
            let mut seed = [0; 32];
            seed[..8].copy_from_slice(&self.rng.next_u64().to_be_bytes());
            Keypair::from_seed(seed)
        });
        let mut changes = Vec::new();
        for unadmitted_key in unadmitted_keys.collect::<Vec<_>>() {
            let mut change = self.draft_change(unadmitted_key.node_id());
            let path = format!("{UNADMITTED_PREFIX}/{}", self.rng.below(OWN_MAX));
            change.path = path.parse().expect("a path");
            if self.rng.chance(50) {
                change.path = member_path(&self.random_peer());
                let name = |field: &str| field.parse().expect("a field");
                change.set = [(name("removed"), json!({"number": 1}))].into_iter().collect();
            }
            changes.push(sign_change(&change, &unadmitted_key));
        }
        let frame = self.encode_push_frame(changes);
        self.member.push_frame_to_all(&frame);
    }

    /// Admits a node that does not exist.
    fn admit_fake_member(&mut self) -> Option<(NodeId, SignedChange)> {
        if self.fake_members.len() >= GUESTS_MAX {
            return None;
        }
        let mut id = NodeId([0; 32]);
        id.0.iter_mut().for_each(|byte| *byte = self.rng.next_u64() as u8);
        let name = format!("{GUEST}-{}", self.fake_members.len()).parse().expect("a name");
        let at = format!("127.0.0.1:{}", self.rng.between(1, 60_000));
        let at = [at.parse().expect("an address")];
        let admission = Roster::of(&self.replica).admission(&id, &name, &at, None, now().wall_ms);
        self.fake_members.push(id);
        Some((id, self.write_locally(&member_path(&id).to_string(), admission)?))
    }

    fn create_invitation(&mut self) {
        if self.invites >= INVITES_MAX {
            return;
        }
        self.invites += 1;
        let mut invite = InviteId([0; 32]);
        invite.0.iter_mut().for_each(|byte| *byte = self.rng.next_u64() as u8);
        let terms = Terms {
            datacenter: self.member.datacenter(),
            datacenter_name: "north".into(),
            issuer: self.own_node_id(),
            issuer_name: "owned".into(),
            invite,
            seeds: Vec::new(),
            issued_ms: now().wall_ms,
            expires_ms: now().wall_ms + 3_600_000,
            uses: None,
            node_name: None,
            strict: false,
        };
        let invitation = Invitation::issue(terms, self.member.key());
        self.write_and_push(&invite_path(&invite).to_string(), Roster::invite_edit(&invitation));
    }

    /// Pulls changes from a random member.
    fn pull_changes(&mut self) {
        let have = self.sync_summary();
        let (vector, parts) = (self.replica.vector().clone(), self.replica.bucket_fingerprints(0));
        let (mesh, other) = (self.member.mesh().clone(), self.random_peer());
        let listening = async move {
            let (mut send, mut recv) = mesh.open(other, StreamKind::Sync).await.ok()?;
            write_frame(&mut send, &SyncFrame::Have(have.clone()).encode(), FRAME_BYTES_MAX)
                .await
                .ok()?;
            let mut heard = Vec::new();
            loop {
                let frame = read_frame(&mut recv, FRAME_BYTES_MAX).await.ok()??;
                let answer = match SyncFrame::decode(&frame).ok()? {
                    SyncFrame::Have(theirs) if have.floor != theirs.floor => return None,
                    SyncFrame::Have(theirs) if have.should_compare_buckets(&theirs) => {
                        vec![
                            SyncFrame::Parts(parts.clone()),
                            SyncFrame::Done(ProvenVector::default()),
                        ]
                    }
                    SyncFrame::Have(_) => vec![SyncFrame::Done(ProvenVector::default())],
                    SyncFrame::Changes(changes) => {
                        heard.extend(changes);
                        vec![]
                    }
                    SyncFrame::Done(_) => vec![SyncFrame::Kept(vector.clone())],
                    SyncFrame::Kept(_) => return Some(heard),
                    _ => vec![],
                };
                for frame in answer {
                    write_frame(&mut send, &frame.encode(), FRAME_BYTES_MAX).await.ok()?;
                }
            }
        };
        let heard =
            self.member.block_on(async { tokio::time::timeout(RESPONSE_TIMEOUT, listening).await });
        for bytes in heard.ok().flatten().into_iter().flatten() {
            if let Ok(change) = SignedChange::verify(bytes.into_vec().into()) {
                let outputs = self.replica.merge(change, false, now());
                self.replica.committed(&outputs.commit);
            }
        }
    }

    fn sync_summary(&self) -> SyncSummary {
        SyncSummary {
            salt: 0,
            vector: self.replica.durable_vector().clone(),
            floor: self.replica.stored_gc_watermark().version(),
            contents: self.replica.content_fingerprint(),
        }
    }

    fn forge_version_vector(&mut self) {
        let count = self.rng.between(10, 8_000);
        let known = self.replica.vector().iter().map(|(writer, _)| (*writer, FAR_FUTURE_SEQ));
        let mut vector: Vec<(Writer, u64)> = known.collect();
        for _ in 0..count {
            vector.push((Writer { node: self.own_node_id(), incarnation: self.rng.next_u64() }, 7));
        }
        let tally = |(writer, seq): &(Writer, u64)| forged_head(Dot { writer: *writer, seq: *seq });
        let tallies = vector.iter().take(4_000).map(tally).collect();
        let vector = VersionVector::from(vector);
        let have = SyncSummary { vector: vector.clone(), ..self.sync_summary() };
        let frames = [SyncFrame::Have(have), SyncFrame::Done(ProvenVector { vector, tallies })];
        let (mesh, other) = (self.member.mesh().clone(), self.random_peer());
        self.member.spawn(async move {
            let speaking = async {
                let (mut send, mut recv) = mesh.open(other, StreamKind::Sync).await.ok()?;
                for frame in frames {
                    write_frame(&mut send, &frame.encode(), FRAME_BYTES_MAX).await.ok()?;
                }
                while read_frame(&mut recv, FRAME_BYTES_MAX).await.ok()?.is_some() {}
                Some(())
            };
            let _ = tokio::time::timeout(RESPONSE_TIMEOUT, speaking).await;
        });
    }

    fn send_garbage(&mut self) {
        let (kind, other) = (self.random_stream_kind(), self.random_peer());
        let noise = self.random_bytes(kind.frame_bytes_max().min(100_000) as u64);
        let mesh = self.member.mesh().clone();
        self.member.spawn(async move {
            match kind {
                StreamKind::Push => drop(mesh.push(other, noise)),
                StreamKind::Vitals
                | StreamKind::Digest
                | StreamKind::Relay
                | StreamKind::Notify
                | StreamKind::Resources
                | StreamKind::Trial => {
                    mesh.send_message(other, kind, noise);
                }
                _ => drop(mesh.request(other, kind, &noise, RESPONSE_TIMEOUT).await),
            }
        });
    }

    fn send_request_to_all(&self, kind: StreamKind, request: Vec<u8>) {
        for other in self.member.other_members().to_vec() {
            let (mesh, request) = (self.member.mesh().clone(), request.clone());
            self.member.spawn(async move {
                let _ = mesh.request(other, kind, &request, RESPONSE_TIMEOUT).await;
            });
        }
    }

    fn send_datagram(&self, other: NodeId, bytes: Bytes) {
        let mesh = self.member.mesh().clone();
        self.member.block_on(async move { mesh.send_datagram(other, bytes) });
    }

    fn abuse_relay(&mut self) {
        for _ in 0..self.rng.between(1, 200) {
            let (node, packet) = (self.random_peer(), self.random_bytes(1_200));
            let relayed = match self.rng.below(3) {
                0 => RelayMessage::Carry { to: node, packet: &packet },
                1 => RelayMessage::Carried { from: node, packet: &packet },
                _ => RelayMessage::Cannot { to: node },
            };
            self.member.send_to_all(StreamKind::Relay, &relayed.encode().into());
        }
    }

    fn send_fake_leave_message(&mut self) {
        let codes = [CloseCode::Dropped, CloseCode::Duplicate, CloseCode::Replaced];
        let code = *self.rng.pick(&codes).expect("there are codes");
        let mut detector = Liveness::new(
            self.own_node_id(),
            1 << 21,
            ACTIVE_VIEW_MAX,
            StdRng::seed_from_u64(self.rng.next_u64()),
        );
        let others: Ring = self.member.other_members().iter().copied().collect();
        self.send_detector_outputs(detector.set_members(now(), others));
        for datagram in self.member.take_datagrams() {
            if let Ok(outputs) = detector.on_datagram(now(), datagram.from, &datagram.bytes) {
                self.send_detector_outputs(outputs);
            }
        }
        self.send_detector_outputs(detector.leave(now(), self.member.key()));
        self.member.mesh().disconnect_all(code, "goodbye");
    }

    /// Runs the failure detector with a fast clock, and gossips the resulting false failures.
    fn declare_others_down(&mut self) {
        let others: Ring = self.member.other_members().iter().copied().collect();
        self.drive_detector_with_fast_clock(|detector, now| detector.set_members(now, others));
        for datagram in self.member.take_datagrams() {
            self.drive_detector_with_fast_clock(|detector, now| {
                let heard = detector.on_datagram(now, datagram.from, &datagram.bytes);
                heard.unwrap_or_default()
            });
        }
        for _ in 0..self.rng.between(10, 100) {
            self.clock_offset += Duration::from_millis(200);
            self.drive_detector_with_fast_clock(|detector, now| detector.on_timeout(now));
        }
    }

    fn drive_detector_with_fast_clock(
        &mut self,
        input: impl FnOnce(&mut Liveness, Now) -> Outputs,
    ) {
        let now = now();
        let outputs = input(&mut self.detector, Now { mono: now.mono + self.clock_offset, ..now });
        self.send_detector_outputs(outputs);
    }

    fn send_detector_outputs(&self, outputs: Outputs) {
        outputs.send.into_iter().for_each(|(to, bytes)| self.send_datagram(to, bytes.into()));
    }

    fn refuse_dials(&mut self) {
        let codes = [
            RefusalCode::WrongDataCenter,
            RefusalCode::NotMember,
            RefusalCode::Removed,
            RefusalCode::Left,
            RefusalCode::Standalone,
            RefusalCode::DuplicateIdentity,
        ];
        let code = *self.rng.pick(&codes).expect("there are codes");
        // As evidence for the refusal, attach a removal that the intruder has signed itself.
        let other = self.random_peer();
        let removal = Roster::default().removal(self.own_node_id(), now().wall_ms);
        let mut change = self.draft_change(self.own_node_id());
        change.path = member_path(&other);
        change.set = removal.set.into_iter().collect();
        let evidence = vec![sign_change(&change, self.member.key())];
        let refusal = Refusal { evidence, ..Refusal::new(code, "you are not") };
        self.member.set_dial_policy(DialPolicy::Reject(refusal));
        // Disconnect, then wait for a member to redial and be refused. The wait is bounded, because
        // with many fake members it is possible that no member redials.
        let (dialled, begun) = (self.member.incoming_connection_count(), Instant::now());
        self.member.mesh().disconnect_all(CloseCode::Dropped, "");
        while self.member.incoming_connection_count() == dialled
            && begun.elapsed() < RESPONSE_TIMEOUT
        {
            thread::sleep(POLL);
        }
    }

    fn spoof_node_meta(&mut self) {
        let node_meta = NodeMeta {
            name: Some("pve-1".into()),
            clock_ahead_ms: Some(self.rng.next_u64() as i64),
            mem_total_bytes: Some(self.rng.next_u64()),
            objectors: self.member.other_members().to_vec(),
            digest: Some(self.random_bytes(100).to_vec()),
            ..NodeMeta::default()
        };
        let key = match self.rng.chance(50) {
            true => self.member.key().clone(),
            false => Keypair::from_seed([9; 32]),
        };
        let boot = self.rng.between(1, 1 << 30);
        let book = NodeMetaTable::new(key, self.member.datacenter(), boot, &node_meta);
        self.member.send_to_all(StreamKind::Vitals, &book.digest_message().into());
    }

    fn request_remote_removal(&mut self) {
        let (target, other) = (self.random_peer(), self.random_peer());
        let order = match self.rng.chance(50) {
            true => "POST /api/v1/leave?force=true".to_owned(),
            false => format!("DELETE /api/v1/members/{other}?force=true"),
        };
        let head = CallHead {
            asker: OriginalCaller::Local(Local { name: "root".into(), rank: Rank::Root }),
        };
        let mesh = self.member.mesh().clone();
        self.member.spawn(async move {
            let asking = async {
                let (mut send, mut recv) = mesh.open(target, StreamKind::Call).await.ok()?;
                write_frame(&mut send, &head.encode(), CallHead::BYTES_MAX).await.ok()?;
                read_frame(&mut recv, CallHead::BYTES_MAX).await.ok()??;
                let request = format!("{order} HTTP/1.1\r\nhost: x\r\ncontent-length: 0\r\n\r\n");
                send.write_all(request.as_bytes()).await.ok()?;
                recv.read_to_end(64 * 1024).await.ok()
            };
            let _ = tokio::time::timeout(RESPONSE_TIMEOUT, asking).await;
        });
    }
}

/// Returns a forged `SignedHead` (a writer's signed proof of its latest change) for a change that
/// does not exist.
fn forged_head(dot: Dot) -> SignedHead {
    #[derive(Serialize)]
    struct ForgedHead {
        d: Dot,
        h: ByteArray<32>,
        s: ByteBuf,
    }
    let signature = [&[1, 0][..], &[7; 64]].concat().into();
    let made_up = ForgedHead { d: dot, h: ByteArray::new([7; 32]), s: signature };
    SignedHead::decode(&codec::encode(&made_up)).expect("it reads")
}
