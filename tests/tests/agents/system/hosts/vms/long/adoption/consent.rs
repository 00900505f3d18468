//! What needs consent, what no consent allows, and `--all`.

use super::{VAGRANT, adoption_site, create_overlay, define};
use crate::system::hosts::vms::site::{prints, refuses, try_run};

/// CloudStack 8704: one VM that could not be imported hid all others.
#[test]
fn all_vms_are_adopted_except_those_that_lack_consent_or_have_an_obstacle() {
    let Some(site) = adoption_site(1) else { return };
    let host = &site[0];
    let alias = "<alias name='ua-net-0'/>";
    for (name, xml) in [
        ("blocked", VAGRANT.replace(alias, "<link state='down'/>")),
        ("filtered", VAGRANT.replace(alias, "<filterref filter='clean-traffic'/>")),
        ("plain", VAGRANT.replace("keymap", "passwd='hunter2' keymap")),
    ] {
        create_overlay(host, name);
        define(host, name, &xml);
    }
    let is_managed = |name| try_run(host, &format!("peerage guest hardware {name}")).0 == 0;
    let managed = || ["blocked", "filtered", "plain"].map(is_managed);

    let (_, plan) = try_run(host, "peerage guest adopt --all --dry-run");
    assert!(plan.contains("VNC listens on no port") && !plan.contains("hunter2"), "{plan}");
    prints(host, "peerage guest adopt filtered --dry-run", "needs consent");
    refuses(host, "peerage guest adopt filtered", "firewall no longer filters");
    assert_eq!(managed(), [false; 3]);

    refuses(host, "peerage guest adopt --all", "failed for 2 of 3");
    assert_eq!(managed(), [false, false, true]);
    refuses(host, "peerage guest adopt --all --yes", "<interface><link>");
    assert_eq!(managed(), [false, true, true]);
    prints(host, "peerage guest adopt filtered --undo; virsh dumpxml filtered", "clean-traffic");
}
