//! Sign-in with OpenID Connect. The provider has the claims only in UserInfo (headscale#2663), and
//! publishes a key on an unsupported curve (user_oidc#1333).

use std::net::TcpListener;
use std::time::SystemTime;

use peerage_tests::skip::require_programs;
use serde_json::json;

use super::provider::{ADD_REALM, Provider};
use super::site::{Visitor, with_site};
use crate::monitor::doctor::assert_diagnosed;

fn now_s() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

#[test]
fn callback_works_once_and_only_in_its_own_browser() {
    with_site(2, |site| {
        let (provider, ada, eve) =
            (Provider::start(site, &json!({})), Visitor::new(), Visitor::new());
        site.ok(ADD_REALM);
        // SQLPage#1018: several sign-ins in one browser.
        let [first, second, stolen] =
            ["/tasks", "//example.org", "/"].map(|to| provider.callback_url(&ada, "1", to));
        let own = provider.callback_url(&eve, "1", "/");
        eve.get(&first).assert_refused("begun in another browser");
        eve.copy().get(&own.replace("localhost", "other")).assert_refused("another issuer");
        eve.copy().get(&own.replace("/sso/", "/other/")).assert_refused("begun in another browser");

        let copies = [ada.copy(), ada.copy()];
        assert_eq!(
            [&first, &second].map(|it| ada.get(it).location),
            ["/tasks", "/"].map(|it| site.origin(1) + it)
        );
        // PKCE: a stolen code does not fit the thief's own flow.
        let code = |url: &str| {
            url.split(['?', '&']).find(|it| it.starts_with("code=")).unwrap().to_owned()
        };
        eve.get(&own.replace(&code(&own), &code(&stolen))).assert_refused("refused the code");
        ada.get(&first).assert_refused("sign in again");
        copies[0].get(&first).assert_refused("already completed");
        copies[1]
            .get(&first.replace(&site.origin(1), &site.origin(0)))
            .assert_refused("already used");
        assert_eq!([&copies[0], &copies[1], &eve].map(|it| site.session_status(it)), [401; 3]);
        provider.sign_in("unknown").1.assert_refused("access_denied &lt;b&gt;no");
    });
}

/// Athenaeum#13.
#[test]
fn subject_identifies_a_user_and_no_name_takes_one_over() {
    with_site(1, |site| {
        let provider = Provider::start(site, &json!({}));
        let sign_in = |subject: &str, claims| {
            provider.set(&json!({"accounts": {subject: claims}}));
            provider.sign_in(subject)
        };
        site.ok(ADD_REALM);
        site.ok("user add boss@sso --password-stdin --group ops");
        sign_in("7;id", json!({"preferred_username": "Boss"})).1.assert_refused("--subject='7;id'");
        let (root, _) =
            sign_in("2", json!({"preferred_username": "root", "groups": ["ops", "Admins"]}));
        assert_eq!(site.session_status(&root), 403);
        sign_in("2", json!({"preferred_username": "renamed", "email": "a@example.org"}));
        sign_in("3", json!({"preferred_username": "<b>x y", "email": "a@example.org"}));
        assert_eq!(site.user_names(), ["b_x_y@sso", "boss@sso", "root@sso"]);

        // headscale#2293: a boolean as a string.
        site.ok("realm set sso --username-claim email");
        sign_in("4", json!({"email": "a@example.org", "email_verified": "false"}))
            .1
            .assert_refused("unverified");
        assert_eq!(
            sign_in("4", json!({"email": "a@example.org", "email_verified": "true"})).1.status,
            303
        );

        site.fails("realm link sso boss@sso", 2, "subject of boss@sso");
        let token = site.add_token("boss@sso", "read");
        site.ok("realm link sso boss@sso --subject 5")
            .assert_stderr_contains(&["need a sign-in first"]);
        site.ok("token add boss@sso ci").assert_stderr_contains(&["token lifetime"]);
        assert_eq!(site.token_status(&token), 401);
        let (boss, _) = sign_in("5", json!({"groups": ["admins"]}));
        assert_eq!([site.session_status(&boss), site.token_status(&token)], [200, 200]);
        site.sign_in("boss@sso", super::site::PASSWORD).1.assert_refused("is wrong");
        site.fleet[0]
            .client()
            .post("access/users/boss@sso/totp", &json!({}))
            .unwrap_err()
            .assert_contains(&["no effect"]);
        site.ok("realm set sso --issuer https://localhost:9443/other --secret-stdin")
            .assert_stderr_contains(&["another issuer"]);
        assert_eq!(site.session_status(&boss), 401);
    });
}

