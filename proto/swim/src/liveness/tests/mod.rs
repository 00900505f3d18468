//! Seeded simulations of the failure detector under packet loss, crashes, stalls and partitions.

mod network;
mod refusals;
mod starting;
mod verdicts;

use std::collections::BTreeSet;

use proptest::prelude::*;
use rand::{RngExt, SeedableRng};

use self::network::{Network, id, key};
use super::identity::BOOT_MAX_IN_1970;
use super::*;
use crate::overlay::{KEPT_MAX, KEPT_MIN};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

#[test]
fn all_see_all_soon_after_a_cold_start() {
    for nodes in [2, 5, 32] {
        let mut net = Network::new(1, nodes);
        net.run(2 * SECOND);
        net.assert_all(State::Alive);
    }
}

/// Returns the median and worst time until all nodes detect a crash, over 40 seeds. If `refusing`
/// is set, the killed node's host stays up and refuses packets.
fn detection(nodes: usize, refusing: bool) -> (Duration, Duration) {
    let mut times = Vec::new();
    for seed in 0..40_u32 {
        let mut net = Network::settled(seed.into(), nodes);
        // Vary the moment of the crash between two heartbeats.
        net.run(seed * 37 * MS);
        net.refusing = refusing;
        net.kill(0);
        let took = net.until(6 * SECOND, |net| net.survivors_say(0, State::Down));
        times.push(took.expect("down on all"));
    }
    times.sort_unstable();
    println!("{nodes} nodes: median {:?}, worst {:?}", times[20], times[39]);
    (times[20], times[39])
}

#[test]
fn a_killed_node_is_down_on_all_survivors_in_time() {
    for nodes in [3, 5, 10, 32] {
        let (median, worst) = detection(nodes, false);
        assert!(median <= 1_600 * MS, "{nodes} nodes: median {median:?}");
        assert!(worst <= 2_100 * MS, "{nodes} nodes: worst {worst:?}");
    }
}

#[test]
fn two_neighbours_that_die_at_once_are_both_down_in_time() {
    for seed in 0..20 {
        let mut net = Network::settled(seed, 32);
        net.run(u32::try_from(seed).expect("small") * 17 * MS);
        net.kill(7);
        net.kill(8);
        let both =
            |net: &Network| net.survivors_say(7, State::Down) && net.survivors_say(8, State::Down);
        let took = net.until(6 * SECOND, both).expect("down on all");
        assert!(took <= 3_000 * MS, "seed {seed}: {took:?}");
    }
}

#[test]
fn a_kill_on_a_living_host_is_known_to_all_before_silence_would_tell() {
    for nodes in [3, 10, 32] {
        let (median, worst) = detection(nodes, true);
        assert!(median <= 350 * MS, "{nodes} nodes: median {median:?}");
        assert!(worst <= 2_000 * MS, "{nodes} nodes: worst {worst:?}");
    }
}

#[test]
fn who_is_refused_too_believes_the_first_verdict() {
    for seed in 0..20 {
        let mut net = Network::settled(seed, 10);
        net.run(10 * SECOND);
        net.kill(0);
        net.evidence(1, 0, Evidence::Refused);
        net.run(180 * MS);
        (2..10).for_each(|node| net.evidence(node, 0, Evidence::Refused));
        let took = net.until(SECOND, |net| net.survivors_say(0, State::Down)).expect("down on all");
        assert!(took <= 150 * MS, "seed {seed}: {took:?}");
    }
}

#[test]
fn an_agent_that_is_started_again_at_once_is_not_called_down() {
    for seed in 0..100 {
        let mut net = Network::settled(seed, 10);
        net.refusing = true;
        net.kill(0);
        net.run(80 * MS);
        net.start(0, 2);
        net.run(2 * SECOND);
        assert_eq!(net.downs, 0, "seed {seed}");
        net.assert_all(State::Alive);
    }
}

