//! Kills a participant at each fsync of a backup, a restore and a change of snapshots.

use std::fs;

use peerage_tests::hosts::Host;

use super::stepping::{WORKER, WRAPPER, interrupt};
use crate::system::hosts::vms::backup_site::{
    TWO_DISKS, assert_same_disks, backup_site, backups, directory, disk_file, disk_io,
    wait_until_clean,
};
use crate::system::hosts::vms::site::{prints, run, try_run, wait_for};

/// Which processes a test kills.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Victims {
    /// The worker, at every third step.
    Worker,
    /// The worker at every step, and the agent and libvirtd in turn.
    All,
}

fn interrupt_each_step(
    victims: Victims,
    setup: &str,
    command: &str,
    prepare: impl Fn(&Host, usize),
    check: impl Fn(&Host),
) {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    // A backup has a second thread.
    fs::write(
        host.path("/usr/local/sbin/systemd-run"),
        WRAPPER.replace("strace", "strace -f -b execve"),
    )
    .unwrap();
    run(
        host,
        &format!(
            "chmod +x /usr/local/sbin/systemd-run; peerage guest create pve-1/a {TWO_DISKS}; {setup}"
        ),
    );
    let others = [
        "systemctl kill -s KILL peerage; systemctl restart peerage",
        "systemctl kill -s KILL --kill-whom main libvirtd",
    ];
    for round in 2.. {
        let step = round / 2;
        if victims == Victims::Worker && (round % 2 == 1 || step % 3 != 1) {
            continue;
        }
        let fault =
            if round % 2 == 0 { &format!("pkill -KILL {WORKER}") } else { others[step % 2] };
        prepare(host, round);
        let is_reached =
            interrupt(host, command, step, &format!("systemctl reset-failed; {fault}"));
        wait_for(host, &format!("pkill -CONT {WORKER} || echo ended"), "ended");
        wait_until_clean(host);
        wait_for(host, "peerage guest list", "libvirt");
        check(host);
        if !is_reached {
            return assert!(step > 4, "too few steps: {step}");
        }
    }
}

fn write_to_both(host: &Host, round: usize) {
    (0..2).for_each(|index| {
        disk_io(host, "a", index, &format!("write -P {round} {}k 1k", round * 64))
    });
}

/// Checks that both disks of the VM are those of its backup or neither is, and that it starts.
fn assert_old_or_new(host: &Host) {
    let dir = directory(&backups(host, "a")[0]);
    let codes = [(0, "vda"), (1, "vdb")].map(|(index, target)| {
        try_run(
            host,
            &format!("qemu-img compare {dir}/disk{index}.qcow2 {}", disk_file("a", target)),
        )
        .0
    });
    assert!(matches!(codes, [0, 0] | [1, 1]), "{codes:?}");
    assert_eq!(
        run(host, "virsh -q start a; virsh -q destroy a; ls /mnt/nas1/images/* | grep -c qcow2"),
        "2"
    );
}

#[test]
fn backup_is_whole_or_absent_and_the_chain_goes_on() {
    interrupt_backups(Victims::Worker);
}

fn interrupt_backups(victims: Victims) {
    let backup = "peerage guest backup pve-1/a";
    interrupt_each_step(
        victims,
        &format!("virsh start a; {backup}"),
        backup,
        write_to_both,
        |host| {
            let output = run(host, backup);
            assert!(
                output.contains("the incremental backup")
                    || output.contains("the chain has reached"),
                "{output}"
            );
            let all = backups(host, "a");
            assert!(all.iter().all(|backup| backup["problem"].is_null()));
            assert_same_disks(host, all.last().unwrap(), "a");
            assert_eq!(
                run(host, "ls -d /mnt/san/dump/*/*/*/ | wc -l; virsh domstate a"),
                format!("{}\nrunning", all.len())
            );
        },
    );
}

#[cfg(feature = "system")]
mod long {
    use super::*;

    #[test]
    fn backup_is_whole_or_absent_whichever_participant_dies() {
        interrupt_backups(Victims::All);
    }

    #[test]
    fn restore_in_place_replaces_all_disks_or_none() {
        interrupt_each_step(
            Victims::All,
            "peerage guest backup pve-1/a",
            "peerage guest restore san/a --in-place --yes",
            write_to_both,
            assert_old_or_new,
        );
    }

    #[test]
    fn rollback_takes_all_disks_back_or_none() {
        let setup = "peerage guest backup pve-1/a; peerage guest snapshot add pve-1/a one";
        interrupt_each_step(
            Victims::All,
            setup,
            "peerage guest snapshot rollback pve-1/a one --yes",
            write_to_both,
            assert_old_or_new,
        );
    }

    #[test]
    fn snapshot_is_whole_or_absent() {
        interrupt_each_step(
            Victims::All,
            "virsh start a",
            "peerage guest snapshot add pve-1/a one --memory",
            write_to_both,
            |host| {
                if !run(host, "virsh -q snapshot-list a").is_empty() {
                    run(
                        host,
                        "peerage guest snapshot rollback pve-1/a one --yes; peerage guest snapshot remove pve-1/a one --yes",
                    );
                }
                assert_eq!(
                    run(
                        host,
                        "for it in /mnt/nas1/images/*/*.qcow2; do qemu-img snapshot -U -l $it; done"
                    ),
                    ""
                );
                prints(host, "virsh domstate a", "running");
            },
        );
    }
}
