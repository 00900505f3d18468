//! Who an imported VM is: its permissions and backup jobs, and what an archive may not claim.

use std::fs;

use peerage_tests::hosts::Host;
use peerage_vm::archive::samples;

use crate::system::hosts::vms::backup_site::{TWO_DISKS, add_storage, backup_site};
use crate::system::hosts::vms::import_site::{IMPORT, UUID, config, write_vma};
use crate::system::hosts::vms::site::{hardware, prints, refuses, run, wait_for};

/// Returns another VM with the same name.
fn namesake(vmid: u32) -> String {
    let uuid = UUID.replace("100", &vmid.to_string());
    config(&format!("smbios1: uuid={uuid}\nnet0: virtio=BC:24:11:00:02:{vmid:02x},bridge=a"))
}

fn import(host: &Host, vmid: u32, config: &str, options: &str) -> String {
    let path = format!("/srv/vzdump-qemu-{vmid}-2027_01_01-00_00_00.vma");
    fs::write(host.path(&path), samples::vma(config, &[("scsi0", &[1; 1 << 20])])).unwrap();
    run(host, &format!("{IMPORT} {path} {options}"))
}

/// Returns the rules on the VM whose UUID has this end, with `-` before a deny rule.
fn rules(host: &Host, end: &str) -> Vec<String> {
    let grants = host.cli(&["grant", "list", "--json"]).assert_exit(0).json();
    let mut rules = Vec::new();
    for grant in grants.as_array().unwrap() {
        let path = grant["path"].as_str().unwrap();
        if path.contains("/libvirt/") && path.ends_with(end) {
            let sign = if grant["forbid"] == true { "-" } else { "" };
            rules.push(format!("{sign}{}", grant["to"].as_str().unwrap()));
        }
    }
    rules.sort();
    rules
}

#[test]
fn permissions_and_backup_jobs_apply_to_the_copies_of_exactly_their_vms() {
    let Some(site) = backup_site(2) else { return };
    let host = &site[0];
    run(host, "mkdir -p /srv/pve/nodes/pve-2/qemu-server");
    for vmid in 100..103 {
        fs::write(
            host.path(&format!("/srv/pve/nodes/pve-2/qemu-server/{vmid}.conf")),
            namesake(vmid),
        )
        .unwrap();
    }
    let users = "user:ada@pve:1:0::::::\nuser:bob@pve:1:0::::::\npool:lab::100,102::
acl:1:/pool/lab:ada@pve:PVEVMUser:\nacl:1:/vms:bob@pve:PVEAuditor:\n";
    fs::write(host.path("/srv/pve/user.cfg"), users).unwrap();
    fs::write(
        host.path("/srv/pve/jobs.cfg"),
        "vzdump: lab\n\tschedule 02:00\n\tpool lab\n\tstorage san\n",
    )
    .unwrap();

    import(host, 102, &namesake(102), "early");
    run(
        host,
        "peerage import proxmox /srv/pve
        peerage grant add --to user:bob@pve --role GuestOperator /nodes/pve-2/guests/pve/100 --deny",
    );
    assert!(import(host, 100, &namesake(200), "reused").contains("belongs to another guest"));
    import(host, 100, &namesake(100), "second --new-uuid --new-macs");
    import(host, 100, &namesake(100), "first");
    import(host, 101, &namesake(101), "other");

    assert_eq!(rules(host, "4e100"), ["-user:bob@pve", "user:bob@pve"]);
    assert_eq!(rules(host, "4e101"), ["user:bob@pve"]);
    assert_eq!(rules(host, "4e102"), ["user:bob@pve"]);
    assert_eq!(rules(host, "4e200"), [""; 0]);
    assert_eq!(rules(host, hardware(host, "second")["id"].as_str().unwrap()), ["-user:bob@pve"]);
    let pooled = run(host, "peerage guest list --pool lab | awk 'NR > 1 { print $2 }'");
    assert_eq!(Vec::from_iter(pooled.lines()), ["early", "first"]);
    prints(host, "peerage import proxmox /srv/pve", "nothing changed");

    run(host, "peerage guest backup-job set lab --enable; peerage guest backup-job run lab");
    for name in ["first", "early"] {
        wait_for(host, "peerage guest backup list", name);
    }
    assert_eq!(run(host, "ls /mnt/san/dump/peerage-vms | wc -l"), "2");
}

