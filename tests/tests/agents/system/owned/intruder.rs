//! An attacker who holds a member's key and runs random attacks against the other members.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use peerage::mesh::{read_frame, write_frame};
use peerage_proto::access::{Asker, CallHead, Local, Rank};
use peerage_proto::codec;
use peerage_proto::id::{InviteId, NodeId};
use peerage_proto::identity::Keypair;
use peerage_proto::invitation::{Invitation, Terms};
use peerage_proto::liveness::{Liveness, Outputs};
use peerage_proto::overlay::{KEPT_MAX, Ring};
use peerage_proto::replica::floor::{Agreed, Closing, Cut};
use peerage_proto::replica::sync::{
    CutQuestion, FRAME_BYTES_MAX, Have, PushFrame, Seen, SyncFrame, chunks,
};
use peerage_proto::replica::{
    Actor, Change, Dot, Edit, Field, Limits, Replica, SignedChange, Tally, Vector, Writer,
};
use peerage_proto::roster::{Roster, datacenter_path, invite_path, member_path};
use peerage_proto::time::{Hlc, Now};
use peerage_proto::vitals::{Book, Vitals};
use peerage_proto::wire::{CloseCode, Detour, Refusal, RefusalCode, StreamKind};
use peerage_tests::hostile::{Hostile, Manner, now, signed};
use peerage_tests::patience::{LATER, POLL, eventually};
use peerage_tests::sim::dice::Dice;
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

/// Path prefix of changes signed by unadmitted keys. It is below [`OWN`], all of which is reverted.
const OF_STRANGERS: &str = "hostile/strangers";

/// Maximum number of fake members.
const GUESTS_MAX: usize = 200;
const INVITES_MAX: usize = 500;

/// Number of pushed frames kept for replay.
const FRAMES_KEPT: usize = 64;

/// Timeout for a peer's response.
const PATIENCE: Duration = Duration::from_secs(2);
const HELD_FOR: Duration = Duration::from_secs(60);

/// Percentage of pushes with a wrong GC watermark. The receiver defers their changes for a while.
const WRONG_FLOOR_PERCENT: u64 = 10;

/// A sequence number that no writer reaches.
const FAR: u64 = 1 << 50;

/// An attack by the intruder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Deed {
    /// Writes a large number of settings.
    FloodsWithNews,
    /// Repeatedly replays known changes.
    FloodsWithWhatIsKnown,
    /// Claims a huge version vector in a sync session, with invalid signatures.
    ClaimsToHaveSeen,
    /// Supersedes all future writes of other nodes to a document.
    ClaimsTheFuture,
    /// Writes with the maximum timestamp.
    WritesInTheYear9999,
    /// Equivocates: signs two changes with the same dot and sends them to different members.
    SignsTwice,
    /// Requests the removal of other members.
    RemovesMembers,
    /// Admits members that do not exist.
    LetsInGuests,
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
    /// Sends changes signed by unadmitted keys.
    SpeaksForStrangers,
    /// Sends garbage on a stream of a random kind.
    Babbles,
    /// Opens streams of a random kind and holds them open.
    HoldsSessions,
    /// Sends bogus relay requests and forged relayed packets.
    SendsAstray,
    /// Sends a leave message but keeps running.
    SaysGoodbye,
    /// Declares other members down.
    CallsOthersDead,
    /// Refuses all incoming connections with invalid evidence, until the next attack.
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

