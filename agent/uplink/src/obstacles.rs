//! Checks for what rules out a bridge under any network manager.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use wildmatch::WildMatch;

use crate::command::{has_systemd, is_installed, run};
use crate::devices::{Device, Network, is_plain_name, mentions};
use crate::{Obstacle, UplinkError, files};

/// Parts of the DMI data of cloud instances. The number is Azure's asset tag.
const CLOUD_VENDORS: [&str; 13] = [
    "Amazon EC2",
    "Google Compute Engine",
    "7783-7084-3265-9085-8269-3286-77",
    "DigitalOcean",
    "Hetzner",
    "OpenStack",
    "OracleCloud",
    "Alibaba Cloud",
    "Tencent Cloud",
    "Vultr",
    "Linode",
    "Scaleway",
    "UpCloud",
];

/// The data sources of cloud-init that are used on one's own hardware.
const LOCAL_DATA_SOURCES: [&str; 8] =
    ["none", "nocloud", "maas", "lxd", "vmware", "ovf", "configdrive", "disabled"];

/// Files, and directories of files, whose settings for the card would not apply to the bridge.
const DEPENDENT_FILES: [&str; 7] = [
    "/etc/sysctl.conf",
    "/etc/sysctl.d",
    "/etc/dhcp/dhclient.conf",
    "/etc/dhcpcd.conf",
    "/etc/firewalld/zones",
    "/etc/keepalived/keepalived.conf",
    "/etc/default/isc-dhcp-server",
];

const FIREWALL_LISTINGS: [&[&str]; 4] = [
    &["iptables-save"],
    &["ip6tables-save"],
    &["nft", "--stateless", "--terse", "list", "ruleset"],
    &["ip", "rule", "show"],
];

/// Checks that the kernel can bridge the card, and that nothing else needs it.
pub(crate) fn check_device(network: &Network, card: &Device) -> Result<(), Obstacle> {
    let name = card.name.clone();
    if card.is_bridge() {
        return Err(Obstacle::AlreadyBridged { bridge: name });
    }
    let uevent = fs::read_to_string(format!("/sys/class/net/{name}/uevent")).unwrap_or_default();
    let kind = match uevent.lines().find_map(|line| line.strip_prefix("DEVTYPE=")) {
        Some("wlan") => return Err(Obstacle::Wireless { card: name }),
        Some("wwan") => "wwan",
        _ => card.kind().unwrap_or(&card.link_type),
    };
    if !matches!(kind, "ether" | "bond" | "vlan" | "veth" | "dsa") || !is_plain_name(&name) {
        return Err(Obstacle::UnsupportedDevice { card: name, kind: kind.to_owned() });
    }

    // A VLAN keeps working on a bridge port, unless its parent is recreated.
    let stacked = network.stacked_on(&name).find(|device| match device.kind() {
        Some("vlan") => false,
        // The two ends of a veth pair name each other as their parent.
        Some("veth") => !(device.is_stacked_on(&name) && card.is_stacked_on(&device.name)),
        _ => true,
    });
    match card.master.as_ref().or(stacked.map(|device| &device.name)) {
        Some(user) => Err(Obstacle::InUse { card: card.name.clone(), user: user.clone() }),
        None => Ok(()),
    }
}

/// Checks for signs that a provider owns the network.
pub(crate) fn check_hosting(network: &Network, card: &Device) -> Result<(), Obstacle> {
    match cloud_evidence().or_else(|| address_evidence(network, card)) {
        Some(evidence) => Err(Obstacle::Hosted { evidence }),
        None => Ok(()),
    }
}

fn cloud_evidence() -> Option<String> {
    let mut dmi = String::new();
    for field in ["sys_vendor", "product_name", "chassis_asset_tag"] {
        dmi += &fs::read_to_string(format!("/sys/class/dmi/id/{field}")).unwrap_or_default();
    }
    if let Some(vendor) = CLOUD_VENDORS.iter().find(|vendor| dmi.contains(**vendor)) {
        return Some(format!("its firmware says {vendor}"));
    }
    let source = fs::read_to_string("/run/cloud-init/cloud-id").ok()?;
    let source = source.trim();
    (!LOCAL_DATA_SOURCES.contains(&source)).then(|| format!("cloud-init runs on {source}"))
}

