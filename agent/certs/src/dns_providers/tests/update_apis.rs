//! Mocks of the APIs that can only overwrite a value.

use bytes::Bytes;
use hyper::Response;
use serde_json::json;

use super::mock::{Mock, Request, SECRET, respond};

/// Follows the README and the `/update` handler of <https://github.com/joohoi/acme-dns>.
pub(super) fn acme_dns(mock: &mut Mock, request: &Request<'_>) -> Response<Bytes> {
    assert_eq!((request.method, &request.path[..]), ("POST", &["update"][..]));
    let account = [request.header("x-api-user"), request.header("x-api-key")];
    if account != ["public", SECRET] || request.field("subdomain") != "public" {
        return respond(401, json!({ "error": "forbidden" }));
    }
    let value = request.field("txt");
    if value.len() != 43 {
        return respond(400, json!({ "error": "bad_txt" }));
    }
    mock.insert("auth.example", "public.auth.example", value, 1);
    if mock.records.len() > 2 {
        mock.records.remove(0);
    }
    respond(200, json!({ "txt": value }))
}

/// Follows <https://www.duckdns.org/spec.jsp>. The account has the domain `mine`.
pub(super) fn duckdns(mock: &mut Mock, request: &Request<'_>) -> Response<Bytes> {
    assert_eq!((request.method, &request.path[..]), ("GET", &["update"][..]));
    if request.query("token").unwrap() != SECRET || request.query("domains").unwrap() != "mine" {
        return respond(200, "KO");
    }
    let value = request.query("txt").expect("without `txt`, the request changes the addresses");
    mock.records.clear();
    if request.query("clear").as_deref() != Some("true") {
        mock.insert("duckdns.org", "mine.duckdns.org", &value, 60);
    }
    respond(200, "OK")
}
