//! Rules for the Cargo manifests that the build does not enforce.

use std::fs;

use peerage_tests::binary;
use toml::{Table, Value};

/// The crates that may appear in the manifests below `proto`, besides those of the workspace. A
/// new one must do no I/O and read no clock. Of `tar`, only the parts for streams are used.
const IO_FREE: &[&str] = &[
    "aws-lc-rs",
    "bytes",
    "chacha20poly1305",
    "data-encoding",
    "ed25519-dalek",
    "encoding_rs",
    "fatfs",
    "flate2",
    "granit-parser",
    "hpke",
    "humantime",
    "idna",
    "ipnet",
    "jiff",
    "lzokay",
    "md5",
    "pem",
    "percent-encoding",
    "rand",
    "regex-lite",
    "rmp-serde",
    "roxmltree",
    "schemars",
    "serde",
    "serde_bytes",
    "serde_json",
    "sha-crypt",
    "sha2",
    "simd-adler32",
    "strsim",
    "tar",
    "ssh-key",
    "thiserror",
    "toml",
    "toml_parser",
    "totp-rs",
    "unicode-normalization",
    "wildmatch",
    "x509-parser",
    "zeroize",
];

/// A member of the workspace.
pub(super) struct Crate {
    /// Directory relative to the workspace root.
    pub(super) folder: String,
    pub(super) name: String,
    dependencies: Vec<String>,
}

/// Returns the members of the workspace, in the order of its manifest.
pub(super) fn workspace_crates() -> Vec<Crate> {
    let read = |folder: &Value| {
        let folder = folder.as_str().unwrap().to_owned();
        let manifest = read_manifest(&folder);
        let dependencies = manifest.get("dependencies").and_then(Value::as_table);
        Crate {
            name: manifest["package"]["name"].as_str().unwrap().to_owned(),
            dependencies: dependencies.into_iter().flat_map(Table::keys).cloned().collect(),
            folder,
        }
    };
    read_manifest("")["workspace"]["members"].as_array().unwrap().iter().map(read).collect()
}

fn read_manifest(folder: &str) -> Table {
    let path = binary::workspace_root().join(folder).join("Cargo.toml");
    fs::read_to_string(path).unwrap().parse().unwrap()
}

fn is_workspace_crate(dependency: &str) -> bool {
    dependency.starts_with("peerage")
}

#[test]
fn crates_depend_only_on_members_listed_before_them() {
    let crates = workspace_crates();
    for (index, member) in crates.iter().enumerate() {
        for dependency in member.dependencies.iter().filter(|name| is_workspace_crate(name)) {
            let is_below = crates[..index].iter().any(|lower| lower.name == *dependency);
            assert!(is_below, "{} depends on {dependency}, a higher layer", member.name);
        }
    }
}

#[test]
fn cli_depends_on_no_agent_internals() {
    let cli = workspace_crates().into_iter().find(|member| member.name == "peerage-cli").unwrap();
    let ours: Vec<_> = cli.dependencies.iter().filter(|name| is_workspace_crate(name)).collect();
    assert_eq!(ours, ["peerage-api", "peerage-base", "peerage-console", "peerage-uplink"]);
}

#[test]
fn proto_crates_depend_on_no_io_library() {
    for member in workspace_crates().iter().filter(|member| member.folder.starts_with("proto")) {
        for dependency in member.dependencies.iter().filter(|name| !is_workspace_crate(name)) {
            assert!(IO_FREE.contains(&dependency.as_str()), "{}: {dependency}", member.name);
        }
    }
}

/// The `dist` profile optimizes for size, except for the packages that it lists by name. This
/// catches a new `proto` crate that is missing from that list.
#[test]
fn dist_profile_optimizes_every_proto_crate_for_speed() {
    let overrides = &read_manifest("")["profile"]["dist"]["package"];
    for member in workspace_crates().iter().filter(|member| member.folder.starts_with("proto/")) {
        let level = overrides.get(&member.name).map(|settings| &settings["opt-level"]);
        assert_eq!(level, Some(&Value::Integer(3)), "{}", member.name);
    }
}

#[test]
fn every_member_is_a_default_member() {
    let workspace = &read_manifest("")["workspace"];
    assert_eq!(workspace["default-members"], workspace["members"]);
}
