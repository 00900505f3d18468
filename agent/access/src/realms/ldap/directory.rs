//! Binds and searches on one server, and the failover to the second.

use std::panic::AssertUnwindSafe;

use std::time::Duration;

use futures_util::FutureExt as _;
use ldap3::controls::{Control, ControlType, PagedResults};
use ldap3::{Ldap, LdapResult, Scope, SearchEntry, SearchOptions, SearchResult};
use peerage_access_proto::RealmType;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::connection::Server;
use super::dialect::Dialect;
use super::entry::Entry;
use crate::lock;
use crate::realms::error::{RealmError, RealmErrorKind};
use crate::realms::provider::{Provider, excerpt, option};

/// Timeout for TCP, TLS and the bind of the search account together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(6);

/// Timeout for a sign-in or a check on one server, and for one request of a sync.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

/// How long the second server is asked first after the first one has failed.
const FALLBACK_PERIOD: Duration = Duration::from_secs(60);

const VENDOR_NAME: &str = "vendorName";

const PAGE_ENTRIES: i32 = 100;
const SAMPLE_ENTRIES: i32 = 3;

/// Requests no attributes (RFC 4511, section 4.5.1.8).
pub(super) const NO_ATTRIBUTES: &[&str] = &["1.1"];

/// Result codes (RFC 4511, appendix A).
const SUCCESS: u32 = 0;
const SIZE_LIMIT_EXCEEDED: u32 = 4;
/// `referral`, `noSuchObject` and `invalidDNSyntax`.
const NO_SUCH_ENTRY: [u32; 3] = [10, 32, 34];
/// The codes with which servers refuse a wrong password, or a locked or expired account:
/// `constraintViolation`, `noSuchObject`, `inappropriateAuthentication`, `invalidCredentials`,
/// `insufficientAccessRights` and `unwillingToPerform`.
const BIND_REFUSED: [u32; 6] = [19, 32, 48, 49, 50, 53];

/// A connection that is bound as the search account.
pub(super) struct Directory<'p> {
    pub(super) provider: &'p Provider,
    pub(super) address: &'p str,
    pub(super) dialect: Dialect,
    ldap: Ldap,
    _driver: AbortOnDropHandle<()>,
}

impl Provider {
    /// Returns the servers in their configured order.
    pub(super) fn servers(&self) -> Vec<&str> {
        let options = &self.realm.options;
        options.server.iter().chain(&options.fallback_server).map(String::as_str).collect()
    }

    /// Connects to one server, and then runs `work` on it for at most `limit`.
    pub(super) async fn on_server<'p, T, F: Future<Output = Result<T, RealmError>>>(
        &'p self,
        address: &'p str,
        limit: Duration,
        work: impl FnOnce(Directory<'p>) -> F,
    ) -> Result<T, RealmError> {
        let run = async {
            let directory =
                self.within(CONNECT_TIMEOUT, address, Directory::open(self, address)).await?;
            self.within(limit, address, work(directory)).await
        };
        // ldap3 panics on a malformed answer.
        AssertUnwindSafe(Box::pin(run)).catch_unwind().await.map_err(|_| {
            self.connection_failure(address, "the server's answer is not valid LDAP")
        })?
    }

    /// Runs `work` on the preferred server, and after an error on the other. If both fail, returns
    /// the preferred server's error.
    pub(super) async fn with_failover<'p, T, F: Future<Output = Result<T, RealmError>>>(
        &'p self,
        limit: Duration,
        work: impl Fn(Directory<'p>) -> F,
    ) -> Result<T, RealmError> {
        let servers = self.servers();
        let has_failed_over =
            lock(&self.state.failed_over).is_some_and(|since| since.elapsed() < FALLBACK_PERIOD);
        let has_fallback = servers.len() > 1;
        let prefers_fallback = has_fallback && has_failed_over;
        let (preferred, other) = if prefers_fallback { (1, 0) } else { (0, 1) };

        let first_error = match self.on_server(servers[preferred], limit, &work).await {
            Err(error) if has_fallback => error,
            result => return result,
        };

        let result = self.on_server(servers[other], limit, &work).await.map_err(|_| first_error)?;
        *lock(&self.state.failed_over) = if prefers_fallback { None } else { Some(Instant::now()) };
        Ok(result)
    }
}

impl<'p> Directory<'p> {
    async fn open(provider: &'p Provider, address: &'p str) -> Result<Self, RealmError> {
        let server = Server::parse(address).ok_or_else(|| {
            provider.connection_failure(address, "this is not the address of an LDAP server")
        })?;
        let (ldap, _driver) = server
            .connect(&provider.egress)
            .await
            .map_err(|error| provider.egress_failure(address, &error))?;
        let mut directory = Self { provider, address, dialect: Dialect::Standard, ldap, _driver };
        directory.bind_search_account().await?;
        if provider.realm.kind == RealmType::Ldap {
            directory.dialect = directory.detect_dialect().await?;
        }
        Ok(directory)
    }

    async fn detect_dialect(&mut self) -> Result<Dialect, RealmError> {
        let root_dse = self.request("", Scope::Base, "(objectClass=*)", &[VENDOR_NAME], &[]).await;
        let entries = match root_dse {
            Ok((entries, _)) => entries,
            // A server need not show its root DSE.
            Err(error) if error.kind == RealmErrorKind::Search => Vec::new(),
            Err(error) => return Err(error),
        };
        let vendor = entries.first().and_then(|entry| entry.texts(VENDOR_NAME).next());
        Ok(Dialect::of_vendor(vendor.unwrap_or_default()))
    }

