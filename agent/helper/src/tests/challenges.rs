//! Tests of the http-01 port, webroots and DNS hooks.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::symlink;
use std::path::Path;

use futures_util::future::join_all;
use peerage_helper_proto::{DnsChange, Request};

use super::{TestHelper, assert_refused};

const HOOK: &str = "[dns.own]\nvariables = ['KEY']\nrun = ['sh', '~/hook']\n";

#[tokio::test]
async fn http01_port_is_passed_if_allowed_and_free() {
    let host = TestHelper::with_allowlist("");
    assert_refused(host.client.listen().await, "[http-01]");
    host.write_file("helper.toml", "[http-01]\nlisten = '[::]:0'");
    let listener = host.client.listen().await.unwrap();
    let port = listener.local_addr().unwrap().port();
    assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
    host.write_file("helper.toml", &format!("[http-01]\nlisten = '[::]:{port}'"));
    assert_refused(host.client.listen().await, "webroot or proxy");
}

#[tokio::test]
async fn allowed_webroot_accepts_only_challenge_responses() {
    let host = TestHelper::with_allowlist("[webroot]\nfolders = ['~/www', '~/linked']");
    host.write_file("www/index.html", "");
    host.write_file("linked/index.html", "");
    symlink("../www/.well-known", host.path("linked/.well-known")).unwrap();
    let ask = async |root: &str, token: &str, text: Option<&str>| {
        let root = host.path(root);
        let token = token.into();
        let text = text.map(Into::into);
        host.client
            .request(&Request::Webroot { root, token, text })
            .await
            .map_err(|error| error.to_string())
    };
    assert_eq!(ask("www", "t", None).await, Ok(false));
    assert_eq!(ask("www", "t", Some("t.k")).await, Ok(true));
    assert_eq!(ask("www", "t", Some("t.k")).await, Ok(false));
    let file = "www/.well-known/acme-challenge/t";
    assert_eq!((host.read_file(file).as_str(), host.file_mode(file)), ("t.k", 0o644));
    assert_refused(ask("other", "t", Some("t.k")).await, "the webroot");
    assert_refused(ask("linked", "t", None).await, "symbolic link");
    assert_refused(ask("www", "../../index.html", None).await, "letters");
    assert_refused(ask("www", "t", Some("<script>")).await, "letters");
    assert_eq!(ask("www", "t", None).await, Ok(true));
    assert!(host.list_dir("www/.well-known/acme-challenge").is_empty());
}

#[tokio::test]
async fn hook_arguments_match_each_acme_client_style() {
    for (style, add, remove, rest) in [
        ("'peerage'", "add", "remove", "_acme-challenge.alias.example v"),
        ("'lego'", "present", "cleanup", "_acme-challenge.alias.example. v"),
        ("'certbot'\ncleanup = ['sh', '~/hook', 'clean']", "", "clean", "alias.example v"),
        ("'dehydrated'", "deploy_challenge", "clean_challenge", "alias.example t v"),
        ("'mod_md'", "setup", "teardown", "alias.example v"),
    ] {
        let host = TestHelper::with_allowlist(&format!("{HOOK}style = {style}"));
        host.write_file("hook", "echo \"$*\" $CERTBOT_DOMAIN $CERTBOT_VALIDATION $KEY >>~/calls");
        host.add_and_remove_txt_record().await;
        assert_eq!(
            host.read_file("calls"),
            format!("{add} {rest} hunter2\n{remove} {rest} hunter2\n")
        );
    }
}

#[tokio::test]
async fn acme_sh_provider_has_its_library_and_saves_no_credentials() {
    let list = "[dns.own]\nstyle = 'acme.sh'\nrun = ['~/dns_xx.sh']\nlibrary = '~/acme.sh'\nvariables = ['KEY']";
    let host = TestHelper::with_allowlist(list);
    host.write_file(
        "acme.sh",
        "_post() { echo $* >>~/calls; }; _saveaccountconf() { _post saved; }; \"$@\"",
    );
    host.write_file(
        "dns_xx.sh",
        "dns_xx_add() { _saveaccountconf KEY $KEY && _post add $* $KEY; }
         dns_xx_rm() { _post rm $*; printf %s $HOME >~/home; }",
    );
    host.add_and_remove_txt_record().await;
    let fqdn = dns_change().fqdn;
    assert_eq!(host.read_file("calls"), format!("add {fqdn} v hunter2\nrm {fqdn} v\n"));
    assert!(!Path::new(&host.read_file("home")).exists());
}

#[tokio::test]
async fn hook_gets_only_allowed_variables_and_leaks_no_secret() {
    let host = TestHelper::with_allowlist(HOOK);
    host.write_file("hook", "echo denied $KEY; exit 1");
    let unlisted = [("BASH_ENV".to_owned(), "hunter2".to_owned())].into();
    for (change, expected) in [
        (DnsChange { hook: "other".into(), ..dns_change() }, "[dns.other]"),
        (DnsChange { environment: unlisted, ..dns_change() }, "the variable BASH_ENV"),
        (DnsChange { fqdn: "$(id)".into(), ..dns_change() }, "only accepts domains"),
        (DnsChange { environment: [].into(), ..dns_change() }, "denied"),
        (dns_change(), "output is in the helper's journal"),
    ] {
        assert_refused(host.request_dns_change(change).await, expected);
    }
    for (list, expected) in [
        (HOOK.replace("KEY", "LD_PRELOAD"), "not an allowed variable name"),
        (format!("{HOOK}cleanup = ['true']"), "only valid for the style certbot"),
        (format!("{HOOK}style = 'certbot'\ncleanup = []"), "names no program"),
        (format!("{HOOK}style = 'acme.sh'"), "one dnsapi file"),
    ] {
        host.write_file("helper.toml", &list);
        assert_refused(host.request_dns_change(dns_change()).await, expected);
    }
}

#[tokio::test]
async fn hung_hook_is_killed() {
    // On a slow host the timeout can expire before the hook has written its pid.
    for seconds in [2, 8, 32] {
        let host = TestHelper::with_allowlist(&format!("{HOOK}timeout = {seconds}"));
        host.write_file("pid", "");
        host.write_file("hook", "printf %s $$ >~/pid; sleep 600");
        let expected = format!("took longer than {seconds} s");
        assert_refused(host.request_dns_change(dns_change()).await, &expected);
        let pid = host.read_file("pid");
        if !pid.is_empty() {
            assert!(!Path::new("/proc").join(pid).exists());
            return;
        }
    }
    panic!("the hook never started");
}

#[tokio::test]
async fn calls_of_one_hook_never_overlap() {
    let host = TestHelper::with_allowlist(HOOK);
    host.write_file("hook", "mkdir ~/alone && rmdir ~/alone");
    assert_eq!(
        join_all((0..32).map(|_| host.request_dns_change(dns_change()))).await,
        vec![Ok(true); 32]
    );
}

fn dns_change() -> DnsChange {
    DnsChange {
        hook: "own".into(),
        is_added: true,
        domain: "a.example".into(),
        fqdn: "_acme-challenge.alias.example".into(),
        token: "t".into(),
        value: "v".into(),
        environment: [("KEY".to_owned(), "hunter2".to_owned())].into(),
    }
}

impl TestHelper {
    async fn request_dns_change(&self, change: DnsChange) -> Result<bool, String> {
        self.client.request(&Request::Dns(change)).await.map_err(|error| error.to_string())
    }

    async fn add_and_remove_txt_record(&self) {
        for is_added in [true, false] {
            assert_eq!(
                self.request_dns_change(DnsChange { is_added, ..dns_change() }).await,
                Ok(true)
            );
        }
    }
}
