//! Shuts the containers down with their host, in the reverse of their start order.
//!
//! The engine does that too, but kills each after 30 s: the restricted project forbids the key that
//! sets another timeout. What has not stopped here is left to the engine.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use peerage_helper::vms::CONTAINER_EXTENSION;
use peerage_vm::Result;
use peerage_vm::container::ContainerSpec;
use tracing::{info, warn};

use super::engine::{Engine, Power};
use super::record::Record;
use crate::error::run;
use crate::state::StateDir;
use crate::system::LocalSystem;

const IS_ENGINE_ACTIVE: &[&str] =
    &["systemctl", "is-active", "incus.service", "lxd.service", "snap.lxd.daemon.service"];

/// Shuts each container down within its `down`, or else within `default_timeout`.
pub(crate) fn shut_down_all(state: &StateDir, default_timeout: Duration) -> Result<()> {
    let mut groups = BTreeMap::<u64, Vec<ContainerSpec>>::new();
    for id in state.list(CONTAINER_EXTENSION)? {
        match Record::read(state, &id) {
            Ok(Some(Record { spec, .. })) => {
                groups.entry(spec.startup.rank()).or_default().push(spec)
            }
            Ok(None) => {}
            Err(error) => warn!(container = %id, %error, "cannot read the record"),
        }
    }
    // An engine that does not run cannot be activated during a shutdown, and its socket would hang.
    if groups.is_empty() || run(IS_ENGINE_ACTIVE).is_err() {
        return Ok(());
    }

    let default_seconds = u16::try_from(default_timeout.as_secs()).unwrap_or(u16::MAX);
    for group in groups.into_values().rev() {
        thread::scope(|scope| {
            for spec in group {
                scope.spawn(move || {
                    if let Err(error) = shut_down(&spec, default_seconds) {
                        warn!(container = %spec.id, %error, "the container has not shut down");
                    }
                });
            }
        });
    }
    Ok(())
}

fn shut_down(spec: &ContainerSpec, default_seconds: u16) -> Result<()> {
    let engine = Engine::new(&LocalSystem)?;
    let name = spec.instance_name();
    if engine.instance(&name)?.is_none_or(|instance| instance.is_stopped()) {
        return Ok(());
    }
    info!(container = %spec.id, "asking the container to shut down");
    // To the engine, a timeout of zero means a kill.
    engine.power(&name, Power::ShutDown(spec.startup.down.unwrap_or(default_seconds).max(1)))
}