#[test]
fn false_evidence_condemns_nobody_and_shows_nowhere() {
    let mut net = Network::settled(3, 5);
    net.events.clear();
    for round in 0..40 {
        for node in 1..5 {
            let evidence = if round % 2 == 0 { Evidence::Refused } else { Evidence::Unreachable };
            net.evidence(node, 0, evidence);
        }
        net.run(SECOND);
        assert!(net.events.is_empty(), "{:?}", net.events);
    }
}

#[test]
fn false_evidence_under_loss_condemns_nobody() {
    for seed in 0..5 {
        let mut net = Network::settled(seed, 10);
        net.loss_percent = 10;
        for _ in 0..60 {
            for node in 1..10 {
                net.evidence(node, 0, Evidence::Refused);
            }
            net.run(SECOND);
        }
        assert_eq!(net.downs, 0, "seed {seed}");
    }
}

#[test]
fn a_firewall_that_refuses_between_two_hosts_does_not_make_them_flap() {
    let mut net = Network::settled(21, 5);
    net.broken = vec![(0, 1), (1, 0)];
    net.run(3 * SECOND);
    net.events.clear();
    for _ in 0..60 {
        net.evidence(0, 1, Evidence::Refused);
        net.evidence(1, 0, Evidence::Refused);
        net.run(SECOND);
    }
    assert_eq!(net.downs, 0);
    assert!(net.events.len() <= 10, "{:?}", net.events);
    assert!(net.standing(0, 1).through.is_some());
}

#[test]
fn a_death_after_false_evidence_is_noticed_all_the_same() {
    let mut net = Network::settled(22, 5);
    net.evidence(1, 0, Evidence::Refused);
    net.run(SECOND);
    net.assert_all(State::Alive);
    net.kill(0);
    net.until(3 * SECOND, |net| net.survivors_say(0, State::Down)).expect("down on all");
}

#[test]
fn a_goodbye_is_heard_at_once() {
    let mut net = Network::settled(4, 10);
    let now = net.now();
    let outputs = net.core(0).goodbye(now, key(0));
    net.take(0, outputs);
    assert_eq!(net.core(0).next_deadline(), None);
    net.kill(0);
    net.run(50 * MS);
    assert!(net.survivors_say(0, State::Left));
    assert_eq!(net.standing(1, 0).why, Why::Goodbye);
    // Stale gossip must not bring it back.
    net.run(10 * SECOND);
    assert!(net.survivors_say(0, State::Left));
}

/// A member must not be able to make live nodes appear to have left.
#[test]
fn nobody_says_goodbye_for_another_node() {
    let mut net = Network::settled(23, 5);
    let now = net.now();
    let victim = net.core(1).own_claim();
    for to in [0, 3, 4] {
        let told = net.gossip(2, to, victim.but(State::Left));
        let outputs = net.core(to).heard(now, id(2), &told).expect("it is well-formed");
        net.take(to, outputs);
        let forged = goodbye::Goodbye::sign(victim.life, key(2)).encode();
        assert_eq!(net.core(to).heard(now, id(2), &forged), Err(Refused::Unsigned));
    }
    net.run(5 * SECOND);
    net.assert_all(State::Alive);
    assert!(net.events.iter().all(|(_, _, event)| event.to != State::Left));
}

/// A member keeps reporting a live node as down, while the victim repeatedly stalls for 0.4 s, as
/// if overloaded by that member's traffic.
#[test]
fn nobody_is_put_out_by_another_members_word() {
    let mut net = Network::settled(25, 5);
    net.events.clear();
    for round in 0..200 {
        match round % 16 {
            0 => net.freeze(1),
            8 => net.thaw(1),
            _ => {}
        }
        let victim = net.core(1).own_claim();
        for to in [0, 3, 4] {
            let (now, told) = (net.now(), net.gossip(2, to, victim.but(State::Down)));
            let outputs = net.core(to).heard(now, id(2), &told).expect("it is well-formed");
            net.take(to, outputs);
        }
        net.run(50 * MS);
    }
    net.thaw(1);
    net.run(SECOND);
    net.assert_all(State::Alive);
    assert_eq!(net.downs, 0);
}

