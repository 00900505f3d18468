//! Sign-in against slapd.

use std::net::TcpListener;
use std::thread;
use std::time::SystemTime;

use peerage_access_proto::TotpKey;
use peerage_tests::programs::servers::{Protocol, RecordingServer};
use peerage_tests::wait::{LATER, eventually};
use serde_json::json;

use super::directory::{ADD_REALM, delete, dn, group, modify, person, start_directory};
use super::site::{PASSWORD, Visitor, with_site};
use crate::monitor::doctor::assert_diagnosed;

#[test]
fn only_the_right_name_and_password_sign_in() {
    with_site(2, |site| {
        let _slapd = start_directory(site);
        site.ok(ADD_REALM);
        for name in ["*", "a*", "ada)(uid=*", "ada\\", "ada\0", "ada ", "ａda", ""] {
            site.sign_in(&format!("{name}@corp"), PASSWORD).1.assert_refused("is wrong");
        }
        site.sign_in("ada@corp", "\0").1.assert_refused("is wrong");
        assert_eq!(site.session_status(&site.sign_in("ada@corp", "").0), 401);
        assert!(site.user_names().is_empty());

        // vault#14823: the name is the directory's, however it was typed.
        let ada = site.session_of(" ADA@Corp");
        site.ok("realm set corp --server ldap://localhost --secret-stdin");
        let joe = site.session_of("joe@corp");
        assert_eq!([&ada, &joe].map(|it| site.session_status(it)), [200, 403]);
        assert_eq!(site.user_names(), ["ada@corp", "joe@corp"]);

        assert!(joe.get(&site.origin(0)).location.ends_with("/account"));

        // netmagis#173. Unlike the sign-in form, this request passes an empty password on.
        let add_token = |current| {
            ada.post_json(
                &format!("{}/api/v1/access/tokens", site.origin(0)),
                &json!({"name": "ci", "user": "ada@corp", "current": current}),
            )
            .status
        };
        assert_eq!(
            [None, Some(""), Some("wrong"), Some(PASSWORD)].map(add_token),
            [403, 403, 403, 200]
        );
        site.fails("user passwd ada@corp --password-stdin", 4, "has no local password");
        site.fails("user set joe@corp --join ops", 4, "the realm corp decides");
        site.ok("user disable ada@corp");
        site.sign_in("ada@corp", PASSWORD).1.assert_refused("is disabled");
        site.ok("user remove joe@corp");
        assert_eq!(
            (site.session_status(&joe), site.user_names()),
            (401, vec!["ada@corp".to_owned()])
        );
    });
}

#[test]
fn totp_and_the_limit_on_attempts_apply() {
    with_site(1, |site| {
        let _slapd = start_directory(site);
        site.ok(ADD_REALM);
        let (key, now_ms) = (TotpKey::new(rand::random()), || {
            SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
        });
        let (ada, url) = (
            site.session_of("ada@corp"),
            format!("{}/api/v1/access/users/ada@corp/totp", site.origin(0)),
        );
        assert_eq!(
            ada.post_json(
                &url,
                &json!({"key": key.text(), "code": key.code_at(now_ms()), "current": PASSWORD})
            )
            .status,
            200
        );
        site.sign_in("ada@corp", PASSWORD).1.assert_refused("is wrong");
        let form = [
            ("name", "ada"),
            ("realm", "corp"),
            ("password", PASSWORD),
            ("code", &key.code_at(now_ms() + 30_000)),
        ];
        assert_eq!(
            [(); 2].map(|()| Visitor::new()
                .post(&format!("{}/sign-in", site.origin(0)), &form)
                .status),
            [303, 401]
        );

        let guesses = ["bob@corp", "Bob@CORP"].into_iter().cycle().take(9);
        assert!(guesses.map(|name| site.sign_in(name, "wrong").1.status).any(|it| it == 429));
        site.session_of("eve@corp");
    });
}

