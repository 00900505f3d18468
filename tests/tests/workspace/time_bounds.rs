//! Checks that no test of the default run asserts an upper bound on real time, which a busy host
//! would exceed.
//!
//! It finds only the plain forms, `assert!(x.elapsed() < y)` and
//! `assert!(range.contains(&x.elapsed()))`. They are allowed in benchmarks, in modules named `long`
//! and in virtual time.

use std::fs;
use std::path::Path;

use peerage_tests::binary;
use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// The directories of benchmarks, long runs, simulated agents and build output.
const EXEMPT_DIRS: [&str; 4] = ["bin", "long", "agent_sim", "target"];

/// A function runs in virtual time if it or its attributes contain one of these.
const VIRTUAL_TIME_MARKERS: [&str; 3] = ["start_paused", "time :: pause", "virtual_time"];

#[test]
fn default_tests_assert_no_upper_bound_on_real_time() {
    let mut found = Vec::new();
    for folder in ["agent", "proto", "tests"] {
        scan_dir(&binary::workspace_root().join(folder), &mut found);
    }
    assert!(
        found.is_empty(),
        "use virtual time, assert an order or a state, or move these to `mod long`: {found:#?}"
    );
}

#[test]
fn only_upper_bounds_on_real_time_are_found() {
    let count = |source: &str| upper_bounds(source.parse().unwrap()).len();
    let bound = "assert!(begun.elapsed() < MAX);";
    for source in [
        format!("fn f() {{ scope(|| {{ {bound} }}) }}"),
        format!("mod system {{ fn f() {{ use_virtual_time() }} fn g() {{ {bound} }} }}"),
        "fn f() { assert!(ok && begun.elapsed().as_secs() <= 3) }".to_owned(),
        "fn f() { assert!((MIN..MAX).contains(&begun.elapsed())) }".to_owned(),
    ] {
        assert_eq!(count(&source), 1, "{source}");
    }
    for source in [
        format!("mod long {{ fn f() {{ {bound} }} }}"),
        format!("#[tokio::test(start_paused = true)] async fn f() {{ {bound} }}"),
        format!("async fn f() {{ tokio::time::pause(); {bound} }}"),
        "fn f() { assert!(begun.elapsed() >= MIN, \"{}\", begun.elapsed() < MAX) }".to_owned(),
        "fn f() { while begun.elapsed() < LENGTH {} }".to_owned(),
    ] {
        assert_eq!(count(&source), 0, "{source}");
    }
}

fn scan_dir(folder: &Path, found: &mut Vec<String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() && !EXEMPT_DIRS.iter().any(|name| path.ends_with(name)) {
            scan_dir(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(&path).unwrap();
            if source.contains("elapsed") {
                let bounds = upper_bounds(source.parse().unwrap());
                found.extend(bounds.iter().map(|bound| format!("{}: {bound}", path.display())));
            }
        }
    }
}

/// Returns the conditions of the assertions that bound real time.
fn upper_bounds(tokens: TokenStream) -> Vec<String> {
    let mut found = Vec::new();
    // The tokens of the current item or statement, up to the current one.
    let mut head = String::new();
    for token in tokens {
        let text = token.to_string();
        if let TokenTree::Group(group) = &token {
            let is_block = group.delimiter() == Delimiter::Brace;
            let is_virtual = |text: &str| VIRTUAL_TIME_MARKERS.iter().any(|it| text.contains(it));
            let is_exempt = head.ends_with(" mod long")
                || head.contains(" fn ") && (is_virtual(&head) || is_virtual(&text));
            if head.ends_with(" assert !") {
                let condition = group.stream().into_iter().take_while(|it| it.to_string() != ",");
                let condition = TokenStream::from_iter(condition).to_string().replace(' ', "");
                found.extend(is_upper_bound(&condition).then_some(condition));
            } else if !(is_block && is_exempt) {
                found.extend(upper_bounds(group.stream()));
            }
            if is_block {
                head.clear();
                continue;
            }
        }
        match text.as_str() {
            ";" => head.clear(),
            _ => head = format!("{head} {text}"),
        }
    }
    found
}

fn is_upper_bound(condition: &str) -> bool {
    condition.split(['&', '|']).any(|term| {
        term.split_once(".elapsed()").is_some_and(|(_, rest)| {
            rest.contains('<') || rest == ")" && condition.contains(".contains(&")
        })
    })
}
