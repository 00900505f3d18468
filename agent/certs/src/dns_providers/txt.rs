//! The requested change, and the logic for TXT values and zone names that all providers share.

use std::collections::BTreeMap;
use std::time::SystemTime;

use peerage_certs_proto::DnsProvider;

use super::{ProviderError, TxtChange};

/// The TTL in seconds, where the provider allows it. It is short so that a resolver does not serve
/// the values of a failed attempt to the next one.
pub(super) const TTL: u64 = 60;

/// One change to one TXT value, with validated data.
pub(super) struct TxtUpdate<'a> {
    pub(super) provider: DnsProvider,
    pub(super) data: &'a BTreeMap<String, String>,
    pub(super) change: TxtChange,
    /// Consists of letters, digits, `-`, `_` and `.`, so it needs no encoding in URLs or XML.
    pub(super) fqdn: &'a str,
    pub(super) value: &'a str,
    pub(super) now: SystemTime,
}

/// The record's name, split at a zone cut.
#[derive(Clone, Copy)]
pub(super) struct ZoneName<'a> {
    pub(super) zone: &'a str,
    /// The part before the zone. Empty at the apex.
    pub(super) relative: &'a str,
}

impl<'a> ZoneName<'a> {
    /// Returns the relative name as in a zone file, with `@` for the apex.
    pub(super) fn owner(self) -> &'a str {
        if self.relative.is_empty() { "@" } else { self.relative }
    }
}

impl<'a> TxtUpdate<'a> {
    pub(super) fn optional(&self, variable: &str) -> Option<&'a str> {
        self.provider.value(self.data, variable)
    }

    /// Returns a variable that validation has shown to be set.
    pub(super) fn required(&self, variable: &str) -> &'a str {
        self.optional(variable).unwrap_or_default()
    }

    /// Returns the zones that could contain the record, longest first. The name itself is one,
    /// because `_acme-challenge` is often delegated as a zone of its own.
    pub(super) fn zone_candidates(&self) -> Vec<ZoneName<'a>> {
        let fqdn = self.fqdn;
        let mut candidates = vec![ZoneName { zone: fqdn, relative: "" }];
        for (dot, _) in fqdn.match_indices('.') {
            candidates.push(ZoneName { zone: &fqdn[dot + 1..], relative: &fqdn[..dot] });
        }
        // Only a self-hosted server can have a top-level zone, such as `internal`.
        if self.provider != DnsProvider::PowerDns {
            candidates.pop();
        }
        candidates
    }

    /// Returns the value in presentation format (RFC 1035, section 5.1).
    pub(super) fn quoted(&self) -> String {
        format!("\"{}\"", self.value.replace('\\', "\\\\").replace('"', "\\\""))
    }

    /// Whether a record's content is the value. Some APIs add quotes to what they were sent.
    pub(super) fn matches(&self, content: &str) -> bool {
        content == self.value || content == self.quoted()
    }

    /// Whether the change still has to be made.
    pub(super) fn is_needed(&self, is_present: bool) -> bool {
        is_present == (self.change == TxtChange::Remove)
    }

    /// Returns the values of an RRset after the change, or `None` if they stay the same. The other
    /// values are copied verbatim.
    pub(super) fn edit_rrset(&self, mut values: Vec<String>) -> Option<Vec<String>> {
        if !self.is_needed(values.iter().any(|content| self.matches(content))) {
            return None;
        }
        match self.change {
            TxtChange::Add => values.push(self.quoted()),
            TxtChange::Remove => values.retain(|content| !self.matches(content)),
        }
        Some(values)
    }

    pub(super) fn no_zone(&self) -> ProviderError {
        ProviderError::NoZone { provider: self.provider.title(), fqdn: self.fqdn.to_owned() }
    }

    pub(super) fn unexpected(&self) -> ProviderError {
        ProviderError::UnexpectedResponse { provider: self.provider.title() }
    }

    pub(super) fn too_many(&self, items: &'static str) -> ProviderError {
        ProviderError::TooMany { provider: self.provider.title(), items }
    }
}
