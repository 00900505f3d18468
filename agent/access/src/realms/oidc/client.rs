//! The requests to an OpenID Connect provider.
//!
//! Each sign-in fetches the discovery document and the keys again. A new key thus works at once,
//! and a withdrawn one stops at once.

use std::time::{Duration, SystemTime};

use data_encoding::BASE64;
use hyper::header::{CONTENT_TYPE, DATE};
use hyper::{Response, StatusCode};
use peerage_egress::Session;
use peerage_types::text::url_encoded;
use peerage_types::web_request::WebRequest;
use serde_json::Value;
use url::Url;

use super::claims::{Claims, strings};
use super::flow::{Callback, Flow};
use super::id_token::Expectation;
use crate::realms::error::{RealmError, RealmErrorKind};
use crate::realms::provider::{Provider, excerpt, option};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

const LOG_REMEDY: &str = "see the provider's log";

/// A provider whose discovery document has been read.
pub(crate) struct OidcClient<'p> {
    pub(super) provider: &'p Provider,
    session: Session,
    pub(super) metadata: Value,
}

impl Provider {
    /// Reads the discovery document (OpenID Connect Discovery 1.0, section 4).
    pub(crate) async fn discover(&self) -> Result<OidcClient<'_>, RealmError> {
        let issuer = option(&self.realm.options.issuer);
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let session = self.egress.session(None);
        let mut client = OidcClient { provider: self, session, metadata: Value::Null };
        let (head, metadata) = client.get(&url, None).await?.into_parts();

        let declared_issuer =
            if head.status.is_success() { metadata["issuer"].as_str() } else { None };
        match declared_issuer {
            Some(declared) if declared == issuer => Ok(OidcClient { metadata, ..client }),
            Some(declared) => Err(RealmErrorKind::Issuer.error(
                format!("the provider's issuer is {}, and not {issuer}", excerpt(declared)),
                "set issuer to exactly that URL, including any final slash",
            )),
            None => Err(RealmErrorKind::Issuer.error(
                format!("{url} is not a discovery document ({})", head.status),
                "copy the issuer's URL from the provider's settings",
            )),
        }
    }
}

