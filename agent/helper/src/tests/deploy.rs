//! Tests of certificate deployment.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};

use futures_util::future::join_all;
use peerage_helper_proto::{CertFiles, Request};

use super::{TestHelper, assert_refused};

const LIST: &str = "[[folder]]\npath = '~/'\nsecrets = true\n[[folder]]\npath = '~/open'";

#[tokio::test]
async fn deploy_writes_five_files_once_and_keeps_previous_version() {
    let host = TestHelper::with_allowlist(LIST);
    let leaf = host.generate_cert("0a");
    let issuer = host.generate_cert("ff").chain;
    let cert = CertFiles { chain: format!("{}\n{issuer}", leaf.chain), ..leaf.clone() };
    assert_eq!(host.request_deploy(&cert).await, Ok(true));
    assert_eq!(host.request_deploy(&cert).await, Ok(false));
    for (name, text, mode) in [
        ("cert", &leaf.chain, 0o644),
        ("chain", &issuer, 0o644),
        ("fullchain", &cert.chain, 0o644),
        ("privkey", &cert.key, 0o600),
        ("combined", &format!("{}{}", cert.chain, cert.key), 0o600),
    ] {
        let file = format!("web/current/{name}.pem");
        assert_eq!((&host.read_file(&file), host.file_mode(&file)), (text, mode), "{name}");
    }
    for serial in ["0b", "0c"] {
        assert_eq!(host.request_deploy(&host.generate_cert(serial)).await, Ok(true));
    }
    assert_eq!(host.list_dir("web"), ["current", "peerage-2-0b", "peerage-3-0c"]);
}

#[tokio::test]
async fn tampered_files_are_replaced_and_not_kept() {
    let host = TestHelper::with_allowlist(LIST);
    let cert = host.generate_cert("0b");
    let key = "web/current/privkey.pem";
    host.request_deploy(&host.generate_cert("0a")).await.unwrap();
    host.request_deploy(&cert).await.unwrap();
    let open = |name: &str| fs::set_permissions(host.path(name), Permissions::from_mode(0o777));
    let tamperings: [&dyn Fn() -> std::io::Result<()>; 6] = [
        &|| fs::write(host.path(key), "other"),
        &|| open(key),
        &|| open("web/current"),
        &|| fs::remove_file(host.path(key)).and(symlink(host.path("helper.toml"), host.path(key))),
        &|| fs::remove_dir_all(host.path("web/current").canonicalize()?),
        &|| fs::remove_file(host.path("web/current")),
    ];
    for tamper in tamperings {
        tamper().unwrap();
        assert_eq!(host.request_deploy(&cert).await, Ok(true));
        assert_eq!((host.read_file(key), host.file_mode(key)), (cert.key.clone(), 0o600));
        let names = host.list_dir("web");
        assert!(names.len() == 3 && names[1] == "peerage-1-0a", "{names:?}");
    }
}

#[tokio::test]
async fn deploy_cleans_up_after_a_kill_and_keeps_foreign_files() {
    let host = TestHelper::with_allowlist(LIST);
    host.request_deploy(&host.generate_cert("0a")).await.unwrap();
    for left in [".peerage-new/privkey.pem", "peerage-2-0b/privkey.pem", "peerage-0-09/notes"] {
        host.write_file(&format!("web/{left}"), "left");
    }
    symlink("peerage-2-0b", host.path("web/.peerage-link")).unwrap();
    assert_eq!(host.request_deploy(&host.generate_cert("0c")).await, Ok(true));
    assert_eq!(host.list_dir("web"), ["current", "peerage-0-09", "peerage-1-0a", "peerage-2-0c"]);
}

#[tokio::test]
async fn unmanaged_current_dir_is_replaced_only_with_adopt_option() {
    let host = TestHelper::with_allowlist(LIST);
    let cert = host.generate_cert("0a");
    host.write_file("web/current/privkey.pem", "theirs");
    for aside in ["current.before-peerage-1", "current.before-peerage-2"] {
        assert_refused(host.request_deploy(&cert).await, "adopt=true");
        assert_eq!(host.request_deploy(&CertFiles { adopt: true, ..cert.clone() }).await, Ok(true));
        assert_eq!(host.read_file(&format!("web/{aside}/privkey.pem")), "theirs");
        assert_eq!(host.read_file("web/current/privkey.pem"), cert.key);
        fs::remove_file(host.path("web/current")).unwrap();
        symlink(aside, host.path("web/current")).unwrap();
    }
}

#[tokio::test]
async fn invalid_request_leaves_the_current_certificate() {
    let host = TestHelper::with_allowlist(LIST);
    host.request_deploy(&host.generate_cert("0a")).await.unwrap();
    symlink("web", host.path("link")).unwrap();
    let new = host.generate_cert("0b");
    let at = |folder| CertFiles { folder: host.path(folder), ..new.clone() };
    for (cert, expected) in [
        (at("/elsewhere"), "add its directory to"),
        (at("open"), "secrets are not allowed"),
        (at("web/../open"), "must be absolute"),
        (at("link"), "symbolic link"),
        (CertFiles { serial: "../a".into(), ..new.clone() }, "hex digits"),
        (CertFiles { mode: 0o644, ..new.clone() }, "mode 0644"),
        (CertFiles { owner: Some("no-such-user".into()), ..new.clone() }, "has no user"),
        (CertFiles { key: host.generate_cert("0c").key, ..new.clone() }, "does not belong"),
        (CertFiles { key: "hunter2".into(), ..new.clone() }, "not valid PEM"),
        (
            CertFiles { chain: new.chain.clone() + &new.key, ..new.clone() },
            "contains a private key",
        ),
    ] {
        assert_refused(host.request_deploy(&cert).await, expected);
        assert_eq!(host.list_dir("web"), ["current", "peerage-1-0a"]);
    }
}

#[tokio::test]
async fn concurrent_deploys_are_serialized() {
    let host = TestHelper::with_allowlist(LIST);
    let certs: Vec<_> =
        (0..32).map(|serial| host.generate_cert(&format!("{serial:02x}"))).collect();
    assert_eq!(
        join_all(certs.iter().map(|cert| host.request_deploy(cert))).await,
        vec![Ok(true); 32]
    );
    assert_eq!(host.list_dir("web").len(), 3);
}

impl TestHelper {
    fn generate_cert(&self, serial: &str) -> CertFiles {
        let made = rcgen::generate_simple_self_signed(["a.example".to_owned()]).unwrap();
        CertFiles {
            folder: self.path("web"),
            serial: serial.to_owned(),
            key: made.signing_key.serialize_pem(),
            chain: made.cert.pem(),
            mode: 0o600,
            ..CertFiles::default()
        }
    }

    async fn request_deploy(&self, cert: &CertFiles) -> Result<bool, String> {
        self.client.request(&Request::Deploy(cert.clone())).await.map_err(|error| error.to_string())
    }
}
