//! Numbered blocks go to two disks in turn, while both hosts and their link fail at random.
//!
//! `PEERAGE_REPLICATION_FAULTS` sets the number of faults, and `PEERAGE_REPLICATION_SEED` their sequence.

use std::time::Duration;
use std::{env, fs, thread};

use peerage_tests::hosts::{Host, Site};
use peerage_tests::sim::rng::SimRng;
use peerage_tests::wait::{LATER, until};

use super::replica::{WORKERS, copy_replica, replicate, wait_for_round, wait_for_status};
use crate::system::hosts::vms::migration_site::migration_site;
use crate::system::hosts::vms::site::{run, try_run, wait_for};

const SECTOR: usize = 512;
const SECTORS_PER_DISK: usize = 65536;

/// Writes the blocks as [`count_blocks`] expects them, each into another cluster than the one before.
/// Line N of /srv/writes is a time in milliseconds at which block N was durable.
const WRITER: &str = r#"while sleep 0.2; do
    number=$(wc -l </srv/writes)
    device=/machine/peripheral/virtio-disk$((number % 2))/virtio-backend
    write="write -q -f -P $((number % 255 + 1)) $((number / 2 * 129 % 65536 * 512)) 512"
    if output=$(virsh qemu-monitor-command a --hmp "qemu-io -d $device \"$write\"") && [ -z "$output" ]; then
        date +%s%3N >>/srv/writes
    fi
done"#;

#[derive(Debug, Clone, Copy)]
enum Fault {
    PowerCut,
    Agent,
    Worker,
    /// The source's QEMU is killed, and its dirty bitmaps are lost.
    Qemu,
    /// The link is down for a few seconds, which a round can survive.
    Flap,
    /// The link is down until the source counts as down.
    Partition,
}

const WEIGHTED_FAULTS: [(u64, Fault); 6] = [
    (3, Fault::PowerCut),
    (4, Fault::Agent),
    (8, Fault::Worker),
    (2, Fault::Qemu),
    (2, Fault::Flap),
    (1, Fault::Partition),
];

fn env_number(variable: &str, default: u64) -> u64 {
    match env::var(variable) {
        Ok(text) => text.parse().expect("the variable is a number"),
        Err(_) => default,
    }
}

fn inject(site: &mut Site, side: usize, fault: Fault) {
    match fault {
        Fault::PowerCut => {
            site[side].power_cut();
            site[side].power_on();
            site[side].wait_booted();
        }
        Fault::Agent => {
            run(&site[side], "systemctl kill --kill-whom main --signal KILL peerage");
        }
        Fault::Worker => {
            // The round may have ended already.
            try_run(&site[side], &format!("kill -KILL $({WORKERS})"));
        }
        Fault::Qemu => {
            run(&site[0], "kill -KILL $(cat /run/libvirt/qemu/a.pid)");
            wait_for(&site[0], "virsh domstate a", "shut off");
        }
        Fault::Flap => {
            site.network().partition(&[&[0], &[1]]);
            thread::sleep(Duration::from_secs(3));
            site.network().heal();
        }
        Fault::Partition => {
            site.network().partition(&[&[0], &[1]]);
            site.wait_for_state("pve-1", &["down"], LATER);
            site.network().heal();
        }
    }
}

/// Starts the VM and the writer, unless they run.
fn resume_writes(source: &Host) {
    let script = "virsh domstate a | grep -q running || peerage guest start pve-1/a
        systemctl is-active -q writer || systemd-run -q --unit writer sh /srv/writer.sh
        echo is resumed";
    wait_for(source, script, "is resumed");
}

/// Returns how many blocks were written before the time that the replica's status claims.
fn claimed_blocks(source: &Host) -> usize {
    let replica = wait_for_status(source, "pve-2", |replica| replica["time_ms"].is_u64());
    let time_ms = replica["time_ms"].as_u64().unwrap();
    let writes = fs::read_to_string(source.path("/srv/writes")).unwrap();
    writes.lines().filter(|line| line.parse::<u64>().unwrap() < time_ms).count()
}

/// Returns the number of blocks in the replica, which must have a prefix of them and nothing else.
#[track_caller]
fn count_blocks(target: &Host, uuid: &str) -> usize {
    assert_eq!(copy_replica(target, uuid, "/srv/replica"), ["disk0", "disk1"]);
    let disks =
        [0, 1].map(|disk| fs::read(target.path(&format!("/srv/replica/disk{disk}"))).unwrap());

    let mut count = 0;
    for number in 0..2 * SECTORS_PER_DISK {
        let offset = number / 2 * 129 % SECTORS_PER_DISK * SECTOR;
        let block = &disks[number % 2][offset..][..SECTOR];
        if number == count && block == [(number % 255 + 1) as u8; SECTOR] {
            count += 1;
        } else {
            assert!(block == [0; SECTOR], "block {number} has data, after a prefix of {count}");
        }
    }
    count
}

#[test]
fn replica_is_a_prefix_of_the_writes_after_each_random_fault() {
    let Some(mut site) = migration_site(2) else { return };
    let seed = env_number("PEERAGE_REPLICATION_SEED", 1);
    println!("PEERAGE_REPLICATION_SEED={seed}");
    let mut rng = SimRng::new(seed);
    fs::write(site[0].path("/srv/writer.sh"), WRITER).unwrap();
    let uuid = run(
        &site[0],
        "peerage guest create pve-1/a --disk nas1:32M --disk nas1:32M --memory 64M --net none >/dev/null 2>&1
        touch /srv/writes; virsh domuuid a",
    );
    resume_writes(&site[0]);
    replicate(&site[0]);

    for number in 0..env_number("PEERAGE_REPLICATION_FAULTS", 200) {
        let fault = rng.pick_weighted(&WEIGHTED_FAULTS);
        let side = rng.below(2) as usize;
        let delay = Duration::from_millis(rng.below(2000));
        let claimed_before = claimed_blocks(&site[0]);

        // A changed policy starts a round, and the limit makes that long enough to be hit.
        let limit = rng.between(1024, 4096);
        run(&site[0], &format!("peerage guest replicate a --to pve-2 --bwlimit {limit}K"));
        until("a round begins", LATER, || try_run(&site[1], WORKERS).0, |code| *code == 0);
        thread::sleep(delay);
        let is_in_round = try_run(&site[1], WORKERS).0 == 0;
        println!("{number}: {fault:?} on side {side} after {delay:?}, in a round: {is_in_round}");
        inject(&mut site, side, fault);

        // The first read is likely to precede the next round, which would hide a torn replica.
        let stored = count_blocks(&site[1], &uuid);
        assert!(stored >= claimed_before, "the replica has {stored} of {claimed_before} blocks");
        site.wait_all_alive();
        let claimed = claimed_blocks(&site[0]);
        let stored = count_blocks(&site[1], &uuid);
        assert!(stored >= claimed, "the replica has {stored} of {claimed} blocks");
        resume_writes(&site[0]);
    }

    wait_for_round(&site[0], "pve-2");
    let claimed = claimed_blocks(&site[0]);
    assert!(claimed > 0 && count_blocks(&site[1], &uuid) >= claimed);
}
