//! The serial port and the screen of a real libvirt VM, through another node: in the CLI, and in
//! Chromium behind nginx.

use std::fs;
use std::time::Duration;

use peerage_guide::Topic;
use peerage_tests::acme::Nginx;
use peerage_tests::clients::terminal::TerminalSession;
use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::programs::browser::{Browser, DisplayMode};
use peerage_tests::wait::{LATER, until};
use rustix::process::Signal;
use serde_json::json;

/// The whole guest, which boots in a second even in emulation. It prints to its screen and its
/// serial port: `!` at boot, each key of its keyboard, and the successor of each serial byte.
const BOOT_SECTOR: [&[u8]; 10] = [
    b"\xfb\xb8\x13\x00\xcd\x10",         // sti; set the video mode 13h
    b"\xb0\x21\xeb\x1c",                 // al = '!'; jmp print
    b"\xba\xfd\x03\xec\xa8\x01\x74\x07", // poll: if COM1 has no data, jmp keyboard
    b"\xb2\xf8\xec\xfe\xc0\xeb\x0d",     // al = COM1 + 1; jmp print
    b"\xb4\x01\xcd\x16\x75\x03",         // keyboard: if there is a key, jmp key
    b"\xf4\xeb\xe8",                     // hlt; jmp poll
    b"\xb4\x00\xcd\x16",                 // key: al = the key
    b"\xba\xf8\x03\xee",                 // print: COM1 = al
    b"\xb4\x0e\xbb\x0f\x00\xcd\x10",     // draw al in white
    b"\xeb\xd7",                         // jmp poll
];

/// As virt-install would define it, with a VNC password that peerage does not know.
const DOMAIN: &str = "<domain type='qemu'><name>vm</name><memory unit='MiB'>32</memory>
    <os><type>hvm</type></os><devices>
    <disk type='file'><driver type='raw'/><source file='/srv/vm.img'/><target dev='hda'/></disk>
    <serial type='pty'/><graphics type='vnc' passwd='secret'/><video><model type='vga'/></video>
    </devices></domain>";

const PASSWORD: &str = "violet tram under cheese";
const STATUS: &str = "#console-status";

pub(super) fn boot_disk() -> Vec<u8> {
    let mut disk = BOOT_SECTOR.concat();
    disk.resize(1 << 20, 0);
    disk[510..512].copy_from_slice(b"\x55\xaa");
    disk
}

fn attach(host: &Host, options: &[&str]) -> TerminalSession {
    TerminalSession::attach(
        host.command(&[&["peerage", "guest", "console", "pve-1/vm"], options].concat()),
    )
}

/// Types until the guest answers, because a serial port drops what it gets during the boot.
pub(super) fn wait_for_boot(serial: &mut TerminalSession) {
    until(
        "the guest has booted",
        LATER,
        || serial.type_text("}").shows_within("~", Duration::from_secs(1)),
        |it| *it,
    );
}

#[test]
fn serial_port_and_screen_work_through_another_node() {
    use_consoles(|_, _, _| {});
}

/// Uses the serial port and the screen, and then calls `go_on` with the VM's host and the other.
fn use_consoles(go_on: fn(&Browser, &Host, &Host)) {
    let Some(kit) = HostKit::with_engines() else { return };
    let mut site = Site::with_cluster(&kit, 2);
    let network = site.network().host(1).clone();
    let (host, other) = (&site[0], &site[1]);
    fs::write(host.path("/srv/vm.img"), boot_disk()).unwrap();
    fs::write(host.path("/srv/vm.xml"), DOMAIN).unwrap();
    host.shell("virsh define /srv/vm.xml; virsh start vm; peerage helper allow guests --yes");
    let guest = other.wait_for_guest("libvirt", "vm", |it| it["state"] == "running");
    let ports = || host.shell("ss -Hltun | awk '{print $5}' | sort");
    let ports_before = ports();
    cli_attaches_to_the_serial_port(host, other);

    let certificate = tempfile::tempdir().unwrap();
    let key = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    fs::write(certificate.path().join("fullchain.pem"), key.cert.pem()).unwrap();
    fs::write(certificate.path().join("privkey.pem"), key.signing_key.serialize_pem()).unwrap();
    let snippet = Topic::named("proxies").unwrap().text.split_once("```nginx\nserver {").unwrap().1;
    let server = snippet
        .split_once("}\n```")
        .unwrap()
        .0
        .replace("/etc/ssl/dc", certificate.path().to_str().unwrap());
    let _nginx = Nginx::start(&network, 443, &server);
    let page = format!("/guests/pve-1/libvirt/{}/console", guest["key"].as_str().unwrap());
    network.run_inside(|| {
        let browser = sign_in(other);
        screen_shows_the_guest_and_takes_keys(&browser, &page, host, other);
        assert_eq!(ports(), ports_before);
        go_on(&browser, host, other);
    });
}

