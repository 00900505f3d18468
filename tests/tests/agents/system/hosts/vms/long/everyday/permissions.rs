//! The privileges that the everyday operations need.

use peerage_tests::hosts::Host;

use crate::system::hosts::vms::backup_site::{TWO_DISKS, backup_site};
use crate::system::hosts::vms::site::{prints, refuses, run};

const GUEST: &str = "runuser -u nobody -- peerage guest";

/// Gives the local users one more privilege on a path.
fn grant(host: &Host, privilege: &str, path: &str) {
    let role = privilege.replace('.', "-");
    run(
        host,
        &format!(
            "peerage role add {role} {privilege} || true
            peerage grant add --to local:others --role {role} {path}"
        ),
    );
}

fn guest_path(host: &Host, name: &str) -> String {
    format!(
        "/nodes/pve-1/guests/libvirt/{uuid}",
        uuid = run(host, &format!("virsh domuuid {name}"))
    )
}

#[test]
fn each_operation_names_the_privilege_that_is_missing() {
    let Some(site) = backup_site(2) else { return };
    let host = &site[0];
    run(
        host,
        &format!("for vm in a b; do peerage guest create pve-1/$vm {TWO_DISKS} --start; done"),
    );
    run(host, "peerage guest backup a --storage san");
    let [first, second] = ["a", "b"].map(|name| guest_path(host, name));
    grant(host, "guest.audit", "/");
    grant(host, "guest.modify", &second);

    let move_disk = format!("{GUEST} set b --move-disk disk1=san");
    refuses(host, &move_disk, "settings.use");
    grant(host, "settings.use", "/settings/storage/san");
    run(host, &move_disk);

    let restore = format!("{GUEST} restore san/a --disk disk1 --storage san --to");
    refuses(host, &format!("{restore} b"), "guest.backup");
    grant(host, "guest.backup", &first);
    refuses(host, &format!("{restore} a"), "guest.modify");
    run(host, &format!("{restore} b"));
    refuses(host, &format!("{GUEST} restore san/a --disk disk1 --to b"), "settings.use");

    // The start order affects the other VMs of the node.
    let order = format!("{GUEST} set b --startup order=1,up=600");
    grant(host, "guest.power", &second);
    refuses(host, &order, "guest.power");
    grant(host, "guest.power", "/nodes/pve-1");
    run(host, &order);

    let clone = format!("{GUEST} clone pve-1/a pve-2/c --storage san");
    grant(host, "guest.clone", &first);
    grant(host, "settings.use", "/settings/network/backend");
    grant(host, "guest.create", "/nodes/pve-1");
    refuses(host, &clone, "guest.create");
    grant(host, "guest.create", "/nodes/pve-2");
    run(host, &clone);
}

#[test]
fn new_vm_joins_its_pool_even_if_it_does_not_start() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    run(host, "peerage pool add dev");
    prints(host, &format!("peerage guest create a {TWO_DISKS} --pool dev --start"), "is running");
    prints(host, "virsh domstate a", "running");

    let hook = "/etc/libvirt/hooks/qemu.d/refuse";
    run(host, &format!("printf '#!/bin/sh\\nexit 1\\n' >{hook}; chmod +x {hook}"));
    refuses(host, "peerage guest clone a copy --pool dev --start", "it did not start");
    prints(host, "peerage guest list pool:dev", "copy");
}