#[test]
fn copy_that_cannot_join_the_pool_of_its_original_gets_the_deny_rules_of_that_pool() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    run(host, "mkdir -p /srv/pve/nodes/old/qemu-server");
    fs::write(host.path("/srv/pve/nodes/old/qemu-server/100.conf"), namesake(100)).unwrap();
    fs::write(host.path("/srv/pve/user.cfg"), "user:bob@pve:1:0::::::\npool:lab::100::\n").unwrap();
    run(
        host,
        "peerage import proxmox /srv/pve
        peerage grant add --to user:bob@pve --role VmUser /
        peerage grant add --to user:bob@pve --role VmUser /pools/lab --deny
        peerage role add Importer guest.create guest.audit settings.use
        peerage grant add --to local:others --role Importer /nodes
        peerage grant add --to local:others --role Importer /settings",
    );

    let path = "/srv/vzdump-qemu-100-2027_01_01-00_00_00.vma";
    fs::write(host.path(path), samples::vma(&namesake(100), &[("scsi0", &[1; 1 << 20])])).unwrap();
    let import = format!("runuser -u nobody -- {IMPORT} {path} copy");
    prints(host, &import, "you may not create VMs in the original's pool");
    let question = "peerage user can bob@pve guest.console /nodes/pve-1/guests/libvirt/copy";
    prints(host, &format!("{question} || true"), "is forbidden the role VmUser on /pools/lab");
}

#[test]
fn archive_cannot_take_what_belongs_to_another_vm() {
    let Some(site) = backup_site(2) else { return };
    let host = &site[1];
    run(
        &site[0],
        &format!("peerage guest create pve-1/victim {TWO_DISKS}; peerage guest backup victim"),
    );
    run(
        host,
        "peerage role add Importer guest.create guest.audit settings.use access.audit
        peerage grant add --to local:others --role Importer /",
    );
    let victim = hardware(host, "victim");
    let [uuid, mac] = [&victim["id"], &victim["nets"][0]["mac"]].map(|text| text.as_str().unwrap());
    let as_user = format!("runuser -u nobody -- {IMPORT}");

    write_vma(host, &format!("net0: virtio={mac},bridge=a"));
    refuses(host, &format!("{as_user} /srv/web.vma"), "add --new-macs");
    write_vma(host, &format!("smbios1: uuid={uuid}"));
    refuses(host, &format!("{IMPORT} /srv/web.vma"), "pve-1/victim");

    // Only an administrator can give a removed VM's backups to a new one.
    run(host, "peerage guest remove victim --yes");
    wait_for(host, &format!("{as_user} /srv/web.vma"), "has left permissions, tags or backups");
    prints(
        host,
        &format!("{IMPORT} /srv/web.vma --dry-run"),
        "tags and backups that an earlier one",
    );
    run(
        host,
        &format!("mkdir -p /mnt/san/images/{uuid}; touch /mnt/san/images/{uuid}/disk3.qcow2"),
    );
    refuses(host, &format!("{IMPORT} /srv/web.vma"), "has disks of a VM");

    run(host, "cp /srv/web.vma /mnt/san/dump");
    prints(host, "runuser -u nobody -- peerage archive list san", "no archives");
    refuses(host, &format!("{as_user} san/web.vma --new-uuid"), "that you may read");
    run(host, &format!("{as_user} /srv/web.vma --new-uuid"));
}

#[test]
fn backups_on_another_node_keep_their_uuid_from_other_users() {
    let Some(site) = backup_site(2) else { return };
    let host = &site[1];
    add_storage(&site, "vault", "true");
    write_vma(&site[0], "");
    run(
        &site[0],
        &format!(
            "{IMPORT} /srv/web.vma; peerage guest backup web --storage vault
            peerage guest remove web --yes
            peerage role add Importer guest.create guest.audit settings.use access.audit
            peerage grant add --to local:others --role Importer /"
        ),
    );
    wait_for(host, "peerage grant list", "Importer");
    write_vma(host, "");
    let as_user = format!("runuser -u nobody -- {IMPORT} /srv/web.vma --dry-run");
    wait_for(host, &as_user, "has left permissions, tags or backups");

    run(&site[0], "peerage helper deny backups");
    wait_for(host, &as_user, "ask an administrator");
    run(host, &format!("{as_user} --new-uuid"));
    prints(host, &format!("{IMPORT} /srv/web.vma --dry-run"), "not all backups can be read");
    run(&site[0], "rm -r /mnt/vault/dump/peerage-vms/*; peerage helper allow backups --yes");
    wait_for(host, &as_user, "would be imported");
}

