//! Fuzzes requests to the privileged helper. No request may inject a line into a systemd unit, or
//! shell metacharacters into a hook.

#![no_main]

use std::path::Path;
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use peerage_fuzz::write_seed_corpus;
use peerage_helper_proto::{Request, check_webroot_file};
use peerage_storage::{Layout, MountUnit};

const SAMPLES: [&str; 6] = [
    r#"{"run":{"command":"reload","input":"a\n","has_secrets":false}}"#,
    r#"{"mount":{"id":"nas1","storage":{"type":"nfs","server":"fd00::9","export":"/tank","path":"/mnt/a",
        "options":"ro,vers=4.2","create-base-path":true,"create-subdirs":true,"content":["iso"],
        "content-dirs":{"iso":"a/b"}}}}"#,
    r#"{"mount":{"id":"win","storage":{"type":"cifs","server":"nas","share":"d$","path":"/mnt/b",
        "username":"u","password":"p","smbversion":"3","create-base-path":true,"create-subdirs":true}}}"#,
    r#"{"deploy":{"folder":"/etc/ssl/a","serial":"0a","key":"k","chain":"c","mode":416,"adopt":false}}"#,
    r#"{"dns":{"hook":"h","is_added":true,"domain":"a.test","fqdn":"_acme-challenge.a.test","token":"t",
        "value":"v","environment":{"KEY":"k"}}}"#,
    r#"{"webroot":{"root":"/var/www","token":"t","text":"t.k"}}"#,
];

/// The number of lines in the unit of a harmless mount request.
static UNIT_LINES: LazyLock<usize> = LazyLock::new(|| {
    let Ok(Request::Mount { id, storage }) = serde_json::from_str(SAMPLES[1]) else {
        panic!("the second sample is not a mount request");
    };
    storage.layout(&id, Path::new("/c")).unwrap().unit.unwrap().text.lines().count()
});

fuzz_target!(
    init: write_seed_corpus(SAMPLES.map(|sample| sample.as_bytes().to_vec())),
    |bytes: &[u8]| match serde_json::from_slice(bytes) {
        Ok(Request::Mount { id, storage }) => {
            let Ok(Layout { path, unit, folders, .. }) = storage.layout(&id, Path::new("/c")) else { return };
            assert!(folders.iter().chain([&path]).all(|path| path.split('/').all(|part| part != "..")));
            if let Some(MountUnit { name, text, .. }) = unit {
                assert_eq!(MountUnit::storage_of(&text), Some((id.as_str(), path.as_str())));
                assert_eq!(text.lines().count(), *UNIT_LINES, "{text}");
                // "%%" is a literal percent sign, and any other use is a specifier.
                assert!(!text.replace("%%", "").contains(['\\', '%', '\r']) && !name.contains('/'), "{text}");
            }
        }
        Ok(Request::Deploy(files)) if files.check().is_ok() => {
            assert!(is_plain(&files.serial) && files.mode & 0o7007 == 0);
        }
        Ok(Request::Dns(change)) if change.check().is_ok() => {
            assert!([&change.domain, &change.fqdn, &change.token, &change.value].iter().all(|it| is_plain(it)));
        }
        Ok(Request::Webroot { token, text, .. }) if check_webroot_file(&token, text.as_deref()).is_ok() => {
            assert!(is_plain(&token) && text.as_deref().is_none_or(is_plain));
        }
        _ => {}
    }
);

/// Returns whether `word` has no path traversal and no characters that are special to a shell or a
/// browser.
fn is_plain(word: &str) -> bool {
    word.split('.').all(|part| {
        !part.is_empty() && part.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    })
}
