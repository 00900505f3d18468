//! Test helpers that configure certificates and wait for their status.

use std::fmt::Debug;
use std::thread;
use std::time::Duration;

use peerage_api::certs::{Cert, CertState};
use serde_json::{Value, json};

use crate::Agent;
use crate::wait::{LATER, eventually};

/// Interval between polls. It is long enough that polling does not take CPU time away from the
/// certificate orders.
const POLL_INTERVAL: Duration = Duration::from_millis(60);

impl Agent {
    /// Adds a certificate, or changes its fields.
    #[track_caller]
    pub fn set_cert(&self, name: &str, fields: Value) {
        self.client().post(&format!("certs/{name}"), &json!({"fields": fields})).expect("it sets");
    }

    /// Requests a renewal.
    #[track_caller]
    pub fn renew_cert(&self, name: &str) {
        self.client()
            .post(&format!("certs/{name}/order"), &json!({"renew": true}))
            .expect("it asks");
    }

    /// Waits until this agent knows the certificate, and returns its status.
    #[track_caller]
    pub fn cert_status(&self, name: &str) -> Cert {
        self.wait_for_cert(name, "is known", |_| true)
    }

    /// Waits until the status of a certificate satisfies the predicate.
    #[track_caller]
    pub fn wait_for_cert(
        &self,
        name: &str,
        description: &str,
        predicate: impl Fn(&Cert) -> bool,
    ) -> Cert {
        poll_slowly(&format!("{name} {description} on {}", self.name()), LATER, || {
            let response =
                self.client().get(&format!("certs/{name}")).map_err(|it| it.to_string())?;
            let cert = serde_json::from_value(response.clone()).expect("it is a certificate");
            if predicate(&cert) { Ok(cert) } else { Err(response.to_string().replace('"', "")) }
        })
    }

    /// Waits until a certificate is deployed on all nodes that it is meant for.
    #[track_caller]
    pub fn wait_for_valid_cert(&self, name: &str) -> Cert {
        self.wait_for_cert(name, "is valid", |cert| cert.state == CertState::Valid)
    }

    /// Waits until every node has replaced the certificate `old` with a newly issued one and
    /// deployed it.
    #[track_caller]
    pub fn wait_for_renewed_cert(&self, old: &Cert) -> Cert {
        self.wait_for_cert(&old.name, "is renewed", |cert| {
            let is_new = |leaf| old.instances.iter().all(|old| old.leaf.as_ref() != leaf);
            cert.state == CertState::Valid
                && cert.instances.iter().all(|it| is_new(it.leaf.as_ref()))
        })
    }

    /// Waits until a certificate is in `state`, with a reason that contains `expected_reason`.
    #[track_caller]
    pub fn wait_for_cert_error(&self, name: &str, state: CertState, expected_reason: &str) -> Cert {
        self.wait_for_cert(name, &format!("is {state:?} with {expected_reason:?}"), |cert| {
            cert.state == state
                && cert.why.as_ref().is_some_and(|why| why.contains(expected_reason))
        })
    }
}

/// Returns the serial number of the issued certificate, or an empty string if none is issued. If
/// each node has its own certificate, the first one is used.
pub fn cert_serial(cert: &Cert) -> &str {
    cert.instances.first().and_then(|it| it.leaf.as_ref()).map_or("", |leaf| &leaf.serial)
}

/// Like [`eventually`], but polls less often, for expensive checks.
#[track_caller]
pub fn poll_slowly<T, E: Debug>(
    description: &str,
    timeout: Duration,
    mut check: impl FnMut() -> Result<T, E>,
) -> T {
    eventually(description, timeout, || check().inspect_err(|_| thread::sleep(POLL_INTERVAL)))
}
