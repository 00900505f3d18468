//! Every operation on a storage or a network names the VMs and jobs that it affects.

use peerage_tests::hosts::Host;
use peerage_tests::wait::LATER;

use crate::long::rollouts::in_browser;
use crate::system::hosts::vms::backup_site::{backup_site, backups};
use crate::system::hosts::vms::migration_site::{start_counter, wait_for_counter};
use crate::system::hosts::vms::site::{console, hardware, prints, run, try_run, wait_for};

const NO_STORAGE: &str = "storage/nas1, but their nodes lack it: pve-1/idle, pve-2/busy;";
const ELSEWHERE: &str = "former location of storage/nas1: pve-1/idle, pve-2/busy;";
const NO_VNET: &str = "network/backend, but their nodes lack it: pve-1/idle, pve-2/busy;";
const OTHER_NETWORK: &str = "affects the network of these VMs: pve-1/idle, pve-2/busy;";
const JOB_STOPPED: &str = "cannot write to storage/san: nightly;";

/// The commands, and what the last of them must print. With an empty text, it must name nothing.
const OPERATIONS: &[(&[&str], &str)] = &[
    (&["storage set nas1 comment=fast content=images,iso,snippets"], ""),
    (&["storage set nas1 path=/mnt/nas1"], ""),
    (&["storage remove nas1"], NO_STORAGE),
    (&["storage remove nas1", "doctor || true"], "lack it: pve-1/idle, pve-2/busy"),
    (&["storage set nas1 disable=true"], NO_STORAGE),
    (&["--node pve-2 storage set nas1 nodes=pve-2 --wait all"], "lack it: pve-1/idle;"),
    (&["storage set nas1 content=iso"], "does not allow: pve-1/idle, pve-2/busy;"),
    (&["storage set nas1 shared=true"], "migrate: pve-1/idle, pve-2/busy;"),
    (&["storage remove nas1", "storage add nas1 type=dir path=/mnt/b"], ELSEWHERE),
    (&["settings set storage/nas1 disable=true"], NO_STORAGE),
    (&["settings unset storage/nas1"], NO_STORAGE),
    (&["settings remove storage/nas1"], NO_STORAGE),
    (&["settings apply -f /srv/off.json --dry-run"], NO_STORAGE),
    (&["settings apply -f /srv/off.json --prune storage"], JOB_STOPPED),
    (&["settings revert storage/nas1 $(cat /srv/disabled)"], NO_STORAGE),
    (&["settings revert storage --by pve-1 --since ever"], "lack it: pve-1/idle;"),
    (&["storage remove nas1", "import proxmox /srv/pve"], NO_STORAGE),
    (&["storage remove san"], JOB_STOPPED),
    (&["storage set san content=images"], JOB_STOPPED),
    (&["storage set san nodes=pve-1"], ""),
    (&["network set backend comment=fast"], ""),
    (&["network remove backend"], NO_VNET),
    (&["network remove overlay --force"], NO_VNET),
    (&["network set overlay disable=true"], NO_VNET),
    (&["network set overlay nodes=pve-2"], "lack it: pve-1/idle;"),
    (&["network set overlay mtu=1300"], OTHER_NETWORK),
    (&["network set backend tag=8"], OTHER_NETWORK),
    (&["network set br7 iface=br8"], "network/br7, but their nodes lack it: pve-1/idle;"),
    (&["settings try storage/nas1 disable=true --for 1h"], NO_STORAGE),
];

