//! A new address or DNS server changes nothing else in a container's network files.

use proptest::prelude::*;
use proptest::sample::subsequence;
use serde_json::{Value, from_value, json};

use super::STRICT;
use super::setup::{Files, entropy};
use crate::container::setup::{apply, set_up_clone};
use crate::container::{ContainerSpec, plan_change, plan_clone};

/// The files of one kind of system. Each `@` is a place for lines that its owner has added.
#[derive(Debug, Clone)]
struct Style {
    program: &'static str,
    path: &'static str,
    text: &'static str,
    own_lines: &'static [&'static str],
}

const IFUPDOWN_LINES: &[&str] = &[
    "\tpost-up ip route add 10.99.0.0/16 via 10.0.0.9",
    "\tup ip route add 10.98.0.0/16 via 10.0.0.50 dev eth0",
    "\tup route add -net 10.99.0.0/16 gw 10.0.0.9",
    "\tup ip rule add to 10.99.0.0/16 table 100",
    "    mtu 1400",
    "\tdns-search home.example",
    "# was 10.0.0.55",
    "\tpre-up /usr/local/bin/firewall --allow 110.0.0.5",
    "",
];

const NETWORKD_LINES: &[&str] = &[
    "Domains=home.example",
    "NTP=10.0.0.50",
    "Address=10.0.0.200/24",
    "IPv6AcceptRA = false",
    "# Address=10.0.0.4/24",
    "",
];

const STYLES: [Style; 5] = [
    Style {
        program: "/sbin/ifup",
        path: "/etc/network/interfaces",
        text: "auto lo eth0\niface lo inet loopback\n@iface eth0 inet static\n\taddress 10.0.0.5\n\
               \tnetmask 255.255.255.0\n\tgateway 10.0.0.1\n@iface eth0 inet6 auto\n@\
               allow-hotplug eth1\niface eth1 inet static\n\taddress 10.8.0.5/24\n@",
        own_lines: IFUPDOWN_LINES,
    },
    // Proxmox VE's.
    Style {
        program: "/sbin/ifup",
        path: "/etc/network/interfaces",
        text: "auto eth0\niface eth0 inet static\n@\taddress 10.0.0.5/24\n@\tgateway 10.0.0.1\n@\
               auto eth0:1\niface eth0:1 inet static\n\taddress 10.0.0.201/24\n@",
        own_lines: IFUPDOWN_LINES,
    },
    Style {
        program: "/sbin/ifup",
        path: "/etc/network/interfaces.d/eth0",
        text: "auto eth0\niface eth0 inet static\n  address 10.0.0.5\n  netmask 24\n@  gateway 10.0.0.1\n@",
        own_lines: IFUPDOWN_LINES,
    },
    Style {
        program: "/lib/systemd/systemd-networkd",
        path: "/etc/systemd/network/05-peerage-eth0.network",
        text: "[Match]\nName=eth0\n[Network]\n@DNS=10.0.0.53\nAddress=10.0.0.5/24\n@[Route]\n\
               Gateway=10.0.0.1\nGatewayOnLink=yes\n[Route]\nDestination=10.99.0.0/16\nGateway=10.0.0.9\n\
               [Route]\nGateway=10.0.0.254\nTable=100\n",
        own_lines: NETWORKD_LINES,
    },
    // Proxmox VE's.
    Style {
        program: "/lib/systemd/systemd-networkd",
        path: "/etc/systemd/network/eth0.network",
        text: "[Match]\nName = eth0\n\n[Network]\n@Address = 10.0.0.5/24\nGateway = 10.0.0.1\nDHCP = no\n@\
               [Route]\nDestination = 10.99.0.0/16\nGateway = 10.0.0.9\n",
        own_lines: NETWORKD_LINES,
    },
];

const RESOLV_CONF: &str =
    "search home.example\nnameserver 10.0.0.53\nnameserver 9.9.9.9\noptions timeout:1\n";

