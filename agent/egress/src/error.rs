//! The error of a connection to an external server.

/// Why an exchange with a server has failed. Each variant has the whole message.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    /// No trusted CA has issued the server's certificate.
    #[error("{0}")]
    UnknownIssuer(String),
    /// The certificate is wrong in another way, such as its name or its dates.
    #[error("{0}")]
    InvalidCertificate(String),
    /// The TLS handshake has failed for a reason other than the certificate.
    #[error("{0}")]
    Tls(String),
    /// The address or a header is malformed, so nothing was sent.
    #[error("{0}")]
    InvalidRequest(String),
    /// The server's name does not resolve, or no connection can be opened.
    #[error("{0}")]
    Unreachable(String),
    /// The proxy is misconfigured or unreachable, or has refused the request.
    #[error("{0}")]
    Proxy(String),
    /// No usable response has arrived. The server may still have received the request.
    #[error("{0}")]
    NoResponse(String),
}
