//! What a test asks an agent about certificates.

use std::fmt::Debug;
use std::thread;
use std::time::Duration;

use peerage_proto::api::certs::{Cert, CertState};
use serde_json::{Value, json};

use crate::Agent;
use crate::patience::{LATER, eventually};

/// The pause between two looks. Orders need the processor more than the test does.
const PAUSE: Duration = Duration::from_millis(60);

impl Agent {
    /// Adds a certificate, or changes its fields.
    #[track_caller]
    pub fn set_cert(&self, name: &str, fields: Value) {
        self.client().post(&format!("certs/{name}"), &json!({"fields": fields})).expect("it sets");
    }

    /// Asks for a new certificate.
    #[track_caller]
    pub fn renew(&self, name: &str) {
        self.client()
            .post(&format!("certs/{name}/order"), &json!({"renew": true}))
            .expect("it asks");
    }

    /// How a certificate stands, once this agent knows of it.
    #[track_caller]
    pub fn cert(&self, name: &str) -> Cert {
        self.cert_when(name, "is known", |_| true)
    }

    /// Waits until a certificate stands so.
    #[track_caller]
    pub fn cert_when(&self, name: &str, what: &str, right: impl Fn(&Cert) -> bool) -> Cert {
        watch(&format!("{name} {what} on {}", self.name()), LATER, || {
            let told = self.client().get(&format!("certs/{name}")).map_err(|it| it.to_string())?;
            let cert = serde_json::from_value(told.clone()).expect("it is a certificate");
            if right(&cert) { Ok(cert) } else { Err(told.to_string().replace('"', "")) }
        })
    }

    /// Waits until all nodes of a certificate have deployed it.
    #[track_caller]
    pub fn valid(&self, name: &str) -> Cert {
        self.cert_when(name, "is valid", |cert| cert.state == CertState::Valid)
    }

    /// Waits until all instances of a certificate are replaced and deployed.
    #[track_caller]
    pub fn renewed(&self, old: &Cert) -> Cert {
        self.cert_when(&old.name, "is renewed", |cert| {
            let is_new = |leaf| old.instances.iter().all(|old| old.leaf.as_ref() != leaf);
            cert.state == CertState::Valid
                && cert.instances.iter().all(|it| is_new(it.leaf.as_ref()))
        })
    }

    /// Waits until a certificate is in this state, for a reason that holds these words.
    #[track_caller]
    pub fn troubled(&self, name: &str, state: CertState, words: &str) -> Cert {
        self.cert_when(name, &format!("is {state:?} with {words:?}"), |cert| {
            cert.state == state && cert.why.as_ref().is_some_and(|why| why.contains(words))
        })
    }
}

/// The serial number of the first instance of a certificate; empty where none is issued.
pub fn serial(cert: &Cert) -> &str {
    cert.instances.first().and_then(|it| it.leaf.as_ref()).map_or("", |leaf| &leaf.serial)
}

/// As [`eventually`], for looks that cost much.
#[track_caller]
pub fn watch<T, E: Debug>(
    what: &str,
    bound: Duration,
    mut look: impl FnMut() -> Result<T, E>,
) -> T {
    eventually(what, bound, || look().inspect_err(|_| thread::sleep(PAUSE)))
}
