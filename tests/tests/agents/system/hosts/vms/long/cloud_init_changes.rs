//! Changes to the cloud-init settings of an existing VM: in a real Debian guest, across a
//! migration, and in Chromium.

use std::process::Command;
use std::time::Duration;

use peerage_tests::hosts::Host;
use peerage_tests::programs::browser::Browser;
use peerage_tests::wait::{LATER, until};
use serde_json::json;

use crate::system::hosts::vms::migration_site::{migration_site, wait_until_settled};
use crate::system::hosts::vms::site::{
    SMALL, hardware, prints, refuses, run, try_run, vm_site, wait_for,
};

const BOOT_TIMEOUT: Duration = Duration::from_secs(1200);

const PREPARATION: &str = r#"cd /root
    peerage network add natzone type=simple dhcp=true
    peerage network add lan type=vnet zone=natzone
    peerage network add lan4 type=subnet vnet=lan cidr=10.7.0.0/24 gateway=10.7.0.1 \
        'dhcp-range=[{"start": "10.7.0.100", "end": "10.7.0.200"}]'
    for key in old new; do ssh-keygen -qN '' -t ed25519 -f $key; done
    ssh-keygen -e -f old.pub | sed 's/$/\r/' >putty.pub
    printf '#cloud-config\nssh_authorized_keys: [%s]\nruncmd: [touch /ran]\n' "$(cat old.pub)" >user-data"#;

/// Returns a command that logs in with a key. It fails if the host key differs from the first that
/// any guest has shown.
fn ssh(key: &str, destination: &str, script: &str) -> String {
    format!(
        "ssh -i /root/{key} -o BatchMode=yes -o ConnectTimeout=20 -o HostKeyAlias=guest \
         -o StrictHostKeyChecking=accept-new {destination} '{script}'"
    )
}

/// Waits until cloud-init has finished.
fn wait_for_boot(host: &Host, guest: &str) {
    let request =
        r#"{"execute": "guest-file-open", "arguments": {"path": "/run/cloud-init/result.json"}}"#;
    let line = format!("sleep 2; virsh qemu-agent-command {guest} '{request}'");
    until("cloud-init has finished", BOOT_TIMEOUT, || try_run(host, &line), |(code, _)| *code == 0);
}

fn start_again(host: &Host) {
    run(host, "peerage guest kill pve-1/web; peerage guest start pve-1/web");
    wait_for_boot(host, "web");
}

/// lima 678: a new instance ID replaced the host keys. cloud-init 2537: a new key had no effect.
#[test]
fn changed_settings_reach_the_guest_which_keeps_its_host_keys() {
    let Some(site) = vm_site(1) else { return };
    let host = &site[0];
    let image =
        std::env::var("PEERAGE_CLOUD_IMAGE").expect("`tests/run --long` sets PEERAGE_CLOUD_IMAGE");
    let directory = host.path("/mnt/nas1/import");
    std::fs::create_dir_all(&directory).unwrap();
    assert!(Command::new("cp").arg(&image).arg(directory).status().unwrap().success());
    run(host, PREPARATION);
    wait_for(host, "peerage settings status network/lan4", "applied on 1 of 1");

    // After a change before the first boot, that boot still replaces the image's host keys.
    let create = "peerage guest create pve-1/web --image nas1/cloud.raw --linked --disk 1G \
        --memory 512M --net lan --ssh-key /root/putty.pub --ip 10.7.0.10/24 --gateway 10.7.0.1";
    prints(host, create, "DNS server of the subnet lan4: 10.7.0.1");
    prints(host, "peerage guest set pve-1/web --hostname first", "at the next start");
    run(host, "peerage guest start pve-1/web");
    wait_for_boot(host, "web");
    let first = |script: &str| ssh("old", "debian@10.7.0.10", script);
    prints(host, &first("cat /etc/ssh/ssh_host_ed25519_key.pub"), "root@first");
    prints(host, &first("cat /run/systemd/netif/state"), "DNS=10.7.0.1");
    run(host, &first("echo debian:inside | sudo chpasswd; sync"));
    let own_password = run(host, &first("sudo grep ^debian: /etc/shadow"));

    // The new address has its gateway outside the subnet.
    let change = "peerage guest set pve-1/web --ssh-key /root/new.pub --hostname second \
        --ip 10.7.0.11/32 --gateway 10.7.0.1 --dns 10.7.0.53";
    prints(host, change, "pending until it is stopped and started: cloud-init");
    start_again(host);
    assert_eq!(hardware(host, "web")["pending"], json!([]));
    let second = |script: &str| ssh("new", "debian@10.7.0.11", script);
    assert_eq!(run(host, &second("hostname")), "second");
    prints(host, &second("ip route"), "default via 10.7.0.1");
    prints(host, &second("cat /run/systemd/netif/state"), "DNS=10.7.0.53");
    assert_eq!(run(host, &second("sudo grep ^debian: /etc/shadow; sync")), own_password);
    refuses(host, &ssh("old", "debian@10.7.0.11", "true"), "Permission denied");

    // The image has a group `admin`.
    run(host, "echo secret | peerage guest set pve-1/web --user admin --password-stdin");
    start_again(host);
    let third = |script: &str| ssh("new", "admin@10.7.0.11", script);
    prints(host, &third("sudo passwd --status admin; sync"), "admin P");
    prints(host, &third("cloud-init status"), "status: done");

    run(
        host,
        "peerage guest kill pve-1/web; peerage guest clone pve-1/web copy --user ada \
         --ssh-key /root/old.pub --ip 10.7.0.12/24 --start",
    );
    run(
        host,
        "peerage guest set pve-1/web --user-data /root/user-data; peerage guest start pve-1/web",
    );
    wait_for_boot(host, "web");
    assert_eq!(run(host, &ssh("old", "debian@10.7.0.11", "ls /ran")), "/ran");

    wait_for_boot(host, "copy");
    let in_clone = ssh("old", "ada@10.7.0.12", "sudo ip route");
    refuses(host, &in_clone, "REMOTE HOST IDENTIFICATION HAS CHANGED");
    prints(host, &format!("rm /root/.ssh/known_hosts; {in_clone}"), "default via 10.7.0.1");
}

