//! Guest agents, through real libvirt and QEMU. The guest only opens the channel. On the channel's
//! socket answers either the real qemu-ga, in the test's host, or a mock of QEMU's qga/qapi-schema.json.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixListener;
use std::sync::mpsc::{self, Receiver};
use std::{fs, thread};

use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::wait::{LATER, eventually};
use serde_json::{Value, json};

use crate::system::hosts::vms::site::{prints, refuses, run, wait_for};

const MAC: &str = "52:54:00:00:00:07";

/// Sends [`PORT_OPEN`] to the legacy virtio console in PCI slot 5 (Virtio 1.1, 4.1.4.8 and 5.3.6.2).
const BOOT_SECTOR: [&[u8]; 13] = [
    b"\x66\xb8\x04\x28\x00\x80\xba\xf8\x0c\x66\xef", // select its command register
    b"\xb2\xfc\xb0\x07\xee",                         // enable DMA
    b"\x66\xb8\x10\x28\x00\x80\xba\xf8\x0c\x66\xef", // select its BAR 0
    b"\xb2\xfc\xed\x89\xc2",                         // dx = its ports + 1
    b"\x83\xc2\x11\xb0\x03\xee",                     // status = DRIVER
    b"\x83\xea\x04\xb8\x03\x00\xef",                 // select the control queue
    b"\x83\xea\x06\x66\xb8\x08\x00\x00\x00\x66\xef", // it is at 8000h
    b"\x83\xea\x04\xb0\x02\x66\xef",                 // features = MULTIPORT
    b"\xc7\x06\x00\x80\x00\x7d\xc6\x06\x08\x80\x08", // descriptor 0 = 8 bytes at 7d00h
    b"\xc6\x06\x02\x82\x01",                         // it is available
    b"\x83\xc2\x0e\xb0\x07\xee",                     // status = DRIVER_OK
    b"\x83\xea\x02\xb0\x03\xef",                     // notify the queue
    b"\xf4\xeb\xfd",                                 // halt
];
const PORT_OPEN: [u8; 8] = [1, 0, 0, 0, 6, 0, 1, 0];

/// Starts a VM paused. Once it is resumed, libvirt connects to whatever listens at /srv/NAME.sock.
fn start_paused_vm(host: &Host, name: &str) {
    let mut disk = BOOT_SECTOR.concat();
    disk.resize(1 << 20, 0);
    disk[256..264].copy_from_slice(&PORT_OPEN);
    disk[510..512].copy_from_slice(b"\x55\xaa");
    fs::write(host.path(&format!("/srv/{name}.img")), disk).unwrap();
    let domain = format!(
        "<domain type='qemu'><name>{name}</name><memory unit='MiB'>32</memory>
        <os><type>hvm</type></os><devices>
        <disk type='file'><driver type='raw'/><source file='/srv/{name}.img'/><target dev='hda'/></disk>
        <interface type='user'><mac address='{MAC}'/><rom enabled='no'/></interface>
        <controller type='virtio-serial'><address type='pci' slot='5'/></controller>
        <channel type='unix'><source mode='bind' path='/srv/{name}.sock'/>
        <target type='virtio' name='org.qemu.guest_agent.0'/></channel></devices></domain>"
    );
    fs::write(host.path("/srv/vm.xml"), domain).unwrap();
    host.shell(&format!(
        "virsh define /srv/vm.xml; virsh start --paused {name}; rm /srv/{name}.sock"
    ));
}

/// Starts a VM whose agent sends these lists of interfaces in turn, and then only answers pings.
/// The receiver gets a message for each request for a list.
fn start_vm(host: &Host, name: &str, before_boot: &str, lists: Vec<Value>) -> Receiver<()> {
    start_paused_vm(host, name);
    let listener = UnixListener::bind(host.path(&format!("/srv/{name}.sock"))).unwrap();
    listener.set_nonblocking(true).unwrap();
    host.shell(&format!("{before_boot}; virsh resume {name}"));
    let (stream, _) = eventually("libvirt connects", LATER, || listener.accept());
    let (asked, requests) = mpsc::channel();
    thread::spawn(move || {
        let mut lists = lists.into_iter();
        for line in BufReader::new(&stream).lines().map_while(Result::ok) {
            let request: Value = serde_json::from_str(&line).unwrap();
            let result = match request["execute"].as_str().unwrap() {
                "guest-sync" => Some(request["arguments"]["id"].clone()),
                "guest-ping" => Some(json!({})),
                _ => asked.send(()).ok().and(lists.next()),
            };
            let response = result.map(|it| format!("{}\n", json!({"return": it})));
            let _ = (&stream).write_all(response.unwrap_or_default().as_bytes());
        }
    });
    requests
}

fn interface(name: &str, mac: &str, addresses: &[&str]) -> Value {
    let addresses = addresses.iter().map(|it| {
        let family = if it.contains(':') { "ipv6" } else { "ipv4" };
        json!({"ip-address-type": family, "ip-address": it, "prefix": 24})
    });
    json!({"name": name, "hardware-address": mac, "ip-addresses": Vec::from_iter(addresses)})
}

