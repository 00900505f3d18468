//! The dns-01 challenge against Knot, using dynamic updates and the hook conventions of other ACME
//! clients.

use std::fs;

use peerage_proto::api::certs::{CertState, Step};
use peerage_tests::acme::{Call, Mishap, Setup, Site};
use peerage_tests::patience::{LATER, SOON, until};
use serde_json::json;

use super::host;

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
fn names_are_proved_in_dns_and_nothing_is_left_there() {
    let Some(site) = Site::with(2, Setup { has_knot: true, ..Setup::default() }) else { return };
    site.plugin("usual", json!({"self-check": "require"}));
    apex_and_wildcard_stand_beside_a_foreign_value(&site);
    a_cname_leads_to_the_alias(&site);
    the_ca_is_not_asked_before_a_late_secondary_has_the_record(&site);
    each_style_of_hook_works_and_one_that_hangs_fails_alone(&site);
}

fn apex_and_wildcard_stand_beside_a_foreign_value(site: &Site) {
    let (record, names) = (host("_acme-challenge"), ["*.example.test", "example.test"]);
    site.knot().add(&record, "TXT foreign");
    let trap = site.front.once(Call::Challenge, &names.join(","), Mishap::HoldRequest);

    site.add("apex", json!({"names": names}));

    trap.sprung();
    assert_eq!(site.knot().records(&record, "TXT").len(), 3);
    trap.release();
    assert_eq!(site.fleet[0].valid("apex").instances[0].leaf.as_ref().unwrap().names, names);
    until("ours are gone", SOON, || site.knot().records(&record, "TXT"), |it| *it == ["foreign"]);
}

fn a_cname_leads_to_the_alias(site: &Site) {
    site.plugin("alias", json!({"alias": host("proofs"), "self-check": "require"}));
    for (name, plugin) in [("followed", "usual"), ("named", "alias")] {
        site.knot().add(&record_of(name), &format!("CNAME {}.", record_of("proofs")));
        site.add(name, json!({"plugin": plugin}));
        site.fleet[0].valid(name);
    }
    is_withdrawn(site, "proofs");
}

fn the_ca_is_not_asked_before_a_late_secondary_has_the_record(site: &Site) {
    let secondary = site.knot().secondary();
    let both = [site.knot().address, secondary.address];
    site.plugin("patient", json!({"nameservers": both, "self-check-timeout": 60}));
    site.plugin("hasty", json!({"nameservers": both, "self-check": "require"}));

    site.add("late", json!({"plugin": "patient"}));
    let published = || site.knot().records(&record_of("late"), "TXT");
    until("the primary has it", LATER, published, |values| values.len() == 1);
    site.add("too-late", json!({"plugin": "hasty", "retry": 600}));

    site.fleet[0].troubled("too-late", CertState::Failing, &secondary.address.to_string());
    assert_eq!(site.fleet[0].cert("late").instances[0].step, Some(Step::Challenged));
    assert!(site.front.requests(Call::Challenge, &host("late")).is_empty());
    secondary.refresh();
    site.fleet[0].valid("late");
    is_withdrawn(site, "too-late");
}

fn each_style_of_hook_works_and_one_that_hangs_fails_alone(site: &Site) {
    let mut list =
        "[dns.hangs]\nstyle = 'peerage'\nrun = ['sh', '-c', 'sleep 600']\ntimeout = 1\n".to_owned();
    let names = HOOKS.map(|(style, body)| {
        let name = style.replace(['.', '_'], "-");
        // Only the second node has the hooks.
        let file = if style == "acme.sh" { "dns_lab.sh" } else { &name };
        let update = site.knot().shell_function();
        fs::write(
            site.file(1, file),
            format!("[ \"$TOKEN\" = sesame ] || exit 1\n{update}{body}\n"),
        )
        .unwrap();
        let script = site.folder(file);
        let run = match style {
            "acme.sh" => format!("run = [{script:?}]"),
            "certbot" => format!("run = ['sh', {script:?}]\ncleanup = ['sh', {script:?}, 'del']"),
            _ => format!("run = ['sh', {script:?}]"),
        };
        list += &format!("[dns.{name}]\nstyle = '{style}'\nvariables = ['TOKEN']\n{run}\n");
        name
    });
    site.allow(&list);

    site.plugin("hangs", json!({"type": "exec", "run": "hangs", "nodes": ["pve-2"]}));
    site.add("hangs", json!({"plugin": "hangs", "retry": 600}));
    for name in &names {
        let data = json!({"TOKEN": "sesame"});
        site.plugin(name, json!({"type": "exec", "run": name, "data": data, "nodes": ["pve-2"]}));
        site.add(name, json!({"plugin": name, "retry": 600}));
    }

    for name in &names {
        site.fleet[0].valid(name);
        is_withdrawn(site, name);
    }
    site.fleet[0].troubled("hangs", CertState::Failing, "hangs");
    assert!(site.front.requests(Call::Challenge, &host("hangs")).is_empty());
}

fn record_of(name: &str) -> String {
    format!("_acme-challenge.{}", host(name))
}

fn is_withdrawn(site: &Site, name: &str) {
    let values = || site.knot().records(&record_of(name), "TXT");
    until(&format!("the record of {name} is gone"), SOON, values, Vec::is_empty);
}
