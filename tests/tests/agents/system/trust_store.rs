//! The section `trust`, applied with the real `update-ca-certificates` to a private store.

use std::fs;
use std::process::Command;

use peerage_tests::acme::temp_dir_with;
use peerage_tests::helper::HelperProcess;
use peerage_tests::skip::require_programs;
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Fleet, ProcessOutput};
use serde_json::json;

#[test]
fn openssl_finds_every_certificate_of_a_bundle_and_a_replaced_one() {
    require_programs(&["openssl", "update-ca-certificates"]);
    let (fleet, folder) = (Fleet::create(1), temp_dir_with(&[("conf", "")]));
    let shell = |script: &str| {
        ProcessOutput::run(Command::new("sh").args(["-c", script]).current_dir(folder.path()), "")
    };
    shell("mkdir local certs none; for n in a b c; do openssl req -x509 -newkey ed25519 -nodes -subj /CN=$n -keyout key -out $n.pem; done")
        .assert_exit(0);
    let path = folder.path().display();
    let _helper = HelperProcess::start_for_agent(
        &fleet[0],
        &format!(
            "[follow.trust]\nfolder = '{path}/local'\nrun = ['update-ca-certificates', '--certsconf', '{path}/conf', \
             '--localcertsdir', '{path}/local', '--etccertsdir', '{path}/certs', '--hooksdir', '{path}/none']\n"
        ),
    );
    let pem = |name: &str| fs::read_to_string(folder.path().join(format!("{name}.pem"))).unwrap();
    let verifies = |name: &&str| {
        shell(&format!("openssl verify -no-CAfile -no-CAstore -CApath certs {name}.pem")).code == 0
    };
    let trusted = || Vec::from_iter(["a", "b", "c"].into_iter().filter(verifies));

    fleet[0].set_fields("trust/corp", json!({"certificates": pem("a") + &pem("b")}));
    until("both are trusted", LATER, trusted, |names| *names == ["a", "b"]);

    fleet[0].set_fields("trust/corp", json!({"certificates": pem("c")}));
    until("the new one is trusted", LATER, trusted, |names| *names == ["c"]);
}