#[test]
fn no_life_that_another_member_makes_up_keeps_a_node_down() {
    let latest = |net: &Network| BOOT_MAX_IN_1970 + net.now().wall_ms;
    let boots: [&dyn Fn(&Network) -> u64; 4] =
        [&|_| 1, &latest, &|_| (u64::MAX >> 1) - 1, &|_| u64::MAX];
    for (boot, renewal) in boots.iter().flat_map(|boot| [(boot, u32::MAX - 1), (boot, u32::MAX)]) {
        let mut net = Network::settled(26, 5);
        let life = Life { node: id(1), boot: boot(&net), renewal };
        for to in [0, 1, 3, 4] {
            let told = net.gossip(2, to, Claim { life, incarnation: 0, state: State::Down });
            let now = net.now();
            let outputs = net.core(to).heard(now, id(2), &told).expect("it is well-formed");
            net.take(to, outputs);
        }
        net.run(5 * SECOND);
        assert_eq!(net.downs, 0, "{life:?}");

        net.kill(1);
        net.until(5 * SECOND, |net| net.survivors_say(1, State::Down)).expect("down on all");
        net.start(1, 2);
        assert!(net.until(3 * SECOND, |net| net.all(State::Alive)).is_some(), "{life:?}");
    }
}

/// The leaving node reaches only one member directly.
#[test]
fn a_goodbye_is_passed_on_to_those_that_the_node_does_not_reach() {
    let mut net = Network::settled(24, 10);
    net.broken = (2..10).map(|node| (0, node)).collect();
    let now = net.now();
    let outputs = net.core(0).goodbye(now, key(0));
    net.take(0, outputs);
    net.kill(0);
    net.run(50 * MS);
    assert!(net.survivors_say(0, State::Left));
}

#[test]
fn a_node_that_stood_still_accuses_nobody_and_comes_back() {
    let mut net = Network::settled(5, 7);
    net.freeze(0);
    net.run(5 * SECOND);
    assert!(net.survivors_say(0, State::Down));
    net.events.clear();
    net.thaw(0);
    net.run(3 * SECOND);
    net.assert_all(State::Alive);
    let accused = |event: &LivenessEvent| matches!(event.to, State::Suspect | State::Down);
    assert!(net.events.iter().all(|(_, _, event)| !accused(event)), "{:?}", net.events);
    assert!(matches!(net.standing(1, 0).why, Why::Back { how: Return::SameBoot, .. }));
}

#[test]
fn a_host_that_stalls_while_it_waits_for_an_answer_accuses_nobody() {
    for seed in 0..20 {
        let mut net = Network::settled(seed, 5);
        let waits = |net: &Network| {
            let core = net.cores[0].as_ref().expect("it runs");
            core.timers.is_set(Alarm::About(id(1), Step::AskWatched))
        };
        net.broken = vec![(0, 1)];
        net.until(SECOND, waits).expect("it sends heartbeats continuously");
        net.freeze(0);
        net.broken.clear();
        net.run(400 * MS);
        net.thaw(0);
        net.run(SECOND);
        let suspects = |(_, on, event): &(_, usize, LivenessEvent)| {
            *on == 0 && event.to == State::Suspect && matches!(event.why, Why::NoAnswer { .. })
        };
        assert!(!net.events.iter().any(suspects), "seed {seed}: {:?}", net.events);
    }
}

#[test]
fn a_second_of_standing_still_is_forgiven() {
    for seed in 0..20 {
        let mut net = Network::settled(seed, 10);
        net.freeze(0);
        net.run(SECOND);
        net.thaw(0);
        net.run(3 * SECOND);
        assert_eq!(net.downs, 0, "seed {seed}");
        net.assert_all(State::Alive);
    }
}