fn cli_attaches_to_the_serial_port(host: &Host, other: &Host) {
    let refused = |guest, text| {
        other.cli(&["guest", "console", guest]).assert_exit(4).assert_stderr_contains(&[text]);
    };
    refused("pve-1/vm", "helper allow consoles");
    host.cli(&["helper", "allow", "consoles", "--yes"]).assert_exit(0);
    other
        .cli(&["guest", "exec", "pve-1/vm", "id"])
        .assert_exit(255)
        .assert_stderr_contains(&["helper allow guest-agent"]);
    host.cli(&["helper", "allow", "guest-agent", "--yes"]).assert_exit(0);
    other
        .cli(&["guest", "exec", "pve-1/vm", "id"])
        .assert_exit(255)
        .assert_stderr_contains(&["no channel for a guest agent"]);
    host.run_engine_command(peerage_tests::hosts::ENGINES[3].create);
    other.wait_for_guest("libvirt", "one", |it| it["state"] == "running");
    refused("pve-1/one", "<serial type='pty'/>");
    host.shell("virsh destroy one");

    let mut first = attach(other, &[]);
    wait_for_boot(&mut first);
    first.type_text("HAL").expect("IBM");
    refused("pve-1/vm", "--force");
    let mut second = attach(other, &["--force"]);
    first.expect("taken it over").expect_exit(0);
    second.type_text("123").expect("234");
    host.shell("systemctl restart libvirtd");
    second.expect("failed in libvirt").expect_exit(1);
    let mut third = attach(other, &[]);
    other.signal_agent(Signal::KILL);
    third.expect("cut off").expect_exit(5);
    until(
        "the port is free again",
        LATER,
        || host.shell("pgrep -f '[@]console' || true"),
        String::is_empty,
    );
    other.wait_for_guest("libvirt", "vm", |it| it["state"] == "running" && it["age_s"].is_null());
}

/// Signs in through nginx as a user of the cluster, whose session survives a restart of the agent.
fn sign_in(host: &Host) -> Browser {
    host.shell(&format!(
        "peerage user add ada; echo {PASSWORD} | peerage user passwd ada --password-stdin; \
        peerage grant add --to user:ada --role Administrator --path /"
    ));
    let link = host.cli(&["ui", "--json"]).assert_exit(0).json();
    let secret = link["url"].as_str().unwrap().split_once('#').unwrap().1;
    let mut browser = Browser::start();
    browser.sign_in_with_link(&json!({"url": format!("https://localhost/sign-in#{secret}")}));
    browser.switch_user("ada", PASSWORD);
    browser
}

/// Waits until the screen has more white pixels than `before`, and returns their number.
pub(super) fn wait_for_drawing(browser: &Browser, before: u64) -> u64 {
    let script = "const canvas = document.querySelector('#console canvas');
        return canvas?.width && canvas.getContext('2d').getImageData(0, 0, canvas.width, canvas.height).data
            .filter((value, index) => index % 4 === 0 && value > 200).length";
    until(
        "the screen shows more",
        LATER,
        || browser.run_script(script).as_u64().unwrap_or(0),
        |now| *now > before,
    )
}

pub(super) fn paste(browser: &Browser, text: &str) {
    browser.click_text("Paste");
    browser.type_into("#console-text", text);
    browser.click_text("Send");
}