#[test]
fn pending_change_outlasts_a_migration_and_a_rollback() {
    let Some(site) = migration_site(2) else { return };
    let (source, target) = (&site[0], &site[1]);
    run(source, "peerage image add san /srv/boot.qcow2");
    // The second VM runs without a cloud-init disk.
    for (name, disk) in [("a", "--image san/boot.qcow2"), ("b", "")] {
        run(
            source,
            &format!(
                "peerage guest create pve-1/{name} {disk} --disk san:8M --memory 64M --net backend \
                    --start
                peerage guest set pve-1/{name} --hostname changed-name
                peerage guest migrate pve-1/{name} pve-2"
            ),
        );
        wait_until_settled(&site);
        let show = format!("peerage guest hardware pve-2/{name}");
        prints(target, &show, "new settings");

        // A start with virsh applies the change too.
        run(target, &format!("virsh destroy {name}; virsh start {name}"));
        assert!(!run(target, &show).contains("pending"));
        let seed = format!("/var/lib/peerage-vms/$(virsh domuuid {name}).seed.img");
        run(target, &format!("grep -qa changed-name {seed}"));

        run(
            target,
            &format!(
                "peerage guest snapshot add pve-2/{name} first
                peerage guest set pve-2/{name} --hostname later-name
                peerage guest snapshot rollback pve-2/{name} first --yes
                grep -qa later-name {seed}"
            ),
        );
    }
}

#[test]
fn settings_are_changed_by_clicking() {
    const KEY_BODY: &str = "AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f";
    let Some(mut site) = vm_site(1) else { return };
    let network = site.network().host(0).clone();
    let host = &site[0];
    run(
        host,
        &format!(
            "peerage image add nas1 /srv/boot.qcow2
            echo secret | peerage guest create pve-1/web {SMALL} --password-stdin --start \
                --ip 10.7.0.5/24 --gateway 10.7.0.1 --dns 10.7.0.53"
        ),
    );
    let id = hardware(host, "web")["id"].as_str().unwrap().to_owned();

    network.run_inside(|| {
        let mut browser = Browser::start();
        browser.sign_in_with_link(&host.cli(&["ui", "--json"]).assert_exit(0).json());
        let save = |shown: &str| {
            browser.click("#edit .primary");
            browser.wait_for_text_within(LATER, "#cloud-init", shown);
        };
        browser.open_page(&format!("/guests/pve-1/libvirt/{id}/hardware"));
        browser.click("[aria-label='Edit cloud-init']");
        browser.wait_for_text("#edit", "keeps its SSH host keys");

        // The page is not loaded again, so the key has not been sent.
        browser.run_script("window.isSamePage = true");
        browser.fill_field("SSH public keys", "PuTTY-User-Key-File-3: ssh-ed25519\na-secret-key");
        browser.click("#edit .primary");
        browser.wait_for_field_error("SSH public keys", "private key");
        let state = "return [window.isSamePage, document.getElementById('vm-keys').value]";
        assert_eq!(browser.run_script(state), json!([true, ""]));
        browser.inspect_page("vm-cloud-init");

        let key =
            format!("---- BEGIN SSH2 PUBLIC KEY ----\n{KEY_BODY}\n---- END SSH2 PUBLIC KEY ----");
        browser.fill_field("SSH public keys", &key);
        browser.fill_field("IP address", "10.7.0.6/24");
        browser.click("[name=clear_password]");
        save("10.7.0.6/24");
        browser.wait_for_text("#pending", "cloud-init");
        browser.inspect_page("vm-cloud-init-pending");
        let settings = &hardware(host, "web")["cloud_init"];
        assert_eq!(
            json!([settings["public_keys"], settings["has_password"], settings["gateways"]]),
            json!([[format!("ssh-ed25519 {KEY_BODY}")], false, ["10.7.0.1"]])
        );

        browser.click("[aria-label='Edit cloud-init']");
        browser.fill_field("IP address", "dhcp");
        browser.fill_field("User data", r#"{"ignition": {"version": "3.4.0"}}"#);
        browser.click("#edit .primary");
        browser.wait_for_field_error("User data", "would ignore");
        browser.click("[name=raw_user_data]");
        save("DHCP");
        browser.wait_for_text("#cloud-init", "User data");
    });
}
