//! The behaviour of particular providers and directories, recreated from their source with slapd and
//! the package oidc-provider.

use serde_json::json;

use super::directory::{self, dn, group, modify, person, start_directory, start_slapd};
use super::provider::{self, Provider};
use super::site::{PASSWORD, Site, with_site};

/// The attribute of FreeIPA's `60kerberos.ldif`, and OpenLDAP's overlay for password policies.
const PASSWORD_POLICY: &str =
    "attributetype ( 2.16.840.1.113719.1.301.6.37.1 NAME 'krbPasswordExpiration'
  EQUALITY generalizedTimeMatch SYNTAX 1.3.6.1.4.1.1466.115.121.1.24 SINGLE-VALUE )
moduleload ppolicy
overlay ppolicy";

/// Kanidm's limit of 32 elements in a filter, less those that it adds (`filter.rs`, `idm/ldap.rs`).
const KANIDM_FILTER_ELEMENTS_MAX: usize = 25;

#[track_caller]
fn assert_no_warning(site: &Site) {
    let findings = site.ok("realm test sso").stdout;
    assert!(!findings.contains("WARNING"), "{findings}");
}

/// nextcloud#6887 and authelia#1284: FreeIPA accepts a bind with an expired password.
#[test]
fn expired_password_is_refused_but_its_user_has_not_left() {
    with_site(1, |site| {
        drop(start_directory(site));
        let _slapd = start_slapd(site, PASSWORD_POLICY);
        let set = |attribute: &str, value: &str| {
            let change = format!(
                "changetype: modify\nreplace: objectClass\nobjectClass: inetOrgPerson\n\
                 objectClass: extensibleObject\n-\nreplace: {attribute}\n{attribute}: {value}\n"
            );
            modify(site, &format!("dn: {}\n{change}", dn("ada")));
        };
        site.ok(directory::ADD_REALM);
        set("krbPasswordExpiration", "29990101000000Z");
        let ada = site.session_of("ada@corp");
        let token = site.add_token("ada@corp", "read");

        set("krbPasswordExpiration", "20200101000000Z");
        site.sign_in("ada@corp", PASSWORD).1.assert_refused("password has expired");
        site.sign_in("ada@corp", "wrong").1.assert_refused("is wrong");
        let request = json!({"name": "ci", "user": "ada@corp", "current": PASSWORD});
        let answer = ada.post_json(&format!("{}/api/v1/access/tokens", site.origin(0)), &request);
        assert!(answer.body.contains("password has expired"), "{answer:?}");
        site.assert_finding("corp --login ada", "WARNING user", "has expired");
        site.ok("realm sync corp");
        assert_eq!([site.session_status(&ada), site.token_status(&token)], [200, 200]);

        set("krbPasswordExpiration", "19700101000000Z");
        site.session_of("ada@corp");
        set("pwdReset", "TRUE");
        site.sign_in("ada@corp", PASSWORD).1.assert_refused("is temporary");
    });
}

/// slapd names itself Kanidm, and its log shows whether Kanidm would have refused a filter.
#[test]
fn kanidm_gets_only_filters_that_it_accepts() {
    with_site(1, |site| {
        let slapd = start_directory(site);
        let names = Vec::from_iter((0..24).map(|number| format!("u{number}")));
        for name in &names {
            modify(site, &person(&dn(name), name, PASSWORD));
        }
        modify(site, &group("cn=all,dc=org", &["cn=admins,dc=org"]));
        drop(slapd);
        site.write("root.ldif", "dn:\nvendorName: Kanidm Project\n");
        site.write("extra.conf", "rootDSE root.ldif\n");
        let _slapd = site.start_daemon("slapd -d stats -f slapd.conf -h ldaps://127.0.0.1", 636);

        site.ok(&format!("{} --map all=dev", directory::ADD_REALM));
        for name in &names {
            site.ok(&format!("realm link corp {name}@corp"));
        }
        site.session_of("ada@corp");
        site.ok("realm sync corp");
        site.assert_finding("corp --login ada", "ok user", "admins; all");

        let log = site.read("log").to_lowercase();
        let filters = Vec::from_iter(log.lines().filter_map(|line| line.split(" filter=").nth(1)));
        assert!(filters.iter().any(|filter| filter.contains("(member=")), "{log}");
        for filter in filters {
            assert!(!filter.contains("uniquemember") && !filter.contains("memberuid"), "{filter}");
            assert!(filter.matches('(').count() <= KANIDM_FILTER_ELEMENTS_MAX, "{filter}");
        }
    });
}

mod long {
    use super::*;