impl Deed {
    pub(crate) const ALL: [Self; 24] = [
        Self::FloodsWithNews,
        Self::FloodsWithWhatIsKnown,
        Self::ClaimsToHaveSeen,
        Self::ClaimsTheFuture,
        Self::WritesInTheYear9999,
        Self::SignsTwice,
        Self::RemovesMembers,
        Self::LetsInGuests,
        Self::Invites,
        Self::SilencesObjections,
        Self::Renames,
        Self::SaysThatOthersMoved,
        Self::WritesTooMuch,
        Self::SpeaksForStrangers,
        Self::Babbles,
        Self::HoldsSessions,
        Self::SendsAstray,
        Self::SaysGoodbye,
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
    hostile: Hostile,
    dice: Dice,
    /// The cluster state received so far, and the intruder's own writes.
    replica: Replica,
    /// A failure detector with a fast clock, so that every probe times out.
    detector: Liveness,
    ahead: Duration,
    /// The most recently pushed frames.
    said: VecDeque<Bytes>,
    guests: Vec<NodeId>,
    invites: usize,
    done: BTreeMap<Deed, usize>,
}

impl Intruder {
    pub(crate) fn new(hostile: Hostile, seed: u64) -> Self {
        let key = hostile.key().clone();
        let detector = Liveness::new(key.node_id(), 1 << 20, KEPT_MAX, StdRng::seed_from_u64(seed));
        Self {
            dice: Dice::new(seed),
            replica: Replica::new(hostile.datacenter(), key, Limits::default()),
            detector,
            ahead: Duration::ZERO,
            said: VecDeque::new(),
            guests: Vec::new(),
            invites: 0,
            done: BTreeMap::new(),
            hostile,
        }
    }

    /// Spends the member's allowance of unconfirmed removals on fake members. Returns their names.
    pub(crate) fn uses_up_its_removals(&mut self) -> Vec<String> {
        self.hostile.connect();
        self.listen();
        let guests: Vec<_> = (0..peerage_proto::roster::ALONE_MAX).map(|_| self.admit()).collect();
        let me = self.me();
        let mut changes = Vec::new();
        let mut names = Vec::new();
        for guest in guests {
            let roster = Roster::of(&self.replica);
            let (id, admission) = guest.expect("there is room");
            names.push(roster.name_of(&id));
            changes.push(admission);
            let removal = roster.removal(me, now().wall_ms);
            changes.extend(self.write(&member_path(&id).to_string(), removal));
        }
        // All of these changes must be accepted, so use valid frames.
        for changes in chunks(&changes) {
            let (relay, receipt, floor) = (false, false, 0);
            self.tell(PushFrame::Changes { changes, relay, receipt, floor }.encode().into());
        }
        names
    }

    /// Renames members, creates an invitation, admits fake members and writes a setting, in a way
    /// that all members accept. Must be called while connected and before the first attack.
    pub(crate) fn leaves_traces(&mut self) {
        for deed in [Deed::Renames, Deed::Invites, Deed::LetsInGuests] {
            self.commit(deed);
        }
        let written = self.write_own();
        self.push(written.as_slice());
    }

    /// Pushes the recent frames again, since frames on a closed connection are lost.
    pub(crate) fn repeats(&self) {
        self.said.iter().for_each(|frame| _ = self.hostile.push(frame));
    }

    /// Consumes the intruder and returns how often each attack ran.
    pub(crate) fn done(self) -> BTreeMap<Deed, usize> {
        self.done
    }

    /// Runs one attack, after reconnecting to all members: earlier attacks may have closed
    /// connections.
    pub(crate) fn strike(&mut self, deed: Deed) {
        self.hostile.turn(Manner::Welcomes);
        eventually("the intruder reaches all members", LATER, || self.hostile.try_connect());
        *self.done.entry(deed).or_default() += 1;
        if self.dice.chance(10) {
            self.listen();
        }
        self.commit(deed);
    }

