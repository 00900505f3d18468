//! The connection to the REST API of Incus or LXD. It is a trait so that a test can fail any call.

use std::cell::RefCell;
use std::path::Path;
use std::time::Duration;

use peerage_engines::{EngineSite, IncusAdmin, IncusAnswer};
use peerage_guest::vm::{VmError, VmErrorKind};
use peerage_inventory::Engine;
use peerage_vm::{Result, fail};
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use crate::error::AtPath as _;

/// An engine that has just started answers only once its containers have.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(300);
const ERROR_CHARS_MAX: usize = 1500;

pub(crate) trait IncusApi {
    /// Returns the path of the engine's socket.
    fn socket(&self) -> Result<&Path>;

    /// Sends a request. Returns `None` if its object does not exist.
    fn call(&self, method: &str, path: &str, body: &Value) -> Result<Option<IncusAnswer>>;
}

pub(super) struct LocalIncus {
    /// The engine and the connection to it, if the host has one.
    connection: Option<(EngineSite, RefCell<IncusAdmin>)>,
    runtime: Runtime,
}

impl LocalIncus {
    pub(super) fn new() -> Result<Self> {
        let connection = EngineSite::detect(Engine::Incus.into()).map(|site| {
            let admin = RefCell::new(IncusAdmin::new(&site));
            (site, admin)
        });
        let runtime = Builder::new_current_thread().enable_all().build().at("Incus")?;
        Ok(Self { connection, runtime })
    }
}

impl IncusApi for LocalIncus {
    fn socket(&self) -> Result<&Path> {
        let (site, _) = self.connection.as_ref().ok_or_else(not_installed)?;
        Ok(&site.place)
    }

    fn call(&self, method: &str, path: &str, body: &Value) -> Result<Option<IncusAnswer>> {
        let (_, admin) = self.connection.as_ref().ok_or_else(not_installed)?;
        let mut admin = admin.borrow_mut();
        let request = async { timeout(CALL_TIMEOUT, admin.request(method, path, body)).await };
        match self.runtime.block_on(request) {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(why)) => Err(failed(&why.why)),
            Err(_) => fail!(Failed, "Incus or LXD does not answer"),
        }
    }
}

fn not_installed() -> VmError {
    VmErrorKind::NotAllowed.error(
        "this node has neither Incus nor LXD: run `peerage setup --containers` there as root",
    )
}

/// Quotes an error of the engine, and adds the remedy for one that it leaves unexplained.
pub(crate) fn failed(why: &str) -> VmError {
    // Its messages are chains of causes, with the first cause at their end.
    let why: String = why.chars().filter(|c| !c.is_control()).take(ERROR_CHARS_MAX).collect();
    if why.contains("Not enough uid/gid") || why.contains("No uid/gid allocation") {
        return VmErrorKind::Refused.error(format_args!(
            "the host has no user IDs left for another container ({why}): give root a larger range \
             in /etc/subuid and /etc/subgid, and restart Incus or LXD"
        ));
    }
    VmErrorKind::Failed.error(format_args!("Incus or LXD has failed: {why}"))
}
