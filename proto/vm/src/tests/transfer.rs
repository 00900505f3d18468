//! The cookies and the convergence of a live migration.

use std::time::Duration;

use peerage_guest::vm::VmId;
use serde_json::json;

use super::fixtures::{assert_refused, new_spec};
use crate::Result;
use crate::migration::{
    Convergence, ConvergenceError, Sample, check_cpu_features, downtime_ms, sanitize_cookie,
    without_cpu_check,
};

fn sanitize(content: &str) -> Result<String> {
    let cookie = format!("<qemu-migration><name>other</name>{content}</qemu-migration>");
    sanitize_cookie(&cookie, &new_spec(json!({})), &VmId::from_random(9))
}

#[test]
fn cookie_keeps_only_what_a_migration_needs() {
    let cookie = sanitize(
        "<graphics type='spice' listen='192.0.2.1' port='5900'/><lockstate driver='x'/>
        <nbd port='0'>\n <disk target='vda' capacity='8388608'/>\n</nbd>
        <statistics><downtime>17</downtime></statistics>",
    )
    .unwrap();
    assert!(
        cookie.contains("<name>web</name>") && cookie.contains("target='vda' capacity='8388608'")
    );
    assert!(
        ["other", "192.0.2.1", "lockstate"].iter().all(|text| !cookie.contains(text)),
        "{cookie}"
    );
    assert_eq!(downtime_ms(&cookie), Some(17));
}

/// Returns a running CPU as libvirt prints it. `+` requires a feature, and `-` disables it.
fn running_cpu(features: &str) -> String {
    let features = features.split_whitespace().map(|feature| {
        let policy = if feature.starts_with('+') { "require" } else { "disable" };
        format!("<feature policy='{policy}' name='{}'/>", &feature[1..])
    });
    let features: String = features.collect();
    format!("<cpu mode='custom' check='full'><model>qemu64</model>{features}</cpu>")
}

/// The first three pairs are what libvirt 9.0 with QEMU 7.2, and 11.3 with 10.0, list for two cores.
#[test]
fn target_may_report_the_topology_differently_but_may_lack_no_feature() {
    for (source, target, missing) in [
        ("+aes -svm", "+aes -svm +ht +cmp_legacy", None),
        ("+aes +ht +cmp_legacy", "+aes -ht -cmp_legacy", None),
        ("+pcommit -vme", "-pcommit -vme +ht", Some("features pcommit,")),
        ("+aes", "+aes -pni", Some("features pni,")),
        ("+vmx", "+vmx -vmx-ept", None),
        ("+vmx +vmx-ept", "+vmx -vmx-ept", Some("features vmx-ept,")),
    ] {
        let cookie = sanitize(&running_cpu(source)).unwrap();
        assert_eq!(without_cpu_check(&cookie).unwrap(), cookie.replace("'full'", "'none'"));

        let result =
            check_cpu_features(&cookie, &format!("<domain>{}</domain>", running_cpu(target)));
        match missing {
            Some(text) => assert_refused(result, text),
            None => result.unwrap(),
        }
    }
}

#[test]
fn cookie_with_a_definition_or_a_path_is_refused() {
    for content in [
        "<domain type='kvm'/>",
        "<nbd><disk target='/dev/sda'/></nbd>",
        "<cpu><model>a&apos;b</model></cpu>",
        "<cpu><a><b/></a></cpu>",
    ] {
        assert_refused(sanitize(content), "invalid element");
    }
}

#[test]
fn cookie_with_a_prefixed_attribute_is_refused() {
    assert_refused(sanitize("<nbd xmlns:a='urn:a' x='1' a:x='2'/>"), "invalid element");
    assert_refused(sanitize("<nbd lang='a' xml:lang='b'/>"), "invalid element");
}

/// Takes a sample each second until the migration is given up. Returns when and why, and the
/// downtimes that were allowed.
fn observe(sample: impl Fn(u64) -> Sample) -> (Option<(u64, ConvergenceError)>, Vec<u128>) {
    let mut convergence = Convergence::default();
    let mut downtimes = Vec::new();
    let end = (1..10_000).find_map(|second| {
        downtimes.push(convergence.downtime().as_millis());
        convergence
            .on_sample(sample(second), Duration::from_secs(second))
            .err()
            .map(|why| (second, why))
    });
    downtimes.dedup();
    (end, downtimes)
}

#[test]
fn downtime_rises_only_after_throttling_has_failed() {
    let busy =
        |second: u64| Sample { disk_backlog: 0, passes: second, throttle: (second * 10).min(99) };
    assert_eq!(
        observe(busy),
        (Some((22, ConvergenceError::TooBusy(99))), vec![30, 300, 600, 1200, 2400])
    );
    let unthrottled = |second| Sample { throttle: 0, ..busy(second) };
    assert_eq!(observe(unthrottled).0, Some((400, ConvergenceError::TooBusy(0))));
}

#[test]
fn long_first_pass_is_not_given_up() {
    assert_eq!(observe(|_| Sample { disk_backlog: 1, passes: 1, throttle: 0 }), (None, vec![30]));
}

#[test]
fn short_downtime_is_given_up_before_it_throttles_or_prolongs_a_migration() {
    for (passes, throttle, expected_ms) in [(3, 0, 30), (4, 0, 300), (2, 20, 300)] {
        let mut convergence = Convergence::default();
        let sample = Sample { disk_backlog: 0, passes, throttle };
        convergence.on_sample(sample, Duration::ZERO).unwrap();
        assert_eq!(convergence.downtime().as_millis(), expected_ms, "{sample:?}");
    }
}

#[test]
fn disk_copy_goes_on_only_while_its_backlog_shrinks() {
    let end = |backlog: fn(u64) -> u64| {
        observe(|second| Sample { disk_backlog: backlog(second), ..Sample::default() }).0
    };
    assert_eq!(end(|second| 20_000 - second + if second % 1000 < 60 { 200 } else { 0 }), None);
    let hot_blocks_remain = |second: u64| 900_u64.saturating_sub(second) + 50 + second % 10;
    assert_eq!(end(hot_blocks_remain), Some((1500, ConvergenceError::DisksTooBusy)));
}
