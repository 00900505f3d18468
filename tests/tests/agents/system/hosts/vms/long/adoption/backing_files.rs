//! Disks with backing files and in storage pools, and the way out of each refusal.

use super::{TERRAFORM, VAGRANT, adoption_site, create_overlay, define};
use crate::system::hosts::vms::site::{prints, refuses, run};

#[test]
fn disk_that_has_become_a_backing_file_is_merged_before_a_second_adoption() {
    let Some(site) = adoption_site(1) else { return };
    let host = &site[0];
    create_overlay(host, "a");
    define(host, "a", VAGRANT);
    run(host, "peerage guest adopt a; virsh start a");
    run(host, "virsh snapshot-create-as a top --disk-only --no-metadata");

    refuses(host, "peerage guest adopt a --yes", "virsh blockcommit --shallow");
    run(host, "virsh blockcommit a vda --shallow --pivot; peerage guest adopt a");
    run(host, "virsh destroy a; virsh start a");
}

#[test]
fn disk_of_another_vm_is_a_backing_file_only_if_that_is_a_template() {
    let Some(site) = adoption_site(1) else { return };
    let host = &site[0];
    define(host, "base", VAGRANT);
    run(
        host,
        "peerage guest adopt base; ln -s pool /srv/link
        qemu-img create -f qcow2 -F qcow2 -b /srv/link/base.qcow2 /mnt/san/a.qcow2",
    );
    define(host, "a", &VAGRANT.replace("/srv/pool", "/mnt/san"));

    refuses(host, "peerage guest adopt a", "set /srv/pool/base.qcow2 with `qemu-img rebase");
    run(host, "qemu-img rebase -u -b /srv/pool/base.qcow2 -F qcow2 /mnt/san/a.qcow2");
    refuses(host, "peerage guest adopt a", "peerage guest set base --template true");
    run(host, "peerage guest set base --template true");
    prints(host, "peerage guest adopt a", "no other node can recover disk0");
    refuses(host, "peerage guest remove base --yes", "also used");

    run(host, "virsh start a; virsh blockpull a vda --wait; virsh destroy a");
    assert!(!run(host, "peerage guest adopt a").contains("no other node"));
    run(host, "peerage guest remove base --yes; virsh start a");
}

#[test]
fn base_on_a_share_stays_claimed_when_its_vm_is_given_back() {
    let Some(site) = adoption_site(1) else { return };
    let host = &site[0];
    run(host, "qemu-img create -f qcow2 -F raw -b import/counter.raw /mnt/san/a.qcow2");
    define(host, "a", &VAGRANT.replace("/srv/pool", "/mnt/san"));
    run(host, "peerage guest adopt a; peerage guest adopt a --undo");
    prints(host, "cat /mnt/san/.peerage/*.use", "import/counter.raw");
}

#[test]
fn inactive_pool_prevents_the_adoption_and_a_lost_disk_does_not_prevent_its_undoing() {
    let Some(site) = adoption_site(1) else { return };
    let host = &site[0];
    create_overlay(host, "a");
    define(host, "a", TERRAFORM);
    run(host, "virsh pool-destroy pool; virsh pool-define-as pool dir --target /srv/pool");
    refuses(host, "peerage guest adopt a --yes", "virsh pool-start pool");
    run(host, "virsh pool-start pool; peerage guest adopt a; rm /srv/pool/a.qcow2");
    prints(host, "peerage guest adopt a --undo", "was given back");
}

#[test]
fn converted_disk_does_not_get_its_former_format_back() {
    let Some(site) = adoption_site(1) else { return };
    let host = &site[0];
    create_overlay(host, "a");
    define(host, "a", VAGRANT);
    run(
        host,
        "peerage guest adopt a; cd /srv/pool; qemu-img convert a.qcow2 raw; mv raw a.qcow2
        virsh dumpxml a | sed \"/<backingStore type/,/<.backingStore>/d; s/'qcow2'/'raw'/\" >a.xml
        virsh define a.xml; peerage guest adopt a",
    );
    prints(host, "peerage guest adopt a --undo; virsh start a", "keeps its current definition");
}
