//! The web UI behind real reverse proxies, configured with the snippets of the guide.

use std::process::Command;
use std::sync::Arc;

use peerage_guide::Topic;
use peerage_tests::acme::{Daemon, Nginx, private_host, temp_dir_with};
use peerage_tests::clients::laptop::{Laptop, create_admin_token};
use peerage_tests::helper::HelperProcess;
use peerage_tests::netlab::Namespace;
use peerage_tests::skip::{is_installed, require_programs};
use peerage_tests::wait::{SOON, until};
use peerage_tests::{Agent, Fleet, ProcessOutput, report_skip};
use tempfile::TempDir;

/// A host with an agent on its usual ports, and a certificate for the proxy.
struct ProxyHost {
    fleet: Fleet,
    network: Arc<Namespace>,
    folder: TempDir,
}

impl ProxyHost {
    fn start() -> Option<Self> {
        require_programs(&["curl", "openssl", "setpriv"]);
        let (network, folder) = (private_host()?, temp_dir_with(&[]));
        let agent = Agent::new("pve-1").in_network(&network).args(&["--listen", "127.0.0.1:4747"]);
        let agent = agent.env("PEERAGE_WEB", "127.0.0.1:4748");
        let host = Self { fleet: Fleet::create_from_agents(vec![agent]), network, folder };
        host.shell("openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=dc.example.org -keyout privkey.pem \
                    -out fullchain.pem -addext subjectAltName=DNS:dc.example.org")
            .assert_exit(0);
        Some(host)
    }

    /// Returns the guide's code block in this language, with the paths of this host's certificate.
    fn snippet(&self, language: &str) -> String {
        let (_, rest) =
            Topic::named("proxies").unwrap().text.split_once(&format!("```{language}\n")).unwrap();
        rest.split_once("```")
            .unwrap()
            .0
            .replace("/etc/ssl/dc", self.folder.path().to_str().unwrap())
    }

    fn start_daemon(&self, program: &str, args: &[&str], config: (&str, &str)) -> Daemon {
        std::fs::write(self.folder.path().join(config.0), config.1).unwrap();
        let mut command = Daemon::command_with_death_signal(program);
        command
            .args(args)
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .env("HOME", self.folder.path());
        Daemon::start(command, &self.network, self.folder.path(), 443)
    }

    fn shell(&self, script: &str) -> ProcessOutput {
        let mut command = Command::new("sh");
        self.network.enter_on_spawn(command.args(["-c", script]).current_dir(self.folder.path()));
        ProcessOutput::run(&mut command, "")
    }

    /// Signs in, writes a setting and reads the live stream, with the headers that a browser sends.
    fn assert_web_ui_works(&self) {
        let curl = |path: &str, more: &str| {
            self.shell(&format!(
                "curl -sS --noproxy '*' --cacert fullchain.pem --resolve dc.example.org:443:127.0.0.1 -b jar -c jar \
                 -H 'Origin: https://dc.example.org' -H 'Sec-Fetch-Site: same-origin' https://dc.example.org{path} {more}"
            ))
        };
        until(
            "the proxy forwards",
            SOON,
            || curl("/sign-in", "").stdout,
            |page| page.contains("name=\"link\""),
        );
        let link = self.fleet[0].run_cli(&["ui", "--json"]).assert_exit(0).json();
        let (_, secret) = link["url"].as_str().unwrap().split_once('#').unwrap();
        curl("/sign-in", &format!("--fail -d link={secret}")).assert_exit(0);
        let write = r#"--fail -X PATCH -H 'Content-Type: application/json' -d '{"set": {"n": 1}}'"#;
        curl("/api/v1/settings/app/x", write).assert_exit(0);
        assert_eq!(self.fleet[0].document_fields("app/x")["n"], 1);
        // A buffering proxy would deliver nothing for minutes.
        assert_eq!(curl("/live", "--no-buffer --max-time 20 | grep -m 1 -o beat").stdout, "beat\n");
    }
}

#[test]
fn web_ui_works_behind_nginx() {
    require_programs(&["nginx"]);
    let Some(host) = ProxyHost::start() else { return };
    let snippet = host.snippet("nginx");
    let server = snippet.trim().strip_prefix("server {").unwrap().strip_suffix('}').unwrap();
    let plain = format!(
        "{} location / {{ proxy_pass https://127.0.0.1:4748; }}",
        server.split_once("location").unwrap().0
    );
    for server in [server, &plain] {
        let _nginx = Nginx::start(&host.network, 443, server);
        host.assert_web_ui_works();
    }
}

#[test]
fn cli_works_behind_nginx() {
    require_programs(&["nginx"]);
    let Some(mut host) = ProxyHost::start() else { return };
    let _helper = HelperProcess::start_for_agent(&host.fleet[0], "[shell]\n");
    let token = create_admin_token(&host.fleet[0]);
    let snippet = host.snippet("nginx");
    let server = snippet.trim().strip_prefix("server {").unwrap().strip_suffix('}').unwrap();
    let digest = host.shell("openssl x509 -in fullchain.pem -noout -fingerprint -sha256").stdout;
    let (_, fingerprint) = digest.trim().split_once('=').unwrap();
    let laptop = Laptop::default();
    let network = host.network.clone();
    let run = |line: &str| {
        let mut command = laptop.command(line);
        network.enter_on_spawn(&mut command);
        ProcessOutput::run(&mut command, &token)
    };

    run("login https://127.0.0.1").assert_exit(5).assert_stderr_contains(&["127.0.0.1:4748"]);
    let nginx = Nginx::start(&network, 443, server);
    run(&format!("login https://127.0.0.1 --fingerprint {fingerprint}")).assert_exit(0);
    run("settings set app/x n=1").assert_exit(0);
    assert!(run("events").assert_exit(0).stdout.contains("app/x"));
    assert_eq!(run("node shell -n pve-1 -- echo hi").assert_exit(0).stdout, "hi\n");
    drop(nginx);

    let _nginx = Nginx::start(&network, 443, &server.replace("$http_upgrade", "''"));
    run("node shell pve-1").assert_exit(2).assert_stderr_contains(&["must pass the headers"]);
    host.fleet[0].kill();
    run("status").assert_exit(5).assert_stderr_contains(&["502", "reverse proxy"]);
}

#[test]
fn web_ui_works_behind_caddy() {
    require_programs(&["caddy"]);
    let Some(host) = ProxyHost::start() else { return };
    let _caddy = host.start_daemon("caddy", &["run"], ("Caddyfile", &host.snippet("caddyfile")));
    host.assert_web_ui_works();
}

#[test]
fn web_ui_works_behind_traefik() {
    if !is_installed("traefik") {
        return report_skip("there is no traefik, which .ci/install takes from conda-forge");
    }
    let Some(host) = ProxyHost::start() else { return };
    let args = [
        "--entrypoints.websecure.address=:443",
        "--providers.file.filename=routes.yml",
        "--global.checknewversion=false",
    ];
    let _traefik = host.start_daemon("traefik", &args, ("routes.yml", &host.snippet("yaml")));
    host.assert_web_ui_works();
}