fn spec() -> ContainerSpec {
    let settings =
        json!({"addresses": ["10.0.0.5/24"], "gateways": ["10.0.0.1"], "dns": ["10.0.0.53"]});
    STRICT
        .spec(json!({"cloud_init": settings, "nets": [{"network": "vmbr0"}, {"network": "vmbr0"}]}))
}

fn files_of(style: &Style, text: &str) -> Files {
    Files::image(&[
        (style.program, ""),
        (style.path, text),
        ("/etc/resolv.conf", RESOLV_CONF),
        ("/etc/hosts", "127.0.0.1 localhost\n10.0.0.5 app.home.example app db\n10.0.0.50 nas\n"),
        ("/etc/ssh/sshd_config", "ListenAddress 10.0.0.5:22\n"),
    ])
}

fn changed(files: &Files, changes: &Value) -> Files {
    let old = spec();
    let new = plan_change(&STRICT, &old, &from_value(changes.clone()).unwrap()).unwrap().spec;
    let mut files = files.clone();
    apply(&mut files, Some(&old), &new).unwrap();
    files
}

fn mentions(text: &str, address: &str) -> bool {
    text.split(|c: char| !c.is_ascii_digit() && c != '.').any(|word| word == address)
}

fn random_file() -> impl Strategy<Value = (Style, String)> {
    proptest::sample::select(&STYLES[..]).prop_flat_map(|style| {
        let lines = subsequence(style.own_lines, 0..=style.own_lines.len()).prop_shuffle();
        proptest::collection::vec(lines, style.text.matches('@').count()).prop_map(move |places| {
            let mut text = style.text.to_owned();
            for lines in places {
                let inserted: String = lines.iter().map(|line| format!("{line}\n")).collect();
                text = text.replacen('@', &inserted, 1);
            }
            (style.clone(), text)
        })
    })
}

proptest! {
    #[test]
    fn change_keeps_every_line_that_does_not_name_an_old_setting((style, text) in random_file()) {
        let before = files_of(&style, &text);
        for (changes, removed, added) in [
            (json!({"cloud_init": {"addresses": ["10.0.0.7/24"]}}), &["10.0.0.5"][..], &["10.0.0.7", "10.0.0.1"][..]),
            (json!({"cloud_init": {"gateways": ["10.0.0.2"]}}), &["10.0.0.1"], &["10.0.0.2", "10.0.0.5"]),
            (json!({"cloud_init": {"dns": ["10.0.0.54"]}}), &["10.0.0.53"], &["10.0.0.5", "10.0.0.1"]),
            (json!({"cloud_init": {"addresses": ["10.0.0.5/24", "10.0.0.6/24"]}}), &[], &["10.0.0.5", "10.0.0.6"]),
            (json!({"clear_cloud_init": ["addresses"]}), &["10.0.0.5", "10.0.0.1"], &[]),
        ] {
            let after = changed(&before, &changes);
            let edited = after.text(style.path);
            let mut rest = edited.lines();
            for line in text.lines() {
                let is_setting = ["10.0.0.5", "10.0.0.1", "10.0.0.53"].iter().any(|old| mentions(line, old))
                    || ["netmask", "eth0 inet static", "DHCP", "OnLink", "[Route]"].iter().any(|word| line.contains(word));
                prop_assert!(is_setting || rest.any(|other| other == line), "{changes} loses {line:?}:\n{edited}");
            }
            prop_assert!(removed.iter().all(|old| !mentions(edited, old)), "{changes}:\n{edited}");
            prop_assert!(added.iter().all(|new| mentions(edited, new)), "{changes}:\n{edited}");
            prop_assert_eq!(edited.to_lowercase().contains("dhcp=ipv4") || edited.contains("inet dhcp"), added.is_empty());
            prop_assert!(after.0.keys().eq(before.0.keys()), "{changes}: {:?}", after.0.keys());
        }
    }

    #[test]
    fn clone_has_no_fixed_address_of_its_source((style, text) in random_file()) {
        let source = spec();
        let options = from_value(json!({"cloud_init": {"addresses": ["10.0.0.6/24"]}})).unwrap();
        let clone = plan_clone(&STRICT, &source, &"copy".parse().unwrap(), &options).unwrap().spec;
        let mut files = files_of(&style, &text);
        set_up_clone(&mut files, &source, &clone, &entropy()).unwrap();

        let edited = files.text(style.path);
        for address in ["10.0.0.5", "10.8.0.5", "10.0.0.200", "10.0.0.201"] {
            prop_assert!(!mentions(edited, address), "{edited}");
        }
        prop_assert!(mentions(edited, "10.0.0.6") && mentions(edited, "10.0.0.1"), "{edited}");
        prop_assert_eq!(edited.matches("10.99.0.0").count(), text.matches("10.99.0.0").count());
    }
}

