//! Tests of a single detector among hundreds of members, during a staggered start and after a
//! failure.

use super::*;
use crate::liveness::codec::Wanted;

const MEMBERS: u16 = 300;

fn member(number: u16) -> NodeId {
    let mut id = [0; 32];
    id[..2].copy_from_slice(&number.to_be_bytes());
    NodeId(id)
}

/// The detector of member 0, with a log of the messages that it sent. They get no responses.
struct Starter {
    core: Liveness,
    now: Now,
    sent: Vec<(Duration, NodeId, Message)>,
}

impl Starter {
    fn new() -> Self {
        let core = Liveness::new(member(0), 1, KEPT_MAX, StdRng::seed_from_u64(1));
        let mut it = Self { core, now: Now { mono: Duration::ZERO, wall_ms: 0 }, sent: Vec::new() };
        it.roster(MEMBERS);
        it
    }

    fn roster(&mut self, members: u16) {
        let outputs = self.core.members(self.now, (0..members).map(member).collect());
        self.take(outputs);
    }

    fn take(&mut self, outputs: Outputs) {
        let parse = |(to, bytes): (_, Vec<u8>)| Some((to, Datagram::parse(&bytes).ok()?.message));
        let sent = outputs.send.into_iter().filter_map(parse);
        self.sent.extend(sent.map(|(to, message)| (self.now.mono, to, message)));
    }

    fn run(&mut self, time: Duration) {
        let end = self.now.mono + time;
        while let Some(due) = self.core.next_deadline().filter(|due| *due <= end) {
            self.now.mono = self.now.mono.max(due);
            let outputs = self.core.expired(self.now);
            self.take(outputs);
        }
        self.now.mono = end;
    }

    /// Delivers a message from a member with the given boot number.
    fn hear(&mut self, number: u16, boot: u64) {
        self.hear_message(number, boot, Message::Feed, Vec::new());
    }

    fn hear_message(&mut self, number: u16, boot: u64, message: Message, claims: Vec<Claim>) {
        let (src, dst) = (Life { node: member(number), boot, renewal: 0 }, self.core.life);
        let bytes = Datagram { src, incarnation: 0, dst, message, claims }.encode();
        let outputs = self.core.heard(self.now, src.node, &bytes).expect("it is a member");
        self.take(outputs);
    }

    /// Starts these members, with a pause after each.
    fn meet(&mut self, numbers: impl Iterator<Item = u16>, pause: Duration) {
        for number in numbers {
            self.hear(number, 1);
            self.run(pause);
        }
    }

    /// Returns a detector that has seen all `members`, and a member outside its active view.
    fn among(members: u16) -> (Self, NodeId) {
        let mut it = Self::new();
        it.roster(members);
        it.meet(1..members, Duration::ZERO);
        it.run(SECOND);
        it.sent.clear();
        let other = (members / 2..).map(member).find(|node| !it.core.kept().has(node));
        (it, other.expect("it keeps few"))
    }

    /// Delivers a report from member `number` that `node` is down.
    fn hear_verdict(&mut self, number: u16, node: NodeId) {
        let verdict = self.core.claim(&node).expect("it was met").but(State::Down);
        self.hear_message(number, 1, Message::Gossip, vec![verdict]);
    }

    fn given_up(&self) -> usize {
        self.core.standings().filter(|(_, standing)| standing.why == Why::NeverHeard).count()
    }

    fn rounds_of_news(&self) -> BTreeSet<Duration> {
        let news = self.sent.iter().filter(|(.., message)| *message == Message::Gossip);
        news.map(|(at, ..)| *at).collect()
    }
}

#[test]
fn a_node_stays_patient_while_others_start_and_no_longer() {
    let mut node = Starter::new();
    node.meet(1..=20, SECOND);
    assert_eq!((node.core.local_health_multiplier(), node.given_up()), (9, 0));
    node.run(9 * SECOND);
    assert_eq!((node.core.local_health_multiplier(), node.given_up()), (1, 279));
}

