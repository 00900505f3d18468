//! Retries, unexpected responses and the content of error messages.

use std::time::Duration;

use bytes::Bytes;
use hyper::Response;
use hyper::header::RETRY_AFTER;
use peerage_certs_proto::DnsProvider;
use peerage_egress::ConnectionError;
use serde_json::json;

use super::conformance::{FIRST, target};
use super::mock::{BASE_URL, Mock, NAME, SECRET, respond};
use crate::dns_providers::ProviderError;
use crate::dns_providers::client::{MAX_ATTEMPTS, encode};

fn throttled(retry_after: &str) -> Result<Response<Bytes>, ConnectionError> {
    let mut response = respond(429, json!({ "detail": "Request was throttled." }));
    response.headers_mut().insert(RETRY_AFTER, retry_after.parse().unwrap());
    Ok(response)
}

/// Returns how many requests an addition takes.
async fn request_count(provider: DnsProvider) -> usize {
    let mut mock = Mock::new(provider);
    mock.add(target(provider).0, FIRST).await.unwrap();
    mock.requests.len()
}

#[tokio::test(start_paused = true)]
async fn any_throttled_request_is_retried_with_a_fresh_signature() {
    for provider in DnsProvider::ALL {
        let (name, zone, owner) = target(provider);
        for index in 0..request_count(provider).await {
            let mut mock = Mock::new(provider);
            mock.faults.insert(index, throttled("50"));
            mock.add(name, FIRST).await.unwrap();
            assert_eq!(mock.served(zone, owner), [FIRST], "{provider:?}");
            assert!(mock.elapsed() >= Duration::from_secs(50));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn retry_after_can_be_a_date() {
    let mut mock = Mock::new(DnsProvider::Desec);
    let date = httpdate::fmt_http_date(mock.now() + Duration::from_secs(30));
    mock.faults.insert(0, throttled(&date));
    mock.add(NAME, FIRST).await.unwrap();
    assert_eq!(mock.elapsed().as_secs(), 30);
}

#[tokio::test(start_paused = true)]
async fn retries_are_bounded() {
    let most = MAX_ATTEMPTS as usize;
    for (retry_after, requests) in [("soon", most), ("60", 2), ("18446744073709551615", 1)] {
        let mut mock = Mock::new(DnsProvider::Desec);
        mock.faults.extend((0..10).map(|index| (index, throttled(retry_after))));
        let error = mock.add(NAME, FIRST).await.unwrap_err();
        assert!(matches!(error, ProviderError::Busy { .. }), "{error}");
        assert_eq!(mock.requests.len(), requests);
    }
}

#[tokio::test(start_paused = true)]
async fn failed_request_is_never_taken_for_an_empty_rrset() {
    for provider in DnsProvider::ALL {
        let (name, zone, owner) = target(provider);
        for index in 0..request_count(provider).await {
            let mut mock = Mock::new(provider);
            mock.insert(zone, owner, "\"foreign\"", 3600);
            mock.faults.insert(index, Ok(respond(500, "<html>raw body</html>")));
            match mock.add(name, FIRST).await {
                // Its search and its notification are best effort.
                Ok(()) => assert_eq!(provider, DnsProvider::PowerDns),
                Err(error) => assert!(error.to_string().ends_with("(HTTP 500)"), "{error}"),
            }
            assert!(mock.contents(zone, owner).contains(&"\"foreign\"".into()), "{provider:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn web_page_instead_of_the_api_is_an_error() {
    for provider in DnsProvider::ALL {
        let mut mock = Mock::new(provider);
        mock.faults.extend((0..10).map(|index| (index, Ok(respond(200, "<html>raw body</html>")))));
        let error = mock.add(target(provider).0, FIRST).await.unwrap_err().to_string();
        assert!(!error.contains("raw body"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn failure_with_status_200_is_an_error() {
    for (provider, body) in [
        (DnsProvider::Cloudflare, json!({ "success": false, "errors": [{ "message": "No." }] })),
        (DnsProvider::Porkbun, json!({ "status": "ERROR", "message": "No." })),
        (
            DnsProvider::Hetzner,
            json!({ "action": { "status": "error", "error": { "message": "No." } } }),
        ),
    ] {
        let mut mock = Mock::new(provider);
        mock.faults.insert(request_count(provider).await - 1, Ok(respond(200, body)));
        let error = mock.add(NAME, FIRST).await.unwrap_err().to_string();
        assert!(error.ends_with("(HTTP 200: No.)"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn provider_message_is_redacted_before_it_is_truncated() {
    let mut mock = Mock::new(DnsProvider::DigitalOcean);
    let padding = "é".repeat(193);
    let message = format!("a\n\u{1b}{padding}{SECRET}bcd");
    mock.faults.insert(0, Ok(respond(500, json!({ "message": message, "other": "hidden" }))));
    let error = mock.add(NAME, FIRST).await.unwrap_err().to_string();
    assert_eq!(error, format!("DigitalOcean rejected the request (HTTP 500: a  {padding}***b)"));
}

#[tokio::test(start_paused = true)]
async fn transport_error_shows_neither_url_nor_token() {
    let mut mock = Mock::new(DnsProvider::DuckDns);
    let token = encode(SECRET);
    let url = format!("{BASE_URL}/update?domains=mine&token={token}&txt={FIRST}");
    mock.faults
        .insert(0, Err(ConnectionError::Unreachable(format!("cannot reach {url} with {token}"))));
    let error = mock.add("mine.duckdns.org", FIRST).await.unwrap_err().to_string();
    assert_eq!(error, "the request to DuckDNS failed: cannot reach the API with ***");
}

#[tokio::test(start_paused = true)]
async fn invalid_input_sends_no_request() {
    let mut mock = Mock::new(DnsProvider::Gandi);
    for name in ["", "a..example.com", "*.example.com", "a/b.example.com", "example.com."] {
        assert!(matches!(mock.add(name, FIRST).await, Err(ProviderError::InvalidName(_))));
    }
    mock.data.remove("GANDI_LIVEDNS_TOKEN");
    assert!(matches!(mock.add(NAME, FIRST).await, Err(ProviderError::Data(_))));
    assert_eq!(mock.requests, []);
}
