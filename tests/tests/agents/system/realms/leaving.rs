//! The sync of a directory: who loses access, and who must not.

use peerage_tests::wait::{LATER, until};
use serde_json::json;

use super::directory::{
    ADD_REALM, delete, dn, group, modify, person, start_directory, start_slapd,
};
use super::site::{PASSWORD, Site, with_site};

fn leave_admins(site: &Site, name: &str) {
    modify(
        site,
        &format!(
            "dn: cn=admins,dc=org\nchangetype: modify\ndelete: member\nmember: {}\n",
            dn(name)
        ),
    );
}

#[test]
fn leaver_loses_access_even_after_the_syncing_node_has_failed() {
    with_site(2, |site| {
        let _slapd = start_directory(site);
        modify(site, &group("cn=coders,dc=org", &[dn("eve")]));
        site.ok(&format!("{ADD_REALM} --map coders=dev"));
        let names = ["ada@corp", "bob@corp", "eve@corp"];
        let (sessions, tokens) =
            (names.map(|it| site.session_of(it)), names.map(|it| site.add_token(it, "read")));
        site.ok("realm set corp --sync-interval 10s");
        // The node of the last sync is the first to run the next.
        site.ok("--node pve-2 realm sync corp");
        drop(site.fleet.take_agent(1));
        assert!(sessions.iter().all(|it| site.session_status(it) == 200));

        delete(site, &dn("ada"));
        leave_admins(site, "bob");
        leave_admins(site, "eve");

        sessions.iter().for_each(|it| site.wait_signed_out(it));
        assert_eq!(tokens.map(|it| site.token_status(&it)), [401, 401, 403]);
        assert_eq!(site.user("ada@corp")["realm"]["state"], "left");
        assert_eq!(site.run("user can ada@corp node.audit / --json").json()["allowed"], false);
        assert_eq!(site.groups("eve@corp"), json!(["dev"]));
    });
}

/// gitea#4402.
#[test]
fn outage_and_empty_or_partial_answers_disable_nobody() {
    with_site(1, |site| {
        let slapd = start_directory(site);
        site.ok(ADD_REALM);
        let sessions = ["ada@corp", "bob@corp", "eve@corp"].map(|it| site.session_of(it));
        let token = site.add_token("ada@corp", "read");
        site.session_of("joe@corp");
        let has_notice =
            || site.fleet[0].status()["notices"].to_string().contains("realm cannot be synced");
        drop(slapd);
        site.fails("realm sync corp", 4, "cannot be reached");
        (0..7).for_each(|_| site.sign_in("ada@corp", PASSWORD).1.assert_refused("not available"));
        until("a notice begins", LATER, has_notice, |it| *it);
        site.ok("realm list").assert_stderr_contains(&["the last sync failed on pve-1"]);
        for (extra, cause) in [
            ("access to dn.children=ou=people,dc=org by * auth", "shows no user below"),
            (
                "access to filter=(|(uid=ada)(uid=bob)(uid=eve)) by * auth",
                "3 of the realm's 4 users",
            ),
            ("access to attrs=entryUUID by * none", "no unique and searchable entryUUID"),
            ("access to attrs=member by * none", "shows no group"),
            ("limits users size=1 size.prtotal=1", "sizeLimitExceeded"),
        ] {
            let _slapd = start_slapd(site, extra);
            site.fails("realm sync corp", 4, cause);
            site.sign_in("ada@corp", PASSWORD);
            assert!(
                sessions.iter().all(|it| site.session_status(it) == 200)
                    && site.token_status(&token) == 200,
                "{extra}"
            );
        }

        let slapd = start_slapd(site, "access to dn.children=ou=people,dc=org by * auth");
        site.ok("realm sync corp --force");
        assert_eq!(site.token_status(&token), 401);
        drop(slapd);
        let _slapd = start_slapd(site, "");
        site.ok("realm sync corp");
        assert_eq!(site.token_status(&token), 200);
        until("the notice ends", LATER, has_notice, |it| !it);
        assert_eq!(
            [&sessions[1], &site.session_of("bob@corp")].map(|it| site.session_status(it)),
            [401, 200]
        );
    });
}

