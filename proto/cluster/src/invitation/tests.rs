//! Tests that tokens round-trip in every format, and that damaged, forged and other-version tokens
//! give distinct errors.

use peerage_types::address::Address;
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::{Domain, Keypair};
use proptest::prelude::*;
use serde::Serialize;

use super::*;
use crate::strategies::address;

const LONG: &str = include_str!("long.txt");
const LONG_BARE: &str = include_str!("long_bare.txt");
const SHORT: &str = include_str!("short.txt");
const NAMED: &str = include_str!("named.txt");

fn sample_token() -> JoinInformation {
    let issuer = Keypair::from_seed([1; 32]);
    let secret = Secret::new([5; 16]);
    let terms = Terms {
        datacenter: DataCenterId([2; 16]),
        datacenter_name: "Home Lab".into(),
        issuer: issuer.node_id(),
        issuer_name: "pve-1".into(),
        invite: secret.key().invite_id(),
        seeds: vec![Seed {
            node: issuer.node_id(),
            addresses: vec![
                "192.0.2.1:4747".parse().unwrap(),
                "[2001:db8::1]:4747".parse().unwrap(),
            ],
        }],
        issued_ms: 1,
        expires_ms: 2,
        uses: Some(3),
        node_name: Some("pve-*".into()),
        strict: false,
    };
    JoinInformation { invitation: Invitation::issue(terms, &issuer), secret: Some(secret) }
}

#[test]
fn limited_or_strict_terms_need_a_usage_query() {
    let terms = sample_token().invitation.terms().clone();
    let needs_query = |uses, strict| {
        let terms = Terms { uses, strict, ..terms.clone() };
        [terms.issuer, NodeId([9; 32])].map(|member| terms.needs_usage_query(member))
    };
    assert_eq!(needs_query(None, false), [false, false]);
    assert_eq!(needs_query(None, true), [false, true]);
    assert_eq!(needs_query(Some(3), false), [true, true]);
}

#[test]
fn token_round_trips_across_line_breaks() {
    let token = sample_token();
    let text = token.to_string();
    assert_eq!(JoinInformation::parse(&text).unwrap(), token);
    let broken: Vec<String> =
        text.as_bytes().chunks(60).map(|c| String::from_utf8(c.to_vec()).unwrap()).collect();
    assert_eq!(JoinInformation::parse(&broken.join("\r\n ")).unwrap(), token);
}

#[test]
fn altered_or_truncated_token_is_rejected() {
    let text = sample_token().to_string();
    for at in 0..text.len() {
        let mut altered = text.clone().into_bytes();
        altered[at] = if altered[at] == b'A' { b'B' } else { b'A' };
        let altered = String::from_utf8(altered).unwrap();
        assert!(JoinInformation::parse(&altered).is_err(), "altered at {at}");
        assert!(JoinInformation::parse(&text[..at]).is_err(), "cut at {at}");
    }
}

#[test]
fn token_without_secret_accepts_its_password() {
    let whole = sample_token();
    let bare = JoinInformation { secret: None, ..whole.clone() };
    let read = JoinInformation::parse(&bare.to_string()).unwrap();
    assert_eq!(read.secret, None);
    let password = whole.secret.unwrap().password();
    let secret = Secret::from_password(&password.to_uppercase().replace('-', " ")).unwrap();
    assert!(read.matches_secret(&secret));
    assert!(!read.matches_secret(&Secret::new([6; 16])));
    assert_eq!(Secret::from_password("nonsense!").unwrap_err(), TokenError::Password);
}

#[test]
fn pasted_whitespace_and_comments_are_ignored() {
    let token = sample_token();
    let text = token.to_string();
    let (head, tail) = text.split_at(50);
    let pasted = format!("\u{feff}# for pve-7\r\n{head}\u{200b}\r\n# more\r\n {tail}\r\n");
    assert_eq!(JoinInformation::parse(&pasted).unwrap(), token);
    let password = format!("\u{feff}{}\r\n", token.secret.unwrap().password());
    assert!(Secret::from_password(&password).is_ok());
}

