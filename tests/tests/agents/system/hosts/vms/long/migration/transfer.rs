//! Limits, cancellation, convergence, and the path of the data.

use serde_json::Value;

use super::{start_migration, wait_for_end};
use crate::system::hosts::vms::migration_site::{
    copies, live_migration_site, start_counter, wait_for_counter, wait_until_settled,
};
use crate::system::hosts::vms::site::{prints, refuses, run, wait_for};

/// Harvester 10482: a limit of 0 did not lift the limit.
#[test]
fn limited_migration_is_cancelled_or_outlives_the_node_that_started_it() {
    let Some(mut site) = live_migration_site(3) else { return };
    let mut serial = start_counter(&site[0], "pve-1/a", "nas1", "");
    serial.type_text("f+").expect("=0002;");
    let (first, third) = (&site[0], &site[2]);
    run(first, "peerage settings set options bwlimit=migration=256 migration=network=192.0.2.0/24");
    refuses(first, "peerage guest migrate pve-1/a pve-2", "no address in 192.0.2.0/24");
    run(first, "peerage settings set options migration=network=10.77.0.0/24");

    let task = start_migration(third, "pve-1/a pve-2");
    wait_for(third, &format!("peerage task show {task}"), "remain");
    prints(third, &format!("peerage task show {task}"), "at up to 256.0 KiB/s");
    wait_for(third, "peerage guest list", "migrating");
    for command in ["migrate pve-1/a pve-3", "stop pve-1/a", "set pve-1/a --cores 2"] {
        refuses(third, &format!("peerage guest {command}"), "being migrated");
    }
    run(third, &format!("peerage task cancel {task}"));
    refuses(third, &format!("peerage task follow {task}"), "a stays on pve-1");
    wait_until_settled(&site);
    assert_eq!(copies(&site, "a"), ["pve-1 running"]);

    let task = start_migration(third, "pve-1/a pve-2 --bwlimit 4M");
    site[2].power_cut();
    let result: Value =
        run(&site[1], &format!("peerage task follow {task} --json 2>/dev/null")).parse().unwrap();
    let (result, first) = (&result["job"]["result"], &site[0]);
    let [bytes, milliseconds] = ["bytes", "elapsed_ms"].map(|it| result[it].as_u64().unwrap());
    assert!(bytes > 30 << 20 && bytes * 1000 / milliseconds <= 4 << 20, "{result}");
    let unlimited = run(first, "peerage guest migrate pve-2/a pve-1 --bwlimit 0");
    assert!(!unlimited.contains("at up to"), "{unlimited}");
    wait_for_counter(&mut serial, 2);
}

#[test]
fn data_goes_over_tcp_or_else_over_quic() {
    let Some(site) = live_migration_site(2) else { return };
    let first = &site[0];
    let second = &site[1];
    let mut serial = start_counter(first, "pve-1/a", "nas1", "");
    serial.type_text("f+").expect("=0002;");
    let filter = |rule: &str| {
        let chain = "add table inet test; flush table inet test
            add chain inet test input { type filter hook input priority 0; }";
        run(second, &format!("nft '{chain}; add rule inet test input {rule}'"));
    };
    let transfer_threads =
        "cat /proc/$(systemctl show -P MainPID peerage)/task/*/comm | grep -c ^transfer || true";

    let task = start_migration(first, "pve-1/a pve-2 --bwlimit 256K");
    wait_for(first, &format!("peerage task show {task}"), "remain");
    prints(second, "ss -Htn sport = :4747", "ESTAB");
    assert_eq!(run(second, transfer_threads), "1");
    run(first, &format!("peerage task cancel {task}"));
    let output = wait_for_end(first, &task);
    assert!(!output.contains("over UDP"), "{output}");
    wait_until_settled(&site);

    for (rule, reason) in [
        ("tcp dport 4747 drop", "check the firewalls"),
        ("tcp dport 4747 meta length gt 1400 drop", "check the MTU"),
    ] {
        filter(rule);
        let output = wait_for_end(first, &start_migration(first, "pve-1/a pve-2"));
        assert!(output.contains("a was migrated") && output.contains(reason), "{output}");
        assert_eq!(output.matches("over UDP").count(), 1, "{output}");
        let output = wait_for_end(second, &start_migration(second, "pve-2/a pve-1"));
        assert!(output.contains("a was migrated") && !output.contains("over UDP"), "{output}");
        wait_for_counter(&mut serial, 2);
    }
    for host in site.iter() {
        wait_for(host, transfer_threads, "0");
        assert_eq!(run(host, "ss -Htln sport = :4747"), "");
    }
}

#[test]
fn busy_guest_is_throttled_and_a_killed_one_is_not_revived() {
    let Some(site) = live_migration_site(2) else { return };
    let first = &site[0];
    let mut serial = start_counter(first, "pve-1/a", "san", "");
    serial.type_text("b").expect("=0001;");
    let task = start_migration(first, "pve-1/a pve-2 --bwlimit 20M");
    let output = wait_for_end(first, &task);
    assert!(
        output.contains("the guest is throttled by") && output.contains("a was migrated"),
        "{output}"
    );
    wait_for_counter(&mut serial, 1);

    let task = start_migration(first, "pve-2/a pve-1 --bwlimit 256K");
    wait_for(first, &format!("peerage task show {task}"), "remain");
    run(first, "peerage guest kill pve-2/a");
    refuses(
        first,
        &format!("peerage task follow {task}"),
        "a stays on pve-2, but is no longer running",
    );
    wait_until_settled(&site);
    assert_eq!(copies(&site, "a"), ["pve-2 shut off"]);
}

/// KubeVirt 2326: the migration of a busy VM never ended.
#[test]
fn guest_that_is_too_busy_stays_and_is_no_longer_throttled() {
    let Some(site) = live_migration_site(2) else { return };
    let first = &site[0];
    let mut serial = start_counter(first, "pve-1/a", "san", "");
    serial.type_text("b").expect("=0001;");
    let status = || run(first, "virsh qemu-monitor-command a query-migrate");

    let task = start_migration(first, "pve-1/a pve-2 --bwlimit 3M");
    wait_for(first, &format!("peerage task show {task}"), "the guest is throttled by");
    assert!(status().contains("cpu-throttle-percentage"));
    let output = wait_for_end(first, &task);

    for text in ["up to 2400 ms", "a stays on pve-1: the guest changes its memory faster"] {
        assert!(output.contains(text), "{output}");
    }
    assert!(!status().contains("cpu-throttle-percentage"));
    wait_for_counter(&mut serial, 1);
    wait_until_settled(&site);
    assert_eq!(copies(&site, "a"), ["pve-1 running"]);
}
