//! Forward compatibility with messages from a newer version. Tests with a real older binary are in
//! `system/versions.rs`.

use peerage_crdt::sync::{PushFrame, chunks};
use peerage_tests::Fleet;
use peerage_tests::compromised::{CompromisedMember, DialPolicy};
use peerage_types::codec;
use serde_json::json;

/// An unknown frame kind must not be treated as a protocol violation that closes the connection.
#[test]
fn unknown_frame_is_skipped() {
    #[derive(serde::Serialize)]
    enum FutureFrame {
        #[serde(rename = "colours")]
        Colours(Vec<u8>),
    }
    let mut fleet = Fleet::create(2);
    let newer = CompromisedMember::impersonate_agent(&mut fleet.take_agent(1), DialPolicy::Accept);
    newer.connect_to_all();
    let changes = chunks(&newer.sign_changes(1)).next().expect("it wrote something");
    let known = PushFrame::Changes { changes, relay: false, receipt: false, floor: 0 };

    for frame in [codec::encode(&FutureFrame::Colours(vec![1, 2])), known.encode()] {
        assert!(newer.push_frame_to_all(&frame.into()));
    }

    fleet.wait_for_fields("hostile/0", &json!({"x": 1}));
    let log = fleet[0].log_tail();
    assert!(!log.contains("colours") && !log.contains("a push failed"), "{log}");
}
