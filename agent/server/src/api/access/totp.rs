//! Enables and disables TOTP for users.

use peerage_access::SignInError;
use peerage_access_proto::{
    Account, Caller, RECOVERY_CODES, Subject, TotpKey, TotpState, recovery_code,
};
use peerage_api::access::{SetTotp, TotpStatus};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_cluster::secrets::Sealer;
use serde_json::json;

use super::users::{is_own_session, sign_out_update, user_edit};
use super::write::{commit_access_edits, find_user};
use crate::api::failure::{bad_request, refused_error};
use crate::api::{Agent, Serve};

impl Serve<SetTotp> for Agent {
    async fn serve(&self, caller: &Caller, mut request: SetTotp) -> ApiResult<TotpStatus> {
        let access = self.sign_in.rights().policy().access;
        let realm = access
            .account_named(&request.user)
            .and_then(|account| access.realms().of_user(&account.id));
        if realm.is_some_and(|realm| !realm.kind.is_directory()) && !request.off {
            let message = "TOTP has no effect on a sign-in with OpenID Connect";
            return Err(refused_error(message).hint("set up a second factor at the provider"));
        }
        match request.key.take() {
            _ if request.off => self.disable_totp(caller, request).await,
            Some(key) => self.enable_totp(caller, request, &key).await,
            None => {
                // Only offer a key. A second request enables it, with the key and a code.
                let policy = self.sign_in.rights().policy();
                let name = find_user(&policy.access, &request.user)?.name.shown.clone();
                let key = TotpKey::new(rand::random());
                let url = key.url(&name, &policy.roster.datacenter_name);
                let key = Some(key.text());
                Ok(TotpStatus { name, in_force: false, key, url: Some(url), recovery: Vec::new() })
            }
        }
    }
}

/// Returns an error if a user tries to replace their own active TOTP key. Otherwise a stolen
/// session and the password would be enough to replace the second factor.
fn check_can_enable_totp(caller: &Caller, account: &Account) -> ApiResult<()> {
    if account.codes.is_none() || !is_own_session(caller, account) {
        return Ok(());
    }
    Err(refused_error("TOTP is already enabled for your account").hint("disable TOTP first"))
}

impl Agent {
    /// Activates a TOTP key that the user has added to an authenticator app.
    async fn enable_totp(
        &self,
        caller: &Caller,
        mut request: SetTotp,
        key: &str,
    ) -> ApiResult<TotpStatus> {
        let key = TotpKey::read(key).ok_or_else(|| {
            bad_request("this is not a valid TOTP key")
                .hint("send the request without a key first to generate one")
        })?;
        let code = request.code.take().unwrap_or_default();
        let verified_code = key.verify(&code, self.node.now().wall_ms).ok_or_else(|| {
            bad_request("the TOTP code is wrong: enter the one that the app shows now").hint(
                "enter the newest code; if it is refused again, compare the clocks of your device \
                 and this host",
            )
        })?;

        let policy = self.sign_in.rights().policy();
        check_can_enable_totp(caller, find_user(&policy.access, &request.user)?)?;
        let name = self.reauthenticate(caller, &mut request.user, request.current.take()).await?;

        let recovery: Vec<String> =
            (0..RECOVERY_CODES).map(|_| recovery_code(rand::random())).collect();
        let recovery_codes = recovery.clone();
        let requester = caller.clone();
        commit_access_edits(self, caller, request, move |tx, request| {
            let account = find_user(tx.access, &request.user)?;
            check_can_enable_totp(&requester, account)?;

            let path = Subject::User(account.id).path();
            let mut sealer = Sealer::new(tx.replica, &tx.policy.roster);
            let field = TotpState::key_field();
            let text = json!(key.text());
            let sealed_key = sealer.seal(&path, &field, &text, &mut rand::rng());
            let mut edit = TotpState::enroll_edit(
                account.codes.as_ref(),
                &account.id,
                sealed_key,
                &verified_code,
                &recovery_codes,
            );
            // End existing sessions: one that was opened with the password alone may be an
            // attacker's.
            let (_, sign_out) = user_edit(tx, account.id, &sign_out_update());
            edit.set.extend(sign_out.set);
            Ok(((), [(path, edit)].into_iter().chain(sealer.into_new_epoch()).collect()))
        })
        .await?;
        Ok(TotpStatus { name, in_force: true, key: None, url: None, recovery })
    }

    /// Disables TOTP, so that the user signs in with the password alone.
    async fn disable_totp(&self, caller: &Caller, mut request: SetTotp) -> ApiResult<TotpStatus> {
        let name = self.reauthenticate(caller, &mut request.user, request.current.take()).await?;
        let policy = self.sign_in.rights().policy();
        let account = find_user(&policy.access, &request.user)?;
        let is_own = is_own_session(caller, account);
        if account.codes.is_some() && is_own {
            let code = request.code.take().unwrap_or_default();
            self.sign_in.check_code(account, &code, None).await.map_err(|why| match why {
                SignInError::Wrong => ApiError::new(
                    ErrorCode::Forbidden,
                    "the TOTP code is wrong, or was already used",
                )
                .hint("wait for the next code, or use a recovery code"),
                why => ApiError::new(ErrorCode::Busy, why.to_string()),
            })?;
        }
        commit_access_edits(self, caller, request, move |tx, request| {
            let account = find_user(tx.access, &request.user)?;
            let codes = account.codes.as_ref().ok_or_else(|| {
                let message = format!("TOTP is already disabled for {}", account.name.shown);
                refused_error(message)
            })?;
            let mut edit = codes.disable_edit();
            // The usual reason for a reset is a lost device, which may still be signed in.
            if !is_own {
                let (_, sign_out) = user_edit(tx, account.id, &sign_out_update());
                edit.set.extend(sign_out.set);
            }
            Ok(((), vec![(Subject::User(account.id).path(), edit)]))
        })
        .await?;
        Ok(TotpStatus { name, in_force: false, key: None, url: None, recovery: Vec::new() })
    }
}