/// Kimchi 355: a pool was deactivated under its VMs. LXD 7804: a new refusal broke scripts.
#[test]
fn each_operation_names_what_it_affects_and_can_be_undone() {
    let Some(site) = backup_site(2) else { return };
    let host = &site[0];
    drop(start_counter(&site[1], "pve-2/busy", "nas1", ""));
    prepare(host);
    let references = || run(host, "peerage grant list --json; peerage guest list tag:prod | wc -l");
    let expected_references = references();

    let mut failures = Vec::new();
    for (commands, expected) in OPERATIONS {
        let start = run(host, "date -u +%FT%T.%3NZ");
        // This gives the revert something to wait for, also after a command that writes nothing.
        run(host, "peerage settings set app/marker row=1");
        let mut output = String::new();
        for command in *commands {
            output = run(host, &format!("peerage {command}"));
        }
        let names_nothing = !output.contains("these VMs") && !output.contains("nightly");
        if !output.contains(expected) || names_nothing != expected.is_empty() {
            failures.push(format!("{commands:?}: {output}"));
        }

        run(host, &format!("peerage settings revert --all --at {start} --wait all"));
        assert_eq!(references(), expected_references, "{commands:?}");
    }
    assert!(failures.is_empty(), "{failures:#?}");

    for path in ["storage/nas1", "storage/san", "network/backend", "network/br7"] {
        wait_for(host, &format!("peerage settings status {path}"), "applied on 2 of 2");
    }
    assert!(!try_run(host, "peerage doctor").1.contains("these VMs"));
    wait_for_counter(&mut console(host, "pve-2/busy"), 1);
    run(host, "peerage guest start pve-1/idle; peerage guest backup-job run nightly");
    wait_for(host, "peerage guest backup status | awk 'NR > 1 { print $2 }' | xargs", "ok ok");
    assert_eq!(backups(host, "idle").len(), 1);

    check_pages(host);
    run(host, "peerage storage remove nas1; peerage backup /srv/settings; peerage leave --yes");
    prints(host, "peerage restore /srv/settings --yes", "lack it: pve-1/idle;");
}

#[test]
fn usage_has_the_bridges_that_only_libvirt_knows() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    drop(start_counter(host, "pve-1/busy", "nas1", ""));
    run(
        host,
        "ip link add name br-live type bridge; ip link add name br-next type bridge
        virsh dumpxml busy | sed -n '/<interface/,/<.interface/{s/backend/br-live/;p}' >/srv/nic.xml
        virsh update-device busy /srv/nic.xml --live
        virsh attach-interface busy bridge br-next --model virtio --config",
    );
    let listed = || {
        let usage = host.client().get("hosts/pve-1/vm-usage").unwrap().to_string();
        ["br-live", "br-next"].map(|bridge| usage.contains(bridge))
    };
    assert_eq!(listed(), [true, true]);

    run(host, "virsh destroy busy");
    assert_eq!(listed(), [false, true]);
}

/// Adds the stopped VM, the tags, the grants, the job, and the files that the operations read.
fn prepare(host: &Host) {
    run(
        host,
        r#"peerage network add br7 type=bridge
        peerage guest create pve-1/idle --disk nas1:8M --memory 64M --net backend --net br7
        peerage guest tag pve-1/idle pve-2/busy --add prod; peerage user add ada
        peerage guest backup-job add nightly --storage san --target tag:prod --schedule 2-29
        echo '{"storage/nas1": {"type": "dir", "path": "/mnt/nas1", "disable": true}}' >/srv/off.json
        mkdir /srv/pve; printf 'dir: nas1\n\tpath /mnt/b\n\tcontent images\n' >/srv/pve/storage.cfg"#,
    );
    let busy = host.cli(&["guest", "hardware", "pve-2/busy", "--json"]).json();
    for (node, vm) in [("pve-1", hardware(host, "idle")), ("pve-2", busy)] {
        let path = format!("/nodes/{node}/guests/libvirt/{}", vm["id"].as_str().unwrap());
        run(host, &format!("peerage grant add --to user:ada --role GuestOperator --path {path}"));
    }
    let written = host.cli(&["storage", "set", "nas1", "disable=true", "--json"]).json();
    run(host, &format!("echo {} >/srv/disabled", written["stamp"]));
    run(host, "peerage storage set nas1 --unset disable");
}

fn check_pages(host: &Host) {
    let both = "pve-1/idle, pve-2/busy";
    in_browser(host, |browser| {
        browser.open_page("/remove-document/network/backend");
        browser.wait_for_text_within(LATER, "main", both);
        browser.open_page("/remove-document/storage/nas1");
        browser.wait_for_text_within(LATER, "main", both);
        browser.click_text("Remove storage/nas1");
        browser.wait_for_text_within(LATER, "main", "Undo");
        browser.wait_for_text_within(LATER, "main", both);
        browser.click_text("Undo");
        wait_for(host, "peerage storage list", "nas1");

        browser.open_page("/settings/storage/nas1");
        browser.click_text("Change Path");
        browser.fill_field("New path", "/mnt/b");
        browser.click_text("Change Path");
        browser.wait_for_text_within(LATER, "main", "pve-1/idle cannot follow");
        browser.inspect_page("storage-move");
    });
}
