//! A cluster in a network namespace of its own, with a private CA, and curl as its users' browser.

use std::fs;
use std::process::Command;
use std::sync::Arc;

use peerage_tests::acme::{Daemon, private_host, temp_dir_with};
use peerage_tests::clients::https::request_with_token;
use peerage_tests::netlab::Namespace;
use peerage_tests::skip::require_programs;
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Fleet, ProcessOutput};
use serde_json::{Value, json};
use tempfile::TempDir;

/// The secret of every realm. It has the characters that forms and Basic authentication must escape.
pub(super) const SECRET: &str = "Hush+1/2:&=%41";
pub(super) const PASSWORD: &str = "Grüne 7 Kessel & Co";

pub(super) struct Site {
    pub(super) fleet: Fleet,
    pub(super) network: Arc<Namespace>,
    /// Has `ca.pem`, and `cert.pem` and `key.pem` for `localhost`.
    pub(super) folder: TempDir,
}

/// Runs a test on a cluster that trusts the CA, and has the groups `ops`, who may read, and `dev`.
pub(super) fn with_site(nodes: usize, test: impl FnOnce(&mut Site) + Send) {
    require_programs(&["curl", "openssl", "setpriv"]);
    let Some(network) = private_host() else { return };
    network.run_inside(|| {
        let mut site = Site { fleet: Fleet::create(nodes), network: network.clone(), folder: temp_dir_with(&[]) };
        site.shell("openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout ca.key -out ca.pem && \
            openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout key.pem -out cert.pem -CA ca.pem -CAkey ca.key \
            -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:false", "");
        site.fleet[0].set_fields("trust/lab", json!({"certificates": site.read("ca.pem")}));
        for line in ["group add ops", "group add dev", "grant add --to group:ops --role Auditor --path /"] {
            site.ok(line);
        }
        test(&mut site);
    });
}

impl Site {
    #[track_caller]
    pub(super) fn shell(&self, script: &str, stdin: &str) {
        ProcessOutput::run(
            Command::new("sh").args(["-ec", script]).current_dir(self.folder.path()),
            stdin,
        )
        .assert_exit(0);
    }

    pub(super) fn read(&self, file: &str) -> String {
        fs::read_to_string(self.folder.path().join(file)).unwrap()
    }

    pub(super) fn write(&self, file: &str, text: &str) {
        fs::write(self.folder.path().join(file), text).unwrap();
    }

    pub(super) fn start_daemon(&self, line: &str, port: u16) -> Daemon {
        let words = split_words(line);
        let mut command = Daemon::command_with_death_signal(words[0]);
        command.args(&words[1..]);
        Daemon::start(command, &self.network, self.folder.path(), port)
    }

    /// Runs a command on the first node, with the secret or the password on stdin.
    pub(super) fn run(&self, line: &str) -> ProcessOutput {
        let stdin = if line.contains("--secret-stdin") { SECRET } else { PASSWORD };
        let output = self.fleet[0].run_cli_with_stdin(&split_words(line), stdin);
        assert!(!format!("{output:?}").contains(SECRET), "{output:?}");
        output
    }

    /// Runs a command that must succeed, and waits until all nodes know.
    #[track_caller]
    pub(super) fn ok(&self, line: &str) -> ProcessOutput {
        let output = self.run(line).assert_exit(0);
        self.fleet.wait_converged();
        output
    }

    #[track_caller]
    pub(super) fn fails(&self, line: &str, code: i32, text: &str) {
        self.run(line).assert_exit(code).assert_stderr_contains(&[text]);
    }

    /// Asserts that `realm test` has a line with this start, such as `FAILED bind`, and this text.
    #[track_caller]
    pub(super) fn assert_finding(&self, arguments: &str, start: &str, text: &str) {
        let output = self.run(&format!("realm test {arguments}"));
        let lines = output.stdout.replace("\n         remedy", "");
        let is_it = |line: &str| {
            Vec::from_iter(line.split_whitespace()).join(" ").starts_with(start)
                && line.contains(text)
        };
        assert!(lines.lines().any(is_it), "{output:?}");
        assert_eq!(output.code, i32::from(lines.contains("FAILED")));
    }

    pub(super) fn user(&self, name: &str) -> Value {
        self.fleet.wait_converged();
        self.run(&format!("user show {name} --json")).assert_exit(0).json()
    }