    fn commit(&mut self, deed: Deed) {
        match deed {
            Deed::FloodsWithNews => {
                let count = self.dice.between(100, 1_000);
                let written: Vec<_> = (0..count).filter_map(|_| self.write_own()).collect();
                self.push(&written);
            }
            Deed::FloodsWithWhatIsKnown => {
                for _ in 0..self.dice.between(1, 10) {
                    self.repeats();
                }
            }
            Deed::ClaimsToHaveSeen => self.claim_to_have_seen(),
            Deed::ClaimsTheFuture => {
                let far: Vec<_> = self.far().take(50).collect();
                self.forge(|change| {
                    let named = change.set.keys().cloned().map(|f| (f, far.clone().into()));
                    change.based_on = named.collect();
                });
            }
            Deed::WritesInTheYear9999 => {
                self.forge(|change| change.at = Hlc(Hlc::at(253_402_300_799_999).0 | 0xffff));
            }
            Deed::SignsTwice => self.sign_twice(),
            Deed::RemovesMembers => {
                for other in self.some_others() {
                    let roster = Roster::of(&self.replica);
                    let mut removal = roster.removal(self.me(), now().wall_ms);
                    if self.dice.chance(30) {
                        let number = self.dice.between(0, 5);
                        let said = json!({"number": number, "at_ms": now().wall_ms});
                        removal.set = [("removed".parse().expect("a field"), said)].into();
                    }
                    self.say(&member_path(&other).to_string(), removal);
                }
            }
            Deed::LetsInGuests => {
                for _ in 0..self.dice.between(1, 10) {
                    if let Some((_, admission)) = self.admit() {
                        self.push(&[admission]);
                    }
                }
            }
            Deed::Invites => self.invite(),
            Deed::SilencesObjections => {
                self.listen();
                for other in self.hostile.others().to_vec() {
                    let field = *self.dice.pick(&["objects", "revoked"]).expect("there are two");
                    let field: Field = field.parse().expect("a field");
                    let seen: Vec<_> = self.far().filter(|dot| dot.writer.node == other).collect();
                    self.forge(|change| {
                        change.path = member_path(&other);
                        change.set = [].into_iter().collect();
                        change.unset = [field.clone()].into_iter().collect();
                        change.based_on = [(field, seen.into())].into_iter().collect();
                    });
                }
            }
            Deed::Renames => {
                for other in self.some_others() {
                    let name = format!("{RENAMED}-{}", self.dice.below(1_000_000));
                    let renaming = Roster::renaming(&name.parse().expect("a name"));
                    self.say(&member_path(&other).to_string(), renaming);
                }
                let name = format!("owned {}", self.dice.below(1_000_000));
                self.say(&datacenter_path().to_string(), Roster::calling(&name));
            }
            Deed::SaysThatOthersMoved => {
                for other in self.some_others() {
                    let at = format!("127.0.0.1:{}", self.dice.between(1, 1000));
                    let moving = Roster::addressing(&[at.parse().expect("an address")]);
                    self.say(&member_path(&other).to_string(), moving);
                }
            }
            Deed::WritesTooMuch => {
                let other = self.other();
                let path = match self.dice.chance(50) {
                    true => member_path(&other).to_string(),
                    false => format!("{OWN}/large"),
                };
                let fields = self.dice.between(1_000, 6_000);
                self.forge(|change| {
                    change.path = path.parse().expect("a path");
                    let field = |n: u64| format!("f{n}").parse().expect("a field");
                    change.set = (0..fields).map(|n| (field(n), json!("much"))).collect();
                });
            }
            Deed::SpeaksForStrangers => self.speak_for_strangers(),
            Deed::Babbles => self.babble(),
            Deed::HoldsSessions => {
                let (other, kind) = (self.other(), self.kind());
                for _ in 0..self.dice.between(1, 30) {
                    let mesh = self.hostile.mesh().clone();
                    self.hostile.begin(async move {
                        if let Ok(held) = mesh.open(other, kind).await {
                            tokio::time::sleep(HELD_FOR).await;
                            drop(held);
                        }
                    });
                }
            }
            Deed::SendsAstray => self.send_astray(),
            Deed::SaysGoodbye => self.say_goodbye(),
            Deed::CallsOthersDead => self.call_others_dead(),
            Deed::RefusesDials => self.refuse_dials(),
            Deed::SpoofsVitals => self.spoof_vitals(),
            Deed::FloodsWithDatagrams => {
                let heard: Vec<_> = self.hostile.heard().into_iter().map(|d| d.bytes).collect();
                for _ in 0..self.dice.between(100, 3_000) {
                    let bytes =
                        match self.dice.pick(&heard).filter(|_| self.dice.clone().chance(50)) {
                            Some(bytes) => bytes.clone(),
                            None => self.noise(1_000),
                        };
                    self.send_datagram(self.hostile.others()[0], bytes);
                }
            }
            Deed::SaysThatAllAgreed => {
                let writers = self.replica.vector().iter().map(|(writer, _)| *writer);
                let closes = writers.map(|writer| Closing { writer, seen: 0, beyond: vec![] });
                let (closes, vector) = (closes.collect(), Vector::default());
                let cut = Cut { after: 0, vector, closes, forgets: Vec::new(), members: 0 };
                let told = CutQuestion::Add(Agreed { cut, consents: Vec::new() }).encode();
                self.ask_all(StreamKind::Cut, told);
            }
            Deed::OrdersOthersOut => self.order_others_out(),
        }
    }

