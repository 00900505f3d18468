//! Measures how a minute of attacks by unauthenticated peers affects an agent's latency and memory.

use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::clients::unauthenticated::{Attack, MANY_SOURCES, RunningAttack};
use peerage_tests::process::rss_bytes;
use peerage_tests::{Agent, Fleet};
use serde_json::json;

use super::{STATE_TIMEOUT, time_until_all_satisfy};

/// Duration of each attack.
const ATTACK_DURATION: Duration = Duration::from_secs(60);

/// Runs each kind of attack for a minute. During it, measures `runs` times how long a new node
/// takes to join and how long a killed member takes to reconnect.
pub(crate) fn measure_under_attack(
    fleet: &mut Fleet,
    runs: usize,
    record_result: &mut impl FnMut(&str, String),
) {
    for (attack, sources) in Attack::ALL.into_iter().flat_map(|a| [(a, 1), (a, MANY_SOURCES)]) {
        let before: Vec<f64> = fleet.iter().map(|agent| rss_bytes(agent.pid())).collect();
        let under_way: Vec<_> = fleet
            .iter()
            .take(5)
            .map(|agent| RunningAttack::start(attack, sources, agent))
            .collect();
        let (mut joined, mut back, mut more) = (Duration::ZERO, Duration::ZERO, 0.0_f64);
        for run in 0..runs {
            thread::sleep(ATTACK_DURATION / u32::try_from(runs).unwrap_or(1));
            let newcomer = Agent::start(&format!("{attack:?}-{sources}-{run}").to_lowercase());
            let begun = Instant::now();
            newcomer
                .join(&fleet[0].create_join_token(json!({})))
                .expect("who holds an invitation joins");
            joined = joined.max(begun.elapsed());
            let grown = fleet.iter().zip(&before).map(|(a, before)| rss_bytes(a.pid()) - before);
            more = grown.fold(more, f64::max);
            newcomer.run_cli(&["leave"]).assert_exit(0);

            let last = fleet.len() - 1;
            fleet[last].kill();
            let begun = Instant::now();
            fleet[last].restart();
            let name = fleet[last].name().to_owned();
            let sees = |agent: &Agent| agent.member_state(&name) == "alive";
            back = back.max(time_until_all_satisfy(&[&fleet[0]], begun, sees).min(STATE_TIMEOUT));
        }
        let connections: u64 = under_way.iter().map(RunningAttack::connection_count).sum();
        drop(under_way);
        let ms = |time: Duration| format!("{:.0} ms", time.as_secs_f64() * 1e3);
        let name = format!("{attack:?} from {sources}").to_lowercase();
        record_result(&format!("unauthenticated peers, {name}: one joins (slowest)"), ms(joined));
        record_result(
            &format!("unauthenticated peers, {name}: a member is back (slowest)"),
            ms(back),
        );
        record_result(
            &format!("unauthenticated peers, {name}: memory (most)"),
            format!("+{:.1} MB", more / 1e6),
        );
        record_result(
            &format!("unauthenticated peers, {name}: connections"),
            connections.to_string(),
        );
    }
}