/// Kills the agent that serves the page. systemd starts it again.
fn kill_and_wait_for_reconnection(browser: &Browser, other: &Host) {
    browser.assert_no_errors();
    browser.run_script("new MutationObserver(() => { document.querySelector('#console').classList.add('changed'); })
        .observe(document.querySelector('#console-status'), { childList: true })");
    other.signal_agent(Signal::KILL);
    // On a slow host, the previous console may still have the serial port.
    let reconnect = || {
        browser.run_script(
            "document.querySelector('[data-state=inUse] [data-action=connect]')?.click()",
        );
        browser.element_text(&format!(".changed {STATUS}"))
    };
    until("it is connected again", LATER, reconnect, |it| it.as_deref() == Some("Connected"));
    let errors = browser.console_errors();
    assert!(
        !errors.iter().any(|it| it.contains("Uncaught") || it.contains("Security Policy")),
        "{errors:#?}"
    );
}

fn screen_shows_the_guest_and_takes_keys(browser: &Browser, page: &str, host: &Host, other: &Host) {
    let mut serial = attach(host, &[]);
    browser.open_page(page);
    browser.wait_for_text(STATUS, "Connected");
    browser.wait_for_text(".tree [aria-current]", "vm");
    let drawn = wait_for_drawing(browser, 0);
    browser.type_into("#console canvas", "yz-/");
    serial.expect("yz-/");
    paste(browser, "Pa$s_w0rd@");
    serial.expect("Pa$s_w0rd@");
    wait_for_drawing(browser, drawn);
    browser.set_display_mode(DisplayMode::Phone);
    browser.click_text("Keyboard");
    browser.type_into("#console-keys", "On a phone");
    serial.expect("On a phone");
    browser.set_display_mode(DisplayMode::Plain);
    browser.save_screenshot("console-screen");
    assert_eq!(browser.accessibility_violations(), [""; 0]);

    let wait_for = |condition: &str| {
        let script =
            format!("const canvas = document.querySelector('#console canvas'); return {condition}");
        until(condition, LATER, || browser.run_script(&script), |it| *it == true);
    };
    wait_for("canvas.clientWidth > canvas.width");
    browser.click_text("Scale to fit");
    wait_for("canvas.clientWidth === canvas.width");
    for is_full in [true, false] {
        browser.click_text("Full screen");
        wait_for(&format!("Boolean(document.fullscreenElement) === {is_full}"));
    }

    kill_and_wait_for_reconnection(browser, other);
    wait_for_drawing(browser, drawn);
    browser.click_text("Ctrl-Alt-Del");
    serial.expect("!");

    browser.click_text("Serial port");
    browser.click_text("Take over");
    serial.expect("taken it over").expect_exit(0);
}

/// See cockpit 8438.
fn serial_page_reconnects(browser: &Browser, host: &Host, other: &Host) {
    let echo = |typed: &str, shown: &str| {
        browser.wait_for_text(STATUS, "Connected");
        let type_and_read = || {
            browser.type_into(".xterm textarea", typed);
            browser.element_text(".xterm-rows").unwrap_or_default()
        };
        until("the guest answers", LATER, type_and_read, |text| text.contains(shown));
    };
    echo("HAL", "IBM");
    kill_and_wait_for_reconnection(browser, other);
    echo("123", "234");
    host.shell("virsh destroy vm");
    browser.wait_for_text("#console-off", "is not running");
    browser.click("#console-off button");
    echo("abc", "bcd");
    browser.save_screenshot("console-serial");
}

/// See ttyd 273 and daytona 2080.
fn shell_page_keeps_up_with_its_output(browser: &Browser, host: &Host, other: &Host) {
    browser.set_display_mode(DisplayMode::Chinese);
    browser.open_page("/nodes/pve-1/shell");
    assert!(
        !browser
            .wait_for_text("#console-error", "peerage helper allow shell")
            .contains("does not allow")
    );
    host.cli(&["helper", "allow", "shell", "--yes"]).assert_exit(0);
    browser.click("[data-action=connect]");
    browser.wait_for_text(".xterm-rows", "root@pve-1");
    browser.type_into(
        ".xterm textarea",
        "seq 99999; printf '\\377\\342'; sleep 0.2; printf '\\202\\254'\n",
    );
    browser.wait_for_text(".xterm-rows", "€");
    browser.save_screenshot("console-shell");
    assert_eq!(browser.accessibility_violations(), [""; 0]);
    browser.assert_no_errors();
    other.cli(&["user", "sign-out", "ada"]).assert_exit(0);
    browser.wait_for_text("[data-state=closed] #console-error", "session");
}

#[cfg(feature = "system")]
mod long {
    use super::*;

    #[test]
    fn terminal_pages_reconnect_and_keep_up_with_their_output() {
        use_consoles(|browser, host, other| {
            serial_page_reconnects(browser, host, other);
            shell_page_keeps_up_with_its_output(browser, host, other);
        });
    }
}