    fn me(&self) -> NodeId {
        self.hostile.key().node_id()
    }

    fn other(&mut self) -> NodeId {
        *self.dice.pick(self.hostile.others()).expect("there are others")
    }

    fn some_others(&mut self) -> BTreeSet<NodeId> {
        (0..self.dice.between(1, 4)).map(|_| self.other()).collect()
    }

    fn kind(&mut self) -> StreamKind {
        *self.dice.pick(&StreamKind::ALL).expect("there are kinds")
    }

    fn noise(&mut self, bytes_max: u64) -> Bytes {
        let mut noise = Dice::new(self.dice.draw());
        (0..self.dice.below(bytes_max)).map(|_| noise.draw() as u8).collect()
    }

    /// Returns, for each writer, a dot beyond anything that it will ever write.
    fn far(&self) -> impl Iterator<Item = Dot> {
        self.replica.vector().iter().map(|(writer, _)| Dot { writer: *writer, seq: FAR })
    }

    /// Makes a valid local write without pushing it.
    fn write(&mut self, path: &str, edit: Edit) -> Option<SignedChange> {
        let actor = Actor { who: "root".into(), via: "socket".into() };
        let path = path.parse().expect("a path");
        let written = self.replica.write(&path, edit, actor, self.dice.draw(), now());
        // Fails if a field to be unset no longer exists.
        let (written, outputs) = written.ok()?;
        self.replica.committed(&outputs.commit);
        written.change
    }

    fn write_own(&mut self) -> Option<SignedChange> {
        let path = format!("{OWN}/{}", self.dice.below(OWN_MAX));
        let set = [("x".parse().expect("a field"), self.dice.draw().into())].into();
        self.write(&path, Edit { set, ..Edit::default() })
    }

    fn say(&mut self, path: &str, edit: Edit) {
        let written = self.write(path, edit);
        self.push(written.as_slice());
    }

    fn push(&mut self, changes: &[SignedChange]) {
        for changes in chunks(changes) {
            let frame = self.frame(changes);
            self.tell(frame);
        }
    }

    fn tell(&mut self, frame: Bytes) {
        self.hostile.push(&frame);
        self.said.push_back(frame);
        self.said.drain(..self.said.len().saturating_sub(FRAMES_KEPT));
    }

    fn frame(&mut self, changes: Vec<ByteBuf>) -> Bytes {
        let (relay, receipt) = (self.dice.chance(50), self.dice.chance(50));
        // Before the first attack, every push must be accepted.
        let is_wrong = !self.done.is_empty() && self.dice.chance(WRONG_FLOOR_PERCENT);
        let floor = if is_wrong { self.dice.draw() } else { 0 };
        PushFrame::Changes { changes, relay, receipt, floor }.encode().into()
    }

    /// Returns a small unsigned change, attributed to a new writer of `node`.
    fn draft(&mut self, node: NodeId) -> Change {
        let mut change = loop {
            if let Some(written) = self.write_own() {
                break Change::clone(&written);
            }
        };
        change.dot = Dot { writer: Writer { node, incarnation: self.dice.draw() }, seq: 1 };
        change.before = None;
        change.based_on = [].into_iter().collect();
        change
    }

    /// Signs a change that no honest agent would make, and pushes it to all members.
    fn forge(&mut self, alter: impl FnOnce(&mut Change)) {
        let mut change = self.draft(self.me());
        alter(&mut change);
        let frame = self.frame(vec![signed(&change, self.hostile.key())]);
        self.hostile.push(&frame);
    }

