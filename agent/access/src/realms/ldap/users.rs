//! Finds and authenticates the users of a directory.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use peerage_access_proto::{Identity, same_name};

use super::directory::{Directory, QUERY_TIMEOUT};
use super::entry::{Entry, escape};
use super::groups::GroupResolver;
use crate::realms::error::{RealmError, RealmErrorKind};
use crate::realms::provider::{Provider, excerpt, option};

const FILTER_REMEDY: &str =
    "check base_dn, user_filter, user_attribute and the permissions of the search account";

/// Maximum length of the value that identifies a user, in bytes.
const ID_BYTES_MAX: usize = 255;

/// Selects one user.
#[derive(Clone, Copy)]
pub(crate) enum UserQuery<'q> {
    /// The name that someone has entered.
    Login(&'q str),
    /// The subject of a linked user.
    Subject(&'q str),
}

/// The outcome of asking a directory about a password.
pub(crate) enum PasswordCheck {
    Accepted(Identity),
    /// With the reason, unless it is a wrong password or an unknown name.
    Refused(Option<String>),
    /// The password is right, but the user must change it in the directory first.
    Expired,
    /// No server has decided. An attempt counts against the limit only if the password was sent.
    Unavailable {
        cause: RealmError,
        was_sent: bool,
    },
}

impl Provider {
    /// Finds a user, and checks the password by binding as that user.
    pub(crate) async fn authenticate(&self, query: UserQuery<'_>, password: &str) -> PasswordCheck {
        let was_sent = &AtomicBool::new(false);
        let checking = self.with_failover(QUERY_TIMEOUT, |directory| {
            self.check_password(directory, query, password, was_sent)
        });
        match checking.await {
            Ok(outcome) => outcome,
            Err(cause) => PasswordCheck::Unavailable { cause, was_sent: was_sent.load(Relaxed) },
        }
    }

    /// Authenticates at one server. Sets `was_sent` before the password leaves this node.
    async fn check_password(
        &self,
        mut directory: Directory<'_>,
        query: UserQuery<'_>,
        password: &str,
        was_sent: &AtomicBool,
    ) -> Result<PasswordCheck, RealmError> {
        let user = match directory.find_user(query).await? {
            Ok(user) => user,
            Err(error) if error.kind == RealmErrorKind::User => {
                return Ok(PasswordCheck::Refused(Some(error.message)));
            }
            // No user matches. The name is left out, because people type passwords into that field.
            Err(_) => return Ok(PasswordCheck::Refused(None)),
        };

        was_sent.store(true, Relaxed);
        if !directory.verify_password(&user, password).await? {
            return Ok(PasswordCheck::Refused(None));
        }
        if user.must_change_password(self.now_s) {
            return Ok(PasswordCheck::Expired);
        }

        directory.bind_search_account().await?;
        directory.identity_of(&user).await.map(PasswordCheck::Accepted)
    }

    /// Returns the identity of an enabled user, without checking a password.
    pub(in crate::realms) async fn look_up(&self, login: &str) -> Result<Identity, RealmError> {
        self.with_failover(QUERY_TIMEOUT, |mut directory| async move {
            let user = Directory::find_user(&mut directory, UserQuery::Login(login)).await??;
            directory.identity_of(&user).await
        })
        .await
    }
}

impl<'p> Directory<'p> {
    /// Returns the one enabled user who matches. The inner error says why there is none, and the
    /// outer one is a failure of the search.
    pub(super) async fn find_user(
        &mut self,
        query: UserQuery<'_>,
    ) -> Result<Result<Entry, RealmError>, RealmError> {
        let attribute = option(&self.provider.realm.options.user_attribute);
        let (name, mut users) = match query {
            UserQuery::Subject(subject) => (subject, self.users_with_subjects(&[subject]).await?),
            UserQuery::Login(login) => {
                let mut users = self.users_named(login).await?;
                // If the realm is named after a domain, its suffix may be part of the login.
                if users.is_empty() && !login.contains('@') {
                    users =
                        self.users_named(&format!("{login}@{}", self.provider.realm.name)).await?;
                }
                (login, users)
            }
        };

        let name = excerpt(name);
        let address = self.address;
        Ok(match users.len() {
            1 if !users[0].is_disabled(self.provider.now_s) => Ok(users.remove(0)),
            1 => Err(RealmErrorKind::User.error(
                format!("{name} is disabled or has expired on {address}"),
                "enable the account in the directory",
            )),
            0 => Err(RealmErrorKind::Filter
                .error(format!("{address} has no user with {attribute}={name}"), FILTER_REMEDY)),
            _ => Err(RealmErrorKind::User.error(
                format!("{address} has several users with {attribute}={name}"),
                FILTER_REMEDY,
            )),
        })
    }

    async fn users_named(&mut self, login: &str) -> Result<Vec<Entry>, RealmError> {
        let attribute = option(&self.provider.realm.options.user_attribute);
        let mut users = self.search_users(&format!("({attribute}={})", escape(login))).await?;
        // A server also matches other spellings, each of which would get its own rate limit.
        users.retain(|user| user.texts(attribute).any(|name| same_name(name, login)));
        Ok(users)
    }

    pub(super) async fn users_with_subjects(
        &mut self,
        subjects: &[&str],
    ) -> Result<Vec<Entry>, RealmError> {
        let attribute = option(&self.provider.realm.options.id_attribute);
        let terms: String =
            subjects.iter().map(|subject| format!("({attribute}={subject})")).collect();
        self.search_users(&format!("(|{terms})")).await
    }

    /// Checks that the server shows any user besides the search account, and finds it by its ID.
    pub(super) async fn check_users_are_visible(&mut self) -> Result<(), RealmError> {
        let options = &self.provider.realm.options;
        let address = self.address;
        let base = option(&options.base_dn);
        let filter =
            format!("(&{}({}=*))", option(&options.user_filter), option(&options.user_attribute));
        let search_account = option(&options.bind_dn).replace(' ', "");
        let sample = self.sample(base, &filter, &self.user_attributes()).await?;
        let user =
            sample.into_iter().find(|user| !same_name(&user.dn.replace(' ', ""), &search_account));
        let user = user.ok_or_else(|| {
            RealmErrorKind::Filter.error(
                format!("{address} shows no user below {base} who matches {filter}"),
                FILTER_REMEDY,
            )
        })?;

        self.unique_subject_of(&user).await.map(drop)
    }

    /// Returns the user's subject, if a search for it finds exactly one entry. Two entries with one ID
    /// would be the same user here.
    async fn unique_subject_of(&mut self, user: &Entry) -> Result<String, RealmError> {
        let subject = self.subject_of(user)?;
        if self.users_with_subjects(&[&subject]).await?.len() != 1 {
            return Err(self.unusable_id(user));
        }
        Ok(subject)
    }

    /// Returns the escaped value of the user's ID attribute, which must have exactly one value.
    pub(super) fn subject_of(&self, user: &Entry) -> Result<String, RealmError> {
        let attribute = option(&self.provider.realm.options.id_attribute);
        let ids: Vec<_> = user.values(attribute).collect();
        match ids[..] {
            [id] if (1..=ID_BYTES_MAX).contains(&id.len()) => Ok(escape(id)),
            _ => Err(self.unusable_id(user)),
        }
    }

    pub(super) async fn identity_of(&mut self, user: &Entry) -> Result<Identity, RealmError> {
        let subject = self.unique_subject_of(user).await?;

        let groups = GroupResolver::new(self).await?.groups_of(self, user).await?;
        if groups.sure.is_empty() {
            self.check_groups_are_visible().await?;
        }

        let login_attribute = option(&self.provider.realm.options.user_attribute);
        Ok(Identity {
            subject,
            login: user.texts(login_attribute).next().unwrap_or_default().to_owned(),
            mail: user.texts("mail").next().map(str::to_owned),
            may_be_stale: self.is_fallback(),
            groups,
        })
    }

    fn unusable_id(&self, user: &Entry) -> RealmError {
        let dn = excerpt(&user.dn);
        let attribute = option(&self.provider.realm.options.id_attribute);
        RealmErrorKind::Attribute.error(
            format!("the user {dn} has no unique and searchable {attribute}"),
            "set id_attribute to one that never changes, and let the search account read it",
        )
    }

    async fn search_users(&mut self, term: &str) -> Result<Vec<Entry>, RealmError> {
        let options = &self.provider.realm.options;
        let filter = format!("(&{}{term})", option(&options.user_filter));
        self.search(option(&options.base_dn), &filter, &self.user_attributes()).await
    }

    fn user_attributes(&self) -> Vec<&'p str> {
        let options = &self.provider.realm.options;
        let mut names: Vec<&str> = self.dialect.user_attributes().to_vec();
        names.push(option(&options.user_attribute));
        names.push(option(&options.id_attribute));
        names.sort_unstable();
        names.dedup();
        names
    }
}
