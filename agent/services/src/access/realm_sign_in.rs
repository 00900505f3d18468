//! Authentication of the users of realms.

use std::sync::Arc;

use peerage_api::doctor::Finding;
use peerage_cluster::preauth::Source;
use peerage_model::access::{Access, Account, Bearer, Identity, Realm};
use peerage_types::id::SessionId;

use super::passwords::Overloaded;
use super::sessions::ClientInfo;
use super::sign_in::{IssuedTicket, SignIn, SignInError, lock_ignoring_poison};
use crate::realms::{Callback, Flow, PasswordCheck, UserQuery};

impl SignIn {
    /// Returns the directory that checks the password for this name, if there is one. A local user
    /// who has a password keeps the name, whatever it ends in.
    pub(super) fn directory_for<'a>(
        access: &'a Access,
        name: &'a str,
    ) -> Option<(&'a Arc<Realm>, UserQuery<'a>)> {
        let realms = access.realms();
        let account = access.account_of(name);
        let link = account.and_then(|it| realms.link(&it.id));
        if link.is_none()
            && account.is_some_and(|it| it.password.is_some() || it.password_contested)
        {
            return None;
        }
        let usable =
            |name| realms.named(name).filter(|it| it.is_in_use() && it.kind.is_directory());
        let by_subject = link.and_then(|link| {
            Some((
                usable(&link.realm).filter(|it| link.is_of(it))?,
                UserQuery::Subject(&link.subject),
            ))
        });
        let by_login = name
            .rsplit_once('@')
            .and_then(|(login, realm)| Some((usable(realm)?, UserQuery::Login(login))));
        // In the directory, the name of a linked user may have passed to another person.
        by_login.filter(|(realm, _)| link.is_none_or(|it| it.realm == realm.name)).or(by_subject)
    }

    /// Signs a user in with the password in a directory, and with a TOTP code if one is configured.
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
        // A login that ends in the realm's suffix has two spellings, which share one limit.
        let key = realm.login_in(name).filter(|it| realm.login_in(it).is_some()).unwrap_or(name);
        let attempt = lock_ignoring_poison(&state.attempts).begin(key, source, self.now().mono)?;
        let identity = match self.ask_directory(realm, query, password).await {
            PasswordCheck::Accepted(identity) => identity,
            PasswordCheck::Refused(why) => {
                let why = why.unwrap_or_else(|| {
                    format!("a wrong password was entered from {}", client.address)
                });
                self.report_failure(
                    self.rights().policy().access.account_of(name),
                    Some(source),
                    &why,
                );
                return Err(SignInError::Wrong);
            }
            PasswordCheck::Unavailable { cause, was_sent } => {
                if !was_sent {
                    lock_ignoring_poison(&state.attempts).refund(attempt);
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
        lock_ignoring_poison(&state.attempts).refund(attempt);
        Ok(self.begin_realm_session(SessionId(rand::random()), account, &method, client))
    }

    pub(super) async fn ask_directory(
        &self,
        realm: &Arc<Realm>,
        query: UserQuery<'_>,
        password: &str,
    ) -> PasswordCheck {
        let state = self.realms().state(realm);
        let asked = async {
            let _permit = state
                .admit_sign_in()
                .await
                .ok_or_else(|| Finding::failed("connection", Overloaded.to_string(), ""))?;
            Ok(self.realms().provider(realm).await?.authenticate(query, password).await)
        };
        Box::pin(asked)
            .await
            .unwrap_or_else(|cause| PasswordCheck::Unavailable { cause, was_sent: false })
    }

    /// Returns the address at the provider to which the browser goes for this flow.
    ///
    /// # Errors
    /// [`SignInError`].
    #[doc(hidden)]
    pub async fn authorization_url(&self, flow: &Flow) -> Result<String, SignInError> {
        let realm = self.oidc_realm(&flow.realm)?;
        let state = self.realms().state(&realm);
        let _permit = state.admit_redirect().await.ok_or(Overloaded)?;
        let url = async {
            self.realms().provider(&realm).await?.discover().await?.authorization_url(flow)
        };
        url.await.map(String::from).map_err(|finding| self.unavailable(&realm, &finding))
    }

    /// Signs a user in with the callback that `flow` expects.
    ///
    /// # Errors
    /// [`SignInError`].
    #[doc(hidden)]
    pub async fn by_callback(
        &self,
        flow: &Flow,
        callback: &Callback,
        client: &ClientInfo,
    ) -> Result<IssuedTicket, SignInError> {
        let realm = self.oidc_realm(&flow.realm)?;
        let state = self.realms().state(&realm);
        let attempt = lock_ignoring_poison(&state.attempts).begin(
            &flow.state(),
            client.address.into(),
            self.now().mono,
        )?;
        if self.has_seen_session(&flow.session()) {
            return Err(SignInError::Barred(
                "this sign-in was already completed: sign in again".to_owned(),
            ));
        }
        let permit = state.admit_sign_in().await.ok_or(Overloaded)?;
        let (identity, warning) = self.read_identity(&realm, flow, callback).await?;
        drop(permit);
        let account = self.provision(&realm, identity, warning).await?;
        lock_ignoring_poison(&state.attempts).refund(attempt);
        Ok(self.begin_realm_session(
            flow.session(),
            account,
            &format!("the realm {}", realm.name),
            client,
        ))
    }

    /// Returns who has signed in, and what was missing from the provider's answer.
    async fn read_identity(
        &self,
        realm: &Arc<Realm>,
        flow: &Flow,
        callback: &Callback,
    ) -> Result<(Identity, Option<Finding>), SignInError> {
        let unavailable = |finding| self.unavailable(realm, &finding);
        let provider = self.realms().provider(realm).await.map_err(unavailable)?;
        let mut oidc = provider.discover().await.map_err(unavailable)?;
        let tokens = oidc.redeem(flow, callback).await.map_err(|finding| {
            // Anyone can send a callback, so the text of a refusal stays out of the events.
            let why = if finding.check == "provider" {
                "the provider did not confirm the sign-in"
            } else {
                &finding.message
            };
            self.report_realm_failure(realm, why);
            SignInError::Barred(describe(&finding))
        })?;
        let read = oidc.read_claims(flow, &tokens).await.and_then(|claims| {
            let identity = claims.to_identity()?;
            let is_new =
                realm.users_with(&self.rights().policy().access, &identity.subject).is_empty();
            claims
                .missing_name()
                .filter(|_| is_new)
                .map_or(Ok((identity, claims.missing_groups())), Err)
        });
        let why = match read {
            Ok(read) => return Ok(read),
            Err(finding) => describe(&finding),
        };
        // `realm test` cannot see a token, so it shows what the last sign-in saw.
        let problem = why.clone();
        let recorded = self.realms().commit(realm, false, move |users| {
            (
                (),
                Vec::from_iter(
                    users
                        .access
                        .realms()
                        .status(users.realm)
                        .sign_in_edit(users.realm, Some(&problem)),
                ),
            )
        });
        recorded.await.map_err(SignInError::Barred)?;
        self.report_realm_failure(realm, &why);
        Err(SignInError::Barred(why))
    }

    /// Stores what the provider says about a user, and returns the user if it may sign in.
    async fn provision(
        &self,
        realm: &Arc<Realm>,
        identity: Identity,
        warning: Option<Finding>,
    ) -> Result<Account, SignInError> {
        let name = realm.user_name(&identity.login);
        let committed = self.realms().commit(realm, true, move |users| {
            let status = users
                .access
                .realms()
                .status(users.realm)
                .sign_in_edit(users.realm, warning.as_ref().map(describe).as_deref());
            match users.sign_in(&identity) {
                Ok((id, edits)) => (Ok(id), edits.into_iter().chain(status).collect()),
                Err(error) => (Err(error.to_string()), Vec::from_iter(status)),
            }
        });
        let account = committed.await.flatten().and_then(|id| {
            let policy = self.rights().policy();
            let account = policy.access.account(&id).ok_or("there is no such user")?;
            policy
                .access
                .realms()
                .refusal(&id)
                .map_or(Ok(()), |_| Err("your realm no longer gives you access"))?;
            account.check(policy.now_ms).map(|()| account.clone())
        });
        account
            .inspect_err(|why| self.report_failure_of(&name, None, why))
            .map_err(SignInError::Barred)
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
        let realm =
            access.realms().named(name).filter(|it| it.is_in_use() && !it.kind.is_directory());
        realm
            .cloned()
            .ok_or_else(|| SignInError::Barred("the realm is disabled or removed".to_owned()))
    }

    /// The cause goes to the events only, because the caller may be anyone.
    pub(super) fn unavailable(&self, realm: &Realm, finding: &Finding) -> SignInError {
        self.report_realm_failure(realm, &finding.message);
        let name = &realm.name;
        SignInError::Barred(format!(
            "the realm {name} is not available: try again later, or ask an administrator to run `peerage realm test {name}`"
        ))
    }

    fn report_realm_failure(&self, realm: &Realm, why: &str) {
        self.report_failure_of(&format!("a user of {}", realm.name), None, why);
    }
}

fn describe(finding: &Finding) -> String {
    format!("{}; {}", finding.message, finding.remedy.as_deref().unwrap_or_default())
}
