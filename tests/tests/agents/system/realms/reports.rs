//! Situations from the public bug reports of other programs.

use serde_json::json;

use super::directory::{self, dn, modify, start_directory};
use super::provider::{self, Provider};
use super::site::{PASSWORD, with_site};

/// rancher#17293: users sign in with their e-mail address.
#[test]
fn login_may_end_in_the_name_of_its_realm() {
    with_site(1, |site| {
        let _slapd = start_directory(site);
        modify(
            site,
            &format!("dn: {}\nchangetype: modify\nadd: mail\nmail: ada.doe@mail.test\n", dn("ada")),
        );
        site.ok(&format!(
            "{} --user-attribute mail",
            directory::ADD_REALM.replace("corp", "mail.test")
        ));
        for name in ["ada.doe@mail.test", "ada.doe@mail.test@mail.test"] {
            assert_eq!(site.session_status(&site.session_of(name)), 200);
        }
        assert_eq!(site.user_names().len(), 1);
    });
}

/// rancher#34325: a certificate without alternative names. rancher#33987: one without a subject.
#[test]
fn certificates_of_domain_controllers_work() {
    with_site(1, |site| {
        let issue = |options: &str| {
            site.shell(&format!("openssl req -x509 -key key.pem -out cert.pem -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:false {options}"), "");
        };
        issue("-subj / -addext subjectAltName=critical,DNS:dc1.lab.test,DNS:localhost");
        let slapd = start_directory(site);
        site.ok(directory::ADD_REALM);
        site.session_of("ada@corp");

        drop(slapd);
        issue("-subj /CN=localhost");
        let _slapd = directory::start_slapd(site, "");
        site.assert_finding("corp", "FAILED certificate", "reissue it");
        site.fleet[0].set_fields("trust/server", json!({"certificates": site.read("cert.pem")}));
        site.session_of("ada@corp");
    });
}

/// cloudstack#3661: a linked account could not be added again after its removal.
#[test]
fn removed_user_can_be_linked_again() {
    with_site(1, |site| {
        let _slapd = start_directory(site);
        site.ok(directory::ADD_REALM);
        let former = site.session_of("ada@corp");
        site.ok("realm set corp --autocreate false");
        site.ok("user remove ada@corp");
        site.sign_in("ada@corp", PASSWORD).1.assert_refused("realm link");
        site.ok("realm link corp ada@corp");
        assert_eq!(
            [former, site.session_of("ada@corp")].map(|it| site.session_status(&it)),
            [401, 200]
        );
    });
}

/// rancher#9314: the directory has no search account. rancher#7528: users sign in by `cn`, and groups
/// list them by `uid`.
#[test]
fn anonymous_search_and_posix_groups_work_with_another_login_attribute() {
    with_site(1, |site| {
        drop(start_directory(site));
        let _slapd = directory::start_slapd(site, "access to * by * read");
        let rename =
            |uid, cn| format!("dn: {}\nchangetype: modify\nreplace: cn\ncn: {cn}\n\n", dn(uid));
        let group = "dn: cn=wheel,dc=org\nobjectClass: posixGroup\ngidNumber: 10\nmemberUid: ada\n";
        modify(site, &[rename("ada", "Ada Doe"), rename("joe", "ada"), group.to_owned()].concat());
        site.ok("realm add corp --type ldap --server ldaps://localhost --base-dn dc=org --user-attribute cn --autocreate --map wheel=ops");
        assert_eq!(
            ["Ada Doe@corp", "ada@corp"].map(|it| site.session_status(&site.session_of(it))),
            [200, 403]
        );
    });
}

mod long {
    use super::*;

    #[test]
    fn unusual_claims_work_or_are_explained() {
        with_site(1, |site| {
            let provider = Provider::start(site, &json!({}));
            site.ok(provider::ADD_REALM);
            // lxd#15977: a scope yields no claim.
            provider.set(&json!({"accounts": {"1": {}}}));
            provider.sign_in("1").1.assert_refused("preferred_username is missing");
            provider.set(
                &json!({"forged": {"claims": {"groups": []}}, "replies": {"/me": {"status": 503}}}),
            );
            provider.sign_in("1").1.assert_refused("no claims about this user");

            // authentik#23819: an encrypted ID token has five parts.
            provider.set(&json!({"replies": {"/token": {"body": {"id_token": "eyJhbGciOiJBMTI4S1cifQ.a.b.c.d"}}}}));
            provider.sign_in("1").1.assert_refused("without encryption");

            // lxd#14174: the tokens are larger than a cookie.
            let set_groups = |count| {
                provider.set(&json!({"forged": {"claims": {"groups": vec!["admins"; count]}}}))
            };
            set_groups(5_000);
            assert_eq!(site.session_status(&provider.session_of("1")), 200);
            set_groups(20_000);
            provider.sign_in("1").1.assert_refused("exceeds the limit of 128 KiB");

            // portainer#7044: AD FS has the name only in the ID token.
            site.ok("realm set sso --username-claim upn --groups-claim group");
            provider.set(&json!({"accounts": {"2": {}}, "forged": {"claims": {"upn": "Bob@lab.test", "group": "admins"}}}));
            assert_eq!(site.session_status(&provider.session_of("2")), 200);
        });
    }
}