#[test]
fn running_import_reserves_its_identity_until_it_ends() {
    let Some(site) = backup_site(2) else { return };
    let first = &site[0];
    let second = &site[1];
    site.for_each_parallel(|host| write_vma(host, ""));
    let stalled = format!(
        "systemd-run --collect -u upload sh -c '(head -c -4096 /srv/web.vma; sleep 999) | {IMPORT} -'"
    );
    let plan = format!("{IMPORT} /srv/web.vma other --dry-run");

    for end in ["true", "systemctl kill -s KILL peerage; systemctl restart peerage"] {
        run(first, &stalled);
        wait_for(second, &plan, "pve-1 is importing a VM");
        refuses(second, &format!("{plan} --new-uuid"), "pve-1 is importing a VM");
        prints(second, &format!("{plan} --new-uuid --net none"), "another VM has this tag");

        run(first, &format!("{end}; systemctl stop upload || true"));
        wait_for(second, &plan, "would be imported");
    }

    run(first, &stalled);
    wait_for(second, &plan, "pve-1 is importing a VM");
    run(first, "systemctl kill -s STOP peerage");
    wait_for(second, &plan, "`peerage node remove pve-1`");
    wait_for(second, "peerage node remove pve-1 --yes --force", "is removed");
    wait_for(second, &plan, "would be imported");
}

#[test]
fn failed_and_removed_trials_do_not_hinder_the_final_copy() {
    let Some(site) = backup_site(2) else { return };
    let first = &site[0];
    let second = &site[1];
    site.for_each_parallel(|host| write_vma(host, ""));
    run(first, "mkdir -p /srv/pve/nodes/pve-1/qemu-server; touch /srv/pve/user.cfg");
    fs::write(first.path("/srv/pve/nodes/pve-1/qemu-server/100.conf"), config("")).unwrap();
    run(
        first,
        "peerage import proxmox /srv/pve; peerage user add bob
        peerage grant add --to user:bob --role GuestOperator /nodes/pve-1/guests/pve/100 --deny
        peerage role add Importer guest.create guest.audit guest.backup node.modify settings.use access.audit
        peerage grant add --to local:others --role Importer /",
    );

    let as_user = format!("runuser -u nobody -- {IMPORT}");
    refuses(first, &format!("head -c -4096 /srv/web.vma | {as_user} -"), "incomplete");
    prints(first, &format!("{as_user} /srv/web.vma"), "these tags: vmid-100");
    refuses(first, "runuser -u nobody -- peerage guest tag web --remove vmid-100", "dc.modify");
    run(first, "peerage guest remove web --yes");

    // The first node keeps a tombstone, by which each recovery ends the identity of that VM.
    wait_for(second, &format!("{IMPORT} /srv/web.vma"), "was imported");
    run(second, "peerage guest backup pve-2/web");
    let last_backup = r#""storage":"san""#;
    let status = "peerage guest backup status --json";
    wait_for(first, status, last_backup);

    // The same recovery ends the identity of this VM, which shows when it has run.
    let uuid =
        run(first, "peerage guest create pve-1/a --memory 32M >/dev/null 2>&1; virsh domuuid a");
    run(
        first,
        &format!(
            "peerage guest remove a --yes
            peerage grant add --to user:bob --role GuestOperator /nodes/pve-1/guests/libvirt/{uuid}
            systemctl restart peerage"
        ),
    );
    let is_revoked =
        format!("peerage grant list --json >/srv/all; grep -q {uuid} /srv/all || echo ended");
    wait_for(first, &is_revoked, "ended");
    prints(first, status, last_backup);
}
