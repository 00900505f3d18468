//! AWS Signature Version 4, following "Create a signed AWS API request" in the IAM User Guide
//! (<https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_sigv-create-signed-request.html>).

use std::collections::BTreeMap;
use std::time::SystemTime;

use aws_lc_rs::{digest, hmac};
use data_encoding::HEXLOWER;
use peerage_types::web_request::WebRequest;
use time::OffsetDateTime;

/// The credentials and the scope of a signature.
pub(super) struct Signer<'a> {
    pub(super) key_id: &'a str,
    pub(super) secret_key: &'a str,
    pub(super) session_token: Option<&'a str>,
    pub(super) region: &'a str,
    pub(super) service: &'a str,
}

impl Signer<'_> {
    /// Signs a request with all its headers, whose names must be lowercase. The path must need no
    /// encoding, and the query must already be percent-encoded.
    pub(super) fn sign(&self, request: &mut WebRequest, now: SystemTime) {
        let now = OffsetDateTime::from(now);
        let date = format!("{:04}{:02}{:02}", now.year(), u8::from(now.month()), now.day());
        let timestamp = format!("{date}T{:02}{:02}{:02}Z", now.hour(), now.minute(), now.second());
        request.headers.push(("x-amz-date".to_owned(), timestamp.clone()));
        if let Some(token) = self.session_token {
            request.headers.push(("x-amz-security-token".to_owned(), token.to_owned()));
        }

        let (canonical, signed_headers) = canonical_request(request);
        let scope = [date.as_str(), self.region, self.service, "aws4_request"];
        let scope_text = scope.join("/");
        let text = format!("AWS4-HMAC-SHA256\n{timestamp}\n{scope_text}\n{}", sha256(&canonical));
        let secret = format!("AWS4{}", self.secret_key).into_bytes();
        let key = scope.into_iter().fold(secret, |key, part| hmac_sha256(&key, part));
        let signature = HEXLOWER.encode(&hmac_sha256(&key, &text));
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential={}/{scope_text}, SignedHeaders={signed_headers}, \
             Signature={signature}",
            self.key_id
        );
        request.headers.push(("authorization".to_owned(), authorization));
    }
}

/// Returns the canonical request and the list of signed headers.
fn canonical_request(request: &WebRequest) -> (String, String) {
    let rest = request.url.split_once("://").map_or(request.url.as_str(), |(_, rest)| rest);
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let mut parameters: Vec<_> = query.split('&').collect();
    parameters.sort_by_key(|parameter| parameter.split_once('='));
    let query = parameters.join("&");

    // The transport sets `Host` to the authority of the URL.
    let mut headers = BTreeMap::from([("host", host)]);
    headers.extend(request.headers.iter().map(|(name, value)| (name.as_str(), value.trim())));
    let lines: String = headers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
    let names = headers.into_keys().collect::<Vec<_>>().join(";");
    let method = &request.method;
    let body_hash = sha256(&request.body);
    (format!("{method}\n/{path}\n{query}\n{lines}\n{names}\n{body_hash}"), names)
}

fn sha256(text: &str) -> String {
    HEXLOWER.encode(digest::digest(&digest::SHA256, text.as_bytes()).as_ref())
}

fn hmac_sha256(key: &[u8], text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec()
}
