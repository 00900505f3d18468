//! Live migrations between Debian 12 (libvirt 9.0, QEMU 7.2) and Debian 13 (libvirt 11.3, QEMU 10.0).

use peerage_tests::hosts::{HostKit, Site};

use crate::system::hosts::vms::migration_site::{
    copies, prepare_migrations, start_counter, wait_for_counter, wait_until_settled,
};
use crate::system::hosts::vms::site::{prints, refuses, run};

/// Harvester 11615: a VM with two cores could not move to QEMU 10.0, which reports the feature `ht`.
#[test]
fn vm_with_several_cores_moves_in_both_directions() {
    let Some([older, newer]) = HostKit::of_both_debians() else { return };
    let mut site = Site::of_kits(&[&older, &newer]);
    site.share_dir("/mnt/san");
    site.power_on();
    site.form_cluster();
    let site = prepare_migrations(site);
    let host = &site[0];
    prints(host, "qemu-system-x86_64 --version", "version 7.");
    prints(&site[1], "qemu-system-x86_64 --version", "version 10.");

    // The first starts on the older QEMU, and the second on the newer one.
    for (name, options, route) in [
        ("a", "--cores 2", ["pve-1", "pve-2", "pve-1", "pve-2"]),
        ("b", "--cores 2 --machine pc-q35-7.2", ["pve-2", "pve-1", "pve-2", "pve-1"]),
    ] {
        let mut serial = start_counter(host, &format!("{}/{name}", route[0]), "san", options);
        for &[source, target] in route.array_windows() {
            run(host, &format!("peerage guest migrate {source}/{name} {target}"));
            wait_for_counter(&mut serial, 1);
            wait_until_settled(&site);
            assert_eq!(copies(&site, name), [format!("{target} running")]);
        }
        run(host, &format!("peerage guest kill {}/{name}", route[3]));
    }

    // QEMU 10.0 no longer emulates this instruction.
    let mut serial = start_counter(host, "pve-1/d", "san", "--cores 2 --cpu-flags +pcommit");
    refuses(host, "peerage guest migrate pve-1/d pve-2", "cannot provide cpu_flags=+pcommit");
    wait_until_settled(&site);
    assert_eq!(copies(&site, "d"), ["pve-1 running"]);
    wait_for_counter(&mut serial, 1);

    // QEMU 7.2 cannot emulate a later machine type.
    let mut serial = start_counter(host, "pve-2/c", "san", "--cores 2");
    refuses(host, "peerage guest migrate pve-2/c pve-1", "pc-q35-10.");
    wait_for_counter(&mut serial, 1);
}