#[test]
fn a_patient_node_asks_for_the_table_as_often_as_any() {
    let mut node = Starter::new();
    node.meet(1..=8, SECOND);
    let asked = node.sent.iter().filter(|(.., it)| *it == Message::Announce(Wanted::All));
    let times: Vec<Duration> = asked.map(|(at, ..)| *at).collect();
    assert_eq!([times[1] - times[0], times[2] - times[1]], [2 * SECOND, 4 * SECOND]);
}

#[test]
fn members_that_start_for_minutes_do_not_keep_a_node_patient() {
    let mut node = Starter::new();
    node.meet(1..=70, SECOND);
    assert_eq!((node.core.local_health_multiplier(), node.given_up()), (1, 229));
}

#[test]
fn a_node_that_has_met_all_recovers_also_while_others_join() {
    let mut node = Starter::new();
    node.meet(1..MEMBERS, Duration::ZERO);
    node.run(4 * SECOND);
    for number in MEMBERS..MEMBERS + 3 {
        node.roster(number + 2);
        node.meet(number..=number, SECOND);
    }
    assert_eq!(node.core.local_health_multiplier(), 1);
}

#[test]
fn a_late_node_waits_for_its_kept_members_before_it_goes_through_the_roster() {
    let mut node = Starter::new();
    let others = |node: &Starter| node.sent.iter().any(|(_, to, _)| !node.core.kept().has(to));
    node.run(3 * SECOND);
    assert!(!others(&node));
    node.run(3 * SECOND);
    assert!(others(&node));
}

#[test]
fn first_meetings_are_told_together_and_other_news_do_not_wait_for_them() {
    let mut node = Starter::new();
    node.meet(1..=41, 50 * MS);
    assert_eq!(node.rounds_of_news().len(), 11);
    node.sent.clear();
    node.meet(42..=42, 10 * MS);
    node.hear(2, 2);
    node.run(MS);
    assert_eq!(node.rounds_of_news().len(), 1, "a restart is gossiped at once");
}

#[test]
fn a_node_that_has_met_most_members_asks_for_each_of_the_others_by_name() {
    let mut node = Starter::new();
    node.meet(1..200, Duration::ZERO);
    node.run(2 * SECOND);
    let mut named = BTreeSet::new();
    for (.., message) in &node.sent {
        if let Message::Announce(Wanted::These(nodes)) = message {
            named.extend(nodes.iter().copied());
        }
    }
    assert_eq!(named, (200..MEMBERS).map(member).collect());
}

/// With 3,000 members, a down update sent to only eight peers dies out, and half of the nodes dial
/// the dead agent.
#[test]
fn among_more_than_400_members_a_verdict_is_told_to_all_kept_ones_and_repeated_to_some() {
    let told = |members| {
        let (mut node, victim) = Starter::among(members);
        node.hear_verdict(1, victim);
        node.run(pace::SECOND_VERDICT - MS);
        node.sent.clear();
        node.hear_verdict(2, victim);
        let kept = node.core.kept().alive.len();
        let rounds = [Duration::ZERO, pace::GOSSIP].map(|time| {
            node.run(time);
            node.sent.drain(..).filter(|(.., message)| *message == Message::Gossip).count()
        });
        (rounds, kept)
    };
    assert_eq!(told(400).0, [pace::FANOUT_OF_FEW; 2]);
    let (rounds, kept) = told(401);
    assert!(kept > pace::FANOUT_OF_FEW && rounds == [kept, pace::FANOUT_OF_FEW], "{rounds:?}");
}

#[test]
fn among_thousands_a_node_tries_a_member_before_the_one_verdict_is_repeated() {
    let tries = |members| {
        let (mut node, victim) = Starter::among(members);
        node.hear_verdict(1, victim);
        node.run(pace::GOSSIP - MS);
        node.sent.iter().any(|(_, to, _)| *to == victim)
    };
    assert_eq!([3_000, 3_001].map(tries), [false, true]);
}
