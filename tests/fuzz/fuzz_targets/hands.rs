//! What the agent asks of the process of root. No request may bring a line of its own into a unit.

#![no_main]

use std::path::Path;

use libfuzzer_sys::fuzz_target;
use peerage_fuzz::sow;
use peerage_proto::hands::{Layout, MountUnit, Request};

const SAMPLES: [&str; 3] = [
    r#"{"run":{"command":"reload","input":"a\n","has_secrets":false}}"#,
    r#"{"mount":{"id":"nas1","storage":{"type":"nfs","server":"fd00::9","export":"/tank","path":"/mnt/a",
        "options":"ro,vers=4.2","create-base-path":true,"create-subdirs":true,"content":["iso"],
        "content-dirs":{"iso":"a/b"}}}}"#,
    r#"{"mount":{"id":"win","storage":{"type":"cifs","server":"nas","share":"d$","path":"/mnt/b",
        "username":"u","password":"p","smbversion":"3","create-base-path":true,"create-subdirs":true}}}"#,
];

fuzz_target!(
    init: sow(SAMPLES.map(|sample| sample.as_bytes().to_vec())),
    |bytes: &[u8]| {
        let Ok(Request::Mount { id, storage }) = serde_json::from_slice(bytes) else { return };
        let Ok(Layout { path, unit, folders, .. }) = storage.layout(&id, Path::new("/c")) else { return };
        assert!(folders.iter().chain([&path]).all(|path| path.split('/').all(|part| part != "..")));
        if let Some(MountUnit { name, text, .. }) = unit {
            assert_eq!(MountUnit::storage_of(&text), Some((id.as_str(), path.as_str())));
            assert!(text.lines().count() == 13 && !text.contains(['\\', '%', '\r']) && !name.contains('/'));
        }
    }
);
