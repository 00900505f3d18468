//! A blocking connection to libvirt, which is opened when it is needed.

use std::cell::Cell;
use std::pin::{Pin, pin};
use std::time::Duration;

use peerage_engines::{DomainState, EngineError, EngineSite, LibvirtAdmin};
use peerage_guest::vm::VmId;
use peerage_model::guests::{Engine, Health, Source};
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

    pub(crate) fn call<T>(
        &self,
        call: impl AsyncFnOnce(&mut LibvirtAdmin) -> std::result::Result<T, EngineError>,
    ) -> Result<T> {
        self.call_within(CALL_TIMEOUT, call)
    }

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
            if !result.as_ref().is_err_and(|error| error.health == Health::Absent) {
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

    pub(crate) fn state(&self, id: &VmId) -> Result<Option<DomainState>> {
        self.call(async |it| it.state(id).await)
    }

    /// Closes the connection. libvirt may restart during a long copy.
    pub(crate) fn disconnect(&self) {
        if let Some(mut connection) = self.connection.take() {
            let _ =
                self.runtime.block_on(async { timeout(CLOSE_TIMEOUT, connection.close()).await });
        }
    }
}

/// Returns the process of a running domain.
pub(crate) fn qemu_pid(name: &str) -> Option<Pid> {
    let text = std::fs::read_to_string(format!("/run/libvirt/qemu/{name}.pid")).ok()?;
    Pid::from_raw(text.trim().parse::<u32>().ok()?.try_into().ok()?)
}

impl Drop for Libvirt {
    fn drop(&mut self) {
        self.disconnect();
    }
}
