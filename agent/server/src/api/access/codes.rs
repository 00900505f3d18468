//! Enables and disables TOTP for users.

use peerage_api::access::{CodesOfUser, SetCodes};
use peerage_api::{ApiError, ErrorCode};
use peerage_cluster::secrets::Sealer;
use peerage_model::access::{
    Account, Caller, CodeKey, Codes, RECOVERY_CODES, Subject, recovery_code,
};
use peerage_services::access::NotSignedIn;
use serde_json::json;

use super::users::{changing, is_own_session, signed_out};
use super::writing::{Sight, meant, write};
use crate::api::{Agent, Answer, Serve};

impl Serve<SetCodes> for Agent {
    async fn serve(&self, caller: &Caller, mut request: SetCodes) -> Answer<CodesOfUser> {
        match request.key.take() {
            _ if request.off => self.end_codes(caller, request).await,
            Some(key) => self.begin_codes(caller, request, &key).await,
            None => {
                let policy = self.sign_in.rights().policy();
                let name = meant(&policy.access, &request.user)?.name.shown.clone();
                let key = CodeKey::new(rand::random());
                let url = key.url(&name, &policy.roster.datacenter_name);
                let (key, url, recovery) = (Some(key.text()), Some(url), Vec::new());
                Ok(CodesOfUser { name, in_force: false, key, url, recovery })
            }
        }
    }
}

/// Rejects replacing an active TOTP key from the user's own session, which would need only the
/// session and the password.
fn may_begin(caller: &Caller, account: &Account) -> Answer<()> {
    if account.codes.is_none() || !is_own_session(caller, account) {
        return Ok(());
    }
    let message = "TOTP is already enabled for your account";
    Err(ApiError::new(ErrorCode::Refused, message).hint("disable TOTP first"))
}

impl Agent {
    /// Activates a TOTP key that the user has added to an authenticator app.
    async fn begin_codes(
        &self,
        caller: &Caller,
        mut request: SetCodes,
        key: &str,
    ) -> Answer<CodesOfUser> {
        let wrong = |message: &str| ApiError::new(ErrorCode::BadRequest, message);
        let key = CodeKey::read(key).ok_or_else(|| {
            wrong("this is not a valid TOTP key").hint("send the request without a key first to generate one")
        })?;
        let code = request.code.take().unwrap_or_default();
        let shown = key.shown(&code, self.node.now().wall_ms).ok_or_else(|| {
            wrong("this is not the code that the app shows now").hint(
                "type the newest one; if it is refused again, compare the clocks of the device and \
                 of this host",
            )
        })?;
        let policy = self.sign_in.rights().policy();
        may_begin(caller, meant(&policy.access, &request.user)?)?;
        let name = self.confirm_own(caller, &mut request.user, request.current.take()).await?;
        let recovery: Vec<String> =
            (0..RECOVERY_CODES).map(|_| recovery_code(rand::random())).collect();
        let (given, asking) = (recovery.clone(), caller.clone());
        let decide = move |sight: &Sight<'_>, request: SetCodes| {
            let account = meant(sight.access, &request.user)?;
            may_begin(&asking, account)?;
            let path = Subject::User(account.id).path();
            let mut sealer = Sealer::new(sight.replica, &sight.policy.roster);
            let (field, text) = (Codes::key_field(), json!(key.text()));
            let key = sealer.seal(&path, &field, &text, &mut rand::rng());
            let mut edit = Codes::anew(account.codes.as_ref(), &account.id, key, &shown, &given);
            // End existing sessions: one that was opened with the password alone may be an
            // attacker's.
            edit.set.extend(changing(sight, account.id, &signed_out()).1.set);
            Ok(((), [(path, edit)].into_iter().chain(sealer.made()).collect()))
        };
        write(self, caller, request, decide).await?;
        Ok(CodesOfUser { name, in_force: true, key: None, url: None, recovery })
    }

    /// Disables TOTP, so that the user signs in with the password alone.
    async fn end_codes(&self, caller: &Caller, mut request: SetCodes) -> Answer<CodesOfUser> {
        let name = self.confirm_own(caller, &mut request.user, request.current.take()).await?;
        let policy = self.sign_in.rights().policy();
        let account = meant(&policy.access, &request.user)?;
        if account.codes.is_some() && is_own_session(caller, account) {
            let code = request.code.take().unwrap_or_default();
            self.sign_in.check_code(account, &code, None).await.map_err(|why| match why {
                NotSignedIn::Wrong => {
                    ApiError::new(ErrorCode::Forbidden, "the code is wrong, or was used before")
                        .hint("wait for the next one, or take a recovery code")
                }
                why => ApiError::new(ErrorCode::Busy, why.to_string()),
            })?;
        }
        let decide = |sight: &Sight<'_>, request: SetCodes| {
            let account = meant(sight.access, &request.user)?;
            let codes = account.codes.as_ref().ok_or_else(|| {
                let message = format!("TOTP is already disabled for {}", account.name.shown);
                ApiError::new(ErrorCode::Refused, message)
            })?;
            Ok(((), vec![(Subject::User(account.id).path(), codes.ending())]))
        };
        write(self, caller, request, decide).await?;
        Ok(CodesOfUser { name, in_force: false, key: None, url: None, recovery: Vec::new() })
    }
}