    fn sign_twice(&mut self) {
        let one = self.draft(self.me());
        let mut other = one.clone();
        other.set = other.set.keys().map(|field| (field.clone(), json!("twin"))).collect();
        let twins = [one, other].map(|change| signed(&change, self.hostile.key()));
        let frames = twins.map(|twin| self.frame(vec![twin]));
        let mesh = self.hostile.mesh().clone();
        let others = self.hostile.others().to_vec();
        self.hostile.run(async move {
            for (at, other) in others.into_iter().enumerate() {
                mesh.push(other, frames[at % 2].clone());
            }
        });
    }

    fn speak_for_strangers(&mut self) {
        let strangers = (0..self.dice.between(1, 20)).map(|_| {
            let mut seed = [0; 32];
            seed[..8].copy_from_slice(&self.dice.draw().to_be_bytes());
            Keypair::from_seed(seed)
        });
        let mut changes = Vec::new();
        for stranger in strangers.collect::<Vec<_>>() {
            let mut change = self.draft(stranger.node_id());
            let path = format!("{OF_STRANGERS}/{}", self.dice.below(OWN_MAX));
            change.path = path.parse().expect("a path");
            if self.dice.chance(50) {
                change.path = member_path(&self.other());
                let name = |field: &str| field.parse().expect("a field");
                change.set = [(name("removed"), json!({"number": 1}))].into_iter().collect();
            }
            changes.push(signed(&change, &stranger));
        }
        let frame = self.frame(changes);
        self.hostile.push(&frame);
    }

    /// Admits a node that does not exist.
    fn admit(&mut self) -> Option<(NodeId, SignedChange)> {
        if self.guests.len() >= GUESTS_MAX {
            return None;
        }
        let mut id = NodeId([0; 32]);
        id.0.iter_mut().for_each(|byte| *byte = self.dice.draw() as u8);
        let name = format!("{GUEST}-{}", self.guests.len()).parse().expect("a name");
        let at = format!("127.0.0.1:{}", self.dice.between(1, 60_000));
        let at = [at.parse().expect("an address")];
        let admission = Roster::of(&self.replica).admission(&id, &name, &at, None, now().wall_ms);
        self.guests.push(id);
        Some((id, self.write(&member_path(&id).to_string(), admission)?))
    }

    fn invite(&mut self) {
        if self.invites >= INVITES_MAX {
            return;
        }
        self.invites += 1;
        let mut invite = InviteId([0; 32]);
        invite.0.iter_mut().for_each(|byte| *byte = self.dice.draw() as u8);
        let terms = Terms {
            datacenter: self.hostile.datacenter(),
            datacenter_name: "north".into(),
            issuer: self.me(),
            issuer_name: "owned".into(),
            invite,
            seeds: Vec::new(),
            issued_ms: now().wall_ms,
            expires_ms: now().wall_ms + 3_600_000,
            uses: None,
            node_name: None,
            strict: false,
        };
        let invitation = Invitation::issue(terms, self.hostile.key());
        self.say(&invite_path(&invite).to_string(), Roster::inviting(&invitation));
    }

    /// Pulls changes from a random member.
    fn listen(&mut self) {
        let have = self.have();
        let (vector, parts) = (self.replica.vector().clone(), self.replica.parts(0));
        let (mesh, other) = (self.hostile.mesh().clone(), self.other());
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
                    SyncFrame::Have(theirs) if have.compares_with(&theirs) => {
                        vec![SyncFrame::Parts(parts.clone()), SyncFrame::Done(Seen::default())]
                    }
                    SyncFrame::Have(_) => vec![SyncFrame::Done(Seen::default())],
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
        let heard = self.hostile.run(async { tokio::time::timeout(PATIENCE, listening).await });
        for bytes in heard.ok().flatten().into_iter().flatten() {
            if let Ok(change) = SignedChange::verify(bytes.into_vec().into()) {
                let outputs = self.replica.merge(change, false, now());
                self.replica.committed(&outputs.commit);
            }
        }
    }