#[test]
fn requests_to_the_provider_go_through_the_proxy() {
    require_programs(&["tinyproxy"]);
    with_site(1, |site| {
        let provider = Provider::start(site, &json!({}));
        site.ok(ADD_REALM);
        site.fleet[0].set_fields("options", json!({"http_proxy": "http://127.0.0.1:3128"}));
        site.assert_finding("sso", "FAILED connection", "the proxy 127.0.0.1:3128");
        site.write("proxy.conf", "Port 3128\nListen 127.0.0.1\nTimeout 60\n");
        let _proxy = site.start_daemon("tinyproxy -d -c proxy.conf", 3128);
        provider.session_of("1");
    });
}

mod long {
    use super::*;

    /// kellnr#1265: each start of the provider has new keys. outline#12878: UserInfo is signed too.
    #[test]
    fn rotated_keys_each_algorithm_and_each_client_authentication_work() {
        with_site(1, |site| {
            site.ok(ADD_REALM);
            for (algorithm, method) in [
                ("RS256", "client_secret_basic"),
                ("ES256", "client_secret_post"),
                ("RS512", "none"),
                ("PS256", "none"),
                ("ES384", "none"),
            ] {
                let provider = Provider::start(
                    site,
                    &json!({"id_token_signed_response_alg": algorithm, "userinfo_signed_response_alg": algorithm, "token_endpoint_auth_method": method}),
                );
                if method == "none" {
                    site.ok("realm set sso --no-secret");
                }
                assert_eq!(site.session_status(&provider.session_of("1")), 200, "{algorithm}");
            }
            assert_eq!(site.user_names(), ["ada@sso"]);
        });
    }

    #[test]
    fn groups_sessions_and_tokens_follow_the_last_sign_in() {
        with_site(1, |site| {
            let provider = Provider::start(site, &json!({}));
            site.ok(&format!("{ADD_REALM} --map coders=dev"));
            let ada = provider.session_of("1");
            let token = site.add_token("ada@sso", "read");
            provider.set(&json!({"replies": {"/me": {"status": 503}}}));
            provider.sign_in("1").1.assert_refused("UserInfo");
            // boundary#1378.
            provider.set(&json!({"accounts": {"1": {}}, "forged": {"claims": {"_claim_names": {"groups": "src1"}}}}));
            provider.sign_in("1").1.assert_refused("in too many");
            assert_eq!([site.session_status(&ada), site.token_status(&token)], [200, 200]);

            site.ok("realm set sso --session-lifetime 1s --token-lifetime 0s");
            site.wait_signed_out(&ada);
            assert_eq!(site.token_status(&token), 401);
            site.ok("realm set sso --session-lifetime '' --token-lifetime ''");
            assert_eq!([site.session_status(&ada), site.token_status(&token)], [401, 200]);

            for (claim, claims, expected) in [
                // dex#2639.
                ("groups", json!({"groups": "coders"}), json!(["dev"])),
                // user_oidc#1375.
                (
                    "resource_access.dc.example.org.roles",
                    json!({"resource_access": {"dc.example.org": {"roles": ["admins", 7]}}}),
                    json!(["ops"]),
                ),
                (
                    "https://example.org/roles",
                    json!({"https://example.org/roles": {"coders": {}, "admins": false}}),
                    json!(["dev"]),
                ),
                // coder#6545.
                ("groups", json!({}), json!([])),
            ] {
                site.ok(&format!("realm set sso --groups-claim {claim}"));
                provider.set(&json!({"accounts": {"1": {}}, "forged": {"claims": claims}}));
                provider.session_of("1");
                assert_eq!(site.groups("ada@sso"), expected);
            }
            // A missing claim may be a mistake, so only an empty one revokes tokens.
            assert_eq!(site.token_status(&token), 403);
            provider.set(&json!({"accounts": {"1": {"groups": []}}}));
            provider.session_of("1");
            assert_eq!(site.token_status(&token), 401);
        });
    }

