//! What a node needs to talk to the provider of one realm.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use peerage_access_proto::{Attempts, BoundSecret, Realm, RealmTrust};
use peerage_api::monitor::doctor::Finding;
use peerage_crdt::Replica;
use peerage_egress::{ConnectionError, Egress};
use peerage_node::membership::Membership;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use super::error::{RealmError, RealmErrorKind};
use crate::lock;

/// Maximum number of a realm's sign-ins that talk to the provider at once.
const SIGN_INS_MAX: usize = 8;

/// How long a further sign-in waits for one of those to end.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum length of a provider's text in a message, in characters.
const EXCERPT_CHARS_MAX: usize = 200;

/// The state of a realm on this node.
pub(crate) struct RealmState {
    pub(crate) attempts: Mutex<Attempts>,
    sign_ins: Semaphore,
    /// Anyone can begin a sign-in with OpenID Connect, which must not hold up those that are
    /// ending.
    redirects: Semaphore,
    /// Held during a sync, so that an older answer cannot overwrite a newer one.
    pub(super) sync: Semaphore,
    /// When the second server last answered after the first had failed.
    pub(super) failed_over: Mutex<Option<Instant>>,
    egress: Mutex<CachedEgress>,
}

/// The certificates from `trust/`, and the client that trusts them.
#[derive(Default)]
struct CachedEgress {
    certificates: String,
    egress: Egress,
}

impl Default for RealmState {
    fn default() -> Self {
        Self {
            attempts: Mutex::default(),
            sign_ins: Semaphore::new(SIGN_INS_MAX),
            redirects: Semaphore::new(SIGN_INS_MAX),
            sync: Semaphore::new(1),
            failed_over: Mutex::default(),
            egress: Mutex::default(),
        }
    }
}

impl RealmState {
    /// Waits briefly until another sign-in may talk to the provider.
    pub(crate) async fn admit_sign_in(&self) -> Option<SemaphorePermit<'_>> {
        timeout(QUEUE_TIMEOUT, self.sign_ins.acquire()).await.ok()?.ok()
    }

    /// Like [`admit_sign_in`](Self::admit_sign_in), for the redirect to a provider.
    pub(crate) async fn admit_redirect(&self) -> Option<SemaphorePermit<'_>> {
        timeout(QUEUE_TIMEOUT, self.redirects.acquire()).await.ok()?.ok()
    }

    /// Returns a client that trusts these certificates. It is rebuilt only when they change.
    fn egress_trusting(&self, certificates: String) -> Egress {
        let mut cached = lock(&self.egress);
        if cached.certificates != certificates {
            let egress = cached.egress.also_trusting(&certificates);
            *cached = CachedEgress { certificates, egress };
        }
        cached.egress.clone()
    }
}

/// A realm with its decrypted secret and its client.
pub(crate) struct Provider {
    pub(super) realm: Arc<Realm>,
    pub(super) state: Arc<RealmState>,
    pub(super) secret: Option<String>,
    pub(super) egress: Egress,
    /// This node's time when the provider was loaded, in Unix seconds.
    pub(super) now_s: u64,
    /// A warning if the realms' CAs are not those under `trust/`.
    pub(super) unapproved: Option<Finding>,
    /// The redirect address of the last sign-in that has worked with this client ID and secret.
    pub(super) proven_redirect_url: Option<String>,
}

impl Provider {
    pub(super) async fn load(
        membership: &Membership,
        realm: &Arc<Realm>,
        state: Arc<RealmState>,
        now_ms: u64,
    ) -> Result<Self, RealmError> {
        let stored = realm.clone();
        let read = membership
            .replica
            .read(move |replica| (open_secret(replica, &stored), RealmTrust::in_settings(replica)));
        let (secret, in_settings) = read.await.map_err(node_failure)?;

        let access = membership.replica.views().borrow().access.clone();
        let approved = access.realms().trust();
        let unapproved = unapproved_trust_warning(&realm.name, approved, &in_settings);
        let certificates = approved.0.values().map(String::as_str).collect::<Vec<_>>().join("\n");
        let egress = state.egress_trusting(certificates).for_cluster(membership.replica.clone());

        Ok(Self {
            realm: realm.clone(),
            state,
            secret: secret?,
            egress,
            now_s: now_ms / 1000,
            unapproved,
            proven_redirect_url: access.realms().status(realm).proven_redirect_url(realm),
        })
    }