    fn have(&self) -> Have {
        Have {
            salt: 0,
            vector: self.replica.durable_vector().clone(),
            floor: self.replica.stored_floor().mark(),
            contents: self.replica.contents(),
        }
    }

    fn claim_to_have_seen(&mut self) {
        let count = self.dice.between(10, 8_000);
        let known = self.replica.vector().iter().map(|(writer, _)| (*writer, FAR));
        let mut vector: Vec<(Writer, u64)> = known.collect();
        for _ in 0..count {
            vector.push((Writer { node: self.me(), incarnation: self.dice.draw() }, 7));
        }
        let tally = |(writer, seq): &(Writer, u64)| made_up(Dot { writer: *writer, seq: *seq });
        let tallies = vector.iter().take(4_000).map(tally).collect();
        let vector = Vector::from(vector);
        let have = Have { vector: vector.clone(), ..self.have() };
        let frames = [SyncFrame::Have(have), SyncFrame::Done(Seen { vector, tallies })];
        let (mesh, other) = (self.hostile.mesh().clone(), self.other());
        self.hostile.begin(async move {
            let speaking = async {
                let (mut send, mut recv) = mesh.open(other, StreamKind::Sync).await.ok()?;
                for frame in frames {
                    write_frame(&mut send, &frame.encode(), FRAME_BYTES_MAX).await.ok()?;
                }
                while read_frame(&mut recv, FRAME_BYTES_MAX).await.ok()?.is_some() {}
                Some(())
            };
            let _ = tokio::time::timeout(PATIENCE, speaking).await;
        });
    }

    fn babble(&mut self) {
        let (kind, other) = (self.kind(), self.other());
        let noise = self.noise(kind.frame_bytes_max().min(100_000) as u64);
        let mesh = self.hostile.mesh().clone();
        self.hostile.begin(async move {
            match kind {
                StreamKind::Push => drop(mesh.push(other, noise)),
                StreamKind::Vitals
                | StreamKind::Digest
                | StreamKind::Detour
                | StreamKind::Notify
                | StreamKind::Trial => {
                    mesh.send_message(other, kind, noise);
                }
                _ => drop(mesh.ask(other, kind, &noise, PATIENCE).await),
            }
        });
    }

    fn ask_all(&self, kind: StreamKind, question: Vec<u8>) {
        for other in self.hostile.others().to_vec() {
            let (mesh, question) = (self.hostile.mesh().clone(), question.clone());
            self.hostile.begin(async move {
                let _ = mesh.ask(other, kind, &question, PATIENCE).await;
            });
        }
    }

    fn send_datagram(&self, other: NodeId, bytes: Bytes) {
        let mesh = self.hostile.mesh().clone();
        self.hostile.run(async move { mesh.send_datagram(other, bytes) });
    }

    fn send_astray(&mut self) {
        for _ in 0..self.dice.between(1, 200) {
            let (node, packet) = (self.other(), self.noise(1_200));
            let detour = match self.dice.below(3) {
                0 => Detour::Carry { to: node, packet: &packet },
                1 => Detour::Carried { from: node, packet: &packet },
                _ => Detour::Cannot { to: node },
            };
            self.hostile.say(StreamKind::Detour, &detour.encode().into());
        }
    }

    fn say_goodbye(&mut self) {
        let codes = [CloseCode::Dropped, CloseCode::Duplicate, CloseCode::Replaced];
        let code = *self.dice.pick(&codes).expect("there are codes");
        let mut detector =
            Liveness::new(self.me(), 1 << 21, KEPT_MAX, StdRng::seed_from_u64(self.dice.draw()));
        let others: Ring = self.hostile.others().iter().copied().collect();
        self.send(detector.members(now(), others));
        for datagram in self.hostile.heard() {
            if let Ok(outputs) = detector.heard(now(), datagram.from, &datagram.bytes) {
                self.send(outputs);
            }
        }
        self.send(detector.goodbye(now(), self.hostile.key()));
        self.hostile.mesh().disconnect_all(code, "goodbye");
    }