#[test]
fn a_second_of_standing_still_under_loss_is_forgiven() {
    for seed in 0..20 {
        let mut net = Network::settled(seed, 10);
        net.loss_percent = 10;
        net.run(5 * SECOND);
        for node in 0..5 {
            net.freeze(node);
            net.run(SECOND);
            net.thaw(node);
            net.run(3 * SECOND);
        }
        assert_eq!(net.downs, 0, "seed {seed}");
    }
}

#[test]
fn a_partition_of_an_hour_heals_by_itself() {
    let mut net = Network::settled(6, 8);
    net.cut = Some(vec![0, 1, 2]);
    net.run(3_600 * SECOND);
    assert_eq!(net.standing(0, 5).state, State::Down);
    assert_eq!(net.standing(5, 0).state, State::Down);
    assert_eq!(net.standing(0, 1).state, State::Alive);
    net.cut = None;
    let took = net.until(30 * SECOND, |net| net.all(State::Alive)).expect("heals");
    println!("healed in {took:?}");
    net.run(5 * SECOND);
    net.assert_all(State::Alive);
}

#[test]
fn a_node_cut_off_from_all_heals_by_itself() {
    let mut net = Network::settled(7, 5);
    net.cut = Some(vec![0]);
    net.run(120 * SECOND);
    for other in 1..5 {
        assert_eq!(net.standing(0, other).state, State::Down);
    }
    net.cut = None;
    net.until(30 * SECOND, |net| net.all(State::Alive)).expect("heals");
    // A member that hears from the node directly knows that it was running.
    let how = |net: &Network, of| match net.standing(of, 0).why {
        Why::Back { how, .. } => how,
        other => panic!("{other:?}"),
    };
    assert!((1..5).any(|of| how(&net, of) == Return::CutOff));
}

#[test]
fn a_node_that_lost_all_others_says_so_in_bounded_time() {
    let mut net = Network::settled(23, 32);
    net.cut = Some(vec![0]);
    let alone = |net: &Network| (1..32).all(|other| net.standing(0, other).state == State::Down);
    let took = net.until(20 * SECOND, alone).expect("it says so");
    println!("alone of 32 after {took:?}");
}

#[test]
fn a_broken_pair_is_reached_through_others_and_does_not_flap() {
    let mut net = Network::settled(8, 5);
    net.broken = vec![(0, 1), (1, 0)];
    net.run(60 * SECOND);
    assert_eq!(net.downs, 0);
    assert_eq!(net.standing(0, 1).state, State::Alive);
    assert!(net.standing(0, 1).through.is_some());
    assert_eq!(net.standing(0, 2).through, None);
}

#[test]
fn a_restarted_node_is_alive_under_its_new_boot() {
    let mut net = Network::settled(9, 5);
    net.kill(0);
    net.until(5 * SECOND, |net| net.survivors_say(0, State::Down)).unwrap();
    net.start(0, 2);
    net.until(2 * SECOND, |net| net.all(State::Alive)).expect("all alive");
    assert_eq!(net.standing(3, 0).boot, Some(2));
    assert!(matches!(net.standing(3, 0).why, Why::Back { how: Return::Restarted, .. }));
}

#[test]
fn a_restart_faster_than_detection_is_noticed() {
    let mut net = Network::settled(10, 5);
    net.kill(0);
    net.start(0, 2);
    net.run(2 * SECOND);
    net.assert_all(State::Alive);
    assert_eq!(net.downs, 0);
    let back = Why::Back { after: Duration::ZERO, how: Return::Restarted };
    assert_eq!(net.standing(3, 0).why, back);
}

#[test]
fn a_node_whose_boot_number_went_back_is_heard_again() {
    let mut net = Network::new(11, 5);
    net.kill(0);
    net.start(0, 9);
    net.run(3 * SECOND);
    net.assert_all(State::Alive);
    net.kill(0);
    net.until(5 * SECOND, |net| net.survivors_say(0, State::Down)).unwrap();
    net.start(0, 4);
    net.until(3 * SECOND, |net| net.all(State::Alive)).expect("all alive");
}

