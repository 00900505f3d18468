//! The table of all sections.

mod acme;
mod certs;
mod hosts;
mod images;
mod metrics;
mod network;
mod notify;
mod options;
mod programs;
mod storage;

use super::format::LINE;
use super::{Help, Kind, Rule, Section, Type};

/// All sections, sorted by name.
pub static SECTIONS: &[Section] = &[
    acme::ACCOUNTS,
    acme::PLUGINS,
    certs::CA,
    certs::CERTS,
    programs::CREDENTIALS,
    programs::HOOKS,
    hosts::HOSTS,
    images::IMAGES,
    metrics::METRICS,
    network::NETWORK,
    notify::NOTIFY,
    options::OPTIONS,
    storage::STORAGE,
    programs::TEMPLATES,
    hosts::TIME,
    hosts::TRUST,
];

const fn help(english: &'static str, chinese: &'static str) -> Help {
    Help { english, chinese }
}

const fn document_type(
    name: &'static str,
    english: &'static str,
    chinese: &'static str,
    fields: &'static [&'static [Rule]],
) -> Type {
    Type { name, help: help(english, chinese), fields }
}

const COMMENT: Rule = Rule::new("comment", Kind::Text(LINE), "An optional comment", "給人看的備註");

const DISABLE: Rule =
    Rule::new("disable", Kind::Switch, "Disable it, but keep its settings", "保留但不使用")
        .with_default("false");

const NODES: Rule = Rule::new(
    "nodes",
    Kind::List(&Kind::Node),
    "The nodes that use it; all nodes if unset",
    "使用它的節點；未設定時為所有節點",
);

/// A TCP or UDP port.
const PORT: Kind = Kind::Whole(1, 65_535);
