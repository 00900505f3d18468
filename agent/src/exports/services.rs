//! The stable items of `peerage-services`.

/// Authentication and authorization of requests to this node.
pub mod access {
    pub use peerage_services::access::{
        ClientInfo, HostUser, IssuedTicket, LINK_LIFETIME, RequestContext, Rights, SessionRecord,
        SignIn, SignInError, TicketCaller, UnauthenticatedReason,
    };

    #[doc(hidden)]
    pub use peerage_services::access::{
        ClientInfo as Visitor, IssuedTicket as SignedIn, LINK_LIFETIME as LINK_LASTS,
        RequestContext as Asking, SessionRecord as Seen, SignInError as NotSignedIn,
        TicketCaller as Recognised, UnauthenticatedReason as Stranger,
    };
}

/// An ACME client (RFC 8555) with renewal information (RFC 9773).
pub mod acme {
    pub use peerage_services::acme::{
        AccountKey, AcmeError, Authorization, Client, Directory, ExternalAccountBinding, Meta,
        OfferedChallenge, Order, Problem, Status,
    };

    #[doc(hidden)]
    pub use peerage_services::acme::{
        ExternalAccountBinding as Binding, OfferedChallenge as Offer,
    };
}

/// Applies the settings to this host and its programs.
pub mod apply {
    pub use peerage_services::apply::{
        ConsumerCounts, MetricsSource, MirrorCounts, NotifyCounts, Programs, RENDER,
        find_syntax_error, render_main,
    };

    #[doc(hidden)]
    pub use peerage_services::apply::{
        MetricsSource as Meter, MirrorCounts as Counts, render_main as render_here,
    };
}

/// This node's certificates: those that the settings request, and the one for its web UI.
pub mod certs {
    pub use peerage_services::certs::{
        ActiveCertificate, CertContext, CertificateError, Certs, KeyAndChain, META_WEB, OrderError,
        Source, Vault, WebCertificate,
    };

    #[doc(hidden)]
    pub use peerage_services::certs::{
        ActiveCertificate as Current, CertContext as Office, KeyAndChain as Pair,
        OrderError as Unsettled,
    };

    /// The cluster's internal CA: creates roots and signs leaf certificates.
    pub mod ca {
        pub use peerage_services::certs::ca::Root;
    }

    /// Keys, certificate requests and certificates (RFC 5280) as PEM strings.
    pub mod x509 {
        pub use peerage_services::certs::x509::{
            Chain, certificates, fingerprint, generate, key_id, leaf,
        };
    }
}

/// ACME challenges (RFC 8555, section 8): proves to a CA that the cluster controls a name, and runs
/// a pre-flight check before the CA validates.
pub mod challenges {
    pub use peerage_services::challenges::{Claim, Proof, Prover};
}

/// Outbound clients for external servers: CAs, notification targets and metric servers.
pub mod egress {
    pub use peerage_services::egress::{Egress, Http, Session, compose};

    #[doc(hidden)]
    pub use peerage_services::egress::Egress as Outside;
}

/// This node's guests, and its view of the guests on other nodes.
pub mod guests {
    pub use peerage_services::guests::{
        Drain, Drains, Guests, NodeGuests, Power, PowerCounts, PowerRequest,
    };

    #[doc(hidden)]
    pub use peerage_services::guests::{NodeGuests as Seen, PowerRequest as Wish};
}
