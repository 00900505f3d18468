//! Fills a cluster with guests, backups, snapshots, users and rules.
//!
//! The first object of each kind has a fixed name, such as `vm-0`, which the timed commands use.

use peerage_tests::hosts::Site;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The directory that all hosts of a cluster share.
pub(crate) const SHARED_DIR: &str = "/mnt/nas";

/// Each of these is one for that many VMs.
const VMS_PER_USER: usize = 3;
const VMS_PER_POOL: usize = 6;
const VMS_PER_CONTAINER: usize = 10;

const ALLOW: &str = "peerage helper allow storage network vms containers snapshots backups guests migration logs updates --yes";

const SETUP: &str = "cd /srv
    peerage storage add local type=dir path=/mnt/local content=images,backup --wait all
    peerage storage add nas type=dir path=/mnt/nas shared=true content=images,iso,backup --wait all
    peerage network add zone type=simple
    peerage network add lan type=vnet zone=zone --wait all
    peerage ca init
    peerage cert add cert-0 '{node}.internal' --ca internal
    qemu-img create -q -f qcow2 disk.qcow2 64M
    peerage image add nas disk.qcow2
    mkdir -p root/etc root/sbin; cp /etc/os-release root/etc; cp /bin/true root/sbin/init
    tar -C root -czf root.tar.gz .
    peerage image add nas root.tar.gz";

pub(crate) fn fill(site: &Site, vms: usize, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    site.for_each_parallel(|host| _ = host.shell(ALLOW));
    site[0].shell(SETUP);

    let pools = vms / VMS_PER_POOL;
    for number in 0..pools {
        site[0].shell(&pool_script(number));
    }
    for number in 0..vms / VMS_PER_USER {
        site[0].shell(&user_script(number, rng.random_range(0..pools)));
    }
    for number in 0..vms.div_ceil(VMS_PER_CONTAINER) {
        site[0].shell(&format!(
            "peerage guest create pve-1/box-{number} --container --image nas/root.tar.gz \
             --disk local:1G --net lan"
        ));
    }

    // `vm-0` is on the second host, so the commands for it are forwarded.
    let mut scripts = [const { Vec::new() }; 3];
    for number in 0..vms {
        let host = if number < 3 { (number + 1) % 3 } else { rng.random_range(0..3) };
        scripts[host].push(vm_script(number, site[host].name(), pools, &mut rng));
    }
    site.for_each_parallel(|host| {
        let index = site.iter().position(|other| other.name() == host.name());
        for script in &scripts[index.expect("the host is in the site")] {
            host.shell(script);
        }
    });
    site[0].shell("peerage guest start vm-0 vm-2; peerage guest replicate vm-0 --to pve-1 --wait");
}

fn pool_script(number: usize) -> String {
    format!(
        "peerage pool add pool-{number}
        peerage group add group-{number}
        peerage firewall set set-{number} 10.{}.0.0/16
        peerage firewall allow group:rules-{number} http,https --from set:set-{number}
        peerage guest backup-job add job-{number} --storage nas --target tag:team-{number}",
        number % 256
    )
}

fn user_script(number: usize, pool: usize) -> String {
    format!(
        "peerage user add user-{number} --group group-{pool}
        peerage grant add --user user-{number} --role Operator --path /pools/pool-{pool}
        peerage token add user-{number} token-{number} --scope read
        peerage settings set app/service-{number} owner=user-{number}"
    )
}

fn vm_script(number: usize, node: &str, pools: usize, rng: &mut StdRng) -> String {
    let vm = format!("{node}/vm-{number}");
    let storage = if number > 0 && rng.random() { "nas" } else { "local" };
    let team = rng.random_range(0..pools);
    let mut script = format!(
        "peerage guest create {vm} --disk {storage}:{}M --memory 64M --net lan --pool pool-{team}
        peerage guest tag {vm} --add team-{team}
        peerage firewall allow {vm} tcp/{} --from tag:team-{team}
        peerage firewall include {vm} rules-{team}\n",
        rng.random_range(16..256),
        rng.random_range(1024..9000),
    );
    for snapshot in 0..rng.random_range(1..4) {
        script += &format!("peerage guest snapshot add {vm} snapshot-{snapshot}\n");
    }
    for _ in 0..rng.random_range(1..6) {
        script += &format!("peerage guest backup {vm} --storage nas\n");
    }
    script
}
