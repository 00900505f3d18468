//! README's commands, from two hosts without libvirt to `ssh` into a migrated VM.
//!
//! The LAN's third machine is the router, with a DHCP server. It also serves Debian's packages and
//! the mirror of the catalog, and the user logs in from it.

use std::os::unix::fs::symlink;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use peerage_tests::ProcessOutput;
use peerage_tests::agent::kill_on_parent_exit;
use peerage_tests::clients::terminal::TerminalSession;
use peerage_tests::hosts::{Host, HostKit};
use peerage_tests::netlab::{Families, Lab, Layout, Namespace};
use peerage_tests::skip::require_programs;
use peerage_tests::wait::{LATER, until};
use tempfile::TempDir;

use crate::system::hosts::vms::site::{prints, run, wait_for};

const README: &str = include_str!("../../../../../../../README.md");

const ROUTER: &str = "10.77.0.3";

/// Two hosts install libvirt and QEMU at once.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(1200);

/// The router's servers, which end when it is dropped.
struct Router {
    namespace: Arc<Namespace>,
    servers: Vec<Child>,
    files: TempDir,
}

impl Router {
    fn start(namespace: &Arc<Namespace>) -> Self {
        let files = TempDir::with_prefix("peerage-lan-").unwrap();
        symlink(fixture("PEERAGE_VM_PACKAGES"), files.path().join("debian")).unwrap();
        let mut router = Self { namespace: namespace.clone(), servers: Vec::new(), files };
        router.run(&format!(
            "mkdir -p images/cloud.debian.org/images/cloud/trixie/latest; cd images/*/*/*/*/*
            qemu-img convert -O qcow2 {} debian-13-generic-amd64.qcow2; sha512sum *.qcow2 >SHA512SUMS",
            fixture("PEERAGE_CLOUD_IMAGE")
        ));
        router.spawn("busybox httpd -f -p 80");
        router.spawn(
            "dnsmasq --keep-in-foreground --conf-file= --pid-file= --user=root --no-resolv --no-hosts \
             --no-ping --dhcp-leasefile=$PWD/leases --dhcp-range=10.77.1.10,10.77.1.200,255.255.0.0",
        );
        router
    }

    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(self.files.path());
        self.namespace.enter_on_spawn(&mut command);
        command
    }

    fn spawn(&mut self, server: &str) {
        let mut command = self.command(&format!("exec {server}"));
        kill_on_parent_exit(command.stdin(Stdio::null()));
        self.servers.push(command.spawn().unwrap());
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        ProcessOutput::run(&mut self.command(script), "").assert_exit(0).stdout.trim().to_owned()
    }

    /// Runs an `ssh` line with the user's key, and returns what `remote` prints. A host key that has
    /// changed fails it.
    #[track_caller]
    fn ssh(&self, line: &str, remote: &str) -> String {
        let options = "-F none -i key -o BatchMode=yes -o UserKnownHostsFile=known_hosts \
                       -o StrictHostKeyChecking=accept-new -o ConnectTimeout=120";
        self.run(&format!("{} '{remote}'", line.replacen("ssh", &format!("ssh {options}"), 1)))
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        for server in &mut self.servers {
            // A server that has already ended has failed the test in another way.
            let _ = server.kill().and_then(|()| server.wait());
        }
    }
}

fn fixture(variable: &str) -> String {
    std::env::var(variable).unwrap_or_else(|_| panic!("`tests/run --long` sets {variable}"))
}

/// Returns the commands of README's shell blocks that a host's user types, without their comments.
fn readme_commands() -> Vec<&'static str> {
    let blocks = README.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let lines = blocks.flat_map(str::lines).filter_map(|line| line.split("  #").next());
    let is_for_hosts = |line: &&str| line.starts_with("peerage ") || line.starts_with("ssh ");
    lines.map(str::trim).filter(is_for_hosts).collect()
}

/// Makes a host what Debian's installer leaves: ifupdown, and one card with DHCP.
fn install_debian(host: &Host) {
    fs::write(
        host.path("/etc/apt/sources.list"),
        format!("deb [trusted=yes] http://{ROUTER}/debian ./\n"),
    )
    .unwrap();
    run(
        host,
        "rm -f /etc/apt/apt.conf.d/99mmdebstrap; apt-get -qq update
        apt-get -qq install --no-install-recommends ifupdown isc-dhcp-client
        printf 'auto lo\\niface lo inet loopback\\n\\nauto eth0\\niface eth0 inet dhcp\\n' >/etc/network/interfaces
        ip address flush dev eth0; systemctl restart networking",
    );
    host.install();
}