impl<'p> OidcClient<'p> {
    /// Returns the address at which the browser signs in.
    pub(crate) fn authorization_url(&self, flow: &Flow) -> Result<Url, RealmError> {
        let mut url = self.endpoint("authorization_endpoint")?;
        let options = &self.provider.realm.options;
        let mut scopes = vec!["openid"];
        for scope in option(&options.scopes).split([',', ' ']) {
            if !scope.is_empty() && scope != "openid" {
                scopes.push(scope);
            }
        }

        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", option(&options.client_id)),
            ("redirect_uri", &flow.redirect_url),
            ("scope", &scopes.join(" ")),
            ("state", &flow.state()),
            ("nonce", &flow.nonce()),
            ("code_challenge", &flow.challenge()),
            ("code_challenge_method", "S256"),
        ]);
        Ok(url)
    }

    /// Exchanges the code of a callback for tokens.
    pub(crate) async fn redeem(
        &mut self,
        flow: &Flow,
        callback: &Callback,
    ) -> Result<Value, RealmError> {
        // A callback that names its issuer must name the realm's (RFC 9207).
        if callback.iss.is_some() && callback.iss != self.provider.realm.options.issuer {
            return Err(
                RealmErrorKind::Issuer.error("the answer is from another issuer", "sign in again")
            );
        }
        if let Some(error) = &callback.error {
            return Err(refusal(error, &callback.error_description));
        }

        let response = self.request_tokens(flow, &callback.code).await?;
        match response.body()["error"].as_str() {
            None if response.status().is_success() => Ok(response.into_body()),
            _ if is_code_refused(&response) => Err(RealmErrorKind::Code.error(
                "the provider refused the code, which was already used or has expired",
                "sign in again",
            )),
            error => Err(refusal(error.unwrap_or(response.status().as_str()), "")),
        }
    }

    /// Validates the ID token, and asks the UserInfo endpoint for the claims that it lacks.
    pub(crate) async fn read_claims(
        &mut self,
        flow: &Flow,
        tokens: &Value,
    ) -> Result<Claims<'p>, RealmError> {
        let realm = &*self.provider.realm;
        let keys = self.fetch_keys().await?;
        let issuer = option(&realm.options.issuer);
        let client_id = option(&realm.options.client_id);
        let expectation = Expectation {
            keys: &keys,
            issuer,
            client_id,
            nonce: &flow.nonce(),
            now_s: self.provider.now_s,
        };
        let id_token = expectation.validate(tokens["id_token"].as_str().unwrap_or_default())?;

        let mut claims = Claims { realm, id_token, user_info: Value::Null, user_info_error: None };
        let is_incomplete = claims.missing_groups().is_some() || claims.missing_name().is_some();
        if is_incomplete && self.metadata["userinfo_endpoint"].is_string() {
            match self.fetch_user_info(tokens, &claims.id_token["sub"], &expectation).await {
                Ok(user_info) => claims.user_info = user_info,
                // An outage must not look like the loss of all groups.
                Err(error) if claims.missing_groups().is_some() => return Err(error),
                Err(error) => claims.user_info_error = Some(error),
            }
        }
        Ok(claims)
    }

    /// Returns the claims of the UserInfo endpoint, which must be about `subject`.
    async fn fetch_user_info(
        &mut self,
        tokens: &Value,
        subject: &Value,
        expectation: &Expectation<'_>,
    ) -> Result<Value, RealmError> {
        let url = self.endpoint("userinfo_endpoint")?;
        let response = self.get(url.as_str(), tokens["access_token"].as_str()).await?;
        let (head, mut body) = response.into_parts();

        // The endpoint may send a signed JWT instead of plain JSON.
        if let Some(token) = body.as_str()
            && let Ok(claims) = expectation.verify_signature(token)
        {
            body = claims;
        }

        if !head.status.is_success() || body["sub"] != *subject {
            return Err(RealmErrorKind::Claim.error(
                format!("the UserInfo endpoint sent no claims about this user ({})", head.status),
                "have the provider put the groups into the ID token, or send UserInfo \
                 as plain JSON",
            ));
        }
        Ok(body)
    }

    pub(super) async fn fetch_keys(&mut self) -> Result<Vec<Value>, RealmError> {
        let url = self.endpoint("jwks_uri")?;
        let (head, body) = self.get(url.as_str(), None).await?.into_parts();
        if !head.status.is_success() {
            return Err(RealmErrorKind::Keys.error(
                format!("the provider did not send its keys ({})", head.status),
                LOG_REMEDY,
            ));
        }
        Ok(body["keys"].as_array().cloned().unwrap_or_default())
    }

    /// Sends a token request. A client is often registered for only one way to authenticate, and a
    /// refused client does not use up the code, so each way that the provider offers is tried.
    pub(super) async fn request_tokens(
        &mut self,
        flow: &Flow,
        code: &str,
    ) -> Result<Response<Value>, RealmError> {
        for request in self.token_requests(flow, code)? {
            let response = self.send(request).await?;
            if !is_client_refused(&response) {
                return Ok(response);
            }
        }
        Err(RealmErrorKind::Client.error(
            "the provider refused the client ID or its secret",
            self.provider.secret_remedy("client_id"),
        ))
    }

    /// Returns one token request for each way to authenticate the client, in the order to try them.
    fn token_requests(&self, flow: &Flow, code: &str) -> Result<Vec<WebRequest>, RealmError> {
        let url = self.endpoint("token_endpoint")?;
        let provider = self.provider;
        let keep_slashes = false;
        let form = format!(
            "grant_type=authorization_code&code={}&redirect_uri={}&code_verifier={}",
            url_encoded(code, keep_slashes),
            url_encoded(&flow.redirect_url, keep_slashes),
            flow.verifier()
        );
        let post = |more: &str| {
            let body = format!("{form}{more}");
            WebRequest::post(url.to_string(), "application/x-www-form-urlencoded", body)
        };

        let id = url_encoded(option(&provider.realm.options.client_id), keep_slashes);
        let Some(secret) =
            provider.secret.as_deref().map(|secret| url_encoded(secret, keep_slashes))
        else {
            return Ok(vec![post(&format!("&client_id={id}"))]);
        };

        let credentials = BASE64.encode(format!("{id}:{secret}").as_bytes());
        let mut basic = post("");
        basic.headers.push(("authorization".into(), ["Basic", &credentials].join(" ")));
        let in_form = post(&format!("&client_id={id}&client_secret={secret}"));

        let methods = strings(&self.metadata["token_endpoint_auth_methods_supported"]);
        if !methods.contains(&"client_secret_post") {
            Ok(vec![basic])
        } else if methods.contains(&"client_secret_basic") {
            Ok(vec![basic, in_form])
        } else {
            Ok(vec![in_form])
        }
    }

    /// Returns a URL from the discovery document. Only HTTPS is accepted.
    fn endpoint(&self, name: &str) -> Result<Url, RealmError> {
        if let Some(text) = self.metadata[name].as_str()
            && let Ok(url) = Url::parse(text)
            && url.scheme() == "https"
        {
            return Ok(url);
        }
        Err(RealmErrorKind::Issuer.error(
            format!("the discovery document has no https:// URL as its {name}"),
            "if the provider is behind a proxy, configure its public address",
        ))
    }

    pub(super) async fn get(
        &mut self,
        url: &str,
        token: Option<&str>,
    ) -> Result<Response<Value>, RealmError> {
        let mut headers = Vec::new();
        if let Some(token) = token {
            headers.push(("authorization".to_owned(), ["Bearer", token].join(" ")));
        }
        let request = WebRequest {
            method: "GET".into(),
            headers,
            ..WebRequest::post(url.to_owned(), "", String::new())
        };
        self.send(request).await
    }

    /// Sends a request, and parses the response's body. A JWT becomes a JSON string. Any other body
    /// that is not JSON becomes null.
    async fn send(&mut self, mut request: WebRequest) -> Result<Response<Value>, RealmError> {
        request.headers.push(("accept".into(), "application/json,*/*;q=0.1".into()));
        let provider = self.provider;
        let address = excerpt(request.url.split('?').next().unwrap_or_default());

        // A token request cannot be repeated, so it must not meet a connection that is being
        // closed.
        self.session.disconnect();
        let sending = async {
            let response = self.session.exchange(&request).await;
            response.map_err(|error| provider.egress_failure(&address, &error))
        };
        let response = provider.within(REQUEST_TIMEOUT, &address, Box::pin(sending)).await?;

        let is_jwt = response
            .headers()
            .get(CONTENT_TYPE)
            .is_some_and(|content_type| content_type.as_bytes().starts_with(b"application/jwt"));
        Ok(response.map(|body| {
            if is_jwt {
                String::from_utf8_lossy(&body).trim().into()
            } else {
                serde_json::from_slice(&body).unwrap_or_default()
            }
        }))
    }
}

/// Whether the token endpoint has refused the client ID or its secret.
fn is_client_refused(response: &Response<Value>) -> bool {
    match response.body()["error"].as_str() {
        Some("invalid_client" | "unauthorized_client") => true,
        _ => response.status() == StatusCode::UNAUTHORIZED && !is_code_refused(response),
    }
}

/// Whether the token endpoint has refused the code. Glewlwyd calls that error `invalid_code`.
pub(super) fn is_code_refused(response: &Response<Value>) -> bool {
    matches!(response.body()["error"].as_str(), Some("invalid_grant" | "invalid_code"))
}

/// Returns the provider's time from a response, in Unix seconds.
pub(super) fn response_time_s(response: &Response<Value>) -> Option<u64> {
    let header = response.headers().get(DATE)?.to_str().ok()?;
    let date = httpdate::parse_http_date(header).ok()?;
    Some(date.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs())
}

pub(super) fn refusal(error: &str, description: &str) -> RealmError {
    let why = excerpt(format!("{error} {description}").trim());
    RealmErrorKind::Provider.error(format!("the provider refused the sign-in: {why}"), LOG_REMEDY)
}
