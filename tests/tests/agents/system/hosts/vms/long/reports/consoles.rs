//! Reports on consoles.

use std::fs;

use peerage_tests::Browser;
use peerage_tests::hosts::{ENGINES, Host, HostKit, Site};
use peerage_tests::wait::{LATER, until};

use crate::long::rollouts::in_browser;
use crate::system::hosts::vm_consoles::{boot_disk, paste, wait_for_boot, wait_for_drawing};
use crate::system::hosts::vms::site::{console, prints, refuses, run, vm_site, wait_for};

/// Runs a test on a host with the container `one` of each engine. It gets the engine and the guest.
fn for_containers(engines: &[&str], test: impl Fn(&Host, &str, &str)) {
    let Some(kit) = HostKit::with_engines() else { return };
    let site = Site::with_cluster(&kit, 1);
    run(&site[0], "peerage helper allow guests consoles shell --yes");
    for name in engines {
        let engine = ENGINES.iter().find(|it| it.name == *name).unwrap();
        site[0].run_engine_command(engine.create);
        site[0].wait_for_guest(name, engine.guest, |it| it["state"] == "running");
        test(&site[0], name, &format!("pve-1/{name}:{}", engine.guest));
    }
}

/// Starts the VM `a` from a disk.
fn boot(host: &Host, disk: &[u8]) {
    fs::write(host.path("/srv/disk.raw"), disk).unwrap();
    run(
        host,
        "peerage helper allow guests --yes; peerage image add nas1 /srv/disk.raw
        peerage guest create pve-1/a --image nas1/disk.raw --disk nas1:8M --memory 64M --start",
    );
}

fn on_screen(host: &Host, test: impl FnOnce(&Browser) + Send) {
    let page = format!("/guests/pve-1/libvirt/{}/console", run(host, "virsh domuuid a"));
    // Chromium runs on the host, and ends its requests when the VM's port gets its IPv6 address.
    wait_for(host, "ip -6 -o address show tentative | grep vnet || echo settled", "settled");
    in_browser(host, |browser| {
        browser.open_page(&page);
        browser.wait_for_text("#console-status", "Connected");
        test(browser);
    });
}

/// LXC 4546: a terminal lost characters.
#[test]
fn terminal_output_is_whole() {
    for_containers(&["lxc", "docker"], |host, _, guest| {
        let line = format!(
            "peerage guest exec --tty --no-stdin {guest} -- busybox seq 100000 | (sleep 3; wc -l)"
        );
        assert_eq!(run(host, &line), "100000");
    });
}