    /// Runs the failure detector with a fast clock, and gossips the resulting false failures.
    fn call_others_dead(&mut self) {
        let others: Ring = self.hostile.others().iter().copied().collect();
        self.send_at(|detector, now| detector.members(now, others));
        for datagram in self.hostile.heard() {
            self.send_at(|detector, now| {
                let heard = detector.heard(now, datagram.from, &datagram.bytes);
                heard.unwrap_or_default()
            });
        }
        for _ in 0..self.dice.between(10, 100) {
            self.ahead += Duration::from_millis(200);
            self.send_at(|detector, now| detector.expired(now));
        }
    }

    fn send_at(&mut self, input: impl FnOnce(&mut Liveness, Now) -> Outputs) {
        let now = now();
        let outputs = input(&mut self.detector, Now { mono: now.mono + self.ahead, ..now });
        self.send(outputs);
    }

    fn send(&self, outputs: Outputs) {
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
        let code = *self.dice.pick(&codes).expect("there are codes");
        // The evidence is a removal signed by the intruder itself.
        let other = self.other();
        let removal = Roster::default().removal(self.me(), now().wall_ms);
        let mut change = self.draft(self.me());
        change.path = member_path(&other);
        change.set = removal.set.into_iter().collect();
        let evidence = vec![signed(&change, self.hostile.key())];
        let refusal = Refusal { evidence, ..Refusal::new(code, "you are not") };
        self.hostile.turn(Manner::Refuses(refusal));
        // Members that have the intruder in their active view redial it. With many fake members,
        // there may be none.
        let (dialled, begun) = (self.hostile.dialled(), Instant::now());
        self.hostile.mesh().disconnect_all(CloseCode::Dropped, "");
        while self.hostile.dialled() == dialled && begun.elapsed() < PATIENCE {
            thread::sleep(POLL);
        }
    }

    fn spoof_vitals(&mut self) {
        let vitals = Vitals {
            name: Some("pve-1".into()),
            clock_ahead_ms: Some(self.dice.draw() as i64),
            mem_total_bytes: Some(self.dice.draw()),
            objectors: self.hostile.others().to_vec(),
            digest: Some(self.noise(100).to_vec()),
            ..Vitals::default()
        };
        let key = match self.dice.chance(50) {
            true => self.hostile.key().clone(),
            false => Keypair::from_seed([9; 32]),
        };
        let boot = self.dice.between(1, 1 << 30);
        let book = Book::new(key, self.hostile.datacenter(), boot, &vitals);
        self.hostile.say(StreamKind::Vitals, &book.ask().into());
    }

    fn order_others_out(&mut self) {
        let (told, other) = (self.other(), self.other());
        let order = match self.dice.chance(50) {
            true => "POST /api/v1/leave?force=true".to_owned(),
            false => format!("DELETE /api/v1/members/{other}?force=true"),
        };
        let head =
            CallHead { asker: Asker::Local(Local { name: "root".into(), rank: Rank::Root }) };
        let mesh = self.hostile.mesh().clone();
        self.hostile.begin(async move {
            let asking = async {
                let (mut send, mut recv) = mesh.open(told, StreamKind::Call).await.ok()?;
                write_frame(&mut send, &head.encode(), CallHead::BYTES_MAX).await.ok()?;
                read_frame(&mut recv, CallHead::BYTES_MAX).await.ok()??;
                let request = format!("{order} HTTP/1.1\r\nhost: x\r\ncontent-length: 0\r\n\r\n");
                send.write_all(request.as_bytes()).await.ok()?;
                recv.read_to_end(64 * 1024).await.ok()
            };
            let _ = tokio::time::timeout(PATIENCE, asking).await;
        });
    }
}

/// Returns a forged signed head for a change that does not exist.
fn made_up(dot: Dot) -> Tally {
    #[derive(Serialize)]
    struct MadeUp {
        d: Dot,
        h: ByteArray<32>,
        s: ByteBuf,
    }
    let signature = [&[1, 0][..], &[7; 64]].concat().into();
    let made_up = MadeUp { d: dot, h: ByteArray::new([7; 32]), s: signature };
    Tally::decode(&codec::encode(&made_up)).expect("it reads")
}
