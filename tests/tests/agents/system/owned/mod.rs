//! One host of ten is owned: for a while somebody does with its key all that can be done. Then it is
//! removed, and nothing of it is left but what people may want to look at.
//!
//! - `PEERAGE_OWNED=n` lets it go on for so many seconds.
//! - `PEERAGE_SEED=n` begins with the same dice.
//! - `PEERAGE_DEEDS=A,B` lets it do only that.

mod intruder;
mod writers;

use std::env;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::hostile::{Hostile, Manner, yield_to_others};
use peerage_tests::patience::{LATER, eventually, until};
use peerage_tests::process::rss_bytes;
use peerage_tests::sim::dice::Dice;
use peerage_tests::soak::seconds;
use peerage_tests::{Agent, Fleet, Verdicts};

use intruder::{Deed, GUEST, Intruder, OWN};
use writers::{Over, Writers, documents_below};

/// How many agents there are.
const NODES: usize = 10;

/// How long the intruder goes on, unless `PEERAGE_OWNED` says otherwise.
const OWNED_FOR: Duration = Duration::from_secs(20);

/// How long it rests at most between two deeds.
const REST_MS_MAX: u64 = 60;

/// How often the others are looked at meanwhile.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// By how much an agent may grow, beside what it keeps of the settings and their history.
const MORE_BYTES: f64 = 150e6;

/// How much memory a byte of a small change takes: a change of one number has 315 bytes, and takes 1.4 kB.
const MEMORY_PER_BYTE: f64 = 4.5;

/// How long all may take to hold the same once the intruder is out.
const ALIKE_WITHIN: Duration = Duration::from_secs(90);

/// What the history must say of the intruder. It begins with these deeds, since the dice may never
/// choose them.
const TRACES: [&str; 4] = ["gave ", "made the invitation", "let guest", OWN];

