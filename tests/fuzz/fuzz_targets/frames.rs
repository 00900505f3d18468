//! Fuzzes the mesh frames that a member or an unauthenticated peer can send on a stream.
//!
//! The first byte selects the frame type. Whatever decodes must survive an encode and decode round
//! trip.

#![no_main]

use libfuzzer_sys::fuzz_target;
use peerage_access_proto::CallHead;
use peerage_certs_proto::challenge::{ChallengeRequest, Reply};
use peerage_cluster::admission::exchange::{
    InviteUsageRequest, InviteUsageResponse, JoinerFrame, MemberFrame,
};
use peerage_cluster::wire::{
    ClockReading, DuplicateIdentityProof, Hello, HelloResponse, RelayMessage,
};
use peerage_crdt::sync::{PushFrame, SyncFrame, verify_changes};
use peerage_monitor_proto::notify::Dispatch;

macro_rules! reads_back {
    ($frame:ty, $bytes:expr) => {
        if let Ok(frame) = <$frame>::decode($bytes) {
            let again = <$frame>::decode(&frame.encode());
            assert_eq!(again.as_ref(), Ok(&frame), "it reads back");
        }
    };
}

fuzz_target!(|data: &[u8]| {
    let Some((kind, bytes)) = data.split_first() else { return };
    match kind % 15 {
        0 => reads_back!(Hello, bytes),
        1 => reads_back!(HelloResponse, bytes),
        2 => reads_back!(ClockReading, bytes),
        3 => reads_back!(JoinerFrame, bytes),
        4 => reads_back!(MemberFrame, bytes),
        5 => reads_back!(InviteUsageRequest, bytes),
        6 => reads_back!(InviteUsageResponse, bytes),
        7 => reads_back!(SyncFrame, bytes),
        8 => {
            if let Ok(PushFrame::Changes { changes, .. }) = PushFrame::decode(bytes) {
                let _ = verify_changes(changes);
            }
        }
        9 => reads_back!(Dispatch, bytes),
        10 => reads_back!(ChallengeRequest, bytes),
        11 => drop(Reply::decode(bytes)),
        12 => reads_back!(peerage_inventory::GuestRpcRequest, bytes),
        13 => match peerage_inventory::GuestRpcResponse::decode(bytes) {
            Ok(peerage_inventory::GuestRpcResponse::Seen {
                update: peerage_inventory::Update::Whole(inventory),
                ..
            }) => {
                let inventory = inventory.bounded();
                assert_eq!(inventory.clone().bounded(), inventory);
            }
            Ok(peerage_inventory::GuestRpcResponse::Seen {
                update: peerage_inventory::Update::Delta(delta),
                ..
            }) => {
                drop(peerage_inventory::Inventory::default().with_delta(delta));
            }
            _ => {}
        },
        _ => {
            let _ = CallHead::decode(bytes);
            let _ = RelayMessage::decode(bytes);
            let _ = DuplicateIdentityProof::decode(bytes);
        }
    }
});