fn address_evidence(network: &Network, card: &Device) -> Option<String> {
    let subnets = card.addresses.iter().filter_map(|address| {
        IpNet::new(address.local.filter(IpAddr::is_ipv4)?, address.prefixlen).ok()
    });
    let subnets = Vec::from_iter(subnets);
    let first = subnets.first()?;
    if subnets.iter().all(|subnet| matches!(subnet.addr(), IpAddr::V4(ip) if is_public(ip))) {
        return Some(format!("{} has the public address {}", card.name, first.addr()));
    }
    let routes = network.default_routes();
    let gateway = routes.iter().find(|route| route.dev == card.name && !route.is_ipv6)?.gateway?;
    let is_on_subnet = subnets.iter().any(|subnet| subnet.contains(&gateway));
    (!is_on_subnet).then(|| format!("the gateway {gateway} is outside the subnet of {first}"))
}

fn is_public(ip: Ipv4Addr) -> bool {
    let [first, second, ..] = ip.octets();
    // Shared address space (RFC 6598), and the range for benchmarks (RFC 2544).
    let is_reserved = matches!((first, second), (100, 64..=127) | (198, 18..=19));
    !(ip.is_private() || ip.is_link_local() || ip.is_documentation() || is_reserved)
}

/// Checks that a rollback is possible, and that no firewall rule or setting names the card.
pub(crate) fn check_host(card: &str) -> Result<(), UplinkError> {
    if !has_systemd() {
        return Err(Obstacle::NoSystemd.into());
    }
    if has_network_root() {
        return Err(Obstacle::NetworkRoot.into());
    }

    for command in FIREWALL_LISTINGS.into_iter().filter(|command| is_installed(command[0])) {
        // A tool fails if the kernel lacks its part of netfilter, which then has no rules.
        let listing = run(command).unwrap_or_default();
        if let Some(rule) = find_rule(&listing, card) {
            let card = card.to_owned();
            let listing = command.join(" ");
            return Err(Obstacle::Firewall { card, listing, rule: rule.to_owned() }.into());
        }
    }

    for path in DEPENDENT_FILES.into_iter().flat_map(expand_dir) {
        let text = fs::read_to_string(&path).unwrap_or_default();
        if let Some(line) = find_setting(&text, card) {
            return Err(Obstacle::at(&path, line, format!("this setting names {card}")).into());
        }
    }
    Ok(())
}

fn expand_dir(path: &str) -> Vec<PathBuf> {
    if !Path::new(path).is_dir() {
        return vec![path.into()];
    }
    let is_read =
        |path: &PathBuf| path.extension().is_some_and(|end| end == "conf" || end == "xml");
    files::list(path).into_iter().filter(is_read).collect()
}

fn has_network_root() -> bool {
    let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
    let command_line = fs::read_to_string("/proc/cmdline").unwrap_or_default();
    let prefixes = ["netroot=", "nfsroot=", "nbdroot=", "root=iscsi:", "rd.iscsi.", "iscsi_"];
    mounts.contains(" / nfs")
        || Path::new("/run/initramfs/open-iscsi.interface").exists()
        || command_line.split(' ').any(|word| prefixes.iter().any(|start| word.starts_with(start)))
}

/// Returns the first rule that names the card, also by a wildcard.
fn find_rule<'l>(listing: &'l str, card: &str) -> Option<&'l str> {
    let mut is_skipped = false;
    for line in listing.lines().map(str::trim) {
        // The rules of peerage follow the devices, and those of firewalld follow the connection.
        if let Some(table) = line.strip_prefix("table ") {
            is_skipped = table.contains(" peerage") || table.contains(" firewalld ");
        }
        if is_skipped || line.starts_with('#') {
            continue;
        }
        let mut words = line.split([' ', '"', ',', '{', '}']);
        let names_card = words.any(|word| {
            word.starts_with(char::is_alphanumeric)
                && WildMatch::new(&word.replace('+', "*")).matches(card)
        });
        if names_card {
            return Some(line);
        }
    }
    None
}

