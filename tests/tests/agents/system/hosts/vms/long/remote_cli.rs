//! The work on a VM over HTTPS, through a node that is not the VM's.

use peerage_tests::clients::terminal::TerminalSession;

use super::super::site::{SMALL, prints, run, vm_site, wait_for};
use crate::system::hosts::vm_consoles::wait_for_boot;

#[test]
fn user_with_a_token_uploads_creates_and_attaches_over_https() {
    let Some(site) = vm_site(2) else { return };
    let host = &site[1];
    run(
        host,
        "peerage user add ada </dev/null; peerage grant add --to user:ada --role Administrator --path /",
    );
    let add_token = "peerage token add laptop --user ada --scope all --scope VmAdministrator@/";
    let token = host.shell(add_token);
    let status = host.cli(&["status", "--json"]).assert_exit(0).json();
    let fingerprint = status["web"]["fingerprint"].as_str().unwrap();
    let url = "https://127.0.0.1:4748";
    let login = format!("peerage login {url} --fingerprint {fingerprint} --default");
    // This user has no privileges on the socket.
    let as_user = |line: &str| {
        format!("setpriv --reuid 65534 --regid 65534 --clear-groups env HOME=/tmp/home {line}")
    };
    host.run_with_stdin(&["sh", "-c", &as_user(&login)], &token).assert_exit(0);

    prints(host, &as_user("peerage status"), &format!("{url} (saved login)"));
    assert!(!run(host, "HOME=/tmp/home peerage status").contains(url), "root stays on its node");
    wait_for(host, &as_user("peerage --node pve-1 status"), "Connection");
    run(host, &as_user("peerage --node pve-1 image add nas1 /srv/boot.qcow2"));
    run(host, &as_user(&format!("peerage guest create pve-1/web {SMALL} --start")));

    let console = format!("exec {}", as_user("peerage guest console web"));
    let mut serial = TerminalSession::attach(host.command(&["sh", "-c", &console]));
    wait_for_boot(&mut serial);
    serial.type_text("HAL").expect("IBM");
    run(host, "peerage token remove laptop");
    serial.expect("token has ended");
}
