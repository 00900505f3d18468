//! The error of certificate operations.

use peerage_certs_proto::CatalogError;
use peerage_node::replica::WriteFailure;
use peerage_settings::FieldProblem;

use crate::acme_error::AcmeError;

/// Why an operation on a certificate, an account or a challenge has failed. A variant with a string
/// has the whole message.
#[derive(Debug, thiserror::Error)]
pub enum CertError {
    /// A request to the CA has failed.
    #[error(transparent)]
    Ca(#[from] AcmeError),
    /// A settings document is missing or invalid.
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    /// No certificate can be issued with these settings.
    #[error(transparent)]
    Spec(#[from] FieldProblem),
    /// The replica cannot be read or written.
    #[error(transparent)]
    Replica(#[from] WriteFailure),
    /// A key or a certificate cannot be generated or signed.
    #[error("{0}")]
    Generation(String),
    /// A key is malformed, or of an unsupported type.
    #[error("{0}")]
    InvalidKey(String),
    /// A certificate is malformed, or does not match its key or its order.
    #[error("{0}")]
    InvalidCertificate(String),
    /// This node cannot read or store a key or another secret.
    #[error("{0}")]
    Unavailable(String),
    /// The destination of a secret is not approved.
    #[error("{0}")]
    Unapproved(String),
    /// The ACME account cannot be set up or changed now.
    #[error("{0}")]
    Account(String),
    /// The order or the revocation was not completed.
    #[error("{0}")]
    Order(String),
    /// The plugin's settings are wrong, or do not suit the names or this node.
    #[error("{0}")]
    Plugin(String),
    /// A challenge cannot be published.
    #[error("{0}")]
    Challenge(String),
    /// The certificate cannot be installed, or is not served afterwards.
    #[error("{0}")]
    Deploy(String),
    /// The privileged helper has refused or failed a request.
    #[error("{0}")]
    Helper(String),
}

impl CertError {
    pub(crate) fn helper(error: impl ToString) -> Self {
        Self::Helper(error.to_string())
    }

    pub(crate) fn plugin(error: impl ToString) -> Self {
        Self::Plugin(error.to_string())
    }

    pub(crate) fn challenge(error: impl ToString) -> Self {
        Self::Challenge(error.to_string())
    }
}