    #[test]
    fn wrong_id_tokens_are_refused() {
        with_site(2, |site| {
            let provider = Provider::start(site, &json!({}));
            site.ok(ADD_REALM);
            for (forged, cause) in [
                (json!({"claims": {"aud": "other"}}), "audience"),
                (json!({"claims": {"aud": ["urn:peerage", "other"], "azp": "other"}}), "audience"),
                (json!({"claims": {"iss": "https://localhost:9443"}}), "another issuer"),
                (json!({"claims": {"nonce": "other"}}), "nonce"),
                (json!({"claims": {"nonce": null}}), "nonce"),
                (json!({"claims": {"exp": now_s() - 121}}), "has expired"),
                (json!({"claims": {"exp": null}}), "has expired"),
                (json!({"claims": {"iat": now_s() + 3000}}), "not valid yet"),
                (json!({"claims": {"sub": "2"}}), "no claims about this user"),
                (json!({"claims": {"sub": "", "groups": []}}), "claim sub is missing"),
                (json!({"key": "other"}), "signature"),
                (json!({"header": {"alg": "ES256"}}), "signature"),
                (json!({"header": {"alg": "none"}}), "unsupported algorithm none"),
                (json!({"header": {"alg": "HS256"}}), "unsupported algorithm HS256"),
                (json!({"header": {"crit": ["b64"]}}), "no signed ID token"),
            ] {
                provider.set(&json!({"forged": forged}));
                provider.sign_in("1").1.assert_refused(cause);
            }
            assert!(site.user_names().is_empty());

            // warpgate#929: several audiences. flask-oidc#7: a clock that is a little off.
            let claims = json!({"aud": ["project", "urn:peerage"], "iat": now_s() + 60});
            provider.set(&json!({"forged": {"claims": claims, "header": {"kid": null}}}));
            assert_eq!(site.session_status(&provider.session_of("1")), 200);
        });
    }

    #[test]
    fn checks_name_the_cause() {
        with_site(2, |site| {
            let (provider, _hung) =
                (Provider::start(site, &json!({})), TcpListener::bind("127.0.0.1:1443").unwrap());
            for (change, start, text) in [
                ("--comment fine", "ok redirect", "/sign-in/sso/callback"),
                ("--issuer https://localhost:9443", "FAILED issuer", "is https://localhost:9443/,"),
                ("--issuer https://localhost:9443/x", "FAILED issuer", "not a discovery document"),
                ("--issuer https://127.0.0.1:9443/", "FAILED certificate", "not valid for name"),
                ("--issuer https://localhost:1443", "FAILED connection", "did not answer"),
                ("--client-id other", "WARNING client", "refused the client ID"),
                (
                    "--public-url https://DC.example.org:443/",
                    "FAILED redirect",
                    "https://dc.example.org/sign-in/sso/callback",
                ),
            ] {
                site.ok(ADD_REALM);
                site.ok(&format!("realm set sso {change} --secret-stdin"));
                site.assert_finding("sso", start, text);
                site.ok("realm remove sso");
            }
            site.ok(&format!("{ADD_REALM} --groups-claim roles"));
            let plain = json!({"body": {"token_endpoint": "http://localhost:9443/token"}});
            provider.set(&json!({"replies": {"/.well-known/openid-configuration": plain}}));
            site.assert_finding("sso", "FAILED issuer", "no https:// URL as its token_endpoint");
            for (error, start) in
                [("invalid_code", "ok client"), ("unauthorized_client", "FAILED client")]
            {
                provider.set(
                    &json!({"replies": {"/token": {"status": 403, "body": {"error": error}}}}),
                );
                site.assert_finding("sso", start, "client ID");
            }
            provider.set(&json!({"clock": 3600}));
            assert_diagnosed(&site.fleet[0], &[], "FAILED", "sso (clock)");
            provider.set(&json!({}));
            provider.session_of("1");
            site.assert_finding("sso", "WARNING sign-in", "the claim roles is missing");
            site.ok("realm set sso --groups-claim groups");
            provider.session_of("1");
            assert!(!site.ok("realm test sso").stdout.contains("WARNING"));
        });
    }
}
