//! Measures the resource use of an idle agent.

use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::bench::comparison::{BenchResults, Unit};
use peerage_tests::process::{
    anon_rss_bytes, cpu_seconds, network_bytes, network_packets, rss_bytes,
};

use crate::side::{MembershipUnderTest, wait_all_live};

/// Time to wait for startup activity to end before measuring an idle cluster. The resource gossip
/// keeps its short intervals while the records from the start spread.
const SETTLE: Duration = Duration::from_secs(180);

/// Duration of one measurement. It is the mean interval between an idle agent's exchanges of
/// resource records. Three measurements cover the interval between its records.
const WINDOW: Duration = Duration::from_secs(80);

/// Measures the CPU, memory and network use of idle agents, by sampling the kernel's counters
/// before and after a period without activity.
pub(crate) fn measure_idle(
    system: &mut impl MembershipUnderTest,
    runs: usize,
    results: &mut BenchResults,
) {
    wait_all_live(system);
    thread::sleep(SETTLE);
    let pids: Vec<_> = (0..system.host_count()).map(|host| system.pid(host)).collect();
    let (mut cpu, mut rss, mut traffic, mut packets) = (vec![], vec![], vec![], vec![]);
    let mut own = Vec::new();
    for _ in 0..runs {
        let read = |of: fn(u32) -> f64| pids.iter().map(|&pid| of(pid)).sum::<f64>();
        let (cpu_before, traffic_before) = (read(cpu_seconds), read(network_bytes));
        let packets_before = read(network_packets);
        let started = Instant::now();
        thread::sleep(WINDOW);
        // Average over all agents, because the kernel counts CPU time in ticks that are too coarse
        // for one idle agent.
        let per_agent = started.elapsed().as_secs_f64() * pids.len() as f64;
        cpu.push((read(cpu_seconds) - cpu_before) / per_agent * 100.0);
        traffic.push((read(network_bytes) - traffic_before) / per_agent);
        packets.push((read(network_packets) - packets_before) / per_agent);
        rss.push(read(rss_bytes) / pids.len() as f64);
        own.push(read(anon_rss_bytes) / pids.len() as f64);
    }
    results.add_samples("Idle agent: CPU", Unit::Percent, cpu);
    results.add_samples("Idle agent: memory (RSS)", Unit::Bytes, rss);
    results.add_samples("Idle agent: anonymous memory", Unit::Bytes, own);
    results.add_samples("Idle agent: bytes in and out", Unit::BytesPerSecond, traffic);
    results.add_samples("Idle agent: packets in and out", Unit::PacketsPerSecond, packets);
}