#[test]
fn a_tenth_of_datagrams_lost_condemns_nobody() {
    for seed in 0..3 {
        let mut net = Network::settled(seed, 10);
        net.loss_percent = 10;
        net.run(300 * SECOND);
        assert_eq!(net.downs, 0, "seed {seed}");
    }
}

#[test]
fn a_quarter_of_datagrams_lost_condemns_nobody() {
    for (seed, nodes) in [(0, 10), (1, 10), (2, 10), (3, 2), (4, 2), (5, 3), (6, 3), (7, 32)] {
        let mut net = Network::settled(seed, nodes);
        net.loss_percent = 25;
        net.run(300 * SECOND);
        assert_eq!(net.downs, 0, "seed {seed}, {nodes} nodes");
    }
}

#[test]
fn a_far_away_site_is_not_condemned_for_its_distance() {
    let mut net = Network::new(12, 5);
    net.delay = 150 * MS;
    net.run(5 * SECOND);
    net.assert_all(State::Alive);
    net.downs = 0;
    net.run(120 * SECOND);
    assert_eq!(net.downs, 0);
}

#[test]
fn a_removed_node_stays_out() {
    let mut net = Network::settled(13, 5);
    let without: Ring = (1..5).map(id).collect();
    for node in 1..5 {
        let now = net.now();
        let outputs = net.core(node).members(now, without.clone());
        net.take(node, outputs);
    }
    // The removed node keeps sending, and a member that missed the removal gossips about it.
    let now = net.now();
    let outputs = net.core(4).members(now, (0..5).map(id).collect());
    net.take(4, outputs);
    net.run(30 * SECOND);
    for node in 1..4 {
        assert!(net.core(node).standings().all(|(other, _)| other != id(0)));
        assert!(!net.core(node).notes.contains_key(&id(0)));
    }
    assert_eq!(net.standing(4, 0).state, State::Alive);
}

#[test]
fn a_member_nobody_ever_met_is_down_and_says_so() {
    let mut net = Network::new(14, 3);
    net.kill(2);
    net.run(4 * SECOND);
    let standing = net.standing(0, 2);
    assert_eq!((standing.state, standing.why), (State::Down, Why::NeverHeard));
    net.run(60 * SECOND);
    assert_eq!(net.standing(0, 2).since, standing.since, "it does not flap");
    net.start(2, 1);
    net.until(3 * SECOND, |net| net.all(State::Alive)).expect("all alive");
    assert_eq!(net.standing(0, 2).why, Why::Met);
}

#[test]
fn an_idle_network_says_little() {
    let mut net = Network::settled(15, 32);
    net.run(30 * SECOND);
    net.sent = 0;
    net.run(60 * SECOND);
    let per_node_and_second = net.sent as f64 / 32.0 / 60.0;
    println!("{per_node_and_second:.2} datagrams sent per node and second");
    // One heartbeat every 0.7 s, one visit every 6 s, and nothing else.
    assert!(per_node_and_second < 1.6, "{per_node_and_second}");
}

#[test]
fn the_same_seed_makes_the_same_events() {
    let story = |seed| {
        let mut net = Network::settled(seed, 6);
        net.loss_percent = 20;
        net.run(10 * SECOND);
        net.kill(1);
        net.run(10 * SECOND);
        (net.sent, format!("{:?}", net.events))
    };
    assert_eq!(story(16), story(16));
    assert_ne!(story(16), story(17));
}