    /// Describes a failure of the connection to `address`, given the error of [`Egress`].
    pub(super) fn egress_failure(&self, address: &str, error: &ConnectionError) -> RealmError {
        let remedy = match error {
            ConnectionError::UnknownIssuer(_) => match self.unapproved.clone() {
                Some(warning) => [warning.message, warning.remedy.unwrap_or_default()].join("; "),
                None => {
                    "add the CA: `peerage settings set trust/NAME certificates=@FILE`".to_owned()
                }
            },
            ConnectionError::InvalidCertificate(_) => {
                "use a name that the certificate has as an alternative name, or reissue it with \
                 one; also compare its dates with this node's clock"
                    .to_owned()
            }
            _ => return self.connection_failure(address, &error.to_string()),
        };
        RealmErrorKind::Certificate.error(format!("{address}: {error}"), remedy)
    }

    /// Describes a server that cannot be reached, or that does not answer properly.
    pub(super) fn connection_failure(&self, address: &str, why: &str) -> RealmError {
        RealmErrorKind::Connection.error(
            format!("{address}: {why}"),
            "check the address with its scheme and port, the firewall, and that the server runs",
        )
    }

    /// Runs `work` against the server at `address`, for at most `limit`.
    pub(super) async fn within<T>(
        &self,
        limit: Duration,
        address: &str,
        work: impl Future<Output = Result<T, RealmError>>,
    ) -> Result<T, RealmError> {
        let seconds = limit.as_secs();
        timeout(limit, work).await.map_err(|_| {
            let why = format!("the server did not answer within {seconds} s");
            self.connection_failure(address, &why)
        })?
    }

    /// Returns the remedy for a secret that the provider has refused.
    pub(super) fn secret_remedy(&self, option: &str) -> String {
        let name = &self.realm.name;
        format!(
            "check {option}, and enter the secret again: `peerage realm set {name} --secret-stdin`"
        )
    }
}

/// Returns a warning for the realm `name` if the approved CAs differ from those in the settings.
fn unapproved_trust_warning(
    name: &str,
    approved: &RealmTrust,
    in_settings: &RealmTrust,
) -> Option<Finding> {
    let paths = approved.differences(in_settings).collect::<Vec<_>>().join(", ");
    if paths.is_empty() {
        return None;
    }
    Some(Finding::warning(
        "certificate",
        format!(
            "realms do not follow the last change of {paths}, because no administrator \
             has approved it"
        ),
        format!("check the change, and run `peerage realm set {name} --approve-trust`"),
    ))
}

/// Decrypts the realm's secret. Fails if the realm has an address that the secret is not bound to.
fn open_secret(replica: &Replica, realm: &Realm) -> Result<Option<String>, RealmError> {
    let Some(sealed) = &realm.secret else { return Ok(None) };

    let plaintext = replica.open(&realm.path(), &Realm::secret_field(), sealed).ok();
    let secret: BoundSecret = plaintext
        .and_then(|plaintext| serde_json::from_value(plaintext).ok())
        .ok_or_else(|| secret_error(realm, "this node cannot decrypt the realm's secret"))?;

    for address in realm.options.destinations() {
        if !secret.destinations.contains(&address) {
            return Err(secret_error(realm, "the realm's secret was entered for another server"));
        }
    }
    Ok(Some(secret.value))
}

fn secret_error(realm: &Realm, why: &str) -> RealmError {
    let name = &realm.name;
    RealmErrorKind::Secret
        .error(why, format!("enter it again: `peerage realm set {name} --secret-stdin`"))
}

/// Describes a failure of this node, and not of the provider.
pub(super) fn node_failure(why: impl ToString) -> RealmError {
    RealmErrorKind::Agent.error(why.to_string(), "see `peerage guide troubleshooting`")
}

/// Shortens a provider's text, and removes what a terminal or a page would interpret.
pub(super) fn excerpt(text: &str) -> String {
    text.chars().filter(|c| !c.is_control() && *c != '`').take(EXCERPT_CHARS_MAX).collect()
}

/// Returns the text of a realm option that is required or has a default. If unset, it is empty.
pub(super) fn option(value: &Option<String>) -> &str {
    value.as_deref().unwrap_or_default()
}
