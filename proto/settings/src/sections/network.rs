//! Schema of network settings: zones, virtual networks and node interfaces.

use super::{COMMENT, DISABLE, Kind, NODES, PORT, Rule, Section, Type, document_type, help};
use crate::format::{
    HOST, ID, INTERFACE, IP, IPV4, IPV4_IN_NETWORK, IPV6, IPV6_IN_NETWORK, LINE, NETWORK as CIDR,
    VLAN_RANGES,
};

pub(super) const NETWORK: Section = Section {
    name: "network",
    help: help(
        "Zones with their networks, and the interfaces of nodes",
        "區域、虛擬網路與節點的網路介面",
    ),
    id: Some(ID),
    fields: &[NODES, DISABLE, COMMENT],
    types: TYPES,
};

/// The document types of the `network` section that define a network zone.
const ZONES: &[&str] = &["simple", "vlan", "qinq", "vxlan", "evpn"];

/// A VLAN id (IEEE 802.1Q).
const VLAN: Kind = Kind::Whole(1, 4094);

/// A 24-bit VXLAN network identifier (RFC 7348).
const VNI: Kind = Kind::Whole(1, 16_777_215);

const TYPES: &[Type] = &[
    document_type(
        "bond",
        "A bond of several interfaces",
        "將多個介面合而為一",
        &[INTERFACES, BOND],
    ),
    document_type(
        "bridge",
        "A bridge to which guests are connected",
        "連接客體的橋接器",
        &[INTERFACES, BRIDGE],
    ),
    document_type("eth", "A network card", "網路卡", &[INTERFACES]),
    document_type(
        "evpn",
        "A zone over routed networks, with BGP",
        "以 BGP 跨路由網路的區域",
        &[ZONE, EVPN],
    ),
    document_type(
        "qinq",
        "A zone of VLANs in a VLAN",
        "VLAN 中的 VLAN 區域",
        &[ZONE, BRIDGED, QINQ],
    ),
    document_type("simple", "An isolated zone on each node", "各節點獨立的區域", &[ZONE, SIMPLE]),
    document_type("subnet", "A subnet of a virtual network", "虛擬網路的位址", &[SUBNET]),
    document_type("vlan", "A zone of VLANs on a bridge", "橋接器上的 VLAN 區域", &[ZONE, BRIDGED]),
    document_type(
        "vlan-interface",
        "A VLAN interface",
        "VLAN 中的介面",
        &[INTERFACES, VLAN_INTERFACE],
    ),
    document_type("vnet", "A network in a zone", "區域中的虛擬網路", &[VNET]),
    document_type(
        "vxlan",
        "A zone of tunnels between nodes",
        "節點間以通道連接的區域",
        &[ZONE, VXLAN],
    ),
];

const ZONE: &[Rule] = &[
    Rule::new(
        "mtu",
        MTU,
        "The MTU, in bytes; derived from the underlying network if unset",
        "最大封包（位元組）；未設定時依下層網路而定",
    ),
    Rule::new(
        "routed-zones",
        Kind::List(&Kind::Document("network", ZONES)),
        "The other zones to and from which its subnets are routed",
        "與其子網路互相路由的其他區域",
    ),
];

const MTU: Kind = Kind::Whole(1280, 65_520);

const LEGACY: Rule = Rule::new(
    "legacy",
    Kind::Switch,
    "Keep the legacy routing, NAT, MTU and DNS; on if unset and the network was created with them",
    "保留舊式的路由、NAT、MTU 與 DNS；未設定且網路以舊式建立時為開啟",
);

const SIMPLE: &[Rule] =
    &[Rule::new("dhcp", Kind::Switch, "Assign addresses by DHCP", "以 DHCP 分配位址")
        .with_default("false")];

const BRIDGED: &[Rule] =
    &[Rule::new("bridge", Kind::Text(INTERFACE), "The bridge on each node", "各節點的橋接器")
        .required()];

const QINQ: &[Rule] = &[
    Rule::new("tag", VLAN, "The outer VLAN", "外層 VLAN").required(),
    Rule::new(
        "vlan-protocol",
        Kind::Choice(&["802.1q", "802.1ad"]),
        "The protocol of the outer VLAN",
        "外層 VLAN 的協定",
    )
    .with_default("802.1q"),
];

const VXLAN: &[Rule] = &[
    Rule::new(
        "peers",
        Kind::List(&Kind::Text(HOST)),
        "The tunnel peers; the nodes of the zone if unset",
        "通道另一端；未設定時為所有節點",
    ),
    Rule::new("vxlan-port", PORT, "The UDP port without encryption", "未加密時的 UDP 連接埠")
        .with_default("4789"),
    Rule::new(
        "encrypted",
        Kind::Switch,
        "Encrypt the tunnels with WireGuard, provided that all peers are members",
        "所有對端皆為成員時，以 WireGuard 加密通道",
    )
    .with_default("true"),
    Rule::new(
        "family",
        Kind::Choice(&["ipv4", "ipv6"]),
        "The address family of the tunnels; chosen when a vnet is created if unset",
        "通道的位址族；未設定時於建立虛擬網路時決定",
    ),
];

const EVPN: &[Rule] = &[
    Rule::new("vrf-vxlan", VNI, "The VXLAN ID of the VRF", "路由網路的編號").required(),
    Rule::new("asn", Kind::Whole(1, 4_294_967_295), "The autonomous system number", "自治系統編號")
        .required(),
    Rule::new(
        "peers",
        Kind::List(&Kind::Text(HOST)),
        "The BGP peers; all nodes if unset",
        "對接的路由器；未設定時為所有節點",
    ),
];

