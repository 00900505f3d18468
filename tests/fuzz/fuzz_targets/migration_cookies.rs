//! Fuzzes the filter for the cookies that the other node of a migration sends to this node's libvirt.

#![no_main]

use libfuzzer_sys::fuzz_target;
use peerage_fuzz::{VM_SPEC, write_seed_corpus};
use peerage_guest::vm::MigrationId;
use peerage_vm::migration::{downtime_ms, sanitize_cookie};

fn samples() -> [Vec<u8>; 4] {
    [
        "<feature name='nbd'/><nbd port='0'>\n <disk target='vda' capacity='8388608'/>\n</nbd>",
        "<statistics><downtime>17</downtime></statistics><cpu><model>Westmere</model></cpu>",
        "<graphics listen='192.0.2.1'/><capabilities><cap name='xbzrle'/></capabilities>",
        "<domain type='kvm'/>",
    ]
    .map(|content| format!("<qemu-migration><name>other</name>{content}</qemu-migration>").into())
}

/// Checks that the elements are only those that a migration needs, with no path or URL in them.
fn check_elements(xml: &str) {
    let mut depth = 0;
    for markup in xml.split('<').skip(1) {
        let unclosed = markup.strip_prefix('/').unwrap_or(markup);
        assert!(unclosed.chars().all(|c| c.is_ascii_alphanumeric() || "._- ='>".contains(c)));
        if markup.starts_with('/') {
            depth -= 1;
            continue;
        }

        depth += 1;
        let name = markup.split([' ', '>']).next().unwrap_or_default();
        let is_needed = matches!(name, "feature" | "nbd" | "statistics" | "cpu" | "capabilities");
        assert!((depth == 1 && is_needed) || depth == 2, "{xml}");
    }
    assert_eq!(depth, 0);
}

fn check(data: &[u8]) {
    let Ok(cookie) = str::from_utf8(data) else { return };
    let downtime = downtime_ms(cookie);
    let migration = MigrationId::from_random(9);
    let Ok(clean) = sanitize_cookie(cookie, &VM_SPEC, &migration) else { return };

    let identity = format!(
        "<qemu-migration><name>{}</name><uuid>{}</uuid><hostname>peer</hostname>\
         <hostuuid>{migration}</hostuuid>",
        VM_SPEC.name, VM_SPEC.id,
    );
    let rest = clean.strip_prefix(&identity).expect("the sender cannot choose the identity");
    check_elements(rest.strip_suffix("</qemu-migration>").expect("the root is closed"));

    assert!(downtime.is_none() || downtime_ms(&clean) == downtime);
    assert_eq!(sanitize_cookie(&clean, &VM_SPEC, &migration), Ok(clean));
}

fuzz_target!(init: write_seed_corpus(samples()), |data: &[u8]| check(data));
