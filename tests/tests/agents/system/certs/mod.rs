//! Tests of certificates from a real CA, validated through real name servers and served by real web
//! servers.
//!
//! The test environment takes seconds to build, so one test can run several scenarios in it.
//! The modules named `long` run the long scenarios at full length.

mod accounts;
mod authority;
mod ca_failures;
mod crashes;
mod dns_01;
mod dns_providers;
mod http_01;
mod plugin_tests;
mod renewals;
mod serving;
mod shapes;
mod sharing;
mod web_ui;

use peerage_tests::Agent;
use serde_json::Value;

/// Returns the DNS name that `AcmeSite::add_cert` gives a certificate.
fn cert_dns_name(name: &str) -> String {
    format!("{name}.example.test")
}

/// Returns the certificate notice as JSON, or an empty string if there is none.
fn certificate_notice(agent: &Agent) -> String {
    let status = agent.status();
    let notices = status["notices"].as_array().into_iter().flatten();
    notices.filter(|notice| notice["kind"] == "certificates").map(Value::to_string).collect()
}

fn web_port(agent: &Agent) -> u16 {
    serde_json::from_value(agent.status()["web"]["port"].clone()).unwrap()
}
