//! The error of a request to a realm's provider.

use peerage_api::monitor::doctor::Finding;

/// A failed request to a provider, and what to do about it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct RealmError {
    /// The cause, on which callers can match.
    pub kind: RealmErrorKind,
    /// What happened.
    pub message: String,
    /// What to do.
    pub remedy: String,
}

/// The kinds of [`RealmError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RealmErrorKind {
    /// This node has failed, and not the provider.
    Agent,
    /// A token is signed with an unsupported algorithm.
    Algorithm,
    /// The directory's ID attribute does not identify a user.
    Attribute,
    /// A token is for another client.
    Audience,
    /// The directory refuses the search account.
    Bind,
    /// The server's certificate is not trusted, or not valid.
    Certificate,
    /// A claim is missing or unusable.
    Claim,
    /// The provider refuses the client ID or its secret.
    Client,
    /// A token is not valid at this node's time.
    Clock,
    /// The provider refuses the authorization code.
    Code,
    /// The server cannot be reached, or does not answer properly.
    Connection,
    /// The filter does not match the expected users.
    Filter,
    /// The provider's issuer or discovery document is wrong.
    Issuer,
    /// The provider's signing keys cannot be read.
    Keys,
    /// A token belongs to another sign-in.
    Nonce,
    /// The provider has refused the sign-in.
    Provider,
    /// A search of the directory has failed.
    Search,
    /// This node cannot use the realm's secret.
    Secret,
    /// No key of the provider has signed a token.
    Signature,
    /// The user is disabled, or the name is ambiguous.
    User,
}

impl RealmErrorKind {
    pub(crate) fn error(self, message: impl Into<String>, remedy: impl Into<String>) -> RealmError {
        RealmError { kind: self, message: message.into(), remedy: remedy.into() }
    }

    /// Returns the name of the check under which `peerage realm test` reports this.
    pub(super) fn check(self) -> &'static str {
        match self {
            Self::Agent => "agent",
            Self::Algorithm => "algorithm",
            Self::Attribute => "attribute",
            Self::Audience => "audience",
            Self::Bind => "bind",
            Self::Certificate => "certificate",
            Self::Claim => "claim",
            Self::Client => "client",
            Self::Clock => "clock",
            Self::Code => "code",
            Self::Connection => "connection",
            Self::Filter => "filter",
            Self::Issuer => "issuer",
            Self::Keys => "keys",
            Self::Nonce => "nonce",
            Self::Provider => "provider",
            Self::Search => "search",
            Self::Secret => "secret",
            Self::Signature => "signature",
            Self::User => "user",
        }
    }
}

impl From<RealmError> for Finding {
    fn from(error: RealmError) -> Self {
        Self::failed(error.kind.check(), error.message, error.remedy)
    }
}
