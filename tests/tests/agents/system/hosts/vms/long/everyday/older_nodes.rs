//! The everyday operations beside a node of version 0.3.

use peerage_tests::binary::RELEASE_0_3;
use peerage_tests::hosts::{HostKit, Site};

use crate::system::hosts::package::install_release;
use crate::system::hosts::vms::migration_site::{
    copies, prepare_migrations, start_counter, wait_for_counter, wait_until_settled,
};
use crate::system::hosts::vms::site::{console, prints, refuses, run, wait_for};

#[test]
fn older_node_is_named_and_its_vm_gains_the_operations_with_the_upgrade() {
    let Some(kit) = HostKit::with_engines() else { return };
    let site = Site::booted_with_shared_dir(&kit, 2, "/mnt/san");
    install_release(&site[0], RELEASE_0_3);
    site[1].install();
    site.create_and_join();
    let site = prepare_migrations(site);
    let old = &site[0];
    let new = &site[1];
    drop(start_counter(old, "pve-1/a", "san", ""));
    drop(start_counter(new, "pve-2/b", "san", "--hardware-revision 1"));
    run(old, "peerage guest snapshot add pve-1/a ram --memory");
    wait_for(new, "peerage guests | grep pve-1", "running");

    for options in ["--name c", "--notes text", "--startup 1", "--move-disk disk0=nas1", "--revert"]
    {
        refuses(
            new,
            &format!("peerage guest set pve-1/a {options}"),
            "pve-1 runs an older version",
        );
    }
    refuses(new, "peerage guest clone pve-1/a pve-2/c", "pve-1 runs an older version");
    run(new, "peerage guest snapshot add b one");
    refuses(new, "peerage guest migrate b pve-1", "older version");
    prints(new, "peerage guest snapshot list b", "one");

    // A renamed VM is still one that the older node can store.
    run(new, "peerage guest snapshot remove b one --yes; peerage guest set b --name d");
    run(new, "peerage guest migrate d pve-1");
    assert_eq!(copies(&site, "d"), ["pve-1 running"]);

    old.install();
    wait_for(new, "peerage guest set pve-1/a --name c", "was changed");
    run(
        new,
        "peerage guest migrate pve-1/c pve-2; peerage guest snapshot rollback pve-2/c ram --yes",
    );
    wait_for_counter(&mut console(new, "pve-2/c"), 1);
    run(new, "peerage guest set pve-1/d --move-disk disk0=nas1");
    wait_for_counter(&mut console(new, "pve-1/d"), 1);
    wait_until_settled(&site);
}
