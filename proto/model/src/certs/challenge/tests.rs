use peerage_types::codec::golden::{Sample, holds};

use super::*;

#[test]
fn a_token_cannot_hold_a_path_or_markup() {
    assert!(is_token("evaGxfADs6pSRb2LAv9IZf17Dt3juxGJ-PCt92wr_oA"));
    for text in ["", "..", "a/b", "<b>", "a=", "a%2f", "é", &"a".repeat(256)] {
        assert!(!is_token(text), "{text}");
        assert!(Question::decode(&lease(text).encode()).is_err(), "{text}");
    }
}

#[test]
fn the_txt_value_is_the_hash_of_the_key_authorization() {
    assert_eq!(key_authorization("token", "print"), "token.print");
    assert_eq!(txt_value("token", "print"), "geGXac0jpnr_GBoGGXIb8nnygzls1TYLC3imeqgZSLw");
}

#[test]
fn questions_and_replies_keep_their_bytes() {
    let claim = Claim {
        plugin: "web".into(),
        names: vec!["a.test".into()],
        thumbprint: "print".into(),
        account_url: "https://ca.test/1".into(),
        caa_identities: vec!["ca.test".into()],
    };
    let challenges = vec![Challenge { name: "a.test".into(), token: "token".into() }];
    let question = |name, value| Sample::of(name, value, Question::encode, Question::decode);
    let reply = |name, value| Sample::of(name, value, Reply::encode, Reply::decode);
    let samples = [
        question("lease", lease("token")),
        question(
            "withdraw",
            Question::Withdraw { plugin: "web".into(), tokens: vec!["token".into()] },
        ),
        question("close", Question::Close(7)),
        question("check", Question::Check { claim, challenges }),
        reply("done", Reply::Done),
        reply("refused", Reply::Refused("why".into())),
        reply("seen", Reply::Seen(vec![sighting(Some("why"))])),
    ];
    holds(include_str!("golden.txt"), &samples);
}

#[test]
fn the_words_of_a_peer_are_bounded_and_its_faults_come_first() {
    let mut many = vec![sighting(None); 2 * FINDINGS_MAX];
    many.push(sighting(Some(&"\u{1b}x".repeat(9999))));
    let Ok(Reply::Seen(read)) = Reply::decode(&Reply::Seen(many).encode()) else { panic!() };
    assert_eq!(read.len(), FINDINGS_MAX);
    assert_eq!(read[0].fault.as_deref(), Some(cut(&" x".repeat(9999))));
}

#[test]
fn the_longest_reply_fits_a_frame() {
    let long = "x".repeat(9999);
    let one = Sighting { name: long.clone(), target: long.clone(), ..sighting(Some(&long)) };
    let reply = Reply::Seen(vec![one; 2 * FINDINGS_MAX]).bounded();
    assert_eq!(Reply::decode(&reply.encode()), Ok(reply));
}

#[test]
fn a_missing_route_is_a_fault_only_if_no_other_node_could_look() {
    let mut seen = vec![("a".into(), Sighting { is_blind: true, ..sighting(Some("no route")) })];
    assert!(findings(&seen)[0].fault.is_some());
    seen.push(("b".into(), sighting(None)));
    let first = findings(&seen).remove(0);
    assert_eq!((first.target.as_str(), first.fault), ("CAA (no route)", None));
}

fn lease(token: &str) -> Question {
    let (hosts, tokens) = (vec!["a.test".into()], vec![token.into()]);
    Question::Lease { id: 7, plugin: "web".into(), hosts, thumbprint: "print".into(), tokens }
}

fn sighting(fault: Option<&str>) -> Sighting {
    let fault = fault.map(str::to_owned);
    Sighting { name: "a.test".into(), target: "CAA".into(), fault, is_blind: false }
}
