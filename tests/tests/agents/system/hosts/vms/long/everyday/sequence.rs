//! A running [guest that writes a sequence](crate::system::hosts::vms::sequence_guest).

use std::fs;

use peerage_tests::clients::terminal::TerminalSession;
use peerage_tests::hosts::Host;
use peerage_tests::wait::{LATER, until};

use crate::system::hosts::vms::backup_site::disk_file;
use crate::system::hosts::vms::migration_site::{read_counter, wait_for_counter};
use crate::system::hosts::vms::sequence_guest::{boot_disk, count_records};
use crate::system::hosts::vms::site::{console, run};

/// Starts the VM `a` with two disks on `nas1`, and returns its console.
pub(super) fn start_writer(host: &Host) -> TerminalSession {
    fs::write(host.path("/srv/sequence.raw"), boot_disk()).unwrap();
    run(
        host,
        "peerage image add nas1 /srv/sequence.raw
        peerage guest create pve-1/a --image nas1/sequence.raw --disk nas1:32M --disk nas1:32M \
            --memory 64M --net backend
        peerage guest set pve-1/a --boot disk0,disk1; peerage guest start pve-1/a",
    );
    let mut serial = console(host, "pve-1/a");
    wait_for_counter(&mut serial, 0);
    serial.type_text("g");
    serial
}

/// Waits until the guest has written to both disks again, and returns the number of its records.
#[track_caller]
pub(super) fn wait_for_writes(serial: &mut TerminalSession) -> u16 {
    let begun = read_counter(serial);
    until("the guest writes", LATER, || read_counter(serial), |count| *count > begun + 10)
}

/// Returns the number of records on the disks of a stopped VM, which must have no gap.
#[track_caller]
pub(super) fn stored_records(host: &Host, vm: &str) -> u16 {
    count_records(&["vda", "vdb"].map(|target| {
        run(host, &format!("qemu-img convert -O raw {} /srv/disk.raw", disk_file(vm, target)));
        fs::read(host.path("/srv/disk.raw")).unwrap()
    }))
}
