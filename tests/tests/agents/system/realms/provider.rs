//! Runs the OpenID provider of `tests/oidc-provider`, and signs in through it.

use peerage_tests::acme::Daemon;
use peerage_tests::{binary, fail_missing_dependency};
use serde_json::{Value, json};

use super::site::{Page, SECRET, Site, Visitor};

/// dawarich#2925: the issuer ends in a slash. elasticsearch#43709: the client ID needs escaping.
pub(super) const ADD_REALM: &str = "realm add sso --type oidc --issuer https://localhost:9443/ --client-id urn:peerage --secret-stdin --autocreate --map admins=ops";

pub(super) struct Provider<'s> {
    site: &'s Site,
    settings: Value,
    _daemon: Daemon,
}

impl<'s> Provider<'s> {
    /// Starts it with new keys. `client` overrides the client's metadata.
    pub(super) fn start(site: &'s Site, client: &Value) -> Self {
        let root = binary::workspace_root();
        let (modules, script) = (
            root.join("target/tools/oidc-provider/node_modules"),
            root.join("tests/oidc-provider/server.cjs"),
        );
        if !modules.exists() {
            fail_missing_dependency("the package oidc-provider");
        }
        let redirects = Vec::from_iter(
            (0..site.fleet.len()).map(|it| format!("{}/sign-in/sso/callback", site.origin(it))),
        );
        let client = merged(
            &json!({"client_id": "urn:peerage", "client_secret": SECRET, "redirect_uris": redirects}),
            client,
        );
        let settings = json!({"client": client, "accounts": {"1": {"preferred_username": "ada", "groups": ["admins"]}}});
        site.write("provider.json", &settings.to_string());
        let line = format!("env 'NODE_PATH={}' node '{}'", modules.display(), script.display());
        Self { site, settings, _daemon: site.start_daemon(&line, 9443) }
    }

    /// Overrides settings, in place of the previous override.
    pub(super) fn set(&self, changes: &Value) {
        self.site.write("provider.json", &merged(&self.settings, changes).to_string());
    }

    /// Begins a sign-in on the first node, and returns the URL of its callback on the last one (lxd#13644).
    pub(super) fn callback_url(&self, visitor: &Visitor, subject: &str, to: &str) -> String {
        let mut page = visitor.get(&format!("{}/sign-in/sso?to={to}", self.site.origin(0)));
        while page.location.starts_with("https://localhost:9443") {
            let query = if page.location.contains("/interaction/") {
                format!("?account={subject}")
            } else {
                String::new()
            };
            page = visitor.get(&(page.location + &query));
        }
        assert!(page.location.contains("/callback"), "{}", page.alert());
        page.location.replace(&self.site.origin(0), &self.site.origin(self.site.fleet.len() - 1))
    }

    pub(super) fn sign_in(&self, subject: &str) -> (Visitor, Page) {
        let visitor = Visitor::new();
        let page = visitor.get(&self.callback_url(&visitor, subject, "/"));
        self.site.fleet.wait_converged();
        (visitor, page)
    }

    #[track_caller]
    pub(super) fn session_of(&self, subject: &str) -> Visitor {
        let (visitor, page) = self.sign_in(subject);
        assert_eq!(page.status, 303, "{}", page.alert());
        visitor
    }
}

fn merged(base: &Value, changes: &Value) -> Value {
    [base, changes].into_iter().flat_map(|it| it.as_object().unwrap().clone()).collect()
}
