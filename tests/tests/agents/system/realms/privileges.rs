//! What must not lead to a realm's privileges: settings, a moved secret, and older nodes.

use peerage_tests::Fleet;
use peerage_tests::clients::https::request_with_token;
use serde_json::{Value, json};

use super::directory::{ADD_REALM, start_directory};
use super::site::{SECRET, with_site};

#[test]
fn only_an_administrators_own_change_of_a_ca_reaches_the_realms() {
    with_site(1, |site| {
        let _slapd = start_directory(site);
        for line in [
            ADD_REALM,
            "settings remove trust/lab",
            "user add ed",
            "grant add --to user:ed --role SettingsEditor --path /",
        ] {
            site.ok(line);
        }
        let (token, ca, folder) = (
            site.add_token("ed", "all"),
            json!({"certificates": site.read("ca.pem")}),
            site.folder.path().display(),
        );
        let edit = |fields: &Value| {
            assert_eq!(
                request_with_token(
                    &site.fleet[0],
                    &token,
                    "PATCH /api/v1/settings/trust/lab",
                    &json!({"set": fields}).to_string()
                )
                .0,
                200
            )
        };
        edit(&ca);
        site.write("export.json", &site.ok("settings export").stdout);
        let stamp =
            site.fleet[0].set_fields("trust/lab", json!({"comment": "other"}))["stamp"].take();
        for line in [
            "realm set corp --comment other",
            &format!("settings apply --file {folder}/export.json"),
            "settings remove trust/lab",
            &format!("settings revert trust/lab {}", stamp.as_str().unwrap()),
        ] {
            site.ok(line);
            site.assert_finding(
                "corp",
                "FAILED certificate",
                if line.contains("remove") { "add the CA" } else { "--approve-trust" },
            );
        }
        site.assert_finding("corp", "WARNING certificate", "last change of trust/lab");
        assert!(site.ok("realm set corp --approve-trust").stdout.contains("trust/lab"));
        edit(&json!({"disable": true}));
        site.session_of("ada@corp");

        site.ok("settings remove trust/lab");
        site.fleet[0].set_fields("trust/new", ca);
        site.shell("openssl req -x509 -key key.pem -subj /CN=other -out other.pem", "");
        site.ok(&format!("settings try trust/new certificates=@{folder}/other.pem --for 10m"));
        site.session_of("ada@corp");
    });
}

mod long {
    use super::*;

    #[test]
    fn restored_cluster_has_the_realm_its_secret_and_its_users() {
        with_site(1, |site| {
            let (_slapd, file) = (start_directory(site), site.folder.path().join("backup"));
            site.ok(ADD_REALM);
            site.session_of("joe@corp");
            site.ok("grant add --to user:joe@corp --role Auditor --path /");
            site.ok(&format!("backup {} --passphrase-stdin", file.display()));
            site.shell(&format!("! grep -rF '{SECRET}' {}", site.fleet[0].data().display()), "");

            site.fleet = Fleet::start_standalone(1);
            site.ok(&format!("restore {} --passphrase-stdin --yes", file.display()));

            assert_eq!(
                ["joe@corp", "ada@corp"].map(|it| site.session_status(&site.session_of(it))),
                [200, 200]
            );
        });
    }
}
