//! Which certificates are accepted, and what a server that is not the right one gets.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use peerage_base::tls::crypto_provider;
use peerage_tests::clients::laptop::{Laptop, create_admin_token, fingerprint_of, url_of};
use peerage_tests::clients::terminal::TerminalSession;
use peerage_tests::wait::{SOON, until};
use peerage_tests::{Agent, ProcessOutput};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair,
};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::{LOGINS, start_cluster};

struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "test CA");
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    fn issue(&self, name: &str, last_year: i32) -> (Certificate, KeyPair) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
        (params.signed_by(&key, &self.0).unwrap(), key)
    }
}

/// Starts a TLS server that is not peerage. It sends one response on each connection, and then
/// returns the heads of all requests.
fn start_other_server(
    (certificate, key): (Certificate, KeyPair),
    responses: Vec<&'static str>,
) -> (String, JoinHandle<String>) {
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let config = ServerConfig::builder_with_provider(crypto_provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.into()], key);
    let config = Arc::new(config.unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    let server = thread::spawn(move || {
        let mut received = String::new();
        for response in responses {
            let connection = ServerConnection::new(config.clone()).unwrap();
            let mut stream = StreamOwned::new(connection, listener.accept().unwrap().0);
            let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
            received.extend(lines.take_while(|line| !line.is_empty()));
            // A client that has rejected the certificate is gone.
            let _ = write!(stream, "HTTP/1.1 {response}\r\ncontent-length: 0\r\n\r\n");
        }
        received
    });
    (url, server)
}

#[test]
fn renewal_is_accepted_through_a_ca_and_needs_consent_with_a_pin() {
    let authority = Authority::new();
    let agent = Agent::new("pve-1");
    let certificate_file = agent.temp_file_path("web.pem");
    let key_file = agent.temp_file_path("web.key");
    let renew = || {
        let (certificate, key) = authority.issue("127.0.0.1", 2999);
        fs::write(&certificate_file, certificate.pem()).unwrap();
        fs::write(&key_file, key.serialize_pem()).unwrap();
    };
    renew();
    let config = format!("web_certificate = {certificate_file:?}\nweb_key = {key_file:?}\n");
    let fleet = start_cluster(agent.with_config(&config));
    let agent = &fleet[0];
    let token = create_admin_token(agent);
    let login = format!("login {}", url_of(agent));

    let [by_system, by_ca, by_pin] = [(); 3].map(|()| Laptop::default());
    fs::write(by_system.path("trusted.pem"), authority.0.pem()).unwrap();
    ProcessOutput::run(&mut by_system.command(&login), &token).assert_exit(0);
    fs::write(by_ca.path("ca.pem"), authority.0.pem()).unwrap();
    ProcessOutput::run(&mut by_ca.command(&format!("{login} --ca-file ca.pem")), &token)
        .assert_exit(0);
    fs::remove_file(by_ca.path("ca.pem")).unwrap();
    ProcessOutput::run(&mut by_pin.command(&login), &token).assert_exit(4);
    by_pin.log_in(agent, &token).assert_exit(0);

    let old = fingerprint_of(agent);
    renew();
    let new = until("it is renewed", SOON, || fingerprint_of(agent), |new| *new != old);
    by_system.run("status").assert_exit(0);
    by_ca.run("status").assert_exit(0);
    by_pin.run("status").assert_exit(4).assert_stderr_contains(&["differs from the pinned", &new]);
    by_pin.run(&login).assert_exit(4);

    let mut declined = TerminalSession::spawn(by_pin.command(&login));
    declined.expect("CHANGED").expect(&new).expect("[y/N]").type_text("n\n").expect_exit(4);
    assert!(fs::read_to_string(by_pin.path(LOGINS)).unwrap().contains(&old));
    by_pin.run(&format!("{login} --fingerprint {new}")).assert_exit(0);
    by_pin.run("status").assert_exit(0);
}

#[test]
fn server_with_a_wrong_certificate_gets_no_request() {
    let authority = Authority::new();
    let laptop = Laptop::default();
    fs::write(laptop.path("trusted.pem"), authority.0.pem()).unwrap();
    let other_pin = "00".repeat(32);
    for (certificate, pin, reason) in [
        (Authority::new().issue("127.0.0.1", 2999), "", "not accepted"),
        (authority.issue("other.test", 2999), "", "not valid for name"),
        (authority.issue("127.0.0.1", 2001), "", "expired"),
        (authority.issue("127.0.0.1", 2999), &other_pin, "differs from the pinned"),
    ] {
        let (url, server) = start_other_server(certificate, vec!["200 OK"; 2]);
        for line in ["status", "node shell pve-1"] {
            let mut command = laptop.command(line);
            command.env("PEERAGE_URL", &url).env("PEERAGE_TOKEN", "peerage_secret");
            let output = ProcessOutput::run(command.env("PEERAGE_FINGERPRINT", pin), "");
            output.assert_exit(4).assert_stderr_contains(&[reason]);
        }
        assert_eq!(server.join().unwrap(), "", "{reason}");
    }
}

#[test]
fn login_sends_no_token_to_a_trusted_server_that_is_not_peerage() {
    let authority = Authority::new();
    let laptop = Laptop::default();
    fs::write(laptop.path("ca.pem"), authority.0.pem()).unwrap();
    for (response, code, text) in [
        ("404 Not Found", 1, "does not come from peerage"),
        ("401 Unauthorized", 1, "does not come from peerage"),
        ("200 OK", 1, "cannot parse"),
        ("302 Found\r\nlocation: /elsewhere", 1, "redirects are not followed"),
        ("502 Bad Gateway", 5, "reverse proxy"),
    ] {
        let (url, server) = start_other_server(authority.issue("127.0.0.1", 2999), vec![response]);
        let mut command = laptop.command(&format!("login {url} --ca-file ca.pem"));
        let output = ProcessOutput::run(command.env("PEERAGE_TOKEN", "peerage_secret"), "");
        output.assert_exit(code).assert_stderr_contains(&[text]);
        let received = server.join().unwrap();
        assert!(
            received.starts_with("GET /api/v1/self") && !received.contains("secret"),
            "{received}"
        );
    }
    assert!(!laptop.path(LOGINS).exists());
}
