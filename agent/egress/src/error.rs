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
    #[error("{0}")]
    Other(String),
}

impl From<String> for ConnectionError {
    fn from(message: String) -> Self {
        Self::Other(message)
    }
}

impl From<&str> for ConnectionError {
    fn from(message: &str) -> Self {
        Self::Other(message.to_owned())
    }
}