#[test]
fn each_place_with_an_old_setting_gets_the_new_one() {
    let text = "iface eth0 inet static\n\taddress 10.0.0.5/24\n\tgateway 10.0.0.1\n\tdns-nameservers 10.0.0.53\n\
                \tup ip route add 10.99.0.0/16 via 10.0.0.1 src 10.0.0.5\n";
    let settings =
        json!({"addresses": ["10.1.0.5/16"], "gateways": ["10.1.0.1"], "dns": ["10.1.0.53"]});
    let files = changed(&files_of(&STYLES[0], text), &json!({"cloud_init": settings}));

    let expected = "iface eth0 inet static\n\taddress 10.1.0.5\n\tnetmask 255.255.0.0\n\tgateway 10.1.0.1\n\
                    \tdns-nameservers 10.1.0.53\n\tup ip route add 10.99.0.0/16 via 10.1.0.1 src 10.1.0.5\n";
    assert_eq!(files.text(STYLES[0].path), expected);
    assert_eq!(files.text("/etc/resolv.conf"), RESOLV_CONF.replace("10.0.0.53", "10.1.0.53"));
    assert!(
        files.text("/etc/hosts").ends_with("10.1.0.5 app.home.example app db\n10.0.0.50 nas\n")
    );
    assert_eq!(files.text("/etc/ssh/sshd_config"), "ListenAddress 10.1.0.5:22\n");
}

#[test]
fn list_of_dns_servers_loses_each_old_one() {
    let text =
        "iface eth0 inet static\n\taddress 10.0.0.5/24\n\tdns-nameservers 9.9.9.9 10.0.0.53\n";
    let head = "search corp.example\n";
    let mut files = files_of(&STYLES[0], text);
    files.0.insert("/etc/dhcpcd.conf".into(), String::new());
    files.0.insert("/etc/resolv.conf.head".into(), head.into());

    let files = changed(&files, &json!({"clear_cloud_init": ["dns"]}));
    assert_eq!(files.text(STYLES[0].path), text.replace(" 10.0.0.53", ""));
    assert_eq!(files.text("/etc/resolv.conf.head"), head);
}

#[test]
fn clone_keeps_one_stanza_for_dhcp_and_learns_what_names_a_lost_address() {
    let source = STRICT.spec(json!({}));
    let clone =
        plan_clone(&STRICT, &source, &"copy".parse().unwrap(), &Default::default()).unwrap().spec;
    let text = "iface eth0 inet dhcp\niface eth0 inet6 static\n\taddress fd00::5/64\n";
    let mut files = files_of(&STYLES[0], text);
    files.0.insert("/etc/ssh/sshd_config.d/own.conf".into(), "ListenAddress [fd00::5]:22\n".into());

    let warnings = set_up_clone(&mut files, &source, &clone, &entropy()).unwrap();
    assert_eq!(files.text(STYLES[0].path), "iface eth0 inet dhcp\n");
    assert!(warnings.concat().contains("own.conf names fd00::5"), "{warnings:?}");
}
