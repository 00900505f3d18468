//! The privileged helper, started by systemd socket activation.

use std::fs;

use peerage_tests::hosts::{HostKit, Site};
use peerage_tests::wait::{LATER, until};

#[test]
fn helper_writes_files_and_reloads_within_allowlist() {
    let Some(kit) = HostKit::detect() else { return };
    let site = Site::booted(&kit, 1);
    let host = &site[0];
    host.install();
    host.wait_ready();
    host.shell("peerage create north && mkdir /etc/app");
    host.shell(
        "printf '[Service]\\nExecStart=sleep infinity\\nExecReload=touch /run/reloaded\\n' \\
                >/run/systemd/system/app.service && systemctl daemon-reload && systemctl start app",
    );
    let set = "peerage settings set templates/app text='name={{ node.name }}' file=/etc/app/conf reload=reload-app";
    host.shell(set);
    let why = || host.shell("peerage settings status templates/app --json");
    until("nothing is listed yet", LATER, why, |why| {
        why.contains("writing /etc/app/conf is not allowed")
    });

    let list = "[[folder]]\npath = '/etc/app'\n[command.reload-app]\nrun = ['systemctl', 'reload', 'app']\n";
    fs::write(host.path("/etc/peerage/helper.toml"), list).expect("root can write it");
    until("it is in force", LATER, why, |why| why.contains("\"why\":null"));
    assert_eq!(host.shell("stat -c '%U %a' /etc/app/conf; cat /etc/app/conf; ls /run/reloaded"), {
        let name = host.shell("hostname");
        format!("root 644\nname={name}/run/reloaded")
    });
    let journal = host.shell("journalctl --no-pager --quiet --output=cat --unit=peerage-hands");
    assert!(
        journal.contains("writing /etc/app/conf is not allowed")
            && journal.contains("wrote /etc/app/conf"),
        "{journal}"
    );

    // Other users cannot connect to the helper.
    let asked = host.shell(
        "setpriv --reuid=nobody --regid=nogroup --clear-groups perl -MIO::Socket::UNIX -e \
         'print IO::Socket::UNIX->new(Peer => \"/run/peerage-hands.sock\") ? \"in\" : \"out\"'",
    );
    assert_eq!(asked, "out");
}

#[test]
fn systemd_gives_a_unit_its_secret_from_the_settings() {
    let Some(kit) = HostKit::detect() else { return };
    let site = Site::booted(&kit, 1);
    let host = &site[0];
    host.install();
    let socket = "/run/peerage/credentials.sock";
    host.shell(&format!("echo 'credentials = \"{socket}\"' >>/etc/peerage/peerage.toml"));
    host.shell("systemctl restart peerage");
    host.wait_ready();
    host.shell("peerage create north");
    host.shell("printf hunter2 | peerage settings set credentials/db value=- units=app.service");
    let run = |unit: &str| {
        let credential = format!("--property=LoadCredential=db:{socket}");
        let unit = format!("--unit={unit} --property=Type=exec --property=TimeoutStartSec=5");
        host.run_with_stdin(
            &["sh", "-c", &format!("systemd-run --wait --pipe {unit} {credential} sh -c 'cat $CREDENTIALS_DIRECTORY/db'")],
            "",
        )
    };
    assert_eq!(run("app.service").assert_exit(0).stdout, "hunter2");
    assert_ne!(run("other.service").code, 0, "a unit that may not have it does not start");
    host.shell("peerage settings status credentials/db | grep app.service");
    host.shell("peerage events | grep 'credentials/db failed'");
}

#[test]
fn example_config_syncs_ssh_firewall_and_trust() {
    let Some(kit) = HostKit::detect() else { return };
    let site = Site::with_cluster(&kit, 2);
    let (host, other) = (&site[0], &site[1]);
    other.shell("ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key");
    let key = other.shell("cut -d' ' -f2 /etc/ssh/ssh_host_ed25519_key.pub");
    host.shell("sed -i 's/^#    //' /etc/peerage/helper.toml");
    host.shell("peerage settings set hosts domain=example.org known-hosts=true nftables=true");

    let output = |line: &str| host.run(&["sh", "-c", line]).stdout;
    let address = || output("grep pve-2.example.org /etc/hosts | head -1 | cut -d' ' -f1");
    let address = until("the name is known", LATER, address, |address| !address.is_empty());
    let ssh = || output("ssh-keygen -F pve-2.example.org -f /etc/ssh/ssh_known_hosts");
    let sets = || output("nft list table inet filter");
    until("SSH knows the key", LATER, ssh, |known| known.contains(&key));
    until("the firewall knows the address", LATER, sets, |sets| sets.contains(address.trim()));

    let authority = "openssl req -x509 -newkey ed25519 -nodes -keyout /dev/null -subj /CN=corp -out /run/ca.pem";
    host.shell(&format!(
        "{authority} && peerage settings set trust/corp certificates=@/run/ca.pem"
    ));
    until(
        "the host trusts it",
        LATER,
        || output("openssl verify /run/ca.pem"),
        |output| output.contains("OK"),
    );

    host.shell("peerage node remove pve-2");
    until("SSH forgets it", LATER, ssh, String::is_empty);
    let is_gone = |sets: &String| sets.contains("elements") && !sets.contains(address.trim());
    until("the firewall forgets it", LATER, sets, is_gone);
}
