//! Fuzzes the decoding of GC certificates, GC watermarks and GC round messages.

#![no_main]

use libfuzzer_sys::fuzz_target;
use peerage_crdt::sync::{GcRequest, GcResponse};
use peerage_crdt::{GcCertificate, GcWatermark};

fuzz_target!(|data: &[u8]| {
    let Some((kind, bytes)) = data.split_first() else { return };
    match kind % 4 {
        0 => {
            if let Ok(cut) = GcCertificate::decode(bytes) {
                assert_eq!(GcCertificate::decode(&cut.encode()).as_ref(), Ok(&cut));
                let _ = cut.cut.id();
            }
        }
        1 => {
            if let Ok(floor) = GcWatermark::decode(bytes) {
                assert_eq!(GcWatermark::decode(&floor.encode()).as_ref(), Ok(&floor));
            }
        }
        2 => drop(GcRequest::decode(bytes)),
        _ => drop(GcResponse::decode(bytes)),
    }
});