    pub(super) fn is_fallback(&self) -> bool {
        self.address != option(&self.provider.realm.options.server)
    }

    /// Binds as the search account, or anonymously if the realm has none.
    pub(super) async fn bind_search_account(&mut self) -> Result<(), RealmError> {
        let provider = self.provider;
        let address = self.address;
        let failed =
            |why: String| RealmErrorKind::Bind.error(why, provider.secret_remedy("bind_dn"));
        let secret = option(&provider.secret);
        let (dn, password) = match &provider.realm.options.bind_dn {
            None => ("", ""),
            Some(_) if secret.is_empty() => {
                return Err(failed("the search account has no password".to_owned()));
            }
            Some(dn) => (dn.as_str(), secret),
        };

        let result = self.bind(dn, password).await?;
        if result.rc != SUCCESS {
            let why = format!("{address} refused the search account: {}", describe(&result));
            return Err(failed(why));
        }
        Ok(())
    }

    /// Returns whether this is the entry's password. The connection is then no longer the search
    /// account's.
    pub(super) async fn verify_password(
        &mut self,
        entry: &Entry,
        password: &str,
    ) -> Result<bool, RealmError> {
        // An empty password or DN makes an anonymous bind, which succeeds (RFC 4513, section 5.1).
        if password.is_empty() || password.starts_with('\0') || entry.dn.is_empty() {
            return Ok(false);
        }

        let result = self.bind(&entry.dn, password).await?;
        match result.rc {
            SUCCESS => Ok(true),
            code if BIND_REFUSED.contains(&code) => Ok(false),
            _ => Err(self.provider.connection_failure(self.address, &describe(&result))),
        }
    }

    async fn bind(&mut self, dn: &str, password: &str) -> Result<LdapResult, RealmError> {
        self.ldap.simple_bind(dn, password).await.map_err(|_| self.connection_lost())
    }

    /// Returns all matches below `base`, page by page (RFC 2696). A partial answer is an error.
    /// References to other servers are not followed, since they would get the passwords.
    pub(super) async fn search(
        &mut self,
        base: &str,
        filter: &str,
        attributes: &[&str],
    ) -> Result<Vec<Entry>, RealmError> {
        let mut matches = Vec::new();
        let mut cookie = Vec::new();
        loop {
            self.ldap.with_controls(PagedResults { size: PAGE_ENTRIES, cookie });
            let (entries, result) =
                self.request(base, Scope::Subtree, filter, attributes, &[]).await?;
            matches.extend(entries);
            cookie = next_page_cookie(&result);
            if cookie.is_empty() {
                return Ok(matches);
            }
        }
    }

    /// Returns a few of the matches below `base`.
    pub(super) async fn sample(
        &mut self,
        base: &str,
        filter: &str,
        attributes: &[&str],
    ) -> Result<Vec<Entry>, RealmError> {
        self.ldap.with_search_options(SearchOptions::new().sizelimit(SAMPLE_ENTRIES));
        let (entries, _) =
            self.request(base, Scope::Subtree, filter, attributes, &[SIZE_LIMIT_EXCEEDED]).await?;
        Ok(entries)
    }

    /// Returns the entry `dn`, if it exists and matches.
    pub(super) async fn read(
        &mut self,
        dn: &str,
        filter: &str,
    ) -> Result<Option<Entry>, RealmError> {
        let (mut entries, _) =
            self.request(dn, Scope::Base, filter, NO_ATTRIBUTES, &NO_SUCH_ENTRY).await?;
        Ok(entries.pop())
    }

    /// Sends one search request. The `tolerated` result codes count as success.
    async fn request(
        &mut self,
        base: &str,
        scope: Scope,
        filter: &str,
        attributes: &[&str],
        tolerated: &[u32],
    ) -> Result<(Vec<Entry>, LdapResult), RealmError> {
        let attributes: Vec<_> = attributes.iter().map(|name| (*name).to_owned()).collect();
        let answer =
            self.ldap.with_timeout(QUERY_TIMEOUT).search(base, scope, filter, attributes).await;
        let SearchResult(entries, result) = answer.map_err(|_| self.connection_lost())?;
        if result.rc != SUCCESS && !tolerated.contains(&result.rc) {
            let address = self.address;
            let why = describe(&result);
            return Err(RealmErrorKind::Search.error(
                format!("the search below {base} failed on {address}: {why}"),
                "check base_dn and group_dn, and the permissions and limits of the search account",
            ));
        }

        let entries = entries.into_iter().map(SearchEntry::construct).map(Entry::from).collect();
        Ok((entries, result))
    }

    fn connection_lost(&self) -> RealmError {
        self.provider.connection_failure(self.address, "the server stopped answering")
    }
}

/// Returns the cookie that requests the next page. The cookie is empty after the last page.
fn next_page_cookie(result: &LdapResult) -> Vec<u8> {
    for control in &result.ctrls {
        if let Control(Some(ControlType::PagedResults), raw) = control {
            return raw.parse::<PagedResults>().cookie;
        }
    }
    Vec::new()
}

/// Returns a result's code and name, and the server's text.
fn describe(result: &LdapResult) -> String {
    let whole = result.to_string();
    let code_and_name = whole.split(',').next().unwrap_or_default();
    excerpt(format!("{} {}", code_and_name, result.text).trim())
}