/// In Telmate/terraform-provider-proxmox PR 221, the guest agent answered before DHCP.
#[test]
fn only_leases_of_own_cards_are_listed_and_a_silent_agent_blocks_nothing() {
    let Some(kit) = HostKit::with_engines() else { return };
    let site = Site::with_cluster(&kit, 1);
    let host = &site[0];
    host.shell("peerage helper allow vms --yes");
    let list = |own| {
        let others = [
            ("lo", "00:00:00:00:00:00", "127.0.0.1"),
            ("docker0", "02:42:00:00:00:01", "172.17.0.1"),
        ];
        let others = others.map(|(name, mac, address)| interface(name, mac, &[address]));
        Value::from_iter(others.into_iter().chain([interface("eth0", MAC, own)]))
    };
    // A managed VM has no legacy virtio, so this one only has the file that marks it as managed.
    let record = "/var/lib/peerage-vms/$(virsh domuuid web).json";
    let _requests = start_vm(
        host,
        "web",
        &format!("install -D /dev/null {record}"),
        vec![list(&["fe80::1", "169.254.0.9"]), list(&["fe80::1", "<b>", "192.0.2.7"])],
    );
    let web = host.wait_for_guest("libvirt", "web", |it| it["addresses"][0].is_string());
    assert_eq!(web["addresses"], json!(["192.0.2.7"]));
    host.shell(&format!("rm {record}"));
    host.cli(&["guest", "kill", "pve-1/web", "--yes"])
        .assert_exit(4)
        .assert_stderr_contains(&["allow guests"]);

    let unmanaged = start_vm(host, "other", "peerage helper allow guests --yes", Vec::new());
    let mark = format!("touch {}", record.replace("web", "silent"));
    let silent = start_vm(host, "silent", &mark, Vec::new());
    silent.recv_timeout(LATER).unwrap();
    host.shell(r#"virsh qemu-agent-command silent '{"execute": "guest-ping"}'"#);

    host.shell("virsh dumpxml --inactive web | sed s/00:07/00:08/ >/srv/vm.xml");
    host.shell("virsh define /srv/vm.xml");
    host.wait_for_guest("libvirt", "web", |it| it["macs"] == json!(["52:54:00:00:00:08"]));
    host.shell("virsh destroy web; virsh destroy silent");
    host.wait_for_guest("libvirt", "web", |it| it["addresses"] == json!([]));
    assert!(unmanaged.try_recv().is_err(), "the agent of another VM was asked");
}

#[test]
fn real_agent_runs_commands_copies_files_and_sets_passwords() {
    let Some(kit) = HostKit::with_engines() else { return };
    let program =
        std::env::var("PEERAGE_QEMU_GA").expect("`tests/run --long` sets PEERAGE_QEMU_GA");
    let site = Site::with_cluster(&kit, 1);
    let host = &site[0];
    fs::copy(program, host.path("/srv/qemu-ga")).unwrap();
    // The host shares its kernel, so the agent must not freeze a file system or set the clock.
    let start_agent = |name: &str, also_blocked: &str| {
        start_paused_vm(host, name);
        let blocked = format!(
            "guest-fsfreeze-freeze,guest-fsfreeze-freeze-list,guest-set-time{also_blocked}"
        );
        run(
            host,
            &format!(
                "systemd-run -u {name}-agent /srv/qemu-ga -m unix-listen -p /srv/{name}.sock -t /run -b {blocked}"
            ),
        );
        wait_for(host, &format!("test -S /srv/{name}.sock && virsh resume {name}"), "resumed");
        wait_for(
            host,
            &format!(r#"virsh qemu-agent-command {name} '{{"execute": "guest-ping"}}'"#),
            "return",
        );
        host.wait_for_guest("libvirt", name, |guest| guest["state"] == "running");
    };
    run(host, "peerage helper allow guests guest-agent --yes; useradd ada");
    start_agent("web", "");

    let script = "cat; echo err >/dev/stderr; exit 7";
    let output =
        host.run_with_stdin(&["peerage", "guest", "exec", "web", "sh", "-c", script], "in\n");
    assert_eq!((output.code, &*output.stdout, &*output.stderr), (7, "in\n", "err\n"));
    prints(host, "peerage guest exec web -- sh -c 'kill -9 $$' || echo code $?", "code 137");
    prints(host, "peerage guest exec web -- sh -c 'sleep 600 & echo started'", "started");
    prints(
        host,
        "peerage guest exec web -- sh -c 'touch /run/begun; until [ -e /run/resumed ]; do sleep 0.1; done; echo went on' &
        timeout 60 sh -c 'until [ -e /run/begun ]; do sleep 0.1; done'
        virsh suspend web; sleep 2; virsh resume web; touch /run/resumed; wait $!",
        "went on",
    );
    host.wait_for_guest("libvirt", "web", |guest| guest["state"] == "running");
    // libvirt gives up on an agent whose response has 10 MB.
    prints(host, "peerage guest exec web -- head -c 9000000 /dev/zero | wc -c", "9000000");
    prints(host, "peerage guest exec web -- sh -c 'sleep 777 & yes' | head -1", "y");
    wait_for(
        host,
        "echo $(pgrep -cfx 'sleep 777') $(ls -A /run | grep -c '^.peerage') left",
        "0 0 left",
    );

    run(
        host,
        "cd /srv; head -c 1000000 /dev/urandom >data; peerage guest copy data web:/root
        peerage guest copy web:/root/data copy; cmp data copy; cmp data /root/data
        touch empty; peerage guest copy empty web:/root/; peerage guest copy web:/root/empty none; cmp empty none",
    );
    refuses(host, "peerage guest copy web:/missing /srv/copy", "No such file");

    let set_password = "echo 'correct: horse' | peerage guest passwd --password-stdin";
    prints(host, &format!("{set_password} web ada; passwd -S ada"), "ada P ");
    refuses(host, &format!("{set_password} web bob"), "no such user");
    assert!(!run(host, "journalctl --no-pager").contains("horse"));
    run(host, "systemctl stop web-agent");
    refuses(host, "peerage guest exec web id", "does not answer");

    start_agent("rhel", ",guest-exec,guest-file-open");
    refuses(host, "peerage guest exec rhel id", "does not allow guest-exec");
    refuses(host, "peerage guest copy rhel:/etc/hostname /srv", "does not allow guest-file-open");
}