#[test]
fn completeness_follows_length_and_checksum() {
    let whole = sample_token();
    let bare = JoinInformation { secret: None, ..whole.clone() };
    for text in [whole.to_string(), bare.to_string()] {
        for at in 0..text.len() {
            assert_eq!(progress(&text[..at]), Progress::More, "the first {at}");
        }
        assert_eq!(progress(&text), Progress::Whole);
        assert_eq!(
            progress(&format!("\u{feff}{}\r\n{}", &text[..70], &text[70..])),
            Progress::Whole
        );
    }
    let mut damaged = whole.to_string();
    damaged.replace_range(60..61, if &damaged[60..61] == "A" { "B" } else { "A" });
    for invalid in
        [&damaged, &format!("{whole}A"), "hello", "peerage2-AAAA", "peerage1-!", "peerage1-zzzz"]
    {
        assert_eq!(progress(invalid), Progress::Wrong, "{invalid}");
    }
    assert_eq!(progress(""), Progress::More);
}

#[test]
fn long_format_tokens_still_parse() {
    let whole = sample_token();
    let bare = JoinInformation { secret: None, ..whole.clone() };
    for (text, token) in [(LONG, whole), (LONG_BARE, bare)] {
        assert_eq!(JoinInformation::parse(text).unwrap(), token);
        let text = text::join_wrapped_token(text);
        assert_eq!(progress(&text), Progress::Whole);
        for at in 0..text.len() {
            assert_ne!(progress(&text[..at]), Progress::Whole, "the first {at}");
            assert!(JoinInformation::parse(&text[..at]).is_err(), "cut at {at}");
        }
        assert!(token.to_string().len() < text.len() * 3 / 5);
    }
}

/// A newer version signs terms with a field that this version does not know. The token must keep
/// the signed bytes, or the signature would break.
#[test]
fn terms_with_unknown_fields_keep_their_encoding() {
    #[derive(Serialize)]
    struct Newer {
        #[serde(flatten)]
        terms: Terms,
        colour: &'static str,
    }
    let issuer = Keypair::from_seed([1; 32]);
    let JoinInformation { invitation, secret } = sample_token();
    let body = codec::encode(&Newer { terms: invitation.terms, colour: "red" });
    let signature = issuer.sign(Domain::Invite, &body);
    let invitation = Invitation::verify(&body, &signature).unwrap();
    let token = JoinInformation { invitation, secret };
    assert_eq!(JoinInformation::parse(&token.to_string()).unwrap(), token);
    assert_eq!(token.invitation.body(), body);
}

#[test]
fn short_format_matches_golden_file() {
    assert_eq!(sample_token().to_string(), text::join_wrapped_token(SHORT));
}

fn sample_with_host_name() -> JoinInformation {
    let JoinInformation { invitation, secret } = sample_token();
    let mut terms = invitation.terms;
    terms.seeds[0].addresses[0] = "pve-1.example.org:4747".parse().unwrap();
    let invitation = Invitation::issue(terms, &Keypair::from_seed([1; 32]));
    JoinInformation { invitation, secret }
}

#[test]
fn host_name_costs_its_length_plus_one_byte() {
    let text = sample_with_host_name().to_string();
    assert_eq!(text, text::join_wrapped_token(NAMED));
    assert_eq!(JoinInformation::parse(&text).unwrap(), sample_with_host_name());
    let bytes = |text: &str| BASE64URL_NOPAD.decode(&text.as_bytes()[PREFIX.len()..]).unwrap();
    let instead_of_ipv4 = "pve-1.example.org".len() + 1 - 4;
    assert_eq!(bytes(&text).len(), bytes(&sample_token().to_string()).len() + instead_of_ipv4);
}