#[test]
fn a_suspicion_that_was_refuted_costs_nobody_its_life() {
    let mut net = Network::settled(19, 5);
    let lives =
        |net: &mut Network| -> Vec<Life> { (0..5).map(|node| net.core(node).life).collect() };
    let before = lives(&mut net);
    net.loss_percent = 35;
    net.run(300 * SECOND);
    let refuted = net.events.iter().filter(|(_, _, event)| event.why == Why::Answered).count();
    assert!(refuted > 0 && net.downs == 0);
    assert_eq!(lives(&mut net), before);
}

#[test]
fn nodes_that_come_back_again_and_again_suspect_nobody_for_ever() {
    for seed in 0..150 {
        let mut net = Network::settled(seed, 4);
        let mut rng = StdRng::seed_from_u64(seed);
        for _ in 0..8 {
            net.cut = Some((0..4).filter(|_| rng.random_bool(0.5)).collect());
            net.run(Duration::from_millis(rng.random_range(1_000..5_000)));
            net.cut = None;
            net.run(Duration::from_millis(rng.random_range(200..2_500)));
        }
        net.run(30 * SECOND);
        net.assert_all(State::Alive);
    }
}

#[test]
fn a_suspicion_whose_accuser_is_gone_ends() {
    for seed in 0..20 {
        let mut net = Network::settled(seed, 10);
        let accused = net.core(6).own_claim().but(State::Suspect);
        let news = net.gossip(2, 1, accused);
        // The accuser crashes and the gossip is lost, so the suspect never learns of the suspicion.
        net.kill(2);
        net.cut = Some(vec![1]);
        let now = net.now();
        let outputs = net.core(1).heard(now, id(2), &news);
        net.take(1, outputs.expect("it is heard"));
        assert_eq!(net.standing(1, 6).state, State::Suspect, "seed {seed}");
        net.run(260 * MS);
        net.cut = None;
        let ends = |net: &Network| net.standing(1, 6).state == State::Alive;
        assert!(net.until(8 * SECOND, ends).is_some(), "seed {seed}: {:?}", net.standing(1, 6));
        let down =
            |(_, _, event): &(_, _, LivenessEvent)| event.node == id(6) && event.to == State::Down;
        assert!(!net.events.iter().any(down), "seed {seed}");
    }
}

#[test]
fn both_neighbours_notice_a_death_each_by_itself() {
    for deaf in [3, 5] {
        let mut net = Network::settled(20, 10);
        net.freeze(deaf);
        net.kill(4);
        let watcher = 8 - deaf;
        let accuses = |net: &Network| matches!(net.standing(watcher, 4).why, Why::NoAnswer { .. });
        net.until(1_100 * MS, accuses).expect("the other neighbour finds it");
    }
}

#[test]
fn news_just_before_a_death_do_not_delay_the_suspicion() {
    let suspected_after = |seed: u32, has_spoken: bool| {
        let mut net = Network::settled(seed.into(), 10);
        net.run(seed * 37 * MS);
        if has_spoken {
            let claim = net.core(4).claim(&id(0)).expect("it knows all");
            let news = net.gossip(4, 5, claim);
            net.transmit(4, 5, news);
        }
        net.kill(4);
        net.until(2 * SECOND, |net| net.standing(5, 4).state == State::Suspect).expect("suspected")
    };
    let [after_news, after_silence] = [true, false].map(|has_spoken| {
        (0..40).map(|seed| suspected_after(seed, has_spoken)).sum::<Duration>() / 40
    });
    assert!(after_news <= after_silence + 20 * MS, "{after_news:?} against {after_silence:?}");
}

#[test]
fn the_other_neighbour_comes_to_a_verdict_where_the_accuser_stands_still() {
    for seed in 0..20 {
        let mut net = Network::settled(seed, 10);
        net.kill(4);
        let accuses = |net: &Network, at| matches!(net.standing(at, 4).why, Why::NoAnswer { .. });
        net.until(2 * SECOND, |net| accuses(net, 3) || accuses(net, 5)).expect("it is suspected");
        net.run(60 * MS);
        net.freeze(if accuses(&net, 3) { 3 } else { 5 });
        let took = net.until(9 * SECOND, |net| net.standing(0, 4).state == State::Down);
        assert!(took.is_some_and(|took| took <= 1_200 * MS), "seed {seed}: {took:?}");
    }
}

