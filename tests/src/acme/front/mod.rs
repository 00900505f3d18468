//! A TLS proxy in front of the test CA (pebble) that logs each request and injects faults.
//!
//! The proxy forwards the `Host` header unchanged, so the URLs that pebble generates, and that
//! clients sign, point to the proxy.

mod fault;
mod ledger;
mod log;

use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{io, thread};

use peerage_base::tls::crypto_provider;
use rustix::net::{Shutdown, shutdown};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

pub use fault::{AcmeFault, FaultGuard};
pub use ledger::CaFeatures;
pub use log::{AcmeResource, LoggedRequest};

use super::http::Message;
use super::pebble::Pebble;
use super::tls::VerifiedClient;
use crate::netlab::Namespace;
use fault::FaultRule;
use ledger::{Ledger, problem_response};

/// Number of recent requests printed when a test fails.
const SHOWN_MAX: usize = 30;

/// A logging and fault-injecting proxy in front of the test CA, on port 443 of the CA's host.
#[derive(Debug)]
pub struct Front {
    listener: Arc<TcpListener>,
    proxy: Arc<Proxy>,
}

impl Front {
    /// The error detail that the proxy sends for [`AcmeFault::RateLimit`].
    pub const RATE_LIMITED: &str = "too many new orders, see https://pebble.test/unpause?id=7";

    pub(super) fn start(pebble: &Pebble, features: CaFeatures) -> Self {
        let (host, certificate) = (pebble.host.clone(), pebble.certificate.clone());
        let chain = CertificateDer::pem_slice_iter(certificate.as_bytes()).flatten().collect();
        let key = PrivateKeyDer::from_pem_slice(pebble.key.as_bytes()).expect("it is a key");
        let tls = ServerConfig::builder_with_provider(crypto_provider().into())
            .with_safe_default_protocol_versions()
            .expect("ring has them")
            .with_no_client_auth()
            .with_single_cert(chain, key);
        let tls = Arc::new(tls.expect("the key is that of the certificate"));
        let listener = host.run_inside(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, 443)));
        let listener = Arc::new(listener.expect("the host is the test's own"));
        let proxy = Arc::new(Proxy { tls, host, certificate, state: Mutex::default() });
        proxy.state().ledger.features = features;
        let front = Self { listener: listener.clone(), proxy: proxy.clone() };
        thread::spawn(move || {
            while let Ok((stream, from)) = listener.accept() {
                let proxy = proxy.clone();
                thread::spawn(move || proxy.serve_connection(stream, from.ip()));
            }
        });
        front
    }

    /// Injects a fault into the next request to the ACME resource `call` whose order is for the
    /// domains `names` (sorted and comma-separated).
    pub fn fail_once(&self, call: AcmeResource, names: &str, fault: AcmeFault) -> FaultGuard {
        self.add_rule(FaultRule::new(Some((call, names.to_owned())), fault))
    }

    /// Injects a fault into all requests.
    pub fn fail_always(&self, fault: AcmeFault) -> FaultGuard {
        self.add_rule(FaultRule::new(None, fault))
    }

    fn add_rule(&self, rule: Arc<FaultRule>) -> FaultGuard {
        self.proxy.state().rules.push(rule.clone());
        FaultGuard(rule)
    }

    /// Makes the proxy suggest this renewal window (RFC 9773) for all certificates issued before
    /// the window starts. The times are in milliseconds since the Unix epoch.
    pub fn suggest_renewal_window(&self, window: Range<u64>) {
        self.proxy.state().ledger.window = Some(window);
    }

    /// Returns all requests so far, oldest first.
    pub fn request_log(&self) -> Vec<LoggedRequest> {
        self.proxy.state().log.clone()
    }

    /// Counts the logged requests to one kind of ACME resource.
    pub fn request_count(&self, call: AcmeResource) -> usize {
        self.proxy.state().log.iter().filter(|request| request.call == call).count()
    }

    /// Returns the logged requests to one kind of ACME resource.
    pub fn requests_to_resource(&self, call: AcmeResource) -> Vec<LoggedRequest> {
        self.proxy.state().log.iter().filter(|request| request.call == call).cloned().collect()
    }

    /// Returns the logged requests to one kind of ACME resource whose order is for the domains
    /// `names` (sorted and comma-separated).
    pub fn requests_for_names(&self, call: AcmeResource, names: &str) -> Vec<LoggedRequest> {
        self.requests_to_resource(call)
            .into_iter()
            .filter(|request| request.names == names)
            .collect()
    }

    /// Returns how many requests to one kind of ACME resource, for the domains `names`, the CA
    /// accepted.
    pub fn accepted_count(&self, call: AcmeResource, names: &str) -> usize {
        self.requests_for_names(call, names).iter().filter(|request| request.is_accepted).count()
    }
}

