//! The last step of `peerage setup`: it waits until the agent sees the storage and the network work.

use std::time::Duration;

use peerage_api::cluster::node::GetStatus;
use peerage_api::guests::vms::GetVmHost;
use peerage_api::host::setup::HostRegistration;
use peerage_api::settings::section_status::{DocumentState, ListSectionStatus};
use peerage_api::{ApiError, ErrorCode};
use tokio::time::{Instant, sleep};

use super::network::{NetworkPlan, firewall_advice};
use crate::{Client, Console};

/// How long the host may take. libvirt probes QEMU at its first start.
const READY_TIMEOUT: Duration = Duration::from_secs(180);

/// How long a failure is tolerated, because it may be from before the allowlist was changed.
const FAILURE_GRACE: Duration = Duration::from_secs(20);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Why the host is not ready.
enum Obstacle {
    Pending(ApiError),
    Failed(ApiError),
}

impl Obstacle {
    fn of(error: ApiError) -> Self {
        let is_transient = matches!(error.code, ErrorCode::Busy | ErrorCode::Unreachable);
        if is_transient { Self::Pending(error) } else { Self::Failed(error) }
    }
}

/// Waits until what was registered is active. If the setup `is_complete`, also waits until libvirt
/// offers it to VMs. Returns whether the host is ready, or `None` if that was not checked.
pub(super) async fn wait(
    registration: Option<HostRegistration>,
    network: &NetworkPlan,
    is_complete: bool,
    client: &Client,
    console: &mut Console,
) -> Result<Option<bool>, ApiError> {
    let Some(registration) = registration else { return Ok(None) };
    let status = client.call(&GetStatus {}).await?;
    if status.datacenter.is_none() {
        console.print_info(
            "this host is in no cluster yet, and gets its storage once it is: run `peerage create \
             NAME` or `peerage join`, or open the link that `peerage ui` prints",
        );
        return Ok(Some(false));
    }
    if !is_complete {
        return Ok(None);
    }

    let node = status.node.name.as_str();
    let storage = registration.storage.as_ref().map_or("", |storage| &storage.name);
    let network = match &registration.nat {
        Some(nat) => &nat.name,
        None => network.bridge().unwrap_or_default(),
    };
    let parts = registration.storage.iter().chain(&registration.nat);
    let paths = Vec::from_iter(parts.flat_map(|part| &part.paths));
    let ready = poll("VMs", async || {
        for path in &paths {
            check_document(path, node, client).await?;
        }
        check_offer(node, storage, network, client).await
    });
    console.with_progress("checking the host", ready).await?;

    if let Some(advice) = registration.nat.as_ref().and_then(|nat| firewall_advice(&nat.name)) {
        console.warn(advice);
    }
    console.print_info(format_args!(
        "this host is ready for VMs, with the storage {storage} and the network {network}\n\
         to create one, choose Create VM in the web UI (`peerage ui`), or run:\n  \
         peerage guest create web --image debian-13 --ssh-key ~/.ssh/id_ed25519.pub --start \
         --wait-ready"
    ));
    Ok(Some(true))
}

/// Waits until Incus or LXD answers, and a container could get a storage.
pub(super) async fn wait_for_containers(
    client: &Client,
    console: &mut Console,
) -> Result<(), ApiError> {
    let node = client.call(&GetStatus {}).await?.node.name;
    let ready = poll("containers", async || {
        let request = GetVmHost { node: node.clone(), container: true };
        if client.call(&request).await.map_err(Obstacle::of)?.storages.is_empty() {
            let error = ApiError::new(ErrorCode::Failed, "it has no storage for them");
            return Err(Obstacle::Failed(error.hint("add one that is not shared")));
        }
        Ok(())
    });
    console.with_progress("checking the host", ready).await?;
    console.print_info(
        "it is also ready for containers:\n  peerage guest create dns --container --image debian-13 \
         --start",
    );
    Ok(())
}

/// Repeats `observe` until it succeeds. `guests` is "VMs" or "containers", for the error message.
async fn poll(
    guests: &str,
    observe: impl AsyncFn() -> Result<(), Obstacle>,
) -> Result<(), ApiError> {
    let started = Instant::now();
    let mut failed_since = None;
    loop {
        let error = match observe().await {
            Ok(()) => return Ok(()),
            Err(Obstacle::Pending(error)) => {
                failed_since = None;
                error
            }
            Err(Obstacle::Failed(error)) => {
                failed_since.get_or_insert_with(Instant::now);
                error
            }
        };
        let has_failed = failed_since.is_some_and(|since| since.elapsed() > FAILURE_GRACE);
        if has_failed || started.elapsed() > READY_TIMEOUT {
            let message = format!("this host is not ready for {guests}: {}", error.message);
            let hint = error.hint.unwrap_or("correct that, and run `peerage setup` again".into());
            return Err(ApiError::new(ErrorCode::Failed, message).hint(hint));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn check_document(path: &str, node: &str, client: &Client) -> Result<(), Obstacle> {
    let section = path.split('/').next().unwrap_or_default().to_owned();
    let request = ListSectionStatus { section, node: Some(node.to_owned()) };
    let documents = client.call(&request).await.map_err(Obstacle::Pending)?;
    let document = documents.into_iter().find(|document| document.path == path);
    let status = document.and_then(|document| document.nodes.into_iter().next());

    match status.map(|status| (status.state, status.reason.unwrap_or_default())) {
        Some((DocumentState::Active, _)) => Ok(()),
        Some((DocumentState::Failed, reason)) => Err(Obstacle::Failed(ApiError::new(
            ErrorCode::Failed,
            format!("{path} has failed: {reason}"),
        ))),
        Some((DocumentState::Disabled, _)) => {
            let hint = format!("enable it with `peerage settings set {path} disable=false`");
            let error = ApiError::new(ErrorCode::Failed, format!("{path} is disabled"));
            Err(Obstacle::Failed(error.hint(hint)))
        }
        _ => {
            let hint = format!("`peerage settings status {path}` shows its state");
            let error = ApiError::new(ErrorCode::Failed, format!("{path} is not active yet"));
            Err(Obstacle::Pending(error.hint(hint)))
        }
    }
}

/// Asks what a new VM could get, which also proves that the helper reaches libvirt.
async fn check_offer(
    node: &str,
    storage: &str,
    network: &str,
    client: &Client,
) -> Result<(), Obstacle> {
    let host = client
        .call(&GetVmHost { node: node.to_owned(), container: false })
        .await
        .map_err(Obstacle::of)?;

    let missing = if !host.storages.iter().any(|name| name == storage) {
        format!("the storage {storage} cannot hold their disks")
    } else if !host.networks.iter().any(|name| name == network) {
        format!("they cannot use the network {network}")
    } else {
        return Ok(());
    };
    let hint = "check the lists under [vms] in /etc/peerage/helper.toml, and the storage's content";
    Err(Obstacle::Failed(ApiError::new(ErrorCode::Failed, missing).hint(hint)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failure_after_a_long_wait_has_its_own_grace() {
        let error = ApiError::new(ErrorCode::Failed, "the storage has failed");
        for (recovers_after, is_ready) in [(FAILURE_GRACE / 2, true), (FAILURE_GRACE * 2, false)] {
            let fails_at = Instant::now() + FAILURE_GRACE * 2;
            let observe = async || match Instant::now().checked_duration_since(fails_at) {
                None => Err(Obstacle::Pending(error.clone())),
                Some(failing) if failing < recovers_after => Err(Obstacle::Failed(error.clone())),
                Some(_) => Ok(()),
            };
            assert_eq!(poll("VMs", observe).await.is_ok(), is_ready);
        }
    }
}