/// Returns the number of the first line that names the card outside a comment.
fn find_setting(text: &str, card: &str) -> Option<usize> {
    let index = text.lines().position(|line| {
        let setting = line.split(['#', ';']).next().unwrap_or(line);
        mentions(setting, card) || setting.contains(&format!(".conf.{card}."))
    })?;
    Some(index + 1)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn rules_that_name_the_card_are_found() {
        for rule in [
            "-A INPUT -i eth0 -j DROP",
            "-A POSTROUTING ! -o eth+ -j MASQUERADE",
            "iifname { \"lo\", \"eth0\" } accept",
            "oifname \"eth*\" masquerade",
            "100: from all iif eth0 lookup 7",
        ] {
            assert_eq!(
                find_rule(&format!("table inet filter {{\n\t{rule}\n}}"), "eth0"),
                Some(rule)
            );
        }
    }

    #[test]
    fn rules_for_other_devices_and_rules_that_follow_the_card_are_ignored() {
        let listing = "*filter\n-A FORWARD -i docker0 ! -o eth0.5 -j ACCEPT\n-A INPUT -i veth+ -j DROP\n\
            table inet firewalld {\niifname \"eth0\" goto public\n}\n\
            table ip peerage_guard {\niif { \"eth0\" } drop\n}";
        assert_eq!(find_rule(listing, "eth0"), None);
    }

    #[test]
    fn settings_that_name_the_card_are_found_outside_comments() {
        let text =
            "#interface \"eth0\" {\nnet.ipv4.conf.eth01.x = 1\nnet.ipv6.conf.eth0.accept_ra = 2";
        assert_eq!(find_setting(text, "eth0"), Some(3));
        assert_eq!(find_setting("<interface name=\"eth0\"/>", "eth0"), Some(1));
    }

    #[test]
    fn public_address_or_routed_gateway_suggests_a_provider() {
        let is_hosted = |address: &str, prefix: u8, gateway: &str| {
            let devices =
                json!([{"ifname": "eth0", "addr_info": [{"local": address, "prefixlen": prefix}]}]);
            let routes = json!([{"dst": "default", "dev": "eth0", "gateway": gateway}]);
            let network =
                Network::new(from_value(devices).unwrap(), from_value(routes).unwrap(), vec![]);
            address_evidence(&network, &network.devices[0]).is_some()
        };
        assert!(is_hosted("11.0.0.5", 26, "11.0.0.1"));
        assert!(is_hosted("10.0.0.5", 32, "10.0.0.1"));
        assert!(!is_hosted("192.168.1.5", 24, "192.168.1.1"));
        assert!(!is_hosted("100.64.1.5", 24, "100.64.1.1"));
    }

    #[test]
    fn tunnels_and_cards_with_a_macvlan_are_refused() {
        let devices = json!([
            {"ifname": "test0", "link_type": "ether"},
            {"ifname": "test0.5", "link": "test0", "linkinfo": {"info_kind": "vlan"}},
            {"ifname": "test1", "link_type": "ether"},
            {"ifname": "shim", "link": "test1", "linkinfo": {"info_kind": "macvlan"}},
            {"ifname": "test2", "link_type": "none", "linkinfo": {"info_kind": "wireguard"}},
        ]);
        let network = Network::new(from_value(devices).unwrap(), vec![], vec![]);
        let check = |name| check_device(&network, network.device(name).unwrap());
        assert_eq!(check("test0"), Ok(()));
        assert_eq!(check("test0.5"), Ok(()));
        assert!(matches!(check("test1"), Err(Obstacle::InUse { user, .. }) if user == "shim"));
        assert!(matches!(check("test2"), Err(Obstacle::UnsupportedDevice { .. })));
    }
}