const VNET: &[Rule] = &[
    Rule::new("zone", Kind::Document("network", ZONES), "The zone", "區域").required(),
    Rule::new(
        "tag",
        VNI,
        "Its VLAN or VXLAN ID; required, except in a simple or QinQ zone",
        "除了簡易區域與 QinQ 區域，都必須填寫",
    ),
    Rule::new("alias", Kind::Text(LINE), "Another name", "別名"),
    Rule::new(
        "vlanaware",
        Kind::Switch,
        "Let guests use VLANs of their own",
        "允許客體使用自己的 VLAN",
    )
    .with_default("false"),
    Rule::new("isolate-ports", Kind::Switch, "Guests cannot reach each other", "客體之間互相隔離")
        .with_default("false"),
    LEGACY,
];

const SUBNET: &[Rule] = &[
    Rule::new("vnet", Kind::Document("network", &["vnet"]), "The network", "虛擬網路").required(),
    Rule::new("cidr", Kind::Text(CIDR), "The addresses", "位址範圍").required(),
    Rule::new("gateway", Kind::Text(IP), "The gateway", "閘道"),
    Rule::new(
        "snat",
        Kind::Switch,
        "Use source NAT to the node's address for traffic to other networks",
        "以節點位址連往其他網路",
    )
    .with_default("false"),
    Rule::new(
        "dhcp-range",
        Kind::List(&Kind::Group(RANGE)),
        "The DHCP address ranges",
        "DHCP 分配的位址",
    ),
    Rule::new(
        "dhcp-dns-server",
        Kind::Text(IP),
        "The DNS server announced by DHCP",
        "DHCP 指定的 DNS 伺服器",
    ),
    Rule::new(
        "allow-from",
        Kind::List(&Kind::Text(CIDR)),
        "With snat, the outside networks that may connect to its guests",
        "使用 SNAT 時，可連入其客體的外部網路",
    ),
    Rule::new(
        "allow-to",
        Kind::List(&Kind::Text(CIDR)),
        "The link-local services and storage servers that its guests may reach, as networks",
        "其客體可連往的鏈路本機服務與儲存伺服器所在的網路",
    ),
];

const RANGE: &[Rule] = &[
    Rule::new("start", Kind::Text(IP), "The first address", "第一個位址").required(),
    Rule::new("end", Kind::Text(IP), "The last address", "最後一個位址").required(),
];

const INTERFACES: &[Rule] = &[
    Rule::new(
        "iface",
        Kind::Text(INTERFACE),
        "The name of the device; the document's name if unset",
        "裝置名稱；未設定時為文件名稱",
    ),
    Rule::new("cidr", Kind::Text(IPV4_IN_NETWORK), "Its IPv4 address", "IPv4 位址"),
    Rule::new("cidr6", Kind::Text(IPV6_IN_NETWORK), "Its IPv6 address", "IPv6 位址"),
    Rule::new("gateway", Kind::Text(IPV4), "The IPv4 gateway", "IPv4 閘道"),
    Rule::new("gateway6", Kind::Text(IPV6), "The IPv6 gateway", "IPv6 閘道"),
    Rule::new("mtu", MTU, "The MTU, in bytes", "最大封包（位元組）"),
    Rule::new("autostart", Kind::Switch, "Bring it up when the host starts", "開機時啟用")
        .with_default("true"),
];

const BRIDGE: &[Rule] = &[
    Rule::new(
        "bridge_ports",
        Kind::List(&Kind::Text(INTERFACE)),
        "The interfaces that it connects",
        "所連接的介面",
    ),
    Rule::new(
        "bridge_vlan_aware",
        Kind::Switch,
        "Let guests use VLANs of their own",
        "允許客體使用自己的 VLAN",
    )
    .with_default("false"),
    Rule::new(
        "bridge_vids",
        Kind::Text(VLAN_RANGES),
        "The allowed VLANs, such as 2-4094",
        "允許通過的 VLAN，例如 2-4094",
    )
    .with_default("2-4094"),
    LEGACY,
];

const BOND: &[Rule] = &[
    Rule::new("slaves", Kind::List(&Kind::Text(INTERFACE)), "The bonded interfaces", "合併的介面")
        .required(),
    Rule::new(
        "bond_mode",
        Kind::Choice(&[
            "balance-rr",
            "active-backup",
            "balance-xor",
            "broadcast",
            "802.3ad",
            "balance-tlb",
            "balance-alb",
        ]),
        "The bonding mode",
        "流量分配方式",
    )
    .with_default("balance-rr"),
    Rule::new("bond-primary", Kind::Text(INTERFACE), "The primary interface", "優先使用的介面"),
    Rule::new(
        "bond_xmit_hash_policy",
        Kind::Choice(&["layer2", "layer2+3", "layer3+4"]),
        "The transmit hash policy",
        "決定封包介面的依據",
    )
    .with_default("layer2"),
];

const VLAN_INTERFACE: &[Rule] = &[
    Rule::new("vlan-raw-device", Kind::Text(INTERFACE), "The underlying interface", "下層介面")
        .required(),
    Rule::new("vlan-id", VLAN, "The VLAN", "VLAN 編號").required(),
];
