//! Fuzzes the decoding of GC certificates, GC watermarks and GC round messages.

#![no_main]

use libfuzzer_sys::fuzz_target;
use peerage_proto::replica::sync::{CutAnswer, CutQuestion};
use peerage_proto::replica::{Agreed, Floor};

fuzz_target!(|data: &[u8]| {
    let Some((kind, bytes)) = data.split_first() else { return };
    match kind % 4 {
        0 => {
            if let Ok(cut) = Agreed::decode(bytes) {
                assert_eq!(Agreed::decode(&cut.encode()).as_ref(), Ok(&cut));
                let _ = cut.cut.id();
            }
        }
        1 => {
            if let Ok(floor) = Floor::decode(bytes) {
                assert_eq!(Floor::decode(&floor.encode()).as_ref(), Ok(&floor));
            }
        }
        2 => drop(CutQuestion::decode(bytes)),
        _ => drop(CutAnswer::decode(bytes)),
    }
});
