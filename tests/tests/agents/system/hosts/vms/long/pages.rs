//! A VM administrator creates, changes, clones and removes real libvirt VMs in Chromium, through
//! another node, and makes one wrong entry first each time.

use peerage_tests::clients::terminal::TerminalSession;
use peerage_tests::hosts::{ENGINES, Host};
use peerage_tests::programs::browser::{Browser, DisplayMode};
use peerage_tests::wait::LATER;
use serde_json::{Value, json};

use crate::system::hosts::vms::site::vm_site;

const PASSWORD: &str = "violet tram under cheese";
const KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f ada@laptop";

#[test]
fn vms_are_created_changed_cloned_and_removed_by_clicking() {
    let Some(mut site) = vm_site(2) else { return };
    let network = site.network().host(1).clone();
    let (host, other) = (&site[0], &site[1]);
    for (user, role) in [("ada", "VmAdministrator"), ("bob", "Auditor")] {
        other.shell(&format!(
            "peerage user add {user}; echo {PASSWORD} | peerage user passwd {user} --password-stdin; \
             peerage grant add --to user:{user} --role {role} --path /"
        ));
    }
    network.run_inside(|| {
        let mut browser = Browser::start();
        browser.sign_in_with_link(&other.cli(&["ui", "--json"]).assert_exit(0).json());
        browser.switch_user("ada", PASSWORD);
        create(&browser, host);
        change(&browser, host);
        let page = browser.current_path().split('?').next().unwrap().to_owned();
        host.shell("peerage guest kill pve-1/web");
        remove_disk(&browser, host);
        clone(&browser);
        remove(&browser, host);

        host.run_engine_command(ENGINES[3].create);
        let key = &other.wait_for_guest("libvirt", "one", |guest| !guest.is_null())["key"];
        browser.open_page(&format!("/guests/pve-1/libvirt/{}/hardware", key.as_str().unwrap()));
        browser.wait_for_text("#unmanaged", "peerage guest adopt");
        inspect(&browser, "unmanaged");

        browser.switch_user("bob", PASSWORD);
        browser.open_page(&page);
        browser.wait_for_text("#hardware", "disk0");
        assert_eq!(browser.count_elements("main .btn"), 0);
        browser.open_page("/guests");
        assert_eq!(browser.count_elements("#create-vm"), 0);
    });
    cli_asks_before_it_deletes(other);
    let completed = host.shell("COMPLETE=fish peerage -- peerage guest create db --iso nas1/");
    assert_eq!(completed.trim(), "nas1/cd.iso");
}

fn cli_asks_before_it_deletes(host: &Host) {
    let on_terminal =
        |line: &str| TerminalSession::spawn(host.command(&Vec::from_iter(line.split(' '))));
    host.shell(
        "peerage guest set pve-1/web --template false; peerage guest set pve-1/web --add-disk 8M",
    );
    let remove_disk = "peerage guest set pve-1/web --remove-disk disk1";
    on_terminal(remove_disk).expect("disk1.qcow2").expect("[y/N]").type_text("\n").expect_exit(4);
    on_terminal(remove_disk).expect("[y/N]").type_text("y\n").expect_exit(0);
    host.cli(&["guest", "remove", "pve-1/web"])
        .assert_exit(4)
        .assert_stderr_contains(&["disk0.qcow2", "--yes"]);
    let remove = "peerage guest remove pve-1/web";
    on_terminal(remove).expect("type web").type_text("y\n").expect_exit(4);
    on_terminal(remove).expect("type web").type_text("web\n").expect_exit(0);
}

fn create(browser: &Browser, host: &Host) {
    browser.open_page("/guests");
    browser.click_text("Create VM");
    browser.wait_for_text_within(LATER, "#draft", "Add an image");
    host.shell("peerage image add nas1 /srv/boot.qcow2; peerage image add nas1 /srv/cd.iso");
    browser.open_page("/nodes/pve-2/guests");
    browser.click_text("Create VM");
    browser.wait_for_text("#draft", "Name");
    inspect_other_modes(browser, "create");
    browser.fill_field("Name", "web");
    browser.choose_option("Node", "pve-1");
    browser.wait_for_text("#vm-node [selected]", "pve-1");
    browser.choose_option("Image", "nas1/boot.qcow2");
    browser.fill_field("Memory", "lots");
    browser.fill_field("Disk size", "64M");
    browser.click_text("cloud-init");
    browser.fill_field("User", "ada");
    browser.fill_field("Password", "a-secret-word");
    // Without the page's script, the key reaches the agent, which must not send it back.
    browser.run_script("delete document.querySelector('[data-private-key]').dataset.privateKey");
    browser.fill_field("SSH public keys", "-----BEGIN OPENSSH PRIVATE KEY-----\na-secret-key");
    browser.click_text("Review");
    browser.wait_for_field_error("SSH public keys", "private key");
    browser.wait_for_field_error("Memory", "lots");
    browser.wait_for_text("#draft", "Keep the password");
    assert_eq!(browser.run_script("return document.body.innerHTML.includes('a-secret')"), false);
    inspect(browser, "create-rejected");
    browser.fill_field("SSH public keys", KEY);
    browser.fill_field("Memory", "128");
    browser.click_text("Review");
    browser.wait_for_text_within(LATER, "#plan", "128 MiB");
    browser.wait_for_text("#plan", "(net0) backend");
    inspect(browser, "review");
    assert!(!host.shell("virsh list --all --name").contains("web"));
    browser.click_text("Create");
    browser.wait_for_text_within(LATER, "h1", "web Running");
    browser.wait_for_text("#job", "was created");
    browser.wait_for_text("#memory", "128");
    inspect(browser, "summary");
    let init = &hardware(host, "web")["cloud_init"];
    assert_eq!(
        json!([init["user"], init["ssh_keys"], init["has_password"]]),
        json!(["ada", 1, true])
    );
}

