//! An outbound HTTP request, built by the sans-IO core and sent by the agent.

/// An outbound HTTP request. Its URL, headers and body can contain secrets, so they must never
/// appear in logs or error messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebRequest {
    /// The method, in uppercase.
    pub method: String,
    /// The URL, starting with `http://` or `https://`.
    pub url: String,
    /// The headers. If a name is repeated, the last value wins.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: String,
    /// Whether the body is to be sent compressed with gzip.
    pub is_compressed: bool,
    /// Whether to verify the server's certificate against the host's trust store.
    pub is_verified: bool,
}

impl WebRequest {
    /// Creates a POST request with a body of the given media type.
    pub fn post(url: String, media_type: &str, body: String) -> Self {
        let headers = vec![("content-type".to_owned(), media_type.to_owned())];
        Self { method: "POST".into(), url, headers, body, is_compressed: false, is_verified: true }
    }
}
