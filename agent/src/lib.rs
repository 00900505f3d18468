//! The agent of peerage: the hands to the rules of `peerage_proto`.
//!
//! The same nouns as the rules, as rooms whose tasks each own their state. [`store`], [`mesh`],
//! [`host`] and [`resolver`] are the world outside; [`replica`], [`feed`], [`admission`] and
//! [`notices`] stand on them; [`membership`] carries between them while the node belongs to a Data
//! Center; [`backup`] reads what was kept of one; [`node`] takes it in and out, and [`door`] says who gets
//! past it; [`apply`] brings the settings to the programs of the host, and [`hands`] do for it what takes root;
//! [`certs`] gets certificates, with [`acme`] and [`challenges`]; [`guests`] knows the VMs and containers of all nodes, those
//! of this host from its [`engines`];
//! [`api`] is what can be asked of the node, [`http`] and [`cli`] how; [`monitoring`] tells other systems how it
//! is doing; [`guide`] is what people read about it; [`daemon`] puts it all together, and [`demo`] shows it.

pub mod access;
pub mod acme;
pub mod admission;
pub mod api;
pub mod apply;
pub mod backup;
pub mod certs;
pub mod challenges;
pub mod cli;
pub mod daemon;
pub mod demo;
pub mod door;
pub mod engines;
pub mod feed;
mod formats;
pub mod guests;
pub mod guide;
pub mod hands;
pub mod host;
pub mod http;
pub mod membership;
pub mod mesh;
pub mod monitoring;
pub mod node;
pub mod notices;
pub mod outside;
pub mod repeats;
pub mod replica;
pub mod resolver;
pub mod store;
pub mod web;

#[cfg(test)]
mod tests;