/// With four host names of nearly maximum length per contact member (seed), the invitation fits the
/// size limit for one member but not for the maximum number.
#[test]
fn long_host_names_fit_for_one_seed_but_not_all() {
    let JoinInformation { invitation, .. } = sample_token();
    let mut terms = invitation.terms;
    let name = |n: usize| format!("{n}{}.lan:4747", ".a-part-of-a-name".repeat(14));
    let addresses: Vec<Address> = (1..=4).map(|n| name(n).parse().unwrap()).collect();
    terms.seeds = vec![Seed { node: NodeId([3; 32]), addresses }; SEEDS_MAX];
    assert!(!terms.fit());
    terms.seeds.truncate(1);
    assert!(terms.fit());
    let token = issue_token(terms, true);
    assert_eq!(JoinInformation::parse(&token.to_string()).unwrap(), token);
}

#[test]
fn invalid_host_name_is_reported_as_damaged() {
    let text = sample_with_host_name().to_string();
    let mut bytes = BASE64URL_NOPAD.decode(&text.as_bytes()[PREFIX.len()..]).unwrap();
    let at = bytes.windows(5).position(|window| window == b"pve-1").unwrap();
    // `pve-1` occurs first as the issuer's name. Find its second occurrence, in the address.
    let at = at + 1 + bytes[at + 1..].windows(5).position(|w| w == b"pve-1").unwrap();
    bytes[at] = b'-';
    let end = bytes.len() - CHECK_LEN;
    let check = checksum(&bytes[..end]);
    bytes[end..].copy_from_slice(&check);
    let text = format!("{PREFIX}{}", BASE64URL_NOPAD.encode(&bytes));
    assert_eq!(JoinInformation::parse(&text).unwrap_err(), TokenError::Damaged);
}

/// A token whose terms were altered without the issuer's key is rejected as forged.
#[test]
fn short_token_with_altered_terms_is_rejected_as_forged() {
    let JoinInformation { invitation, secret } = sample_token();
    let terms = Terms { uses: Some(99), ..invitation.terms };
    let body = codec::encode(&terms).into();
    let invitation = Invitation { terms, body, signature: invitation.signature };
    let token = JoinInformation { invitation, secret };
    assert_eq!(JoinInformation::parse(&token.to_string()).unwrap_err(), TokenError::Forged);
}

#[test]
fn unknown_flag_or_format_is_a_version_error() {
    let later = |content: &[u8], form: u16| {
        let mut bytes = (form | content.len() as u16).to_be_bytes().to_vec();
        bytes.extend(content);
        bytes.extend(checksum(&bytes));
        let text = format!("{PREFIX}{}", BASE64URL_NOPAD.encode(&bytes));
        JoinInformation::parse(&text).unwrap_err()
    };
    assert_eq!(later(&[0x80; 60], TokenFormat::SHORT), TokenError::Version, "a mark");
    assert_eq!(later(&[0; 60], TokenFormat::BITS), TokenError::Version, "a form");
    assert_eq!(later(&[0; 60], TokenFormat::SHORT), TokenError::Damaged, "neither");
}

#[test]
fn non_tokens_give_specific_errors() {
    let parse_error = |text: &str| JoinInformation::parse(text).unwrap_err();
    assert_eq!(parse_error("hello"), TokenError::NotJoinInformation);
    assert_eq!(parse_error("peerage2-AAAA"), TokenError::Version);
    assert_eq!(parse_error("peerage1-AAAA"), TokenError::Damaged);
    assert_eq!(parse_error(""), TokenError::NotJoinInformation);
}

/// Generates names of at most 16 bytes.
fn arbitrary_name() -> impl Strategy<Value = String> {
    prop_oneof!["[ -~]{1,16}", "[a-z0-9-]{16}", "[äöüß]{1,8}", "[一-三]{1,5}"]
}