#[test]
fn suspicions_of_one_member_after_the_other_make_a_node_ask_only_those_that_it_keeps() {
    let mut net = Network::keeping(31, 32, KEPT_MIN);
    net.run(11 * SECOND);
    let claims = (1..20).map(|node| net.core(node).own_claim().but(State::Suspect)).collect();
    let (src, dst, now) = (net.core(31).life, net.core(0).life, net.now());
    let news = Datagram { src, incarnation: 0, dst, message: Message::Gossip, claims }.encode();
    let outputs = net.core(0).heard(now, id(31), &news).expect("it is heard");
    assert!(outputs.send.iter().all(|(to, _)| net.core(0).kept().has(to)));
}

#[test]
fn news_of_a_member_that_come_before_its_admission_count_for_a_while() {
    let (alive, dead) = (&[State::Alive][..], &[State::Alive, State::Down][..]);
    for (told, later, state) in [
        (alive, SECOND, State::Alive),
        (alive, 11 * SECOND, State::Unknown),
        (dead, SECOND, State::Unknown),
    ] {
        let mut net = Network::settled(29, 5);
        let life = Life { node: id(5), boot: 1, renewal: 0 };
        for state in told.iter().copied() {
            let (now, news) = (net.now(), net.gossip(1, 0, Claim { life, incarnation: 0, state }));
            let _ = net.core(0).heard(now, id(1), &news).expect("it is heard");
        }
        net.run(later);
        assert_eq!(net.core(0).standings().count(), 4);
        let now = net.now();
        let _ = net.core(0).members(now, (0..6).map(id).collect());
        assert_eq!(net.standing(0, 5).state, state);
    }
}

#[test]
fn nodes_that_start_one_after_the_other_speak_almost_only_with_those_that_they_keep() {
    let mut net = Network::keeping(30, 32, 16);
    (0..32).for_each(|node| net.kill(node));
    net.in_flight.clear();
    for node in (0..32).map(|n| n * 13 % 32) {
        net.start(node, 2);
        net.run(50 * MS);
    }
    net.until(2 * SECOND, |net| net.all(State::Alive)).expect("all meet");
    let is_kept =
        |from: usize, to| net.cores[from].as_ref().is_some_and(|it| it.kept().has(&id(to)));
    let others = net.pairs.iter().filter(|(from, to)| !is_kept(*from, *to)).count();
    assert!(others <= 4, "{others} of {}", net.pairs.len());
}

#[test]
fn a_verdict_that_did_not_arrive_is_found_by_comparing() {
    for says_goodbye in [false, true] {
        let mut net = Network::settled(26, 10);
        // Only its two neighbours talk to node 7, so it learns about node 2 only by gossip.
        net.deaf_to_news = Some(7);
        if says_goodbye {
            let now = net.now();
            let outputs = net.core(2).goodbye(now, key(2));
            net.take(2, outputs);
        }
        net.kill(2);
        net.run(2_500 * MS);
        assert_eq!(net.standing(7, 2).state, State::Alive);
        net.deaf_to_news = None;
        net.until(10 * SECOND, |net| net.standing(7, 2).state == State::Down)
            .expect("it finds out");
    }
}

#[test]
fn a_missed_verdict_is_found_also_where_the_predecessor_never_knew_the_member() {
    let mut net = Network::keeping(30, 32, KEPT_MIN);
    net.run(5 * SECOND);
    let kept = net.core(7).kept().clone();
    let dead = (15..32).find(|node| !kept.has(&id(*node))).expect("it keeps four");
    net.deaf_to_news = Some(7);
    net.kill(dead);
    net.run(3 * SECOND);
    net.start(6, 2);
    net.run(5 * SECOND);
    assert_eq!(net.standing(7, dead).state, State::Alive);
    net.deaf_to_news = None;
    net.until(40 * SECOND, |net| net.standing(7, dead).state == State::Down).expect("it finds out");
}

