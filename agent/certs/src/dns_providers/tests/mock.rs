//! The state and the request parsing that the mocks of all providers share.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use hyper::Response;
use peerage_certs_proto::DnsProvider;
use peerage_egress::ConnectionError;
use peerage_types::web_request::WebRequest;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use tokio::time::Instant;

use super::{record_apis, rrset_apis, update_apis};
use crate::dns_providers::{ProviderError, Transport, TxtChange, change_txt_record};

pub(super) const BASE_URL: &str = "http://127.0.0.1:8053";
/// Contains characters that need encoding in URLs and JSON.
pub(super) const SECRET: &str = "s3cr3t+/&=\\key";
/// The name of the record in most tests.
pub(super) const NAME: &str = "_acme-challenge.example.com";
/// 2015-08-30 12:36:00 UTC, the time of the AWS test vectors.
pub(super) const START: u64 = 1_440_938_160;
/// The transport's limit on response bodies.
const MAX_BODY: usize = 128 * 1024;

/// A TXT record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) id: u64,
    pub(super) zone: String,
    pub(super) name: String,
    /// As the API shows it, with or without quotes.
    pub(super) content: String,
    pub(super) ttl: u64,
}

/// A parsed request.
pub(super) struct Request<'a> {
    pub(super) raw: &'a WebRequest,
    pub(super) method: &'a str,
    pub(super) path: Vec<&'a str>,
    pub(super) json: Value,
    query: &'a str,
}

impl Request<'_> {
    pub(super) fn header(&self, name: &str) -> &str {
        self.raw.headers.iter().rfind(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    pub(super) fn has_token(&self, scheme: &str) -> bool {
        self.header("authorization") == format!("{scheme} {SECRET}")
    }

    pub(super) fn query(&self, name: &str) -> Option<String> {
        let value = self.query.split('&').find_map(|p| p.strip_prefix(name)?.strip_prefix('='))?;
        Some(percent_decode_str(&value.replace('+', " ")).decode_utf8().unwrap().into_owned())
    }

    pub(super) fn field(&self, name: &str) -> &str {
        self.json[name].as_str().unwrap()
    }

    /// Returns the part of a list that `page` and `per_page` select.
    pub(super) fn page(&self, items: impl Iterator<Item = Value>) -> Vec<Value> {
        let number = |name, default| self.query(name).map_or(default, |n| n.parse().unwrap());
        let size: usize = number("per_page", 20);
        items.skip((number("page", 1) - 1) * size).take(size).collect()
    }
}

pub(super) fn respond(status: u16, body: impl ToString) -> Response<Bytes> {
    Response::builder().status(status).body(body.to_string().into()).unwrap()
}

/// Returns the full name for a name that is relative to `zone`.
pub(super) fn absolute(relative: &str, zone: &str) -> String {
    if matches!(relative, "" | "@") { zone.to_owned() } else { format!("{relative}.{zone}") }
}

/// Parses one character string in presentation format (RFC 1035, section 5.1).
pub(super) fn unquote(content: &str) -> Option<String> {
    let mut chars = content.strip_prefix('"')?.strip_suffix('"')?.chars();
    let mut text = String::new();
    while let Some(c) = chars.next() {
        text.push(match c {
            '"' => return None,
            '\\' => chars.next()?,
            c => c,
        });
    }
    Some(text)
}

/// An account at a provider, and the plugin data that refers to it.
pub(super) struct Mock {
    pub(super) provider: DnsProvider,
    pub(super) data: BTreeMap<String, String>,
    pub(super) zones: Vec<String>,
    pub(super) records: Vec<Record>,
    pub(super) requests: Vec<WebRequest>,
    /// Responses that replace those of the API, by the index of the request.
    pub(super) faults: BTreeMap<usize, Result<Response<Bytes>, ConnectionError>>,
    /// The only zone for which the credentials are valid, if they are scoped.
    pub(super) scope: Option<&'static str>,
    /// Whether a change has been stored but not yet published to the name servers.
    pub(super) is_unpublished: bool,
    started: Instant,
    next_id: u64,
}

impl Mock {
    pub(super) fn new(provider: DnsProvider) -> Self {
        let first = provider.variables()[0].name;
        let variables = provider.variables().iter().filter(|v| v.is_required || v.name == first);
        let data = variables.map(|v| (v.name, if v.is_secret { SECRET } else { "public" }));
        let data = data.chain([("API_URL", BASE_URL)]);
        // Enough zones that listing them all would exceed the response size limit.
        let mut zones = vec!["ample.com".to_owned(), "example.com".to_owned()];
        zones.extend((0..700).map(|index| format!("customer-{index}.example")));
        zones.extend(["example.co.uk".to_owned(), "sub.example.com".to_owned()]);
        Self {
            provider,
            data: data.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            zones,
            records: Vec::new(),
            requests: Vec::new(),
            faults: BTreeMap::new(),
            scope: None,
            is_unpublished: false,
            started: Instant::now(),
            next_id: 1,
        }
    }

    pub(super) fn with(mut self, variable: &str, value: &str) -> Self {
        self.data.insert(variable.to_owned(), value.to_owned());
        self
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    pub(super) fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(START) + self.elapsed()
    }

    pub(super) async fn add(&mut self, name: &str, value: &str) -> Result<(), ProviderError> {
        self.change(TxtChange::Add, name, value).await
    }

    pub(super) async fn remove(&mut self, name: &str, value: &str) -> Result<(), ProviderError> {
        self.change(TxtChange::Remove, name, value).await
    }

    async fn change(
        &mut self,
        change: TxtChange,
        name: &str,
        value: &str,
    ) -> Result<(), ProviderError> {
        fn require_send<F: Send>(future: F) -> F {
            future
        }
        let data = self.data.clone();
        let now = self.now();
        require_send(change_txt_record(self.provider, &data, self, change, name, value, now)).await
    }

    /// Returns the values that the name servers serve, sorted.
    pub(super) fn served(&self, zone: &str, name: &str) -> Vec<String> {
        assert!(!self.is_unpublished, "{:?}", self.provider);
        let text = |record: &Record| unquote(&record.content).unwrap_or(record.content.clone());
        let mut values: Vec<_> = self.rrset(zone, name).iter().map(text).collect();
        values.sort();
        values
    }

    pub(super) fn has_zone(&self, zone: &str) -> bool {
        self.zones.iter().any(|known| known == zone)
    }

    pub(super) fn zone_id(&self, zone: &str) -> Option<usize> {
        self.zones.iter().position(|known| known == zone)
    }

    pub(super) fn is_out_of_scope(&self, zone: &str) -> bool {
        self.scope.is_some_and(|scope| scope != zone)
    }

    pub(super) fn rrset(&self, zone: &str, name: &str) -> Vec<Record> {
        self.records.iter().filter(|r| r.zone == zone && r.name == name).cloned().collect()
    }

    pub(super) fn contents(&self, zone: &str, name: &str) -> Vec<String> {
        self.rrset(zone, name).into_iter().map(|record| record.content).collect()
    }

    pub(super) fn insert(&mut self, zone: &str, name: &str, content: &str, ttl: u64) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        let zone = zone.to_owned();
        let name = name.to_owned();
        let content = content.to_owned();
        self.records.push(Record { id, zone, name, content, ttl });
        id
    }

    /// Deletes a record and returns whether it existed.
    pub(super) fn delete(&mut self, zone: &str, id: &str) -> bool {
        let index = self.records.iter().position(|r| r.zone == zone && r.id.to_string() == id);
        index.map(|index| self.records.remove(index)).is_some()
    }

    /// Replaces an RRset, unless a value is unquoted or repeated. Returns whether it did.
    pub(super) fn replace(&mut self, zone: &str, name: &str, values: &[String], ttl: u64) -> bool {
        let is_quoted = |value: &String| value.starts_with('"') && value.ends_with('"');
        if values.iter().enumerate().any(|(i, v)| !is_quoted(v) || values[..i].contains(v)) {
            return false;
        }
        self.records.retain(|record| record.zone != zone || record.name != name);
        for value in values {
            self.insert(zone, name, value, ttl);
        }
        true
    }
}