#[test]
fn changes_to_the_realm_apply_without_its_directory() {
    with_site(1, |site| {
        let slapd = start_directory(site);
        site.ok(ADD_REALM);
        let (ada, token) = (site.session_of("ada@corp"), site.add_token("ada@corp", "read"));
        drop(slapd);
        for (change, expected) in [
            ("realm set corp --unmap admins=ops", [403, 403]),
            ("realm set corp --map admins=ops", [200, 200]),
            ("realm set corp --disable", [401, 401]),
            ("realm set corp --enable", [401, 200]),
            ("realm remove corp", [401, 401]),
            (ADD_REALM, [401, 401]),
        ] {
            site.ok(change);
            assert_eq!(
                [site.session_status(&ada), site.token_status(&token)],
                expected,
                "{change}"
            );
        }
    });
}

#[test]
fn imported_user_is_linked_and_then_follows_the_directory() {
    with_site(1, |site| {
        let _slapd = start_directory(site);
        site.write("domains.cfg", "pam: pam\n\nldap: corp\n\tbase_dn dc=org\n\tserver1 localhost\n\tuser_attr uid\n\tbind_dn uid=search,dc=org\n");
        site.write("user.cfg", "user:ada@corp:1:0::::::\nuser:gone@corp:1:0::::::\ngroup:admins-corp:ada@corp::\nacl:1:/:@admins-corp:Administrator:\n");
        site.shell("mkdir -p priv/realm; cat >priv/realm/corp.pw", super::site::SECRET);
        site.ok(&format!("import proxmox {}", site.folder.path().display()));
        site.ok("realm test corp");
        site.ok("realm set corp --enable");
        site.sign_in("bob@corp", PASSWORD).1.assert_refused("peerage realm link corp bob@corp");
        site.sign_in("ada@corp", PASSWORD).1.assert_refused("peerage realm link corp ada@corp");
        let local = "violet tram under cheese";
        site.fleet[0]
            .client()
            .post("access/users/ada@corp/password", &json!({"password": local}))
            .unwrap();
        site.sign_in("ada@corp", PASSWORD).1.assert_refused("is wrong");
        let (before, _) = site.sign_in("ada@corp", local);
        assert_eq!(site.session_status(&before), 200);

        site.fails("realm link corp --all", 1, "gone@corp was not linked");

        site.sign_in("ada@corp", local).1.assert_refused("is wrong");
        assert_eq!(
            [&before, &site.session_of("ada@corp")].map(|it| site.session_status(it)),
            [401, 200]
        );
        site.fails(
            "realm link corp gone@corp --login ada",
            4,
            "already linked to the user ada@corp",
        );
        leave_admins(site, "ada");
        assert_eq!(site.session_status(&site.session_of("ada@corp")), 403);
        // The only user of a realm leaves like any other.
        delete(site, &dn("ada"));
        site.ok("realm sync corp");
        assert_eq!(site.user("ada@corp")["realm"]["state"], "left");

        site.ok("realm unlink corp ada@corp");
        site.sign_in("ada@corp", local).1.assert_refused("is wrong");
        site.ok("user passwd ada@corp --password-stdin");
        site.session_of("ada@corp");
    });
}