/// Generates invitation terms that list no members to contact and were issued before the year 2109.
fn arbitrary_terms() -> impl Strategy<Value = Terms> {
    let times = (0..1_u64 << 42, 0..1_u64 << 42);
    let what = (arbitrary_name(), arbitrary_name(), any::<Option<u32>>(), any::<bool>());
    (any::<[u8; 16]>(), times, what).prop_map(|(datacenter, times, what)| Terms {
        datacenter: DataCenterId(datacenter),
        datacenter_name: what.0,
        issuer: Keypair::from_seed([1; 32]).node_id(),
        issuer_name: what.1,
        invite: Secret::new([5; 16]).key().invite_id(),
        seeds: Vec::new(),
        issued_ms: times.0,
        expires_ms: times.0 + times.1,
        uses: what.2,
        node_name: None,
        strict: what.3,
    })
}

fn issue_token(terms: Terms, with_secret: bool) -> JoinInformation {
    let invitation = Invitation::issue(terms, &Keypair::from_seed([1; 32]));
    let secret = with_secret.then(|| Secret::new([5; 16]));
    JoinInformation { invitation, secret }
}

proptest! {
    #[test]
    fn token_length_is_300_plus_60_per_extra_seed(
        terms in arbitrary_terms(),
        seeds in prop::collection::vec(any::<([u8; 32], [u8; 4], u16)>(), 0..SEEDS_MAX),
        own in any::<([u8; 4], u16)>(),
        with_secret: bool,
    ) {
        let further = seeds.len();
        let seed = |node, address: ([u8; 4], u16)| {
            Seed { node, addresses: vec![Address::Ip(address.into())] }
        };
        let others = seeds.into_iter().map(|(id, ip, port)| seed(NodeId(id), (ip, port)));
        let seeds = std::iter::once(seed(terms.issuer, own)).chain(others).collect();
        let token = issue_token(Terms { seeds, ..terms }, with_secret);
        let text = token.to_string();
        prop_assert!(text.len() <= 300 + 60 * further, "{} characters: {text}", text.len());
        prop_assert_eq!(JoinInformation::parse(&text).unwrap(), token);
    }

    #[test]
    fn arbitrary_tokens_round_trip(
        terms in arbitrary_terms(),
        seeds in prop::collection::vec(
            (any::<[u8; 32]>(), prop::collection::vec(address(), 0..8)),
            0..=SEEDS_MAX,
        ),
        times: (u64, u64),
        node_name in prop::option::of("\\PC{0,64}"),
        with_secret: bool,
    ) {
        let seed = |(node, addresses)| Seed { node: NodeId(node), addresses };
        let seeds = seeds.into_iter().map(seed).collect();
        let (issued_ms, expires_ms) = times;
        let terms = Terms { seeds, issued_ms, expires_ms, node_name, ..terms };
        let token = issue_token(terms, with_secret);
        prop_assert_eq!(JoinInformation::parse(&token.to_string()).unwrap(), token);
    }

    #[test]
    fn arbitrary_content_is_rejected(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
        let mut short = TokenFormat::Short { content: bytes.len() }.to_header().unwrap().to_vec();
        short.extend(&bytes);
        for mut whole in [bytes, short] {
            whole.extend(checksum(&whole));
            let text = format!("{PREFIX}{}", BASE64URL_NOPAD.encode(&whole));
            prop_assert!(JoinInformation::parse(&text).is_err());
        }
    }

    #[test]
    fn arbitrary_text_is_rejected(text in "\\PC*") {
        prop_assert!(JoinInformation::parse(&text).is_err());
        prop_assert_ne!(progress(&text), Progress::Whole);
    }
}

#[test]
fn token_is_read_from_the_whole_join_command() {
    let token = sample_token().to_string();
    for line in ["  peerage join ", "root@peerage1-a:~$ sudo /usr/bin/peerage join "] {
        let pasted = format!("{line}{token}\n");
        assert_eq!(progress(&pasted), Progress::Whole, "{pasted}");
        assert_eq!(JoinInformation::parse(&pasted).unwrap().to_string(), token);
    }
    assert!(JoinInformation::parse(&format!("peerage leave {token}")).is_err());
}