    /// harbor#10377: Keycloak sends paths. k8s-breakglass#811: a path must not match a bare name.
    #[test]
    fn keycloak_group_paths_grant_nothing_and_are_explained() {
        with_site(1, |site| {
            let provider = Provider::start(site, &json!({}));
            let sign_in_with_groups = |subject: &str, groups| {
                let claims = json!({"preferred_username": format!("u{subject}"), "groups": groups});
                provider.set(&json!({"accounts": {subject: claims}}));
                provider.session_of(subject)
            };
            site.ok(provider::ADD_REALM);
            sign_in_with_groups("1", json!(["/staff", "/sales"]));
            site.assert_finding("sso", "WARNING sign-in", "sent: /staff, /sales");
            let ada = sign_in_with_groups("1", json!(["/staff", "/admins"]));
            assert_eq!(site.session_status(&ada), 403);
            site.assert_finding("sso", "WARNING sign-in", "the group /admins, which the rule");

            site.ok("realm set sso --map /admins=ops --unmap admins=ops");
            assert_eq!(site.session_status(&sign_in_with_groups("1", json!(["/admins"]))), 200);
            sign_in_with_groups("2", json!(["/staff"]));
            assert_no_warning(site);
        });
    }

    /// Kanidm answers `prompt=none` with a page (`views/oauth2.rs`), and Dex with a redirect to its
    /// connector (`authorize.go`). Kanidm calls a wrong code `invalid_request` (`idm/oauth2.rs`).
    #[test]
    fn sign_in_proves_what_the_checks_of_dex_and_kanidm_cannot() {
        with_site(1, |site| {
            let provider = Provider::start(site, &json!({}));
            let answer_probes_with = |status: u16| {
                let refusal = json!({"status": 400, "body": {"error": "invalid_request"}});
                let page = json!({"status": status, "location": "/auth/local"});
                provider.set(&json!({"replies": {"/auth": page, "/token": refusal}}));
            };
            site.ok(provider::ADD_REALM);
            answer_probes_with(302);
            site.assert_finding("sso", "WARNING redirect", "did not confirm");
            site.assert_finding("sso", "WARNING client", "does not reveal");

            provider.set(&json!({}));
            provider.session_of("1");
            site.ok("realm set sso --comment fine --map coders=dev");
            for status in [200, 302] {
                answer_probes_with(status);
                assert_no_warning(site);
            }
            site.assert_finding("sso --url https://dc.example.org", "WARNING redirect", "confirm");
            answer_probes_with(503);
            site.assert_finding("sso", "WARNING redirect", "did not confirm");

            answer_probes_with(200);
            site.ok("realm set sso --secret-stdin");
            site.assert_finding("sso", "WARNING client", "does not reveal");
        });
    }

    /// authentik's default mapping sends `email_verified: false` (`providers-oauth2.yaml`).
    #[test]
    fn unverified_address_of_authentik_is_explained() {
        with_site(1, |site| {
            let provider = Provider::start(site, &json!({}));
            site.ok(&format!("{} --username-claim email", provider::ADD_REALM));
            let claims = json!({"preferred_username": "ada", "email": "ada@example.org", "email_verified": false});
            provider.set(&json!({"accounts": {"1": claims}}));
            provider.sign_in("1").1.assert_refused("email_verified");
            site.assert_finding("sso", "WARNING sign-in", "authentik");

            site.ok("realm set sso --username-claim preferred_username");
            provider.session_of("1");
        });
    }

    /// Entra ID gives a person another subject for each client.
    #[test]
    fn new_client_id_warns_until_an_existing_user_signs_in() {
        with_site(1, |site| {
            let first = Provider::start(site, &json!({}));
            site.ok(provider::ADD_REALM);
            first.session_of("1");
            drop(first);
            let warning = "client_id was changed from urn:peerage";
            site.ok("realm set sso --client-id typo").assert_stderr_contains(&[warning]);
            assert!(!site.ok("realm set sso --client-id urn:peerage").stderr.contains("client_id"));
            site.ok("realm set sso --client-id typo");
            site.ok("realm set sso --client-id second").assert_stderr_contains(&[warning]);

            let second = Provider::start(site, &json!({"client_id": "second"}));
            let claims = json!({"preferred_username": "ada", "groups": ["admins"]});
            second.set(&json!({"accounts": {"pairwise": claims}}));
            let link = "realm link sso ada@sso --subject='pairwise' --replace";
            second.sign_in("pairwise").1.assert_refused(link);
            site.assert_finding("sso", "WARNING users", warning);

            site.ok(&link.replace('\'', ""));
            assert_eq!(site.session_status(&second.session_of("pairwise")), 200);
            assert_eq!(site.user_names(), ["ada@sso"]);
            assert_no_warning(site);
        });
    }
}
