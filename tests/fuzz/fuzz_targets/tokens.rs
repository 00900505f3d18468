//! Fuzzes the parsers for secrets: Join Information, API tokens and session tickets.

#![no_main]

use libfuzzer_sys::fuzz_target;
use peerage_access_proto::{ApiToken, Ticket};
use peerage_cluster::invitation::{Invitation, JoinInformation, Secret, Seed, Terms, progress};
use peerage_fuzz::{DATACENTER, now, write_seed_corpus};
use peerage_types::id::TokenId;
use peerage_types::identity::Keypair;

/// Returns valid Join Information, a join password and an API token, as seeds for the fuzzer.
fn samples() -> Vec<Vec<u8>> {
    let issuer = Keypair::from_seed([1; 32]);
    let secret = Secret::new([7; 16]);
    let seed = Seed { node: issuer.node_id(), addresses: vec!["10.0.0.1:4747".parse().unwrap()] };
    let terms = Terms {
        datacenter: DATACENTER,
        datacenter_name: "Home Lab".into(),
        issuer: issuer.node_id(),
        issuer_name: "pve-1".into(),
        invite: secret.key().invite_id(),
        seeds: vec![seed],
        issued_ms: now(0).wall_ms,
        expires_ms: now(1000).wall_ms,
        uses: Some(1),
        node_name: None,
        strict: false,
    };
    let password = secret.password();
    let invitation = Invitation::issue(terms, &issuer);
    let information = JoinInformation { invitation, secret: Some(secret) }.to_string();
    let token = ApiToken::new(TokenId([3; 16]), [4; 24]).text();
    [information, password, token].map(String::into_bytes).into()
}

fuzz_target!(
    init: write_seed_corpus(samples()),
    |text: &str| {
        if let Ok(information) = JoinInformation::parse(text) {
            let again = JoinInformation::parse(&information.to_string()).expect("it reads back");
            assert_eq!(again.invitation.terms(), information.invitation.terms());
        }
        let _ = progress(text);
        let _ = Secret::from_password(text);
        if let Ok(token) = ApiToken::read(text) {
            assert_eq!(token.text(), text.trim());
        }
        let _ = Ticket::read(text);
    }
);
