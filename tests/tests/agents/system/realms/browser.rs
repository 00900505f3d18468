//! Setting up realms and signing in through them, in Chromium.

use peerage_tests::Browser;
use peerage_tests::acme::Nginx;
use peerage_tests::programs::browser::DisplayMode;
use serde_json::json;

use super::directory::start_directory;
use super::provider::Provider;
use super::site::{PASSWORD, SECRET, with_site};

fn sign_out(browser: &Browser) {
    browser.click(".who summary");
    browser.click("form[action='/sign-out'] button");
    browser.wait_for_text("h1", "Sign in");
}

mod long {
    use super::*;

    #[test]
    fn directory_from_the_form_signs_in_on_another_node() {
        with_site(2, |site| {
            let (_slapd, mut browser) =
                (start_directory(site), Browser::start_signed_in(&site.fleet[0]));
            browser.open_page("/permissions?tab=realms");
            browser.click_text("Add LDAP");
            for (field, text) in [
                ("#name", "corp"),
                ("#server", "ldap://localhost"),
                ("#base_dn", "dc=org"),
                ("#bind_dn", "uid=search,dc=org"),
                ("#secret", SECRET),
                ("#rules", "admins=opps"),
            ] {
                browser.fill_input(field, text);
            }
            browser.click_text("Save");
            browser.wait_for_text("#about-rules", "no group \"opps\"");
            browser.fill_input("#rules", "cn=admins,dc=org = ops\n\n");
            browser.click_text("Save");
            browser.click_text("Link a user");
            browser.fill_input("#user", "ada@corp");
            browser.click_text("Link");
            browser.wait_for_text("#users tr", "ops");
            browser.click_text("Sync now");
            browser.wait_for_text(".facts", "Last sync");
            browser.inspect_page("realm");
            for mode in [DisplayMode::Phone, DisplayMode::Chinese] {
                browser.set_display_mode(mode);
                for (name, path) in
                    [("realms", "/permissions?tab=realms"), ("realm", "/realms/corp")]
                {
                    browser.open_page(path);
                    browser.inspect_page(&format!("{name}-{}", mode.as_str()));
                    assert_eq!(
                        browser
                            .run_script("return document.documentElement.scrollWidth > innerWidth"),
                        false
                    );
                }
            }
            browser.set_display_mode(DisplayMode::Plain);

            site.ok("grant add --to group:ops --role Administrator --path /");
            browser.sign_in(&site.fleet[1]);
            sign_out(&browser);
            browser.type_into("#name", "ada");
            browser.choose_option("Realm", "corp");
            browser.type_into("#password", "wrong\n");
            browser.wait_for_text(".notice.bad", "is wrong");
            browser.inspect_page("realm-wrong-password");
            browser.type_into("#password", &format!("{PASSWORD}\n"));
            browser.wait_for_text(".who", "ada@corp");

            browser.open_page("/realms/corp");
            browser.click_text("Remove");
            browser.click_text("Remove the realm corp");
            browser.wait_for_text(".notice.bad", "no longer gives you access");
        });
    }

    /// lxd#16055: the provider is another site, so the browser applies `SameSite`.
    #[test]
    fn oidc_realm_from_the_form_signs_in_behind_a_load_balancer() {
        with_site(2, |site| {
            let public = "https://127.0.0.2";
            let folder = site.folder.path().display();
            let _provider = Provider::start(
                site,
                &json!({"redirect_uris": [format!("{public}/sign-in/sso/callback")]}),
            );
            let server = format!(
                "listen 443 ssl; ssl_certificate {folder}/cert.pem; ssl_certificate_key {folder}/key.pem; \
                location / {{ proxy_pass {}; }} location /sign-in/sso/callback {{ proxy_pass {}; }}",
                site.origin(0),
                site.origin(1)
            );
            let _balancer = Nginx::start(&site.network, 443, &server);
            let browser = Browser::start_signed_in(&site.fleet[0]);
            browser.open_page("/permissions");
            browser.click_text("Realms");
            browser.click_text("Add OpenID Connect");
            for (field, text) in [
                ("#name", "sso"),
                ("#issuer", "localhost:9443"),
                ("#client_id", "urn:peerage"),
                ("#secret", SECRET),
                ("#rules", "admins=ops"),
            ] {
                browser.fill_input(field, text);
            }
            browser.click_text("Create users at their first sign-in");
            browser.click_text("Save");
            browser.wait_for_field_error("Issuer URL", "Issuer URL must be");
            browser
                .wait_for_text("#redirects", &format!("{}/sign-in/sso/callback", site.origin(1)));
            browser.inspect_page("realm-form");
            browser.fill_input("#issuer", "https://localhost:9443/");
            browser.click_text("Save");
            browser.click_text("Test");
            browser.wait_for_text("#findings", "refuses the redirect address");
            browser.inspect_page("realm-test");
            browser.click_text("Edit");
            browser.fill_input("#public_url", public);
            site.ok("realm set sso --comment meanwhile --map coders=dev");
            browser.click_text("Save");
            let options = browser.wait_for_text("#options", public);
            assert!(options.contains("meanwhile") && options.contains("coders"), "{options}");
            site.ok("realm test sso");

            sign_out(&browser);
            browser.open_page("/account");
            browser.inspect_page("realm-sign-in");
            browser.click_text("Sign in with sso");
            browser.type_into("#account", "1\n");

            browser.wait_for_text("h1", "ada@sso");
            assert_eq!(browser.count_elements("input[type=password]"), 0);
            assert!(
                site.ok("--node pve-2 events")
                    .stdout
                    .contains("ada@sso signed in with the realm sso")
            );
            browser.assert_no_errors();
        });
    }
}