#[test]
fn groups_are_found_through_nesting_cycles_pages_and_odd_names() {
    with_site(1, |site| {
        let _slapd = start_directory(site);
        // harbor#9157: a DN with the characters of a filter.
        let zoe = r"cn=Müller\, Zoë (*),ou=people,dc=org";
        // gitea#21510: more results than the server's size limit.
        let many = String::from_iter((0..130).map(|it| group(&format!("cn=g{it},dc=org"), &[zoe])));
        // nextcloud#25757 and nextcloud#8227: a cycle, through groups that the filter excludes.
        let nested = group("cn=loop,dc=org", &["cn=g129,dc=org", "cn=R&D (EU),dc=org"])
            + &group("cn=R&D (EU),dc=org", &["cn=loop,dc=org"]);
        // ldap3#156: a reference to another server among the results.
        let others = "dn: ou=far,dc=org\nobjectClass: referral\nobjectClass: extensibleObject\nref: ldap://127.0.0.1:1/ou=far,dc=org\n\n\
            dn: cn=unix,dc=org\nobjectClass: posixGroup\ngidNumber: 7\nmemberUid: joe\n\n\
            dn: cn=unique,dc=org\nobjectClass: groupOfUniqueNames\nuniqueMember: UID=Bob, OU=People, DC=org\n\n";
        modify(
            site,
            &[
                &person(zoe, "zoë o'k", PASSWORD),
                &many,
                &nested,
                others,
                &group("cn=ops,dc=org", &[zoe]),
            ]
            .concat(),
        );
        // harbor#5776: a DN in another spelling.
        site.ok(&format!("{ADD_REALM} --group-filter (!(cn=loop)) --map 'CN=r&d (eu), DC=Org=dev' --map unix=dev --map unique=dev"));
        for name in ["Zoë O'K@corp", "joe@corp", "bob@corp"] {
            site.session_of(name);
        }
        assert_eq!(
            json!(["zoë_o_k@corp", "joe@corp", "bob@corp"].map(|it| site.groups(it))),
            json!([["dev"], ["dev"], ["dev", "ops"]])
        );

        modify(site, &format!("dn: {}\nchangetype: modify\nadd: uid\nuid: joe\n", dn("eve")));
        // nextcloud#2640: a primary group lists no members.
        modify(
            site,
            &format!(
                "dn: {}\nchangetype: modify\nadd: objectClass\nobjectClass: extensibleObject\n-\nadd: gidNumber\ngidNumber: 7\n",
                dn("ada")
            ),
        );
        for (name, expected) in [("eve@corp", json!(["ops"])), ("ada@corp", json!(["dev", "ops"]))]
        {
            site.session_of(name);
            assert_eq!(site.groups(name), expected);
        }
        delete(site, &dn("eve"));

        modify(site, &group("cn=admins,ou=people,dc=org", &[dn("joe")]));
        assert_eq!(site.session_status(&site.session_of("joe@corp")), 403);
        site.assert_finding("corp", "WARNING groups", "several groups named admins");
    });
}

/// nextcloud#8764.
#[test]
fn user_follows_its_entry_and_not_its_name() {
    with_site(1, |site| {
        let _slapd = start_directory(site);
        site.ok(ADD_REALM);
        site.session_of("joe@corp");
        site.ok("grant add --to user:joe@corp --role Auditor --path /");
        modify(
            site,
            &format!(
                "dn: {}\nchangetype: modrdn\nnewrdn: uid=joseph\ndeleteoldrdn: 1\nnewsuperior: dc=org\n",
                dn("joe")
            ),
        );
        assert_eq!(site.session_status(&site.session_of("joseph@corp")), 200);
        assert_eq!(site.user_names(), ["joe@corp"]);

        modify(site, &person(&dn("joe"), "joe", PASSWORD));
        site.sign_in("joe@corp", PASSWORD).1.assert_refused("belongs to another account");
        site.fails("realm link corp joe@corp", 4, "--replace");
        site.ok("realm set corp --id-attribute uid");
        site.fails("realm link corp --all", 1, "linked to another account");
        site.ok("realm set corp --id-attribute entryuuid");
        assert_eq!(site.session_status(&site.session_of("joseph@corp")), 200);
        site.ok("user set joe@corp --name joseph@corp");
        assert_eq!(site.session_status(&site.session_of("joe@corp")), 403);

        modify(site, &person("uid=ada,dc=org", "ada", PASSWORD));
        site.sign_in("ada@corp", PASSWORD).1.assert_refused("is wrong");
        delete(site, "uid=ada,dc=org");
        site.ok("realm link corp joseph@corp --login eve --replace");
        assert_eq!(site.groups("joseph@corp"), json!(["ops"]));
        site.ok("realm set corp --id-attribute sn");
        site.sign_in("ada@corp", PASSWORD).1.assert_refused("not available");
    });
}