impl Drop for Front {
    fn drop(&mut self) {
        // Shutting down the listener makes `accept` fail, which ends the proxy's accept thread.
        let _ = shutdown(&self.listener, Shutdown::Both);
        if thread::panicking() {
            eprintln!("--- the last requests to the CA:");
            for it in self.request_log().iter().rev().take(SHOWN_MAX).rev() {
                eprintln!("{} {} {:?} {}: {}", it.at_ms, it.from, it.call, it.names, it.status);
            }
        }
    }
}

#[derive(Debug)]
struct Proxy {
    tls: Arc<ServerConfig>,
    host: Arc<Namespace>,
    certificate: String,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    ledger: Ledger,
    rules: Vec<Arc<FaultRule>>,
    log: Vec<LoggedRequest>,
}

impl Proxy {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn serve_connection(&self, stream: TcpStream, from: IpAddr) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let tls = ServerConnection::new(self.tls.clone()).map_err(io::Error::other)?;
        let mut client = StreamOwned::new(tls, stream);
        let mut pebble =
            VerifiedClient::connect(&self.host, Pebble::PORT, "localhost", &self.certificate)?;
        loop {
            let request = Message::read_from(&mut client, true)?;
            let (log_index, rule) =
                self.state().log_and_match_fault(LoggedRequest::from_request(&request, from));
            let fault = rule.as_ref().map(|rule| rule.fault);
            let survives = || rule.as_ref().is_none_or(|rule| rule.trigger(from));
            let is_early = matches!(fault, Some(AcmeFault::DropRequest | AcmeFault::HoldRequest));
            if is_early && !survives() {
                return Ok(());
            }
            let (call, is_stuck) =
                (self.state().log[log_index].call, fault == Some(AcmeFault::PendingWithError));
            let mut reply = match fault.and_then(error_response) {
                _ if is_stuck && call == AcmeResource::Challenge => {
                    Message::new_response(200, "application/json", "{}")
                }
                Some(refusal) => refusal,
                None => self.state().respond_to_request(log_index, &request, &mut pebble)?,
            };
            if is_stuck && call == AcmeResource::Authorization {
                let error = r#""error": {"type": "urn:ietf:params:acme:error:connection", "detail": "no route to the target"}"#;
                reply.body = reply.body.replace(r#""token""#, &format!(r#"{error}, "token""#));
            }
            self.state().log[log_index].status = reply.status();
            if !survives() {
                return Ok(());
            }
            if request.is_head() {
                reply.body.clear();
            }
            reply.write_to(&mut client)?;
        }
    }
}

impl State {
    /// Logs a request. Returns its index in the log, and the matching fault rule.
    fn log_and_match_fault(
        &mut self,
        mut request: LoggedRequest,
    ) -> (usize, Option<Arc<FaultRule>>) {
        request.names = self.ledger.order_names_for_url(&request.url).unwrap_or(request.names);
        let caught = self.rules.iter().position(|rule| rule.matches(&request));
        let rule = caught.map(|at| match self.rules[at].filter {
            Some(_) => self.rules.remove(at),
            None => self.rules[at].clone(),
        });
        self.log.push(request);
        (self.log.len() - 1, rule)
    }

    /// Returns the response to a request, either emulated or from pebble. Pebble is called while
    /// the state is locked, so that of two identical concurrent orders the second can reuse the
    /// first.
    fn respond_to_request(
        &mut self,
        log_index: usize,
        request: &Message,
        pebble: &mut VerifiedClient,
    ) -> io::Result<Message> {
        let logged = &mut self.log[log_index];
        if let Some(reply) = self.ledger.emulated_response(logged) {
            let fresh = pebble.send(&Message::new_request("HEAD", "/nonce-plz", ""))?;
            return Ok(
                reply.with_header("replay-nonce", fresh.header("replay-nonce").unwrap_or_default())
            );
        }
        let mut reply = pebble.send(request)?;
        logged.is_accepted = reply.status() < 300;
        if logged.is_accepted {
            self.ledger.record_and_amend_response(logged, &mut reply);
        }
        Ok(reply)
    }
}

fn error_response(fault: AcmeFault) -> Option<Message> {
    let (reply, seconds) = match fault {
        AcmeFault::RateLimit(seconds) => {
            (problem_response(429, "rateLimited", Front::RATE_LIMITED), seconds)
        }
        AcmeFault::Overload(seconds) => {
            (problem_response(503, "serverInternal", "the CA is busy"), seconds)
        }
        AcmeFault::Html => {
            return Some(Message::new_response(502, "text/html", "<h1>Bad Gateway</h1>"));
        }
        _ => return None,
    };
    Some(reply.with_header("retry-after", &seconds.to_string()))
}
