//! Emulates what Let's Encrypt has and pebble 2.4 lacks: renewal information (ARI), profiles and
//! order reuse.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::{Value, json};
use x509_parser::time::ASN1Time;

use super::log::{AcmeResource, LoggedRequest, decode_base64url};
use crate::acme::http::Message;
use crate::acme::tls::{IssuedCert, serial_in_hex};

const JSON: &str = "application/json";

/// The ACME features that the proxy emulates on top of pebble, the test CA.
#[derive(Debug, Clone, Copy)]
pub struct CaFeatures {
    /// Whether the proxy serves ACME renewal information (ARI) and supports the `replaces` field
    /// (RFC 9773).
    pub has_ari: bool,
    /// Whether a new order for the same domain names as a pending order returns the existing order.
    pub reuses_orders: bool,
    /// The `Retry-After` of renewal information, in seconds.
    pub window_retry_seconds: u64,
}

impl Default for CaFeatures {
    fn default() -> Self {
        Self { has_ari: true, reuses_orders: true, window_retry_seconds: 6 * 3600 }
    }
}

/// The orders and certificates that have passed through the proxy.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) features: CaFeatures,
    /// The renewal window to suggest for certificates that were issued before it starts, in
    /// milliseconds since the Unix epoch.
    pub(super) window: Option<Range<u64>>,
    orders: Vec<Order>,
    /// Maps each URL that belongs to an order to that order's index in `orders`.
    urls: BTreeMap<String, usize>,
    /// The issued certificates, keyed by serial number.
    certificates: BTreeMap<String, IssuedCert>,
}

#[derive(Debug)]
struct Order {
    request: LoggedRequest,
    url: String,
    /// Pebble's latest representation of the order.
    body: Value,
}

impl Ledger {
    /// Returns the domain names, comma-separated, of the order that a URL belongs to.
    pub(super) fn order_names_for_url(&self, url: &str) -> Option<String> {
        Some(self.orders[*self.urls.get(url)?].request.names.clone())
    }

    /// Returns the response to a request that the proxy handles without pebble.
    pub(super) fn emulated_response(&self, request: &LoggedRequest) -> Option<Message> {
        match request.call {
            AcmeResource::RenewalInfo if self.features.has_ari => {
                self.renewal_info_response(&request.url)
            }
            AcmeResource::NewOrder => self
                .rejection_for_order(&request.payload)
                .or_else(|| self.reused_order_response(request)),
            _ => None,
        }
    }

    fn rejection_for_order(&self, payload: &Value) -> Option<Message> {
        if payload["profile"].as_str().is_some_and(|name| advertised_profiles().get(name).is_none())
        {
            return Some(problem_response(
                400,
                "invalidProfile",
                &format!("no profile {}", payload["profile"]),
            ));
        }
        let replaces = payload["replaces"].as_str()?;
        if !self.features.has_ari || self.certificate_by_ari_id(replaces).is_none() {
            return Some(problem_response(
                400,
                "malformed",
                "`replaces` names no certificate of this CA",
            ));
        }
        let mut live = self.orders.iter().filter(|order| order.body["status"] != "invalid");
        live.any(|order| order.request.payload["replaces"] == replaces).then(|| {
            problem_response(409, "alreadyReplaced", "another order replaces that certificate")
        })
    }

    fn reused_order_response(&self, request: &LoggedRequest) -> Option<Message> {
        let order = self.orders.iter().find(|order| {
            self.features.reuses_orders
                && matches!(order.body["status"].as_str(), Some("pending" | "ready"))
                && order.request.names == request.names
                && order.request.account == request.account
                && order.request.payload["profile"] == request.payload["profile"]
        })?;
        Some(
            Message::new_response(201, JSON, &order.body.to_string())
                .with_header("location", &order.url),
        )
    }

