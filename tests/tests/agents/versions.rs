//! Forward compatibility with messages from a newer version. Tests with a real older binary are in
//! `system/versions.rs`.

use peerage_proto::codec;
use peerage_proto::replica::sync::{PushFrame, chunks};
use peerage_tests::Fleet;
use peerage_tests::hostile::{Hostile, Manner};
use serde_json::json;

/// An unknown frame kind must not be treated as a protocol violation that closes the connection.
#[test]
fn what_only_a_newer_member_says_is_skipped_and_the_rest_of_its_words_count() {
    #[derive(serde::Serialize)]
    enum Newer {
        #[serde(rename = "colours")]
        Colours(Vec<u8>),
    }
    let mut fleet = Fleet::found(2);
    let newer = Hostile::takes_over(&mut fleet.take(1), Manner::Welcomes);
    newer.connect();
    let changes = chunks(&newer.written(1)).next().expect("it wrote something");
    let known = PushFrame::Changes { changes, relay: false, receipt: false, floor: 0 };

    for frame in [codec::encode(&Newer::Colours(vec![1, 2])), known.encode()] {
        assert!(newer.push(&frame.into()));
    }

    fleet.all_read("hostile/0", &json!({"x": 1}));
    let log = fleet[0].log();
    assert!(!log.contains("colours") && !log.contains("a push failed"), "{log}");
}
