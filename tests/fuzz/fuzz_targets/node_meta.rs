//! Fuzzes the node metadata exchange. Each input piece is a message, in arrival order.

#![no_main]

use libfuzzer_sys::fuzz_target;
use peerage_fuzz::{DATACENTER, now, piece, pieces, write_seed_corpus};
use peerage_monitor_proto::node_meta::{MESSAGE_MAX, NodeMeta, NodeMetaTable};
use peerage_types::identity::Keypair;

fn key(n: u8) -> Keypair {
    Keypair::from_seed([n; 32])
}

/// Returns the node metadata table of one of two members.
fn book(n: u8) -> NodeMetaTable {
    let mut book = NodeMetaTable::new(key(n), DATACENTER, 1, &NodeMeta::default());
    book.set_members(&[key(1 - n).node_id()].into());
    book
}

/// Returns a request and a response from the other member.
fn sample() -> Vec<u8> {
    let heard = book(1).handle_message(now(0).mono, key(0).node_id(), &book(0).digest_message());
    let answer = heard.ok().and_then(|heard| heard.answer).expect("a question is answered");
    [piece(&book(1).digest_message()), piece(&answer)].concat()
}

fuzz_target!(
    init: write_seed_corpus([sample()]),
    |data: &[u8]| {
        let (mut book, from) = (book(0), key(1).node_id());
        for (at, message) in pieces(data).enumerate() {
            let heard = book.handle_message(now(at as u64 * 300).mono, from, message);
            let answer = heard.ok().and_then(|heard| heard.answer).unwrap_or_default();
            assert!(answer.len() <= MESSAGE_MAX && book.entries() <= 2);
        }
    }
);
