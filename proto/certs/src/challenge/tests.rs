use peerage_types::codec::golden::{Sample, assert_golden};

use super::*;

#[test]
fn token_cannot_contain_a_path_or_markup() {
    assert!(is_token("evaGxfADs6pSRb2LAv9IZf17Dt3juxGJ-PCt92wr_oA"));
    for text in ["", "..", "a/b", "<b>", "a=", "a%2f", "é", &"a".repeat(256)] {
        assert!(!is_token(text), "{text}");
        assert!(ChallengeRequest::decode(&lease_request(text).encode()).is_err(), "{text}");
    }
}

#[test]
fn txt_value_is_hash_of_key_authorization() {
    assert_eq!(key_authorization("token", "print"), "token.print");
    assert_eq!(txt_value("token", "print"), "geGXac0jpnr_GBoGGXIb8nnygzls1TYLC3imeqgZSLw");
}

#[test]
fn requests_and_replies_match_golden_file() {
    let claim = Claim {
        plugin: "web".into(),
        names: vec!["a.test".into()],
        thumbprint: "print".into(),
        account_url: "https://ca.test/1".into(),
        caa_identities: vec!["ca.test".into()],
    };
    let challenges = vec![Challenge { name: "a.test".into(), token: "token".into() }];
    let question =
        |name, value| Sample::of(name, value, ChallengeRequest::encode, ChallengeRequest::decode);
    let reply = |name, value| Sample::of(name, value, Reply::encode, Reply::decode);
    let samples = [
        question("lease", lease_request("token")),
        question(
            "withdraw",
            ChallengeRequest::Withdraw { plugin: "web".into(), tokens: vec!["token".into()] },
        ),
        question("close", ChallengeRequest::Close(7)),
        question("check", ChallengeRequest::Check { claim, challenges }),
        reply("done", Reply::Done),
        reply("refused", Reply::Refused("why".into())),
        reply("seen", Reply::Seen(vec![observation(Some("why"))])),
    ];
    assert_golden(include_str!("golden.txt"), &samples);
}

#[test]
fn peer_reply_is_bounded_with_failures_first() {
    let mut many = vec![observation(None); 2 * FINDINGS_MAX];
    many.push(observation(Some(&"\u{1b}x".repeat(9999))));
    let Ok(Reply::Seen(read)) = Reply::decode(&Reply::Seen(many).encode()) else { panic!() };
    assert_eq!(read.len(), FINDINGS_MAX);
    assert_eq!(read[0].fault.as_deref(), Some(truncate_message(&" x".repeat(9999))));
}

#[test]
fn the_longest_reply_fits_a_frame() {
    let long = "x".repeat(9999);
    let one = ChallengeObservation {
        name: long.clone(),
        target: long.clone(),
        ..observation(Some(&long))
    };
    let reply = Reply::Seen(vec![one; 2 * FINDINGS_MAX]).bounded();
    assert_eq!(Reply::decode(&reply.encode()), Ok(reply));
}

#[test]
fn missing_route_fails_only_if_no_node_can_reach() {
    let mut seen = vec![(
        "a".into(),
        ChallengeObservation { is_blind: true, ..observation(Some("no route")) },
    )];
    assert!(findings(&seen)[0].fault.is_some());
    seen.push(("b".into(), observation(None)));
    let first = findings(&seen).remove(0);
    assert_eq!((first.target.as_str(), first.fault), ("CAA (no route)", None));
}

fn lease_request(token: &str) -> ChallengeRequest {
    let hosts = vec!["a.test".into()];
    let tokens = vec![token.into()];
    ChallengeRequest::Lease {
        id: 7,
        plugin: "web".into(),
        hosts,
        thumbprint: "print".into(),
        tokens,
    }
}

fn observation(fault: Option<&str>) -> ChallengeObservation {
    let fault = fault.map(str::to_owned);
    ChallengeObservation { name: "a.test".into(), target: "CAA".into(), fault, is_blind: false }
}
