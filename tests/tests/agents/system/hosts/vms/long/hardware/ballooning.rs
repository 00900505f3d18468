//! Automatic ballooning, with the driver of a real Linux guest.

use std::fs;
use std::time::Duration;

use peerage_tests::wait::until;

use crate::system::hosts::transient_units::refuse_pipes_through_dbus;
use crate::system::hosts::vms::migration_site::migration_site;
use crate::system::hosts::vms::site::run;

/// The guest is emulated, and must first boot.
const TIMEOUT: Duration = Duration::from_secs(1200);

/// Shows each worker the file /srv/meminfo as the host's memory.
const WITH_MEMINFO: &str = "mount --bind /srv/meminfo /proc/meminfo; exec \"$@\"";

#[test]
fn guest_shrinks_to_its_minimum_in_a_shortage_and_grows_again() {
    let Some(site) = migration_site(1) else { return };
    let host = &site[0];
    let image =
        std::env::var("PEERAGE_CLOUD_IMAGE").expect("`tests/run --long` sets PEERAGE_CLOUD_IMAGE");
    fs::copy(image, host.path("/srv/cloud.raw")).unwrap();
    let set_free = |mebibytes: u64| {
        let meminfo = format!("MemTotal: 8388608 kB\nMemAvailable: {} kB\n", mebibytes << 10);
        fs::write(host.path("/srv/meminfo"), meminfo).unwrap();
    };
    let wait_for_size = |mebibytes: u64| {
        let size = || run(host, "sleep 1; virsh dommemstat a | sed -n 's/^actual //p'");
        until("the balloon", TIMEOUT, size, |size| *size == (mebibytes << 10).to_string());
    };

    set_free(100);
    refuse_pipes_through_dbus(host);
    fs::write(host.path("/srv/prefix"), WITH_MEMINFO).unwrap();
    run(
        host,
        "mv /srv/cloud.raw /mnt/san/import
        peerage guest create a --image san/cloud.raw --linked --disk san:1G --net none \
            --memory 768M --min-memory 384M --start",
    );
    wait_for_size(384);

    set_free(4096);
    run(host, "peerage guest set a --cores 2");
    wait_for_size(768);
}
