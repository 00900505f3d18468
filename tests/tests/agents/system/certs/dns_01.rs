//! The dns-01 challenge against Knot, using dynamic updates and the hook conventions of other ACME
//! clients.

use std::fs;

use peerage_api::certs::{CertState, Step};
use peerage_tests::acme::{AcmeFault, AcmeResource, AcmeSite, SiteOptions};
use peerage_tests::wait::{LATER, SOON, until};
use serde_json::json;

use super::cert_dns_name;

/// One hook script per supported calling convention.
const HOOKS: [(&str, &str); 6] = [
    ("peerage", "case $1 in add) update add $2. 1 TXT $3;; remove) update del $2. TXT $3;; esac"),
    ("lego", "case $1 in present) update add $2 1 TXT $3;; cleanup) update del $2 TXT $3;; esac"),
    ("certbot", "update ${1:-add} _acme-challenge.$CERTBOT_DOMAIN. 1 TXT $CERTBOT_VALIDATION"),
    (
        "dehydrated",
        "case $1 in deploy_challenge) verb=add;; clean_challenge) verb=del;; esac
         update $verb _acme-challenge.$2. 1 TXT $4",
    ),
    (
        "mod_md",
        "case $1 in setup) verb=add;; teardown) verb=del;; esac
         update $verb _acme-challenge.$2. 1 TXT $3",
    ),
    (
        "acme.sh",
        "dns_lab_add() { _info adding; update add $1. 1 TXT $2; }
         dns_lab_rm() { update del $1. TXT $2; }",
    ),
];

#[test]
fn dns_challenges_validate_and_are_cleaned_up() {
    let Some(site) =
        AcmeSite::with_options(2, SiteOptions { has_knot: true, ..SiteOptions::default() })
    else {
        return;
    };
    site.add_plugin("usual", json!({"self-check": "require"}));
    apex_and_wildcard_challenges_keep_unrelated_txt_record(&site);
    challenge_follows_cname_to_alias_domain(&site);
    validation_waits_for_lagging_secondary_dns_server(&site);
    all_hook_styles_work_and_hung_hook_is_isolated(&site);
}

fn apex_and_wildcard_challenges_keep_unrelated_txt_record(site: &AcmeSite) {
    let (record, names) = (cert_dns_name("_acme-challenge"), ["*.example.test", "example.test"]);
    site.knot().add_record(&record, "TXT foreign");
    let trap =
        site.front.fail_once(AcmeResource::Challenge, &names.join(","), AcmeFault::HoldRequest);

    site.add_cert("apex", json!({"names": names}));

    trap.wait_triggered();
    assert_eq!(site.knot().records(&record, "TXT").len(), 3);
    trap.release();
    assert_eq!(
        site.fleet[0].wait_for_valid_cert("apex").instances[0].leaf.as_ref().unwrap().names,
        names
    );
    until("ours are gone", SOON, || site.knot().records(&record, "TXT"), |it| *it == ["foreign"]);
}

fn challenge_follows_cname_to_alias_domain(site: &AcmeSite) {
    site.add_plugin("alias", json!({"alias": cert_dns_name("proofs"), "self-check": "require"}));
    for (name, plugin) in [("followed", "usual"), ("named", "alias")] {
        site.knot()
            .add_record(&challenge_record(name), &format!("CNAME {}.", challenge_record("proofs")));
        site.add_cert(name, json!({"plugin": plugin}));
        site.fleet[0].wait_for_valid_cert(name);
    }
    wait_until_challenge_record_removed(site, "proofs");
}

fn validation_waits_for_lagging_secondary_dns_server(site: &AcmeSite) {
    let secondary = site.knot().start_secondary();
    let both = [site.knot().address, secondary.address];
    site.add_plugin("patient", json!({"nameservers": both, "self-check-timeout": 3600}));
    site.add_plugin("hasty", json!({"nameservers": both, "self-check": "require"}));

    site.add_cert("late", json!({"plugin": "patient"}));
    let published = || site.knot().records(&challenge_record("late"), "TXT");
    until("the primary has it", LATER, published, |values| values.len() == 1);
    site.add_cert("too-late", json!({"plugin": "hasty", "retry": 600}));

    site.fleet[0].wait_for_cert_error(
        "too-late",
        CertState::Failing,
        &secondary.address.to_string(),
    );
    assert_eq!(site.fleet[0].cert_status("late").instances[0].step, Some(Step::Challenged));
    assert!(
        site.front.requests_for_names(AcmeResource::Challenge, &cert_dns_name("late")).is_empty()
    );
    secondary.transfer_zone();
    site.fleet[0].wait_for_valid_cert("late");
    wait_until_challenge_record_removed(site, "too-late");
}

fn all_hook_styles_work_and_hung_hook_is_isolated(site: &AcmeSite) {
    let mut list =
        "[dns.hangs]\nstyle = 'peerage'\nrun = ['sh', '-c', 'sleep 600']\ntimeout = 1\n".to_owned();
    let names = HOOKS.map(|(style, body)| {
        let name = style.replace(['.', '_'], "-");
        // Install the hook scripts on the second node only.
        let file = if style == "acme.sh" { "dns_lab.sh" } else { &name };
        let update = site.knot().update_shell_function();
        fs::write(
            site.node_file_path(1, file),
            format!("[ \"$TOKEN\" = sesame ] || exit 1\n{update}{body}\n"),
        )
        .unwrap();
        let script = site.mounted_path(file);
        let run = match style {
            "acme.sh" => format!("run = [{script:?}]"),
            "certbot" => format!("run = ['sh', {script:?}]\ncleanup = ['sh', {script:?}, 'del']"),
            _ => format!("run = ['sh', {script:?}]"),
        };
        list += &format!("[dns.{name}]\nstyle = '{style}'\nvariables = ['TOKEN']\n{run}\n");
        name
    });
    site.set_helper_allowlist(&list);

    site.add_plugin("hangs", json!({"type": "exec", "run": "hangs", "nodes": ["pve-2"]}));
    site.add_cert("hangs", json!({"plugin": "hangs", "retry": 600}));
    for name in &names {
        let data = json!({"TOKEN": "sesame"});
        site.add_plugin(
            name,
            json!({"type": "exec", "run": name, "data": data, "nodes": ["pve-2"]}),
        );
        site.add_cert(name, json!({"plugin": name, "retry": 600}));
    }

    for name in &names {
        site.fleet[0].wait_for_valid_cert(name);
        wait_until_challenge_record_removed(site, name);
    }
    site.fleet[0].wait_for_cert_error("hangs", CertState::Failing, "hangs");
    assert!(
        site.front.requests_for_names(AcmeResource::Challenge, &cert_dns_name("hangs")).is_empty()
    );
}

fn challenge_record(name: &str) -> String {
    format!("_acme-challenge.{}", cert_dns_name(name))
}

fn wait_until_challenge_record_removed(site: &AcmeSite, name: &str) {
    let values = || site.knot().records(&challenge_record(name), "TXT");
    until(&format!("the record of {name} is gone"), SOON, values, Vec::is_empty);
}