/// LXD 12229: output that was unread at a command's exit was lost. That takes a size that just fills
/// the buffers on the way.
#[test]
fn late_reader_gets_all_output() {
    for_containers(&["docker"], |host, _, guest| {
        for first in [1_300_000, 1_500_000] {
            let incomplete = run(host, &format!(
                "for size in $(seq {first} 20000 {}); do
                    peerage guest exec {guest} -- busybox head -c $size /dev/zero | (sleep 20; wc -c) | grep -vx $size & sleep 1
                done; wait", first + 180_000));
            assert_eq!(incomplete, "");
        }
    });
}

/// Portainer 5641: the console of a container without a shell closed without a reason.
#[test]
fn missing_program_is_explained() {
    for_containers(&["docker", "podman"], |host, engine, guest| {
        run(host, &format!("{engine} exec one busybox rm /bin/sh"));
        refuses(host, &format!("peerage guest console {guest}"), "has no /bin/sh");
        prints(host, &format!("peerage guest exec {guest} -- busybox echo works"), "works");
        let output = host.cli(&["guest", "exec", guest, "missing"]);
        assert!(output.code != 0 && !output.stderr.is_empty(), "{output:?}");
    });
}

/// ShellHub 6772: a shell without a locale showed text as octal escapes.
#[test]
fn shell_has_a_utf8_locale() {
    for_containers(&["docker", "podman"], |host, _, guest| {
        prints(
            host,
            &format!("echo 'busybox env' | peerage guest console {guest}"),
            "LANG=C.UTF-8",
        );
    });
}

/// KubeVirt 803: a script that waited for a prompt never ended.
#[test]
fn serial_console_ends_with_the_reader_of_its_output() {
    let Some(site) = vm_site(1) else { return };
    boot(&site[0], &boot_disk());
    wait_for_boot(&mut console(&site[0], "pve-1/a"));
    assert_eq!(run(&site[0], "printf H | peerage guest console --force pve-1/a | head -c1"), "I");
}

/// CRC 4972: a serial port of another type could not be opened.
#[test]
fn serial_port_of_another_type_is_explained() {
    let Some(site) = vm_site(1) else { return };
    run(&site[0], "peerage helper allow guests --yes; echo \"<domain type='qemu'><name>a</name><memory>32768</memory>
        <os><type>hvm</type></os><devices><serial type='null'/></devices></domain>\" | virsh create /dev/stdin");
    site[0].wait_for_guest("libvirt", "a", |it| it["state"] == "running");
    refuses(&site[0], "peerage guest console pve-1/a", "change it");
}

/// CloudStack 12095: pasted text arrived as other characters.
#[test]
fn paste_accounts_for_caps_lock() {
    let Some(site) = vm_site(1) else { return };
    let host = &site[0];
    boot(host, &boot_disk());
    let mut serial = console(host, "pve-1/a");
    wait_for_boot(&mut serial);
    run(host, "virsh send-key a KEY_CAPSLOCK; virsh send-key a KEY_X");
    serial.expect("X");
    on_screen(host, |browser| {
        wait_for_drawing(browser, 0);
        paste(browser, "Pass1!");
        serial.expect("Pass1!");
    });
}

/// cockpit-machines 922: the screen was cut off once the guest had raised its resolution.
#[test]
fn screen_fits_after_a_change_of_resolution() {
    let Some(site) = vm_site(1) else { return };
    // Waits for a key, and sets the VESA mode of 1280 by 1024.
    let (mut disk, code) =
        (boot_disk(), b"\xfb\xb4\x00\xcd\x16\xb8\x02\x4f\xbb\x1b\x01\xcd\x10\xf4\xeb\xfd");
    disk[..code.len()].copy_from_slice(code);
    boot(&site[0], &disk);
    on_screen(&site[0], |browser| {
        let fits = || {
            run(&site[0], "virsh send-key a KEY_X");
            browser.run_script("const [area, canvas] = document.querySelectorAll('#console-display, #console canvas');
                return canvas?.width === 1280 && canvas.clientWidth <= area.clientWidth && canvas.clientHeight <= area.clientHeight")
        };
        until("the larger screen fits", LATER, fits, |it| *it == true);
    });
}

/// noVNC 1711: the keyboard could not move the focus between the screen and the page.
#[test]
fn keyboard_leaves_the_screen_and_can_return() {
    let Some(site) = vm_site(1) else { return };
    boot(&site[0], &boot_disk());
    on_screen(&site[0], |browser| {
        wait_for_drawing(browser, 0);
        // WebDriver's Control, Shift and F2.
        browser.type_into("#console canvas", "\u{e009}\u{e008}\u{e032}");
        let script = "return `${document.activeElement.dataset.action} ${document.querySelector('#console canvas').tabIndex}`";
        assert_eq!(browser.run_script(script), "paste 0");
    });
}

/// KubeVirt 5399: the console of a paused VM did not open. Harvester 6209: a second viewer disconnected
/// the first. os-autoinst 1095: a console was dead after a rollback.
#[test]
fn screen_survives_a_pause_a_second_viewer_and_a_rollback() {
    let Some(site) = vm_site(1) else { return };
    let host = &site[0];
    boot(host, &boot_disk());
    wait_for_boot(&mut console(host, "pve-1/a"));
    run(host, "peerage guest snapshot add pve-1/a one --memory; virsh suspend a");
    on_screen(host, |first| {
        let drawn = wait_for_drawing(first, 0);
        run(host, "virsh resume a");
        on_screen(host, |second| {
            wait_for_drawing(second, 0);
            second.type_into("#console canvas", "m");
            wait_for_drawing(first, drawn);
        });
        run(host, "peerage guest snapshot rollback pve-1/a one --yes");
        wait_for_boot(&mut console(host, "pve-1/a"));
        run(host, "for it in $(seq 20); do virsh send-key a KEY_M; done");
        // Each letter has more than 15 pixels.
        wait_for_drawing(first, drawn + 300);
    });
}

/// LXC 2234: a command in an unprivileged container could not open /dev/stderr.
#[test]
fn command_can_open_its_own_streams() {
    for_containers(&["machined"], |host, _, guest| {
        for option in ["", "--tty"] {
            let line = format!(
                "peerage guest exec -n {option} {guest} -- sh -ec ': </dev/stdin >/dev/stdout; echo works >/dev/stderr'"
            );
            prints(host, &line, "works");
        }
    });
}

/// Cockpit 12803: the shell did not read the user's profile.
#[test]
fn node_shell_reads_the_profile() {
    let Some(kit) = HostKit::detect() else { return };
    prints(
        &Site::with_cluster(&kit, 1)[0],
        "peerage helper allow shell --yes; echo export MARK=7 >/root/.bash_profile
        echo env | peerage node shell pve-1",
        "MARK=7",
    );
}