fn lan_address(host: &Host, device: &str) -> String {
    run(host, &format!("ip -4 -brief address show dev {device} | grep -o '10[.][0-9.]*'"))
}

/// Answers the question about the plan, and the one about the new bridge.
fn set_up(host: &Host, line: &str) {
    let address = lan_address(host, "eth0");
    let mut terminal = TerminalSession::spawn(host.command(&["sh", "-c", line]));
    terminal.expect("libvirt-daemon-system").expect("every member").expect("vmbr0");
    terminal.expect("you are asked again").expect("Make these changes?").type_text("y\r");
    assert!(terminal.shows_within("To keep the new network", INSTALL_TIMEOUT));
    terminal.type_text("y\r").expect_exit(0);
    assert_eq!(lan_address(host, "vmbr0"), address);
}

#[test]
fn readme_leads_from_fresh_hosts_to_ssh_before_and_after_a_migration() {
    let Some(kit) = HostKit::for_installing_engines() else { return };
    require_programs(&["busybox", "dnsmasq", "qemu-img", "ssh"]);
    let lan = Lab::build(Layout::with_hosts(3).families(Families::V4)).unwrap();
    let router = Router::start(lan.host(2));
    let mut hosts =
        [0, 1].map(|index| Host::new(&kit, &format!("pve-{}", index + 1), lan.host(index).clone()));
    hosts.iter_mut().for_each(Host::power_on);
    hosts.iter_mut().for_each(Host::wait_booted);
    let [first, second] = &hosts;
    let on_both = |action: &(dyn Fn(&Host) + Sync)| {
        thread::scope(|scope| hosts.iter().for_each(|host| drop(scope.spawn(|| action(host)))));
    };
    on_both(&install_debian);
    // Docker makes iptables drop what a bridge forwards.
    let docker = "apt-get -qq install --no-install-recommends docker.io; docker info";
    ProcessOutput::run(&mut second.command(&["sh", "-ec", docker]), "").assert_exit(0);
    run(first, "mkdir -p /root/.ssh; ssh-keygen -qN '' -t ed25519 -f /root/.ssh/id_ed25519");
    router.run(&format!("install -m 600 {} key", first.path("/root/.ssh/id_ed25519").display()));

    let [create, invite, join, list, setup, create_vm, ssh, migrate] = readme_commands()[..] else {
        panic!("README has other commands: {:?}", readme_commands());
    };
    run(first, create);
    let token = first.shell(invite);
    run(second, &join.replace("TOKEN", &token));
    wait_for(first, list, "pve-2");
    on_both(&|host| set_up(host, setup));
    on_both(&|host| prints(host, &format!("{setup} --json"), r#""changed":false,"dry_run":false"#));

    run(first, &format!("peerage settings set images mirror=http://{ROUTER}/images"));
    let created =
        ProcessOutput::run(&mut first.command(&["env", "HOME=/root", "sh", "-c", create_vm]), "")
            .assert_exit(0);
    let printed = created.stdout.lines().find(|line| line.starts_with("ssh ")).expect("the line");
    let (_, address) = printed.split_once('@').unwrap();
    assert_eq!(printed, ssh.replace("ADDRESS", address));
    let identity = "hostname; cat /proc/sys/kernel/random/boot_id";
    let before = router.ssh(printed, identity);
    assert!(before.starts_with("web\n"), "{before}");

    // The address must show without the guest agent, which the vendors' images lack.
    router.ssh(printed, "sudo systemctl mask --now qemu-guest-agent");
    ProcessOutput::run(&mut first.command(&["sh", "-c", migrate]), "").assert_exit(0);
    prints(second, "virsh domstate web", "running");
    assert_eq!(router.ssh(printed, identity), before);
    let shown = || run(first, "peerage guest list");
    until("the new node shows the address", LATER, shown, |list| {
        list.lines().any(|row| row.contains("pve-2") && row.contains(address))
    });
}
