//! A request to the HTTP server of somebody else, as the rules make it and the agent sends it.

/// An HTTP request. Its address, headers and body may hold secrets, so no message quotes them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebRequest {
    /// The method, in capitals.
    pub method: String,
    /// The address, with `http://` or `https://` in front.
    pub url: String,
    /// The headers. Of two with one name the later counts.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: String,
    /// Whether the body is to be sent compressed with gzip.
    pub is_compressed: bool,
    /// Whether the certificate of the server must be one that this host trusts.
    pub is_verified: bool,
}

impl WebRequest {
    /// A POST with a body of this media type.
    #[doc(hidden)]
    pub fn post(url: String, media_type: &str, body: String) -> Self {
        let headers = vec![("content-type".to_owned(), media_type.to_owned())];
        Self { method: "POST".into(), url, headers, body, is_compressed: false, is_verified: true }
    }
}
