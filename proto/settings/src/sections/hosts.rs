//! Schemas of basic host configuration: host names, NTP and trusted CAs.

use super::{COMMENT, DISABLE, Kind, NODES, Rule, Section, help};
use crate::format::{CERTIFICATES, DOMAIN, HOST, ID, IP, TIME_ZONE};

pub(super) const HOSTS: Section = Section {
    name: "hosts",
    help: help(
        "Names of hosts with their addresses, for all nodes",
        "供所有節點使用的主機名稱與位址",
    ),
    id: None,
    fields: &[
        Rule::new(
            "members",
            Kind::Switch,
            "List the members with their current addresses",
            "列出成員目前的位址",
        )
        .with_default("true"),
        Rule::new(
            "domain",
            Kind::Text(DOMAIN),
            "The domain appended to the members' names",
            "成員名稱之後的網域",
        ),
        Rule::new(
            "entries",
            Kind::Named(&Kind::List(&Kind::Text(IP))),
            "Additional names, each with its addresses",
            "其他名稱與其位址",
        ),
        Rule::new(
            "known-hosts",
            Kind::Switch,
            "Add the members' host keys to SSH's known hosts",
            "將成員的主機金鑰提供給 SSH",
        )
        .with_default("false"),
        Rule::new(
            "nftables",
            Kind::Switch,
            "Keep the members' addresses in nftables sets",
            "將成員的位址放入 nftables 集合",
        )
        .with_default("false"),
        NODES,
        DISABLE,
        COMMENT,
    ],
    types: &[],
};

pub(super) const TIME: Section = Section {
    name: "time",
    help: help("NTP servers and the time zone", "時間伺服器與時區"),
    id: None,
    fields: &[
        Rule::new("servers", Kind::List(&Kind::Text(HOST)), "The NTP servers", "時間伺服器（NTP）"),
        Rule::new(
            "fallback",
            Kind::List(&Kind::Text(HOST)),
            "The fallback NTP servers",
            "備用的時間伺服器",
        ),
        Rule::new(
            "zone",
            Kind::Text(TIME_ZONE),
            "The time zone, for your templates and hooks; peerage does not set it",
            "時區，供範本與掛鉤使用；peerage 不會設定它",
        ),
        NODES,
        DISABLE,
        COMMENT,
    ],
    types: &[],
};

pub(super) const TRUST: Section = Section {
    name: "trust",
    help: help("Certificate authorities that all nodes trust", "所有節點信任的憑證機構"),
    id: Some(ID),
    fields: &[
        Rule::new(
            "certificates",
            Kind::Text(CERTIFICATES),
            "The certificates of the authority",
            "憑證機構的憑證",
        )
        .required(),
        NODES,
        DISABLE,
        COMMENT,
    ],
    types: &[],
};