    fn renewal_info_response(&self, url: &str) -> Option<Message> {
        let IssuedCert { from_ms, until_ms, .. } = self.certificate_by_ari_id(url)?;
        let at = |percent| from_ms + (until_ms - from_ms) * percent / 100;
        // Allow one second of margin when checking that the certificate predates the window,
        // because its start time is rounded down to whole seconds.
        let chosen = self.window.clone().filter(|window| from_ms + 1000 <= window.start);
        let Range { start, end } = chosen.unwrap_or(at(66)..at(68));
        let body = json!({"suggestedWindow": {"start": format_rfc3339(start), "end": format_rfc3339(end)}});
        let again = self.features.window_retry_seconds.to_string();
        Some(Message::new_response(200, JSON, &body.to_string()).with_header("retry-after", &again))
    }

    /// Returns the certificate whose ARI identifier (RFC 9773, section 4.1) is at the end of
    /// `text`.
    fn certificate_by_ari_id(&self, text: &str) -> Option<&IssuedCert> {
        self.certificates.get(&serial_in_hex(&decode_base64url(&text.rsplit('.').next()?.into())))
    }

    /// Records a successful response from pebble and adds the emulated fields to it.
    pub(super) fn record_and_amend_response(
        &mut self,
        request: &LoggedRequest,
        reply: &mut Message,
    ) {
        let mut body = reply.json();
        match (request.call, self.urls.get(&request.url).copied()) {
            (AcmeResource::Directory, _) => {
                body["meta"]["profiles"] = advertised_profiles();
                body["meta"]["termsOfService"] = "https://pebble.test/terms".into();
                body["meta"]["caaIdentities"] = json!(["pebble.test"]);
                if self.features.has_ari {
                    body["renewalInfo"] = request.url.replace("/dir", "/renewal-info").into();
                }
            }
            (AcmeResource::NewOrder, _) => {
                let url = reply.header("location").unwrap_or_default().to_owned();
                self.urls.insert(url.clone(), self.orders.len());
                self.orders.push(Order { request: request.clone(), url, body: Value::Null });
                self.amend_order(self.orders.len() - 1, &mut body);
            }
            (AcmeResource::Order | AcmeResource::Finalize, Some(order)) => {
                self.amend_order(order, &mut body)
            }
            (AcmeResource::Authorization | AcmeResource::Challenge, Some(order)) => {
                let challenges = body["challenges"].as_array().into_iter().flatten();
                self.map_urls_to_order(order, challenges.map(|challenge| &challenge["url"]));
                if body["status"] == "invalid" {
                    self.orders[order].body["status"] = "invalid".into();
                }
            }
            (AcmeResource::Certificate, _) => {
                let leaf = IssuedCert::from_pem_chain(&reply.body);
                self.certificates.insert(leaf.serial.clone(), leaf);
            }
            _ => {}
        }
        if body.is_object() {
            reply.body = body.to_string();
        }
    }

    fn amend_order(&mut self, order: usize, body: &mut Value) {
        for field in ["profile", "replaces"] {
            if let Some(value) = self.orders[order].request.payload.get(field) {
                body[field] = value.clone();
            }
        }
        let authorizations = body["authorizations"].as_array().into_iter().flatten();
        self.map_urls_to_order(
            order,
            authorizations.chain([&body["finalize"], &body["certificate"]]),
        );
        self.orders[order].body = body.clone();
    }

    fn map_urls_to_order<'v>(&mut self, order: usize, urls: impl Iterator<Item = &'v Value>) {
        self.urls.extend(urls.filter_map(Value::as_str).map(|url| (url.to_owned(), order)));
    }
}

pub(super) fn problem_response(status: u16, kind: &str, detail: &str) -> Message {
    let kind = format!("urn:ietf:params:acme:error:{kind}");
    let body = json!({"type": kind, "detail": detail, "status": status});
    Message::new_response(status, "application/problem+json", &body.to_string())
}

/// Returns the certificate profiles that the proxy advertises. A requested profile is only
/// validated and echoed: pebble issues the same certificate for each.
fn advertised_profiles() -> Value {
    json!({"classic": "The usual one", "shortlived": "For a few days"})
}

fn format_rfc3339(ms: u64) -> String {
    let time = ASN1Time::from_timestamp((ms / 1000).cast_signed()).expect("it is a time");
    let (date, (hour, minute, second)) = (time.to_datetime().date(), time.to_datetime().to_hms());
    format!("{date}T{hour:02}:{minute:02}:{second:02}.{:03}Z", ms % 1000)
}