fn change(browser: &Browser, host: &Host) {
    let save = |shown: &str| {
        browser.click("#edit .primary");
        browser.wait_for_text_within(LATER, "main:has(#hardware):has(#job .pass)", shown);
    };
    browser.click_text("Hardware");
    browser.click("[aria-label='Grow Hard disk (disk0)']");
    browser.fill_field("New size", "32M");
    browser.click_text("Grow");
    browser.wait_for_field_error("New size", "shrink");
    inspect(browser, "grow");
    browser.fill_field("New size", "+32M");
    save("96 MiB");
    browser.click("[aria-label='Edit Memory']");
    browser.fill_field("Memory", "192M");
    save("Pending changes");
    browser.click_text("Add hard disk");
    browser.fill_field("Disk size", "16M");
    save("(disk1)");
    browser.click_text("Add network device");
    save("(net1)");
    browser.wait_for_text("main", "configure a new card or MAC address inside the guest");
    browser.click("[aria-label='Edit Boot order']");
    browser.choose_option("Boot device 2", "net1");
    save("disk0, net1");
    browser.click("[aria-label='Edit CD drive']");
    browser.choose_option("CD drive", "nas1/cd.iso");
    save("nas1/cd.iso");
    browser.click("[aria-label='Edit Network device (net1)']");
    browser.fill_field("MAC address", "52:54:00:12:34:56");
    save("52:54:00:12:34:56");
    host.shell("virsh setmaxmem web 512M --config");
    browser.click("[aria-label='Remove Network device (net0)']");
    browser.click("#edit .primary");
    browser.click_text("Discard the changes made with virsh, incus or lxc");
    save("Removed");
    browser.click("[aria-label='Edit Start at boot']");
    browser.click("[name=onboot]");
    save("Start at boot Yes");
    inspect(browser, "hardware");
    inspect_other_modes(browser, "hardware");
    assert!(host.shell("virsh dumpxml --inactive web").contains(">196608</memory>"));
}

/// A confirmation holds only for the disk as it was shown.
fn remove_disk(browser: &Browser, host: &Host) {
    browser.click("[aria-label='Remove Hard disk (disk1)']");
    browser.wait_for_text("#edit", "cannot be undone");
    host.shell("peerage guest set pve-1/web --grow-disk disk1=+1M");
    browser.click_text("Remove");
    browser.wait_for_text("main", "has changed since");
    browser.click_text("Remove");
    browser.wait_for_text_within(LATER, "#job .task-status", "OK");
    assert_eq!(hardware(host, "web")["disks"].as_array().unwrap().len(), 1);
}

fn clone(browser: &Browser) {
    browser.click_text("More");
    browser.click_text("Convert to template");
    browser.click("#edit .primary");
    browser.wait_for_text_within(LATER, "h1", "web Template");
    browser.click("#clone");
    browser.fill_field("Name", "web");
    browser.click_text("Review");
    browser.wait_for_field_error("Name", "already");
    inspect(browser, "clone");

    browser.set_display_mode(DisplayMode::NoScript);
    browser.fill_field("Name", "web-2");
    browser.click_text("Review");
    browser.click_text("Back");
    browser.click_text("Review");
    browser.wait_for_text_within(LATER, "#plan", "Linked to");
    browser.set_display_mode(DisplayMode::Plain);
    browser.click_text("Create");
    browser.wait_for_text_within(LATER, "h1", "web-2");
}

fn remove(browser: &Browser, host: &Host) {
    let vm = hardware(host, "web-2");
    let disk = vm["disks"][0]["path"].as_str().unwrap();
    browser.click_text("More");
    browser.click_text("Remove");
    browser.wait_for_text("#remove-vm", disk);
    browser.fill_field("Name", "web");
    browser.click_text("Remove");
    browser.wait_for_field_error("Name", "Nothing was removed");
    inspect(browser, "remove");
    host.shell(&format!("test -e {disk}"));
    browser.fill_field("Name", "web-2");
    browser.click_text("Remove");
    browser.wait_for_text_within(LATER, "#job .task-status", "OK");
    host.shell(&format!("test ! -e {disk}"));
    assert_eq!(host.shell("virsh list --all --name").trim(), "web");
}

fn hardware(host: &Host, name: &str) -> Value {
    host.cli(&["guest", "hardware", &format!("pve-1/{name}"), "--json"]).assert_exit(0).json()
}

#[track_caller]
pub(in crate::system::hosts::vms) fn inspect(browser: &Browser, name: &str) {
    browser.save_screenshot(&format!("vm-{name}"));
    assert_eq!(browser.accessibility_violations(), [""; 0], "{name}");
    // A refused form has this status.
    let errors = browser.console_errors();
    assert!(errors.iter().all(|it| it.contains("status of 409")), "{errors:?}");
}

pub(super) fn inspect_other_modes(browser: &Browser, name: &str) {
    let page = browser.current_path();
    for mode in [DisplayMode::Phone, DisplayMode::Chinese] {
        browser.set_display_mode(mode);
        browser.open_page(&page);
        inspect(browser, &format!("{name}-{}", mode.as_str()));
    }
    browser.set_display_mode(DisplayMode::Plain);
    browser.open_page(&page);
}
