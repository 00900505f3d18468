//! Deploys a certificate to this host's programs. Deployment is complete when the configured port
//! serves it.

use std::net::IpAddr;
use std::time::Duration;

use peerage_certs_proto::{CERTS, CertCase, Deployed, Entry, Files, Leaf, Reason, Source};
use peerage_helper_proto::{CertFiles, Request};
use peerage_node::command_output::mask_secrets;
use peerage_types::address::Address;
use tokio::time::{sleep, timeout};
use tracing::{debug, info};

use super::x509::{self, Chain};
use super::{CertContext, CertError, KeyAndChain};
use crate::approval;

/// Timeout for a program to start serving a new certificate after its reload.
const SERVE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl CertContext {
    /// Deploys the current certificate, and commits the outcome if it has changed.
    pub(super) async fn deploy_certificate(&self, case: &CertCase<'_>) -> Result<(), CertError> {
        let (Some(subject), Some(issued)) = (case.deployment_hash(), &case.record.issued) else {
            return Ok(());
        };
        let node_slot = case.slot.of(Some(case.fleet.me));
        // Request a renewal if the key is lost. A node restored from a backup has the record of its
        // own certificate, but not the key.
        let is_key_lost = node_slot == case.slot
            && self.vault.load_key_and_chain(&node_slot, &issued.key).await?.is_none();
        // With any reason other than age, a renewal is pending already.
        if is_key_lost && case.renewal_reason_and_time().0 == Reason::Age {
            info!(certificate = %case.slot.name, "requesting a renewal, because the key is lost");
            // A request counts only if it is later than the one that the certificate fulfils.
            let asked_ms = self.now_ms().max(issued.fulfils.saturating_add(1));
            self.write_record(&node_slot, vec![Entry::Renew(asked_ms)]).await?;
        }

        debug!(certificate = %case.slot.name, serial = issued.leaf.serial, "deploying");
        let outcome = self.install_and_verify(case).await;
        let fault = outcome.as_ref().err().map(ToString::to_string);
        // Compare only success or failure, not the error text. A failing command's message can
        // differ each time, which must not cause a commit each time.
        let status = case.deployment_status(case.fleet.me);
        if status.is_some_and(|status| status.fault.is_some() == fault.is_some()) {
            return outcome;
        }

        let serial = &issued.leaf.serial;
        let previous = case.fleet.catalog.record(&node_slot).deployed.as_ref();
        let previous_serial = previous.and_then(|deployed| deployed.serial.clone());
        let (deployed_serial, what) = match &fault {
            None => (Some(serial.clone()), format!("is deployed: serial {serial}")),
            Some(why) => (previous_serial, format!("is issued, not deployed: {why}")),
        };
        let deployed =
            Deployed { serial: deployed_serial, subject, basis: case.retry_trigger_hash(), fault };
        self.write_record(&node_slot, vec![Entry::Deployed(deployed)]).await?;
        self.emit_event(&node_slot.name, &what);
        outcome
    }

    async fn check_deployment_approved(
        &self,
        case: &CertCase<'_>,
        key_id: &str,
    ) -> Result<(), CertError> {
        let slot = case.slot.clone();
        let spec = case.spec.clone();
        let key_id = key_id.to_owned();
        let path = format!("{CERTS}{}", slot.name);
        let records = vec![slot.path()];
        approval::check_secret_destination(&self.membership, path, records, move |catalog| {
            catalog.spec(&slot.name) == Ok(&spec)
                && catalog
                    .record(&slot)
                    .issued
                    .as_ref()
                    .is_some_and(|issued| issued.key.id == key_id)
        })
        .await
    }

    /// Writes the files, runs the reload command and probes the port, as far as the spec has them.
    async fn install_and_verify(&self, case: &CertCase<'_>) -> Result<(), CertError> {
        let Files { folder, owner, group, mode, adopt, reload, check } = case.spec.files.clone();
        let (issued, KeyAndChain { key, chain }) = self.current_certificate(case).await?;
        let Chain { leaf, pem: chain, .. } = Chain::checked(&chain, &key)?;
        if (&leaf.serial, leaf.until_ms) != (&issued.leaf.serial, issued.leaf.until_ms) {
            return Err(CertError::InvalidCertificate(
                "the stored details of the certificate do not match its chain: run \
                 `peerage cert renew`"
                    .to_owned(),
            ));
        }

        let mut needs_reload =
            case.deployment_status(case.fleet.me).is_none_or(|status| status.fault.is_some());
        if let Some(folder) = folder {
            if issued.source == Source::Imported {
                self.check_deployment_approved(case, &issued.key.id).await?;
            }
            let mode = u32::from_str_radix(&mode, 8)
                .map_err(|_| CertError::Deploy(format!("{mode} is not a valid file mode")))?;
            let serial = leaf.serial.clone();
            let files = CertFiles { folder, serial, key, chain, mode, owner, group, adopt };
            let has_written =
                self.helper.request(&Request::Deploy(files)).await.map_err(CertError::helper)?;
            if has_written {
                info!(certificate = %case.slot.name, serial = leaf.serial, "wrote the files");
                needs_reload = true;
            }
        }

        if needs_reload && let Some(command) = reload {
            info!(certificate = %case.slot.name, "running the reload command");
            let input = format!("{}\n", case.slot.name);
            let run = Request::Run { command, input, has_secrets: false, loads: None };
            let output = self.helper.run(&run).await;
            mask_secrets(&self.membership, output).await.map_err(CertError::helper)?;
        }

        let Some(port) = check else { return Ok(()) };
        debug!(certificate = %case.slot.name, port, "waiting until the port serves it");
        self.wait_until_served(&port, &leaf).await
    }

    /// Polls `port`, given as `HOST:PORT`, until it serves the certificate `leaf`.
    async fn wait_until_served(&self, port: &str, leaf: &Leaf) -> Result<(), CertError> {
        let address: Address =
            port.parse().map_err(|error| CertError::Deploy(format!("{port}: {error}")))?;
        // For SNI, prefer a name without a wildcard.
        let domains = leaf.names.iter().filter(|name| name.parse::<IpAddr>().is_err());
        let server_name = match domains.min_by_key(|name| name.starts_with('*')) {
            Some(domain) => domain.replace('*', "www"),
            None => address.host(),
        };

        let mut why = "it does not answer".to_owned();
        let polling = async {
            loop {
                let served = self
                    .outside
                    .fetch_certificate(&address.host(), address.port(), &server_name)
                    .await;
                match served.map(|der| x509::leaf(&der)) {
                    Ok(Ok(served)) if served.serial == leaf.serial => return,
                    Ok(Ok(served)) => {
                        why = format!("it serves the certificate with the serial {}", served.serial)
                    }
                    Ok(Err(error)) => why = error.to_string(),
                    Err(error) => why = error.to_string(),
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let verified = timeout(SERVE_TIMEOUT, polling).await;
        verified.map_err(|_| {
            CertError::Deploy(format!(
                "{port} does not serve the certificate with the serial {}: {why}",
                leaf.serial
            ))
        })
    }
}
