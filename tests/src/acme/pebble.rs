//! Runs pebble, the ACME test CA of Let's Encrypt.

use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::daemon::{Daemon, temp_dir_with};
use super::http::Message;
use super::tls::VerifiedClient;
use crate::eventually;
use crate::netlab::Namespace;
use crate::wait::SOON;

const MANAGEMENT_PORT: u16 = 15000;

/// Pebble's settings.
#[derive(Debug, Clone, Copy)]
pub struct PebbleConfig {
    /// Lifetime of issued certificates.
    pub validity_seconds: u64,
    /// Percentage of valid nonces that pebble rejects.
    pub rejected_nonces_percent: u8,
    /// Whether accounts need an external account binding with [`Pebble::EAB_KID`].
    pub needs_eab: bool,
}

impl Default for PebbleConfig {
    fn default() -> Self {
        Self { validity_seconds: 3600, rejected_nonces_percent: 0, needs_eab: false }
    }
}

/// A running instance of pebble, the ACME test CA. It resolves names through the name server on
/// port 53 of its host.
#[derive(Debug)]
pub struct Pebble {
    daemon: Option<Daemon>,
    folder: TempDir,
    config: PebbleConfig,
    pub(super) host: Arc<Namespace>,
    /// The self-signed TLS certificate of the ACME server, in PEM.
    pub certificate: String,
    pub(super) key: String,
}

impl Pebble {
    /// The port of the ACME directory.
    pub const PORT: u16 = 14000;
    /// The key id for external account binding.
    pub const EAB_KID: &str = "customer-7";
    /// The MAC key for external account binding.
    pub const EAB_KEY: &str = "YS1rZXktb2YtdGhlLXRlc3RzLXRoYXQtYmluZHMtYWNjb3VudHMh";

    pub(super) fn start(host: &Arc<Namespace>, address: IpAddr, policy: PebbleConfig) -> Self {
        let generated =
            rcgen::generate_simple_self_signed(["localhost".to_owned(), address.to_string()]);
        let generated = generated.expect("these are names");
        let (certificate, key) = (generated.cert.pem(), generated.signing_key.serialize_pem());
        let config = json!({"pebble": {
            "listenAddress": format!(":{}", Self::PORT),
            "managementListenAddress": format!(":{MANAGEMENT_PORT}"),
            "certificate": "cert.pem",
            "privateKey": "key.pem",
            "httpPort": 80,
            "tlsPort": 443,
            "certificateValidityPeriod": policy.validity_seconds,
            "externalAccountBindingRequired": policy.needs_eab,
            "externalAccountMACKeys": {Self::EAB_KID: Self::EAB_KEY},
        }});
        let config = config.to_string();
        let folder =
            temp_dir_with(&[("cert.pem", &certificate), ("key.pem", &key), ("config", &config)]);
        let mut pebble =
            Self { daemon: None, folder, config: policy, host: host.clone(), certificate, key };
        pebble.restart();
        pebble
    }

    /// Restarts pebble, which discards all accounts and generates a new root.
    pub fn restart(&mut self) {
        self.daemon = None;
        let mut command = Daemon::command_with_death_signal("pebble");
        command.args(["-config", "config", "-dnsserver", "127.0.0.1:53", "-strict"]);
        command.envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_AUTHZREUSE", "0")]);
        command.env("PEBBLE_WFE_NONCEREJECT", self.config.rejected_nonces_percent.to_string());
        self.daemon = Some(Daemon::start(command, &self.host, self.folder.path(), Self::PORT));
    }

    /// Returns the path of the file that contains [`Pebble::certificate`].
    pub fn certificate_file(&self) -> PathBuf {
        self.folder.path().join("cert.pem")
    }

    /// Returns the root certificate under which pebble issues certificates, in PEM.
    pub fn root_certificate(&self) -> String {
        self.management_get("/roots/0").body
    }

    /// Returns pebble's record of a certificate: `Status`, and `Reason` if it is revoked.
    pub fn certificate_status(&self, serial: &str) -> Value {
        self.management_get(&format!("/cert-status-by-serial/{serial}")).json()
    }

    /// Counts the lines of pebble's log that contain all of `substrings`.
    pub fn count_log_lines(&self, substrings: &[&str]) -> usize {
        let log = fs::read_to_string(self.folder.path().join("log")).expect("it has a log");
        log.lines().filter(|line| substrings.iter().all(|word| line.contains(word))).count()
    }

    fn management_get(&self, path: &str) -> Message {
        eventually("pebble answers", SOON, || {
            VerifiedClient::connect(&self.host, MANAGEMENT_PORT, "localhost", &self.certificate)?
                .get(path)
        })
    }
}
