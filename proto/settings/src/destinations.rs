//! The destination fields of each section: those that decide where its secrets go, or who can read
//! them on the way. `approval` in `proto/access` binds each stored secret to their values.
//!
//! Stored approvals are digests over these fields. A new field may join a list at any time, but
//! adding or removing one that documents already have voids their approvals.

use super::Section;

const DESTINATIONS: &[(&str, &[&str])] = &[
    ("acme/accounts", &["ca", "directory"]),
    ("acme/plugins", &["api", "key-algorithm", "key-name", "run", "server", "server-port", "type"]),
    // The CA's keys are used only on the nodes themselves, so no field is a destination.
    ("ca", &[]),
    // The secret here is an imported private key, which is stored in the certificate's record, not
    // in this document.
    ("certs", &["folder", "group", "mode", "nodes", "owner"]),
    ("credentials", &["nodes", "units"]),
    (
        "metrics",
        &[
            "bucket",
            "influxdbproto",
            "mtu",
            "organization",
            "otel-compression",
            "otel-path",
            "otel-protocol",
            "otel-timeout",
            "path",
            "port",
            "proto",
            "server",
            "timeout",
            "type",
            "verify-certificate",
        ],
    ),
    (
        "notify",
        &[
            "body",
            "chat-id",
            "from-address",
            "header",
            "method",
            "mode",
            "port",
            "server",
            "topic",
            "type",
            "url",
            "username",
        ],
    ),
    // The proxy sees the secrets of other documents in plain-HTTP requests.
    ("options", &["http_proxy"]),
    (
        "storage",
        &[
            "ca",
            "datastore",
            "domain",
            "fingerprint",
            "host-key",
            "master-pubkey",
            "monhost",
            "options",
            "port",
            "region",
            "repository",
            "server",
            "share",
            "smbversion",
            "subdir",
            "type",
            "username",
        ],
    ),
    // A template's secrets are those of the documents listed in its `secrets` field.
    (
        "templates",
        &[
            "check", "comment", "disable", "file", "group", "mode", "nodes", "owner", "reload",
            "secrets", "splay", "text", "wait", "wait-max",
        ],
    ),
];

impl Section {
    /// Returns the fields that determine where the secrets of this section's documents are sent, or
    /// `None` if the section has no secrets.
    pub fn destination_fields(&self) -> Option<&'static [&'static str]> {
        DESTINATIONS.iter().find(|(name, _)| *name == self.name).map(|(_, fields)| *fields)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::{Rule, SECTIONS, TYPE};

    /// The fields that are neither secrets nor destinations of secrets. Every new field must be
    /// listed here or in [`DESTINATIONS`], which forces its author to classify it.
    const UNGUARDED: &[(&str, &str)] = &[
        ("acme/accounts", "comment contact deactivated eab-kid limits tos_url url"),
        (
            "acme/plugins",
            "alias comment disable follow-cname listen nameservers nodes parallel path port \
             resolvers self-check self-check-timeout validation-delay",
        ),
        ("ca", "certificate comment cross-certificate next-certificate next-permitted permitted"),
        (
            "certs",
            "account adopt check comment disable key-type lifetime names plugin profile reload \
             retry shape takeover web",
        ),
        ("credentials", "comment disable"),
        ("metrics", "comment disable interval nodes"),
        (
            "notify",
            "author comment disable invert-match mailto match-field match-severity nodes target",
        ),
        (
            "storage",
            "append-only base blocksize bwlimit comment content content-dirs create-base-path create-subdirs \
             data-pool disable export format fs-name fuse is_mountpoint krbd lease-storage libvirt \
             max-protected-backups mountpoint namespace nocow nodes path pool portal prune-backups \
             saferemove saferemove_throughput shared sparse tagged_only target thinpool vgname",
        ),
        ("templates", ""),
    ];

    fn all_field_rules(section: &'static Section) -> Vec<&'static Rule> {
        let of_types = section.types.iter().flat_map(|one| section.rules(Some(one)));
        of_types.chain(section.fields).collect()
    }

    #[test]
    fn every_section_with_a_secret_declares_its_destination_fields() {
        for section in SECTIONS
            .iter()
            .filter(|section| all_field_rules(section).iter().any(|rule| rule.secret))
        {
            assert!(section.destination_fields().is_some(), "{} declares none", section.name);
        }
    }

    #[test]
    fn every_field_beside_a_secret_is_classified() {
        // `options` has no secrets of its own.
        for (name, destinations) in DESTINATIONS.iter().filter(|(name, _)| *name != "options") {
            let section = Section::of(name).unwrap();
            let plain = all_field_rules(section).into_iter().filter(|rule| !rule.secret);
            let plain: BTreeSet<&str> = plain.map(|rule| rule.name).collect();
            let (_, unguarded) = UNGUARDED.iter().find(|(other, _)| other == name).unwrap();
            let guarded = destinations.iter().copied().filter(|field| *field != TYPE);
            let mut classified: Vec<_> = guarded.chain(unguarded.split_whitespace()).collect();
            classified.sort_unstable();
            assert_eq!(classified, Vec::from_iter(plain), "{name}");
        }
    }
}
