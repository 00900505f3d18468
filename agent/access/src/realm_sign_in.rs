//! Signs in the users of realms, with a directory's password or an OpenID Connect callback.
//!
//! The provider only says who someone is. That identity is then stored as a user of the cluster,
//! who gets an ordinary session.

use std::sync::Arc;

use peerage_access_proto::{Access, Account, Bearer, Identity, ProviderSignIn, Realm};
use peerage_cluster::preauth::Source;
use peerage_types::id::{SessionId, UserId};

use super::passwords::Overloaded;
use super::sessions::ClientInfo;
use super::sign_in::{IssuedTicket, PASSWORD_EXPIRED, SignIn, SignInError};
use crate::lock;
use crate::realms::{
    Callback, Claims, Flow, PasswordCheck, RealmError, RealmErrorKind, Replication, UserQuery,
};

/// What a sign-in with OpenID Connect has shown about the realm's configuration.
struct Observation {
    /// The redirect address that the provider has accepted.
    redirect_url: String,
    /// What was missing from the provider's answer, or did not fit the rules.
    warning: Option<RealmError>,
}

impl SignIn {
    /// Returns the directory that checks the password for this name, if there is one. A local user
    /// who has a password keeps the name, whatever it ends in.
    pub(super) fn directory_for<'a>(
        access: &'a Access,
        name: &'a str,
    ) -> Option<(&'a Arc<Realm>, UserQuery<'a>)> {
        let realms = access.realms();
        let account = access.account_of(name);
        let link = account.and_then(|account| realms.link(&account.id));
        let has_password =
            account.is_some_and(|account| account.password.is_some() || account.password_contested);
        let is_local_user = link.is_none() && has_password;
        if is_local_user {
            return None;
        }

        // The login is preferred to the link's subject, because in the directory, the name of a
        // linked user may have passed to another person.
        if let Some((login, realm_name)) = name.rsplit_once('@')
            && let Some(realm) = enabled_directory(access, realm_name)
            && link.is_none_or(|link| link.realm == realm.name)
        {
            return Some((realm, UserQuery::Login(login)));
        }

        let link = link?;
        let realm = enabled_directory(access, &link.realm)?;
        if !link.is_of(realm) {
            return None;
        }
        Some((realm, UserQuery::Subject(&link.subject)))
    }

    /// Signs a user in with the password in a directory, and with a TOTP code if one is configured.
    /// `name` is the user name as entered, from which [`Self::directory_for`] has derived `query`.
    pub(super) async fn by_directory(
        &self,
        (realm, query): (&Arc<Realm>, UserQuery<'_>),
        name: &str,
        password: &str,
        code: Option<&str>,
        client: &ClientInfo,
    ) -> Result<IssuedTicket, SignInError> {
        let state = self.realms().state(realm);
        let source = Source::from(client.address);
        // A login that itself ends in the realm's suffix has two spellings, `a@realm` and
        // `a@realm@realm`, which share one limit.
        let rate_limit_key = match realm.login_in(name) {
            Some(login) if realm.login_in(login).is_some() => login,
            _ => name,
        };
        let attempt = lock(&state.attempts).begin(rate_limit_key, source, self.now().mono)?;

        let identity = match self.ask_directory(realm, query, password).await {
            PasswordCheck::Accepted(identity) => identity,
            PasswordCheck::Refused(why) => {
                let why = why.unwrap_or_else(|| {
                    format!("a wrong password was entered from {}", client.address)
                });
                let access = self.rights().policy().access;
                self.report_failure(access.account_of(name), Some(source), &why);
                return Err(SignInError::Wrong);
            }
            PasswordCheck::Expired => {
                let access = self.rights().policy().access;
                self.report_failure(access.account_of(name), Some(source), PASSWORD_EXPIRED);
                return Err(SignInError::Barred(PASSWORD_EXPIRED.to_owned()));
            }
            PasswordCheck::Unavailable { cause, was_sent } => {
                if !was_sent {
                    lock(&state.attempts).refund(attempt);
                }
                return Err(self.unavailable(realm, &cause));
            }
        };

        let account = self.provision(realm, identity, None).await?;
        let mut method = format!("the realm {}", realm.name);
        if account.codes.is_some() {
            method += " and ";
            method += &self.check_code(&account, code.unwrap_or_default(), Some(source)).await?;
        }

        lock(&state.attempts).refund(attempt);
        Ok(self.begin_realm_session(SessionId(rand::random()), account, &method, client))
    }

    /// Asks the directory about a password, within the realm's limit of concurrent sign-ins.
    pub(super) async fn ask_directory(
        &self,
        realm: &Arc<Realm>,
        query: UserQuery<'_>,
        password: &str,
    ) -> PasswordCheck {
        let state = self.realms().state(realm);
        let check = async {
            let Some(_permit) = state.admit_sign_in().await else {
                return Err(RealmErrorKind::Connection.error(Overloaded.to_string(), ""));
            };
            let provider = self.realms().provider(realm).await?;
            Ok(provider.authenticate(query, password).await)
        };
        match Box::pin(check).await {
            Ok(outcome) => outcome,
            Err(cause) => PasswordCheck::Unavailable { cause, was_sent: false },
        }
    }

    /// Returns the address at the provider to which the browser goes for this flow.
    pub async fn authorization_url(&self, flow: &Flow) -> Result<String, SignInError> {
        let realm = self.oidc_realm(&flow.realm)?;
        let state = self.realms().state(&realm);
        let _permit = state.admit_redirect().await.ok_or(Overloaded)?;

        let url = async {
            let provider = self.realms().provider(&realm).await?;
            provider.discover().await?.authorization_url(flow)
        };
        url.await.map(String::from).map_err(|error| self.unavailable(&realm, &error))
    }

    /// Signs a user in with the callback that `flow` expects.
    pub async fn by_callback(
        &self,
        flow: &Flow,
        callback: &Callback,
        client: &ClientInfo,
    ) -> Result<IssuedTicket, SignInError> {
        let realm = self.oidc_realm(&flow.realm)?;
        let state = self.realms().state(&realm);
        let source = Source::from(client.address);
        let attempt = lock(&state.attempts).begin(&flow.state(), source, self.now().mono)?;

        if self.has_seen_session(&flow.session()) {
            return Err(SignInError::Barred(
                "this sign-in was already completed: sign in again".to_owned(),
            ));
        }

        let permit = state.admit_sign_in().await.ok_or(Overloaded)?;
        let (identity, warning) = self.read_identity(&realm, flow, callback).await?;
        drop(permit);

        let observation = Observation { redirect_url: flow.redirect_url.clone(), warning };
        let account = self.provision(&realm, identity, Some(observation)).await?;
        lock(&state.attempts).refund(attempt);
        let method = format!("the realm {}", realm.name);
        Ok(self.begin_realm_session(flow.session(), account, &method, client))
    }

    /// Returns who has signed in, and what was missing from the provider's answer.
    async fn read_identity(
        &self,
        realm: &Arc<Realm>,
        flow: &Flow,
        callback: &Callback,
    ) -> Result<(Identity, Option<RealmError>), SignInError> {
        let unavailable = |error| self.unavailable(realm, &error);
        let provider = self.realms().provider(realm).await.map_err(unavailable)?;
        let mut oidc = provider.discover().await.map_err(unavailable)?;
        let tokens = oidc.redeem(flow, callback).await.map_err(|error| {
            // Anyone can send a callback, so the text of a refusal stays out of the events.
            let why = if error.kind == RealmErrorKind::Provider {
                "the provider did not confirm the sign-in"
            } else {
                &error.message
            };
            self.report_realm_failure(realm, why);
            SignInError::Barred(describe(&error))
        })?;

        let result = match oidc.read_claims(flow, &tokens).await {
            Ok(claims) => self.identity_from_claims(realm, &claims),
            Err(error) => Err(error),
        };
        let why = match result {
            Ok((identity, warning)) => return Ok((identity, warning)),
            Err(error) => describe(&error),
        };

        // `realm test` cannot see a token, so the problem is recorded for that command to show.
        let problem = why.clone();
        let recorded = self.realms().commit(realm, Replication::Background, move |users| {
            let status = users.access.realms().status(users.realm);
            let status_edit = status.sign_in_edit(users.realm, Some(&problem));
            ((), status_edit.into_iter().collect())
        });
        recorded.await.map_err(SignInError::Barred)?;
        self.report_realm_failure(realm, &why);
        Err(SignInError::Barred(why))
    }

    /// Returns the identity, with a warning if the groups claim is missing or does not fit the
    /// rules. Only a new user needs the username claim.
    fn identity_from_claims(
        &self,
        realm: &Realm,
        claims: &Claims<'_>,
    ) -> Result<(Identity, Option<RealmError>), RealmError> {
        let identity = claims.to_identity()?;
        let access = self.rights().policy().access;
        let is_new = realm.users_with(&access, &identity.subject).is_empty();
        if is_new && let Some(error) = claims.missing_name() {
            return Err(error);
        }
        let warning = claims.missing_groups().or_else(|| claims.mismatched_groups(&access));
        Ok((identity, warning))
    }

    /// Stores what the provider says about a user, and returns the user if it may sign in.
    async fn provision(
        &self,
        realm: &Arc<Realm>,
        identity: Identity,
        observation: Option<Observation>,
    ) -> Result<Account, SignInError> {
        let name = realm.user_name(&identity.login);
        let committed = self.realms().commit(realm, Replication::Awaited, move |users| {
            let (result, mut edits) = match users.sign_in(&identity) {
                Ok((id, edits)) => (Ok(id), edits),
                Err(error) => (Err(error.to_string()), Vec::new()),
            };
            if let Some(observation) = observation {
                let problem = observation.warning.as_ref().map(describe);
                let is_known = !users.realm.users_with(users.access, &identity.subject).is_empty();
                let sign_in = ProviderSignIn {
                    redirect_url: &observation.redirect_url,
                    problem: problem.as_deref(),
                    is_known_user: is_known,
                };
                let status = users.access.realms().status(users.realm);
                edits.extend(status.accepted_sign_in_edit(users.realm, &sign_in));
            }
            (result, edits)
        });

        let account = match committed.await.flatten() {
            Ok(id) => self.active_realm_account(id),
            Err(why) => Err(why),
        };
        if let Err(why) = &account {
            self.report_failure_of(&name, None, why);
        }
        account.map_err(SignInError::Barred)
    }

    /// Returns the account of a realm's user, or why that user may not sign in.
    fn active_realm_account(&self, id: UserId) -> Result<Account, String> {
        let policy = self.rights().policy();
        let account = policy.access.account(&id).ok_or("there is no such user")?;
        if policy.access.realms().refusal(&id).is_some() {
            return Err("your realm no longer gives you access".to_owned());
        }
        account.check(policy.now_ms).map_err(|error| error.to_string())?;
        Ok(account.clone())
    }

    fn begin_realm_session(
        &self,
        session: SessionId,
        account: Account,
        method: &str,
        client: &ClientInfo,
    ) -> IssuedTicket {
        let bearer = Bearer::User { id: account.id, generation: account.generation };
        self.begin_session(session, bearer, &account.name.shown, method, client)
    }

    fn oidc_realm(&self, name: &str) -> Result<Arc<Realm>, SignInError> {
        let access = self.rights().policy().access;
        match access.realms().named(name) {
            Some(realm) if realm.is_in_use() && !realm.kind.is_directory() => Ok(realm.clone()),
            _ => Err(SignInError::Barred("the realm is disabled or removed".to_owned())),
        }
    }

    /// Reports a provider's failure, and returns the error for the user. The cause goes to the
    /// events only, because the caller may be anyone.
    pub(super) fn unavailable(&self, realm: &Realm, error: &RealmError) -> SignInError {
        self.report_realm_failure(realm, &error.message);
        let name = &realm.name;
        SignInError::Barred(format!(
            "the realm {name} is not available: try again later, or ask an administrator to run \
             `peerage realm test {name}`"
        ))
    }

    fn report_realm_failure(&self, realm: &Realm, why: &str) {
        self.report_failure_of(&format!("a user of {}", realm.name), None, why);
    }
}

fn enabled_directory<'a>(access: &'a Access, name: &str) -> Option<&'a Arc<Realm>> {
    access.realms().named(name).filter(|realm| realm.is_in_use() && realm.kind.is_directory())
}

fn describe(error: &RealmError) -> String {
    format!("{}; {}", error.message, error.remedy)
}
