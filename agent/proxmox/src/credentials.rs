//! Tokens and tickets, in the forms that the clients send.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::digest::{SHA256, digest};
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use data_encoding::{BASE64URL_NOPAD, HEXUPPER};
use peerage_access::ClientInfo;
use peerage_access_proto::{ApiToken, Caller};
use peerage_api::access::proxmox_user_id;
use peerage_guest::vm::import::pve_config::decode_percent;
use peerage_server::api::Agent;
use peerage_server::http::cookie_value;
use serde_json::json;

use crate::call::{Data, reply, without_nulls};
use crate::error::{Error, Result};
use crate::params::Params;

const TICKET_PREFIX: &str = "PVE:";
const CHALLENGE_PREFIX: &str = "PVE:!tfa!";
const CHALLENGE_LIFETIME: Duration = Duration::from_secs(300);

/// Encrypts the password between the two requests of a sign-in with TOTP. The password and the code are
/// then checked together, as in the web UI, so a guess of the password alone learns nothing.
static CHALLENGE_KEY: LazyLock<LessSafeKey> = LazyLock::new(|| {
    let key: [u8; 32] = rand::random();
    LessSafeKey::new(
        UnboundKey::new(&CHACHA20_POLY1305, &key).expect("the key has the right length"),
    )
});

pub(crate) fn authenticate(
    agent: &Agent,
    request: &Parts,
    client: &ClientInfo,
) -> Result<Arc<Caller>> {
    let header = |name: &str| {
        request.headers.get(name).and_then(|value| str::from_utf8(value.as_bytes()).ok())
    };
    let authorization = header(AUTHORIZATION.as_str()).unwrap_or_default();
    if let Some(token) = authorization.strip_prefix("PVEAPIToken") {
        // The secret alone identifies the token.
        let secret = token.rsplit('=').next().unwrap_or_default().trim();
        let text = ApiToken::text_from_hex(secret).unwrap_or_else(|| secret.to_owned());
        return agent.sign_in().by_token(&text).map(Arc::new).map_err(Error::unauthenticated);
    }

    let ticket = authorization
        .strip_prefix("PVEAuthCookie=")
        .or_else(|| cookie_value(&request.headers, "PVEAuthCookie"));
    let ticket = ticket.ok_or_else(|| Error::unauthenticated("no ticket and no token"))?;
    let ticket = decode_percent(ticket.trim_matches('"'));
    let text = ticket.strip_prefix(TICKET_PREFIX).unwrap_or_default();
    let is_active = false;
    let session =
        agent.sign_in().by_ticket(text, client, is_active).map_err(Error::unauthenticated)?;
    if !request.method.is_safe() && header("csrfpreventiontoken") != Some(&csrf_token(text)) {
        return Err(Error::unauthenticated("a write with a ticket needs its CSRFPreventionToken"));
    }
    Ok(Arc::new(session.caller))
}

/// Another site cannot read the cookie, and so cannot compute this.
fn csrf_token(ticket: &str) -> String {
    let hash = HEXUPPER.encode(digest(&SHA256, ticket.as_bytes()).as_ref());
    format!("{}:{}", &hash[..8], &hash[8..])
}

/// Serves `POST /access/ticket`.
pub(crate) async fn create_ticket(
    agent: &Agent,
    mut params: Params,
    client: &ClientInfo,
) -> Result<Data> {
    let sign_in = agent.sign_in();
    let mut name: String = params.require("username")?;
    if let Some(realm) = params.text("realm").filter(|_| !name.contains('@')) {
        name = format!("{name}@{realm}");
    }
    // A client asks with these whether the user has some privileges.
    params.allow_only("path", &[""])?;
    let mut password: String = params.require("password")?;
    let mut code = params.text("otp");

    let renewed = password
        .strip_prefix(TICKET_PREFIX)
        .and_then(|ticket| sign_in.extend_ticket(ticket, client).ok());
    let (caller, issued) = if let Some(renewed) = renewed {
        renewed
    } else {
        let access = sign_in.rights().policy().access;
        if access.account_of(&name).is_none()
            && let Some(bare) = name.strip_suffix("@pve").or(name.strip_suffix("@pam"))
        {
            name = bare.to_owned();
        }
        if let Some(challenge) = params.text("tfa-challenge") {
            code = password.split_once(':').map(|(_, code)| code.to_owned());
            password = open_challenge(&challenge, &name, agent.now_ms()).ok_or_else(|| {
                Error::unauthenticated("the challenge has expired, or is from another node")
            })?;
        } else if code.is_none()
            && access.account_of(&name).is_some_and(|account| account.codes.is_some())
        {
            let challenge = seal_challenge(&password, &name, agent.now_ms());
            let username = proxmox_user_id(&name);
            return reply(
                json!({"username": username, "ticket": challenge, "CSRFPreventionToken": "", "NeedTFA": 1}),
            );
        }
        let first = sign_in.by_password(&name, password, code.as_deref(), client).await;
        let first = first.map_err(Error::unauthenticated)?;
        sign_in.extend_ticket(&first.ticket, client).map_err(Error::unauthenticated)?
    };

    let (_, cluster) = agent.names();
    reply(without_nulls(json!({
        "username": proxmox_user_id(caller.user().map_or("", |user| &user.name)),
        "ticket": format!("{TICKET_PREFIX}{}", issued.ticket),
        "CSRFPreventionToken": csrf_token(&issued.ticket),
        "clustername": cluster,
    })))
}

fn seal_challenge(password: &str, name: &str, now_ms: u64) -> String {
    let nonce: [u8; NONCE_LEN] = rand::random();
    let mut sealed = [&now_ms.to_be_bytes(), password.as_bytes()].concat();
    CHALLENGE_KEY
        .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(name), &mut sealed)
        .expect("a password is short enough");
    format!("{CHALLENGE_PREFIX}{}", BASE64URL_NOPAD.encode(&[&nonce, &sealed[..]].concat()))
}

/// Returns the password in a challenge.
fn open_challenge(challenge: &str, name: &str, now_ms: u64) -> Option<String> {
    let mut bytes =
        BASE64URL_NOPAD.decode(challenge.strip_prefix(CHALLENGE_PREFIX)?.as_bytes()).ok()?;
    let (nonce, sealed) = bytes.split_first_chunk_mut()?;
    let plain = CHALLENGE_KEY
        .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(name), sealed)
        .ok()?;
    let (made_ms, password) = plain.split_first_chunk()?;
    let age = Duration::from_millis(now_ms.saturating_sub(u64::from_be_bytes(*made_ms)));
    String::from_utf8(password.to_vec()).ok().filter(|_| age < CHALLENGE_LIFETIME)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenge_opens_only_for_its_user_and_in_time() {
        let challenge = seal_challenge("correct horse", "ada", 1000);
        assert_eq!(open_challenge(&challenge, "ada", 2000).as_deref(), Some("correct horse"));
        assert_eq!(open_challenge(&challenge, "grace", 2000), None);
        assert_eq!(open_challenge(&challenge, "ada", 301_000), None);
    }
}