impl Transport for Mock {
    async fn send(&mut self, raw: &WebRequest) -> Result<Response<Bytes>, ConnectionError> {
        let fault = self.faults.remove(&self.requests.len());
        self.requests.push(raw.clone());
        if let Some(fault) = fault {
            return fault;
        }
        assert!(raw.is_verified && raw.url.parse::<hyper::Uri>().is_ok());
        let target = raw.url.strip_prefix(BASE_URL).unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let request = &Request {
            raw,
            method: &raw.method,
            path: path.split('/').skip(1).collect(),
            json: serde_json::from_str(&raw.body).unwrap_or_default(),
            query,
        };
        assert!(request.json.is_null() || request.header("content-type") == "application/json");
        let response = match self.provider {
            DnsProvider::AcmeDns => update_apis::acme_dns(self, request),
            DnsProvider::Cloudflare => record_apis::cloudflare(self, request),
            DnsProvider::Desec => rrset_apis::desec(self, request),
            DnsProvider::DigitalOcean => record_apis::digitalocean(self, request),
            DnsProvider::DuckDns => update_apis::duckdns(self, request),
            DnsProvider::Gandi => rrset_apis::gandi(self, request),
            DnsProvider::Hetzner => rrset_apis::hetzner(self, request),
            DnsProvider::Ovh => record_apis::ovh(self, request),
            DnsProvider::Porkbun => record_apis::porkbun(self, request),
            DnsProvider::PowerDns => rrset_apis::powerdns(self, request),
            DnsProvider::Route53 => rrset_apis::route53(self, request),
        };
        assert!(response.body().len() <= MAX_BODY);
        Ok(response)
    }
}