#[test]
fn group_that_cannot_be_found_grants_nothing_but_keeps_its_deny_rules_and_tokens() {
    with_site(1, |site| {
        let _slapd = start_directory(site);
        modify(site, &group("cn=guests,dc=org", &[dn("bob")]));
        for line in [
            &format!("{ADD_REALM} --map cn=guests,dc=org=dev"),
            "grant add --to group:dev --role Auditor --path / --deny",
            "realm link corp ada@corp",
            "realm link corp bob@corp",
        ] {
            site.ok(line);
        }
        let tokens = ["ada@corp", "bob@corp"].map(|it| site.add_token(it, "read"));
        for (from, to, expected) in [
            ("guests", "visitors", [200, 403]),
            ("admins", "staff", [403, 403]),
            ("staff", "admins", [200, 403]),
        ] {
            modify(
                site,
                &format!(
                    "dn: cn={from},dc=org\nchangetype: modrdn\nnewrdn: cn={to}\ndeleteoldrdn: 1\n"
                ),
            );
            site.ok("realm sync corp");
            site.session_of("bob@corp");
            assert_eq!(tokens.each_ref().map(|it| site.token_status(it)), expected, "{from}");
        }
        until(
            "a notice begins",
            LATER,
            || site.fleet[0].status()["notices"].to_string(),
            |it| it.contains("matches no group"),
        );
    });
}

#[test]
fn stale_fallback_server_brings_nobody_back_and_undoes_its_own_losses() {
    with_site(1, |site| {
        let slapd = start_directory(site);
        site.shell("cp data.mdb stale.mdb", "");
        site.ok(&format!("{ADD_REALM} --fallback-server ldap://localhost"));
        let _ = ["ada@corp", "bob@corp", "eve@corp"].map(|it| site.session_of(it));
        modify(
            site,
            &format!(
                "dn: {}\nchangetype: modify\nadd: objectClass\nobjectClass: shadowAccount\n-\nadd: shadowExpire\nshadowExpire: 1\n",
                dn("ada")
            ),
        );
        modify(
            site,
            &(person(&dn("kim"), "kim", PASSWORD)
                + "dn: cn=admins,dc=org\nchangetype: modify\nadd: member\nmember: "
                + &dn("kim")
                + "\n"),
        );
        let _ = ["kim@corp", "joe@corp"].map(|it| site.session_of(it));
        let token = site.add_token("kim@corp", "read");
        site.ok("user remove joe@corp");
        leave_admins(site, "bob");
        site.ok("realm sync corp");
        site.sign_in("ada@corp", PASSWORD).1.assert_refused("is wrong");
        assert!(site.ok("events").stdout.contains("ada is disabled or has expired"));

        drop(slapd);
        let start_fallback = |script| {
            site.shell(script, "");
            site.start_daemon("slapd -d none -f slapd.conf -h ldap://127.0.0.1", 389)
        };
        let stale = start_fallback("mv data.mdb current.mdb; mv stale.mdb data.mdb");
        site.ok("realm sync corp --force");

        site.sign_in("ada@corp", PASSWORD).1.assert_refused("no longer gives you access");
        site.sign_in("joe@corp", PASSWORD).1.assert_refused("not a user of this cluster");
        assert_eq!(
            ["bob@corp", "eve@corp"].map(|it| site.session_status(&site.session_of(it))),
            [403, 200]
        );
        assert_eq!(site.token_status(&token), 401);
        drop(stale);
        let _caught_up = start_fallback("mv current.mdb data.mdb");
        site.ok("realm sync corp");
        assert_eq!(site.token_status(&token), 200);
    });
}

#[test]
fn neither_a_mistyped_rule_nor_an_alias_lifts_a_deny_rule() {
    with_site(1, |site| {
        let _slapd = start_directory(site);
        let unix = "dn: cn=unix,dc=org\nobjectClass: posixGroup\ngidNumber: 7\nmemberUid: kim\n";
        modify(site, &(person("cn=c,dc=org", "kim", PASSWORD) + unix));
        for line in [
            ADD_REALM,
            "realm link corp ada@corp",
            "user set ada@corp --join dev",
            "realm set corp --map typo=dev --map unix=dev",
            "realm link corp kim@corp",
            "grant add --to user:kim@corp --role Auditor --path /",
            "grant add --to group:dev --role Auditor --path / --deny",
        ] {
            site.ok(line);
        }
        modify(site, "dn: cn=c,dc=org\nchangetype: modify\nadd: uid\nuid: kimberly\n");
        assert_eq!(
            ["ada@corp", "kim@corp"].map(|it| site.session_status(&site.session_of(it))),
            [403, 403]
        );
    });
}