#[test]
fn a_node_that_comes_back_from_isolation_makes_nobody_suspect() {
    for (seed, kept_max) in (0..10).zip([KEPT_MAX, KEPT_MIN].repeat(5)) {
        let mut net = Network::keeping(seed, 32, kept_max);
        net.run(3 * SECOND);
        net.cut = Some(vec![0]);
        net.run(30 * SECOND);
        net.events.clear();
        net.cut = None;
        net.until(10 * SECOND, |net| net.all(State::Alive)).expect("heals");
        net.run(10 * SECOND);
        assert!(net.events.iter().all(|(_, _, event)| event.to == State::Alive), "seed {seed}");
    }
}

#[test]
fn an_idle_node_speaks_only_with_the_members_that_it_keeps() {
    let mut net = Network::keeping(27, 32, KEPT_MIN);
    net.run(10 * SECOND);
    net.assert_all(State::Alive);
    net.pairs.clear();
    net.run(60 * SECOND);
    for node in 0..32 {
        let spoken = net.pairs.iter().filter(|(from, _)| *from == node).map(|(_, to)| id(*to));
        let kept = net.cores[node].as_ref().expect("it runs").kept();
        assert!(kept.members.len() <= KEPT_MIN && spoken.clone().all(|to| kept.has(&to)));
    }
}

#[test]
fn a_node_whose_kept_members_are_all_dead_finds_the_others_by_the_roster() {
    let mut net = Network::keeping(28, 32, KEPT_MIN);
    let kept = net.core(0).kept().clone();
    (1..32).filter(|node| kept.has(&id(*node))).for_each(|node| net.kill(node));
    let sees_the_rest = |net: &Network| {
        (1..32).all(|node| kept.has(&id(node)) || net.standing(0, node).state == State::Alive)
    };
    net.until(2_500 * MS, sees_the_rest).expect("before it gives anybody up");
}

#[test]
fn a_replica_that_holds_something_else_is_noticed_by_a_beat() {
    let mut net = Network::settled(29, 5);
    assert_eq!(net.differing, BTreeSet::new());
    net.core(2).mark(7);
    net.run(1_500 * MS);
    assert!(net.differing.is_superset(&[(2, id(1)), (3, id(2))].into()), "{:?}", net.differing);
}

#[test]
fn who_speaks_for_another_is_refused() {
    let mut net = Network::settled(17, 3);
    let now = net.now();
    let claim = net.core(1).own_claim();
    let datagram = net.gossip(1, 0, claim);
    assert_eq!(net.core(0).heard(now, id(2), &datagram), Err(Refused::Misattributed));
    assert_eq!(net.core(0).heard(now, id(1), b"\x04future"), Err(Refused::Malformed));
    assert_eq!(net.standing(0, 1).state, State::Alive);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn damaged_datagrams_do_no_harm(
        seed in any::<u64>(),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        // Corrupt some bytes of real datagrams, keeping their sender.
        let mut net = Network::settled(18, 3);
        let mut rng = StdRng::seed_from_u64(seed);
        for _ in 0..200 {
            let Some(mut step) = net.next_in_flight() else { break };
            for (index, value) in damage.iter().take(step.bytes.len()) {
                let at = index.index(step.bytes.len());
                if rng.random_range(0..2) == 0 {
                    step.bytes[at] = *value;
                }
            }
            let now = net.now();
            if let Ok(outputs) = net.core(step.to).heard(now, id(step.from), &step.bytes) {
                net.take(step.to, outputs);
            }
            net.run(10 * MS);
        }
        for node in 0..3 {
            prop_assert!(net.core(node).notes.len() <= 2);
            prop_assert!(net.core(node).timers.len() < 64);
        }
    }
}
