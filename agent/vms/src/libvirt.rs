//! A blocking connection to libvirt, which is opened when it is needed.
//!
//! The client in `peerage_engines` is asynchronous, so each call runs on a private runtime.

use std::cell::Cell;
use std::pin::{Pin, pin};
use std::time::Duration;

use peerage_engines::{DomainState, EngineError, EngineSite, LibvirtAdmin};
use peerage_guest::vm::VmId;
use peerage_model::guests::{Engine, Health, Source};
use peerage_vm::domain::Domain;
use peerage_vm::{Result, fail};
use rustix::process::Pid;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use crate::error::AtPath as _;

/// The first start of a VM with a TPM generates keys, which can take a minute.
const CALL_TIMEOUT: Duration = Duration::from_secs(180);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Libvirt {
    connection: Cell<Option<LibvirtAdmin>>,
    site: Option<EngineSite>,
    runtime: Runtime,
}

impl Libvirt {
    pub(crate) fn new() -> Result<Self> {
        Ok(Self {
            connection: Cell::new(None),
            site: EngineSite::detect(Source { engine: Engine::Libvirt, user: None }),
            runtime: Builder::new_current_thread().enable_all().build().at("libvirt")?,
        })
    }

    pub(crate) fn is_installed(&self) -> bool {
        self.site.is_some()
    }

    /// Runs `call` on the connection, with the default timeout.
    pub(crate) fn call<T>(
        &self,
        call: impl AsyncFnOnce(&mut LibvirtAdmin) -> std::result::Result<T, EngineError>,
    ) -> Result<T> {
        self.call_within(CALL_TIMEOUT, call)
    }

    /// Runs `call` on the connection. If the call times out or libvirt is gone, the connection is
    /// dropped, and the next call opens a new one.
    pub(crate) fn call_within<T>(
        &self,
        limit: Duration,
        call: impl AsyncFnOnce(&mut LibvirtAdmin) -> std::result::Result<T, EngineError>,
    ) -> Result<T> {
        let Some(site) = &self.site else {
            fail!(
                Refused,
                "libvirt is not running on this node: `peerage helper allow vms` says what to \
                 install"
            );
        };
        let exchange = async {
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => LibvirtAdmin::connect(site).await?,
            };
            let result = call(&mut connection).await;
            let is_gone = result.as_ref().is_err_and(|error| error.health == Health::Absent);
            if !is_gone {
                self.connection.set(Some(connection));
            }
            result
        };
        self.block_on(limit, pin!(exchange))
    }

    /// Takes a trait object, so that the runtime's code is not compiled again for each call.
    fn block_on<T>(
        &self,
        limit: Duration,
        exchange: Pin<&mut dyn Future<Output = std::result::Result<T, EngineError>>>,
    ) -> Result<T> {
        match self.runtime.block_on(async { timeout(limit, exchange).await }) {
            Ok(Ok(result)) => Ok(result),
            Ok(Err(error)) => fail!(Failed, "libvirt: {error}"),
            Err(_) => fail!(Failed, "libvirt did not answer within {} s", limit.as_secs()),
        }
    }

    /// Returns a domain's state, or `None` if libvirt does not know the domain.
    pub(crate) fn state(&self, id: &VmId) -> Result<Option<DomainState>> {
        self.call(async |admin| admin.state(id).await)
    }

    /// Closes the connection. libvirt may restart during a long copy.
    pub(crate) fn disconnect(&self) {
        if let Some(mut connection) = self.connection.take() {
            // The connection is dropped either way. Closing it only keeps an error out of libvirt's
            // log.
            let _ =
                self.runtime.block_on(async { timeout(CLOSE_TIMEOUT, connection.close()).await });
        }
    }
}

/// Parses the XML of a running domain. Returns `None` if the domain is stopped or unknown.
pub(crate) fn parse_live_domain(state: Option<&DomainState>) -> Result<Option<Domain>> {
    let Some(state) = state else { return Ok(None) };
    let Some(xml) = &state.live_xml else { return Ok(None) };
    Domain::parse(xml).map(Some)
}

/// Returns the process of a running domain.
pub(crate) fn qemu_pid(name: &str) -> Option<Pid> {
    let text = std::fs::read_to_string(format!("/run/libvirt/qemu/{name}.pid")).ok()?;
    let pid: u32 = text.trim().parse().ok()?;
    Pid::from_raw(pid.try_into().ok()?)
}

impl Drop for Libvirt {
    fn drop(&mut self) {
        self.disconnect();
    }
}
