//! Times the failover of one VM and of many, with real sanlock at its default timeouts.
//!
//! Each number of VMs has two hosts, which lose their power in turns. The storage is a shared
//! directory, so a dead host's image locks end with it.

use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use peerage_tests::bench::arguments::min_integer_parser;
use peerage_tests::bench::stats::quantile;
use peerage_tests::hosts::{Host, HostKit, Site, Watchdog};
use peerage_tests::wait::until;

const TIMEOUT: Duration = Duration::from_secs(600);

const HOST_SETUP: &str = r#"peerage helper allow storage vms failover --yes
    type=$(findmnt -no FSTYPE /mnt/san)
    sed -i "/^\[failover\]/a untested_file_systems = [\"$type\"]" /etc/peerage/helper.toml"#;

/// Time the failover of VMs. Needs root, PEERAGE_DEB and PEERAGE_ENGINES_IMAGE.
#[derive(Debug, Parser)]
struct FailoverArgs {
    /// Number of runs
    #[arg(long, default_value = "3", value_parser = min_integer_parser(1))]
    runs: usize,
    /// The numbers of VMs to compare
    #[arg(long, default_value = "1,20", value_delimiter = ',', value_parser = min_integer_parser(1))]
    vms: Vec<usize>,
}

/// The seconds from a power cut to each event.
struct Sample {
    lease_free: f64,
    first_running: f64,
    last_running: f64,
}

fn main() {
    let args = FailoverArgs::parse();
    let kit = HostKit::with_engines().expect("this machine can boot hosts");
    let results: Vec<Vec<Sample>> = thread::scope(|scope| {
        let kit = &kit;
        let spawn = |&vms| scope.spawn(move || measure_site(kit, vms, args.runs));
        let threads: Vec<_> = args.vms.iter().map(spawn).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });

    println!(
        "| VMs | Death to free lease, s | Then to the first VM, s | Death to the last VM, s |"
    );
    println!("| ---: | ---: | ---: | ---: |");
    for (vms, samples) in args.vms.iter().zip(results) {
        let summarize = |figure: fn(&Sample) -> f64| {
            let values: Vec<f64> = samples.iter().map(figure).collect();
            let [median, min, max] = [0.5, 0.0, 1.0].map(|share| quantile(&values, share));
            format!("{median:.1} ({min:.1} to {max:.1})")
        };
        println!(
            "| {vms} | {} | {} | {} |",
            summarize(|sample| sample.lease_free),
            summarize(|sample| sample.first_running - sample.lease_free),
            summarize(|sample| sample.last_running)
        );
    }
}

fn measure_site(kit: &HostKit, vms: usize, runs: usize) -> Vec<Sample> {
    let mut site = Site::powered_off(kit, 2);
    site.share_dir("/mnt/san");
    let _watchdogs: Vec<Watchdog> = site.iter_mut().map(Watchdog::attach).collect();
    site.power_on();
    site.form_cluster();
    site.for_each_parallel(|host| drop(host.shell(HOST_SETUP)));
    site[0].shell(
        "peerage storage add san type=dir path=/mnt/san content=images shared=true --wait all",
    );
    for number in 0..vms {
        site[0].shell(&format!(
            "peerage guest create pve-1/vm{number} --disk san:8M --memory 32M --net none --start
            peerage guest set vm{number} --failover true"
        ));
    }

    let mut samples = Vec::new();
    for run in 0..runs {
        let owner = run % 2;
        let survivor = 1 - owner;
        wait_until_steady(&site[survivor], vms);
        site[owner].power_cut();
        samples.push(measure_takeover(&site[survivor], vms));
        site[owner].power_on();
        site[owner].wait_booted();
    }
    samples
}

/// Waits until every VM is ready, and the survivor is outside the lockspace.
fn wait_until_steady(survivor: &Host, vms: usize) {
    let script = "sleep 2; sanlock client gets; peerage failover status | grep -c ' yes ' || true";
    until("all VMs are ready", TIMEOUT, || survivor.shell(script), |text| *text == vms.to_string());
}

fn measure_takeover(survivor: &Host, vms: usize) -> Sample {
    let died_at = Instant::now();
    let seconds_until = |script: &str, is_reached: &dyn Fn(&str) -> bool| {
        let observe = || survivor.shell(&format!("sleep 0.1; {script} || true"));
        until(script, TIMEOUT, observe, |text| is_reached(text));
        died_at.elapsed().as_secs_f64()
    };
    // libvirt lists a domain as running once its CPUs run.
    let count = "grep -ls \"^<domstatus state='running'\" /run/libvirt/qemu/*.xml";
    let sample = Sample {
        lease_free: seconds_until("sanlock client gets -h 1", &|text| text.contains("DEAD")),
        first_running: seconds_until(count, &|text| !text.is_empty()),
        last_running: seconds_until(count, &|text| text.lines().count() == vms),
    };
    eprintln!("{vms} VMs run after {:.1} s", sample.last_running);
    sample
}