/// grafana#19306.
#[test]
fn hung_server_is_skipped_and_uses_up_no_limit_of_other_sign_ins() {
    with_site(1, |site| {
        let (_slapd, hung) = (start_directory(site), TcpListener::bind("127.0.0.1:1636").unwrap());
        site.ok("user add local --password-stdin");
        site.ok(ADD_REALM);
        site.ok("realm add slow --type ldap --server ldaps://localhost:1636 --base-dn dc=org");
        thread::scope(|scope| {
            let site = &*site;
            // More than the limit for one network, which all users share behind a proxy.
            let waiting =
                Vec::from_iter((0..34).map(|it| {
                    scope.spawn(move || site.sign_in(&format!("u{it}@slow"), "x").1.status)
                }));
            hung.set_nonblocking(true).unwrap();
            let _held = [(); 8].map(|()| eventually("a sign-in hangs", LATER, || hung.accept()));
            site.session_of("local");
            site.session_of("ada@corp");
            assert!(waiting.into_iter().all(|it| [401, 429, 503].contains(&it.join().unwrap())));
        });
        site.session_of("local");

        site.ok("realm set corp --server ldap://localhost:1636 --fallback-server ldaps://localhost --secret-stdin");
        site.session_of("bob@corp");
        site.assert_finding("corp", "FAILED connection", "1636: the server did not answer");
    });
}

#[test]
fn checks_name_the_cause() {
    with_site(1, |site| {
        let (_slapd, garbage) = (start_directory(site), RecordingServer::start(Protocol::Smtps));
        site.fleet[0].set_fields("trust/mail", json!({"certificates": garbage.certificate}));
        let (plain, not_ldap) = (
            RecordingServer::start(Protocol::Endless),
            format!("--server ldaps://localhost:{}", garbage.port),
        );
        for (change, start, text) in [
            ("--comment fine", "ok user", "these mapped groups: admins"),
            ("--server ldaps://127.0.0.1", "FAILED certificate", "not valid for name"),
            ("--server ldaps://localhost:389", "FAILED connection", "for StartTLS, use ldap://"),
            ("--server ldap://localhost:636", "FAILED connection", "use ldaps://"),
            (
                &format!("--server ldap://localhost:{}", plain.port),
                "FAILED connection",
                "does not offer StartTLS",
            ),
            (&not_ldap, "FAILED connection", "the server"),
            ("--bind-dn uid=nobody,dc=org", "FAILED bind", "invalidCredentials"),
            ("--base-dn ou=none,dc=org", "FAILED search", "noSuchObject"),
            ("--user-filter (objectClass=user)", "FAILED filter", "shows no user"),
            ("--user-filter (uid=bob)", "FAILED filter", "has no user with uid=ada"),
            ("--base-dn ou=people,dc=org", "FAILED filter", "check group_dn"),
            ("--id-attribute objectGUID", "FAILED attribute", "objectGUID"),
            ("--map admnis=dev", "WARNING groups", "no group admnis"),
        ] {
            site.ok(ADD_REALM);
            site.ok(&format!("realm set corp {change} --secret-stdin"));
            site.assert_finding("corp --login ada", start, text);
            site.ok("realm remove corp");
        }
        site.ok(ADD_REALM);
        site.ok("settings remove trust/lab");
        assert_diagnosed(&site.fleet[0], &[], "FAILED", "corp (certificate)");
        site.sign_in("ada@corp", PASSWORD).1.assert_refused("realm test corp");
    });
}
