//! A guest that comes back as itself, and the original that its returning host must not start.

use peerage_tests::hosts::Host;
use peerage_tests::wait::LATER;
use serde_json::Value;

use crate::system::hosts::vms::backup_site::backup_site;
use crate::system::hosts::vms::site::{prints, refuses, run, wait_for};

/// Creates the VM `pve-1/web` on a local storage, with a tag and a grant, and backs it up.
const CREATE: &str = "peerage storage add own type=dir path=/mnt/own content=images --wait all
    peerage guest create pve-1/web --disk own:8M --memory 64M --net backend --onboot
    peerage guest tag pve-1/web --add prod
    echo 'quiet harbour with 3 boats' | peerage user add ada --password-stdin
    peerage grant add --to user:ada --role VmUser --path /nodes/pve-1/guests/web
    peerage guest backup pve-1/web --storage san
    peerage settings set app/synced at=1 --wait all";

/// Returns a guest's UUID, tags, MAC address and `onboot`, and whether ada may open its console.
pub(super) fn identity(host: &Host, guest: &str) -> [Value; 5] {
    let shown = run(host, &format!("peerage guest show {guest} --json 2>/dev/null"));
    let shown: Value = serde_json::from_str(&shown).unwrap();
    let path = shown["path"].as_str().unwrap();
    let verdict = run(host, &format!("peerage user can ada guest.console {path} --json"));
    let verdict: Value = serde_json::from_str(&verdict).unwrap();
    let vm = host.cli(&["guest", "hardware", guest, "--json"]).assert_exit(0).json();
    [&shown["id"], &shown["tags"], &vm["nets"][0]["mac"], &vm["onboot"], &verdict["allowed"]]
        .map(Value::clone)
}

#[test]
fn deleted_vm_comes_back_as_itself_unless_a_copy_is_wanted() {
    let Some(site) = backup_site(2) else { return };
    let host = &site[0];
    run(host, CREATE);
    let original = identity(host, "pve-1/web");
    assert!(!run(host, "peerage guest backup list web --json").contains("signature"));
    refuses(host, "peerage guest restore san/web pve-2/b --owner-is-off", "is online");

    run(host, "peerage guest remove pve-1/web --yes; peerage guest restore san/web copy --copy");
    let copy = identity(host, "copy");
    assert!(copy.iter().zip(&original).all(|(copied, own)| copied != own), "{copy:?}");

    prints(host, "peerage guest restore san/web pve-2/web", "comes back as itself");
    assert_eq!(identity(&site[1], "pve-2/web"), original);
}

#[test]
fn restored_vm_gets_its_identity_although_the_agent_dies_first() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    run(host, CREATE);
    let original = identity(host, "pve-1/web");

    run(
        host,
        r#"peerage guest remove pve-1/web --yes
        agent=$(systemctl show peerage --property MainPID --value)
        peerage guest restore san/web >/dev/null 2>&1 &
        timeout 60 sh -c 'until find /mnt/own -name "*.qcow2*" | grep -q .; do :; done'
        kill -STOP $agent"#,
    );
    wait_for(host, "virsh list --all --name", "web");
    run(host, "systemctl kill --kill-whom main --signal KILL peerage");

    wait_for(host, "peerage guest show pve-1/web", "prod");
    assert_eq!(identity(host, "pve-1/web"), original);
}

#[test]
fn returning_host_keeps_its_stale_original_off_until_that_is_removed() {
    let Some(mut site) = backup_site(2) else { return };
    run(&site[0], CREATE);
    let original = identity(&site[0], "pve-1/web");
    site[0].power_cut();
    site.wait_for_state("pve-1", &["down"], LATER);
    prints(&site[1], "peerage guest restore san/web --dry-run", "--owner-is-off");
    run(&site[1], "peerage guest restore san/web --owner-is-off --start");
    assert_eq!(identity(&site[1], "pve-2/web"), original);

    site[0].power_on();
    site[0].wait_booted();
    let host = &site[0];
    wait_for(host, "peerage doctor", "is stale");
    wait_for(host, "systemctl is-active peerage-vms-start", "inactive");
    prints(host, "virsh domstate web", "shut off");
    refuses(host, "peerage guest backup pve-1/web --storage san", "is stale");

    // The host remembers that, for a boot at which its agent comes late.
    run(host, "systemctl disable peerage; sync");
    site[0].power_cut();
    site[0].power_on();
    site[0].wait_booted();
    let host = &site[0];
    wait_for(host, "journalctl -b -u peerage-vms-start", "leaving the VM off");
    prints(host, "virsh domstate web", "shut off");
    run(host, "systemctl enable --now peerage");

    run(host, "virsh start web");
    wait_for(host, "virsh domstate web", "paused");
    run(host, "peerage guest kill pve-1/web; peerage guest remove pve-1/web --yes");
    assert_eq!(identity(&site[1], "pve-2/web"), original);
    prints(&site[1], "virsh domstate web", "running");
}