    pub(super) fn groups(&self, name: &str) -> Value {
        self.user(name)["realm"]["groups"].take()
    }

    pub(super) fn user_names(&self) -> Vec<String> {
        self.fleet.wait_converged();
        let users = self.fleet[0].client().get("access/users").unwrap();
        users.as_array().unwrap().iter().map(|it| it["name"].as_str().unwrap().to_owned()).collect()
    }

    pub(super) fn add_token(&self, user: &str, scope: &str) -> String {
        self.fleet.wait_converged();
        let line =
            format!("token add t{} --user {user} --scope {scope} --json", rand::random::<u32>());
        self.ok(&line).json()["token"].as_str().unwrap().to_owned()
    }

    /// Returns the status of a read with a token on the first node.
    pub(super) fn token_status(&self, token: &str) -> u16 {
        request_with_token(&self.fleet[0], token, "GET /api/v1/status", "").0
    }

    pub(super) fn origin(&self, node: usize) -> String {
        format!("https://127.0.0.1:{}", self.fleet[node].status()["web"]["port"])
    }

    /// Submits the sign-in form of the last node.
    pub(super) fn sign_in(&self, name: &str, password: &str) -> (Visitor, Page) {
        let visitor = Visitor::new();
        let page = visitor.post(
            &format!("{}/sign-in", self.origin(self.fleet.len() - 1)),
            &[("name", name), ("password", password)],
        );
        (visitor, page)
    }

    #[track_caller]
    pub(super) fn session_of(&self, name: &str) -> Visitor {
        let (visitor, page) = self.sign_in(name, PASSWORD);
        assert_eq!(page.status, 303, "{}", page.alert());
        self.fleet.wait_converged();
        visitor
    }

    /// Returns the status of a read with a session on the first node.
    pub(super) fn session_status(&self, visitor: &Visitor) -> u16 {
        visitor.get(&format!("{}/api/v1/status", self.origin(0))).status
    }

    #[track_caller]
    pub(super) fn wait_signed_out(&self, visitor: &Visitor) {
        until("the session ends", LATER, || self.session_status(visitor), |it| *it == 401);
    }
}

/// Splits at spaces, except between single quotes.
fn split_words(line: &str) -> Vec<&str> {
    line.split('\'')
        .enumerate()
        .flat_map(
            |(at, part)| if at % 2 == 0 { part.split_whitespace().collect() } else { vec![part] },
        )
        .collect()
}

/// A client with a cookie jar, which follows no redirects.
pub(super) struct Visitor(TempDir);

#[derive(Debug)]
pub(super) struct Page {
    pub(super) status: u16,
    pub(super) location: String,
    pub(super) body: String,
}

impl Page {
    pub(super) fn alert(&self) -> &str {
        self.body
            .split_once("notice bad")
            .map_or(&self.body, |it| it.1.split("</div>").next().unwrap())
    }

    #[track_caller]
    pub(super) fn assert_refused(&self, text: &str) {
        assert!(
            self.status == 401 && self.alert().contains(text),
            "not {text:?}: {} {}",
            self.status,
            self.alert()
        );
    }
}

impl Visitor {
    pub(super) fn new() -> Self {
        Self(temp_dir_with(&[]))
    }

    pub(super) fn copy(&self) -> Self {
        Self(temp_dir_with(&[("jar", &fs::read_to_string(self.0.path().join("jar")).unwrap())]))
    }

    pub(super) fn get(&self, url: &str) -> Page {
        self.request(url, &[])
    }

    pub(super) fn post(&self, url: &str, form: &[(&str, &str)]) -> Page {
        self.request(
            url,
            &[
                "-d",
                &url::form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish(),
            ],
        )
    }

    pub(super) fn post_json(&self, url: &str, body: &Value) -> Page {
        self.request(url, &["--json", &body.to_string()])
    }

    fn request(&self, url: &str, options: &[&str]) -> Page {
        let mut curl = Command::new("curl");
        curl.args(split_words(
            "-skg --noproxy * -m 100 -b jar -c jar -w '%{stderr}%{http_code} %{redirect_url}'",
        ));
        let output = ProcessOutput::run(curl.args(options).arg(url).current_dir(self.0.path()), "")
            .assert_exit(0);
        let (status, location) = output.stderr.split_once(' ').unwrap();
        Page { status: status.parse().unwrap(), location: location.to_owned(), body: output.stdout }
    }
}