#[test]
fn an_owned_host_harms_no_other_and_what_it_did_is_taken_back() {
    let seed = env::var("PEERAGE_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed = seed.unwrap_or_else(rand::random::<u32>);
    println!("PEERAGE_SEED={seed}");
    let mut fleet = Fleet::found(NODES);
    let mut owned = fleet.take(NODES - 1);
    let id = owned.status()["node"]["id"].as_str().expect("a node has an id").to_owned();
    let mut verdicts = Verdicts::from_now(&fleet);
    let before: Vec<f64> = fleet.iter().map(|agent| rss_bytes(agent.pid())).collect();

    let mut intruder =
        Intruder::new(Hostile::takes_over(&mut owned, Manner::Welcomes), seed.into());
    let used_up = intruder.uses_up_its_removals();
    intruder.leaves_traces();
    eventually("all know whom it removed alone", LATER, || {
        let knows = |agent: &Agent| used_up.iter().all(|name| agent.state_of(name) == "removed");
        let late = fleet.iter().find(|agent| !knows(agent));
        late.map_or(Ok(()), |agent| Err(agent.members())).inspect_err(|_| intruder.repeats())
    });
    eventually("its first deeds are listed", LATER, || {
        is_all_listed(&fleet[1], &id).inspect_err(|_| intruder.repeats())
    });

    let kept = Writers::write_during(&fleet, || {
        go_on(&mut intruder, &fleet, &mut verdicts, Dice::new(seed.into()));
        // So many members that it made up are out of reach that this node may seem cut off.
        fleet[0].cli(&["remove", &id, "--force"]).exits(0);
        fleet.all_see(owned.name(), &["removed"], LATER);
    });
    println!("{:?}", intruder.done());
    println!("{kept}");

    eventually("all honest nodes hold the same", ALIKE_WITHIN, || {
        verdicts.read(&fleet);
        all_hold_the_same(&fleet)
    });
    kept.are_all_on(&fleet);
    nobody_is_out(&fleet, &mut verdicts);
    let grown = |(agent, before): (&Agent, &f64)| {
        let (more, kept) = (rss_bytes(agent.pid()) - before, kept_bytes(agent) * MEMORY_PER_BYTE);
        ((more / 1e6).round(), (kept / 1e6).round())
    };
    let grown: Vec<(f64, f64)> = fleet.iter().zip(&before).map(grown).collect();
    println!("MB more, and those that all settings with their history take: {grown:?}");
    assert!(grown.iter().all(|(more, kept)| more - kept < MORE_BYTES / 1e6), "{grown:?}");

    assert_eq!(is_all_listed(&fleet[1], &id), Ok(()));
    // A field whose earlier value nobody keeps stays, and is named.
    let told = fleet[1].cli(&["settings", "revert", "--by", &id, "--since", "ever"]);
    println!("taken back: {:.500}", told.stderr);
    let is_named = |path: &String| told.stderr.contains(&format!("{path}: x stays"));
    let left = || {
        let left = documents_below(&fleet[2], OWN).into_keys();
        left.filter(|path| !is_named(path)).collect::<Vec<_>>()
    };
    until("nothing else is left of its settings", LATER, left, Vec::is_empty);
    eventually("all hold the same again", ALIKE_WITHIN, || all_hold_the_same(&fleet));
    kept.are_all_on(&fleet);
}

/// Checks that an agent's history of the owned node shows all [`TRACES`].
fn is_all_listed(agent: &Agent, id: &str) -> Result<(), String> {
    let listed = agent.cli(&["settings", "history", "--by", id]).exits(0).stdout;
    let missing = TRACES.iter().find(|words| !listed.contains(*words));
    missing.map_or(Ok(()), |words| Err(format!("{words:?} is missing: {listed:.2000}")))
}

/// How many bytes an agent keeps of the settings, their history and all records.
fn kept_bytes(agent: &Agent) -> f64 {
    let room = agent.status()["settings"]["room"].clone();
    let parts = ["live_bytes", "history_bytes", "marker_bytes", "record_bytes"];
    parts.iter().filter_map(|part| room[part].as_f64()).sum()
}

/// Lets the intruder do what it likes for as long as was asked for, and looks after the others.
fn go_on(intruder: &mut Intruder, fleet: &Fleet, verdicts: &mut Verdicts, mut dice: Dice) {
    let chosen = env::var("PEERAGE_DEEDS").unwrap_or_default();
    let is_chosen = |deed: &Deed| {
        chosen.is_empty() || chosen.split(',').any(|name| name == format!("{deed:?}"))
    };
    let deeds: Vec<Deed> = Deed::ALL.into_iter().filter(is_chosen).collect();
    let lasts = seconds("PEERAGE_OWNED").unwrap_or(OWNED_FOR);
    let (begun, is_over) = (Instant::now(), AtomicBool::new(false));
    thread::scope(|scope| {
        let striking = scope.spawn(|| {
            yield_to_others();
            while begun.elapsed() < lasts && !is_over.load(Ordering::Relaxed) {
                intruder.strike(*dice.pick(&deeds).expect("there are deeds of that name"));
                thread::sleep(Duration::from_millis(dice.below(REST_MS_MAX)));
            }
            // Its removal must not depend on whether it lets the others in.
            if dice.chance(50) {
                intruder.strike(Deed::RefusesDials);
            }
        });
        let _over = Over(&is_over);
        while !striking.is_finished() {
            // An agent keeps some thousand events.
            nobody_is_out(fleet, verdicts);
            thread::sleep(LOOK_EVERY);
        }
    });
}

/// Checks that each honest node belongs, and that none was called down.
#[track_caller]
fn nobody_is_out(fleet: &Fleet, verdicts: &mut Verdicts) {
    verdicts.read(fleet);
    let owned = format!("pve-{NODES}");
    let is_honest = |name: &str| name != owned && !name.starts_with(GUEST);
    let down = verdicts.of_kind("down").into_iter().filter(|verdict| is_honest(&verdict.of));
    let down: Vec<String> = down.map(ToString::to_string).collect();
    assert!(down.is_empty(), "{down:#?}");
    for agent in fleet.iter() {
        let status = agent.status();
        assert_eq!(status["node"]["state"], "member", "{}: {status:#}", agent.name());
    }
}

fn all_hold_the_same(fleet: &Fleet) -> Result<(), Vec<String>> {
    let digests: Vec<String> = fleet.iter().map(Agent::digest).collect();
    let first = &digests[0];
    let alike = !first.is_empty() && digests.iter().all(|digest| digest == first);
    if alike { Ok(()) } else { Err(digests) }
}
