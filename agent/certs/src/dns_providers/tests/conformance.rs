//! The behaviour that all providers share.

use peerage_certs_proto::DnsProvider;

use super::mock::{Mock, NAME};
use crate::dns_providers::ProviderError;

/// Two values of the length of a SHA-256 digest in base64url, in ascending order.
pub(super) const FIRST: &str = "-aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa_";
pub(super) const SECOND: &str = "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb";

/// Returns the providers that host zones and can hold any number of values.
fn zone_hosts() -> impl Iterator<Item = DnsProvider> {
    let hosts_zones = |p: &DnsProvider| !matches!(p, DnsProvider::AcmeDns | DnsProvider::DuckDns);
    DnsProvider::ALL.into_iter().filter(hosts_zones)
}

/// Returns a name that the mock's account can write, then the zone and name that store its values.
pub(super) fn target(provider: DnsProvider) -> (&'static str, &'static str, &'static str) {
    match provider {
        DnsProvider::AcmeDns => ("public.auth.example", "auth.example", "public.auth.example"),
        DnsProvider::DuckDns => {
            ("_acme-challenge.www.mine.duckdns.org", "duckdns.org", "mine.duckdns.org")
        }
        _ => (NAME, "example.com", NAME),
    }
}

#[tokio::test(start_paused = true)]
async fn adding_and_removing_are_idempotent() {
    for provider in DnsProvider::ALL {
        let mut mock = Mock::new(provider);
        let (name, zone, owner) = target(provider);
        // acme-dns can neither detect a duplicate nor delete.
        let is_append_only = provider == DnsProvider::AcmeDns;
        for _ in 0..2 {
            mock.add(name, FIRST).await.unwrap();
            assert_eq!(mock.served(zone, owner)[0], FIRST, "{provider:?}");
            assert!(is_append_only || mock.records.len() == 1, "{provider:?}");
        }
        mock.add(name, SECOND).await.unwrap();
        let expected = if provider.holds_one_value() { &[SECOND][..] } else { &[FIRST, SECOND] };
        assert_eq!(mock.served(zone, owner), expected, "{provider:?}");
        for value in [FIRST, FIRST, SECOND, SECOND] {
            mock.remove(name, value).await.unwrap();
        }
        assert!(is_append_only || mock.served(zone, owner).is_empty(), "{provider:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn other_records_survive_with_their_ttl() {
    for provider in zone_hosts() {
        let mut mock = Mock::new(provider);
        mock.insert("example.com", NAME, r#""v=a&b <c>" "\"d\"""#, 7200);
        mock.insert("example.com", NAME, &format!("\"{FIRST}x\""), 7200);
        mock.insert("example.com", &format!("z.{NAME}"), &format!("\"{FIRST}\""), 7200);
        let snapshot = |mock: &Mock| {
            let mut records: Vec<_> =
                mock.records.iter().map(|r| (r.name.clone(), r.content.clone(), r.ttl)).collect();
            records.sort();
            records
        };
        let before = snapshot(&mock);
        mock.add(NAME, FIRST).await.unwrap();
        mock.add(NAME, SECOND).await.unwrap();
        assert_eq!(mock.served("example.com", NAME).len(), 4, "{provider:?}");
        mock.remove(NAME, FIRST).await.unwrap();
        let served = mock.served("example.com", NAME);
        assert!(served.contains(&SECOND.into()) && !served.contains(&FIRST.into()), "{provider:?}");
        mock.remove(NAME, SECOND).await.unwrap();
        assert_eq!(snapshot(&mock), before, "{provider:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn value_is_found_among_many() {
    for provider in zone_hosts() {
        let mut mock = Mock::new(provider);
        for index in 0..75 {
            mock.insert("example.com", NAME, &format!("\"stale-{index}\""), 3600);
        }
        mock.add(NAME, FIRST).await.unwrap();
        mock.add(NAME, FIRST).await.unwrap();
        assert_eq!(mock.records.len(), 76, "{provider:?}");
        mock.remove(NAME, FIRST).await.unwrap();
        assert_eq!(mock.records.len(), 75, "{provider:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn longest_matching_zone_gets_the_record() {
    for provider in zone_hosts() {
        let mut mock = Mock::new(provider);
        mock.zones.push("_acme-challenge.own.example.com".to_owned());
        // It sorts after the names below, which matters to an API that lists from a name onwards.
        mock.insert("example.com", "zzz.example.com", "\"next\"", 3600);
        for (name, zone) in [
            ("_acme-challenge.a.b.sub.example.com", "sub.example.com"),
            ("_acme-challenge.notsub.example.com", "example.com"),
            ("_acme-challenge.example.co.uk", "example.co.uk"),
            ("_acme-challenge.own.example.com", "_acme-challenge.own.example.com"),
            ("example.com", "example.com"),
        ] {
            mock.add(name, FIRST).await.unwrap();
            assert_eq!(mock.served(zone, name), [FIRST], "{provider:?} {name}");
            mock.remove(name, FIRST).await.unwrap();
            assert_eq!(mock.records.len(), 1, "{provider:?} {name}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn special_characters_in_a_value_are_encoded() {
    let value = r#"a "b" \ <c> &d=e+%41"#;
    for provider in zone_hosts().chain([DnsProvider::DuckDns]) {
        let mut mock = Mock::new(provider);
        let (name, zone, owner) = target(provider);
        mock.add(name, value).await.unwrap();
        assert_eq!(mock.served(zone, owner), [value], "{provider:?}");
        mock.remove(name, value).await.unwrap();
        assert_eq!(mock.records, [], "{provider:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn unknown_zone_is_reported() {
    for provider in zone_hosts().chain([DnsProvider::DuckDns]) {
        let error =
            Mock::new(provider).add("_acme-challenge.other.co.uk", FIRST).await.unwrap_err();
        assert!(matches!(error, ProviderError::NoZone { .. }), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_credential_is_named_but_not_quoted() {
    for provider in DnsProvider::ALL {
        let data = Mock::new(provider).data;
        for variable in
            provider.variables().iter().filter(|v| v.is_secret && data.contains_key(v.name))
        {
            let mut mock = Mock::new(provider).with(variable.name, "hunter2");
            let error = mock.add(target(provider).0, FIRST).await.unwrap_err();
            assert!(matches!(error, ProviderError::Denied { .. }), "{error}");
            let message = error.to_string();
            assert!(message.contains(variable.name) && !message.contains("hunter2"), "{message}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn credential_for_one_zone_suffices() {
    use DnsProvider::{Cloudflare, Gandi, Ovh, Porkbun};
    for provider in [Cloudflare, Gandi, Ovh, Porkbun] {
        let mut mock = Mock::new(provider);
        mock.scope = Some("example.com");
        mock.add("_acme-challenge.www.example.com", FIRST).await.unwrap();
        assert_eq!(mock.served("example.com", "_acme-challenge.www.example.com"), [FIRST]);
        mock.add("_acme-challenge.example.co.uk", FIRST).await.unwrap_err();
    }
}
