//! Deploys a certificate to this host's programs. Deployment is complete when the configured port
//! serves it.

use std::time::Duration;

use peerage_model::certs::{CERTS, Case, Catalog, Deployed, Entry, Files, Reason, Source};
use peerage_model::hands::{CertFiles, Request};
use peerage_types::address::Address;
use tokio::time::{sleep, timeout};

use super::x509::{self, Chain};
use super::{Office, Pair};
use crate::approval;

/// Timeout for a program to serve a certificate after its reload. The next constant is the polling
/// interval.
const SERVED_WITHIN: Duration = Duration::from_secs(10);
const ASK_EVERY: Duration = Duration::from_millis(200);

impl Office {
    /// Deploys the current certificate, and commits the outcome if it has changed.
    pub(super) async fn deploy(&self, case: &Case<'_>) -> Result<(), String> {
        let (Some(subject), Some(issued)) = (case.deployment(), &case.record.issued) else {
            return Ok(());
        };
        let own = case.slot.of(Some(case.fleet.me));
        // A node restored from a backup has the record of its own certificate, but not the key.
        let is_lost = own == case.slot && self.vault.pair(&own, &issued.key).await?.is_none();
        if is_lost && case.need().0 == Reason::Age {
            let asked_ms = self.now_ms().max(issued.fulfils.saturating_add(1));
            self.write(&own, vec![Entry::Renew(asked_ms)]).await?;
        }
        let outcome = self.hand_over(case).await;
        let (fault, serial) = (outcome.clone().err(), &issued.leaf.serial);
        // A failing command's message may differ each time, which must not cause a commit each
        // time.
        if case.deployed(case.fleet.me).is_some_and(|it| it.fault.is_some() == fault.is_some()) {
            return outcome;
        }
        let last =
            case.fleet.catalog.record(&own).deployed.as_ref().and_then(|it| it.serial.clone());
        let (serial, what) = match &fault {
            None => (Some(serial.clone()), format!("is deployed: serial {serial}")),
            Some(why) => (last, format!("is issued, not deployed: {why}")),
        };
        let deployed = Deployed { serial, subject, basis: case.basis(), fault };
        self.write(&own, vec![Entry::Deployed(deployed)]).await?;
        self.tell(&own.name, &what);
        outcome
    }

    async fn check_approval(&self, case: &Case<'_>, key_id: &str) -> Result<(), String> {
        let (slot, spec, key_id) = (case.slot.clone(), case.spec.clone(), key_id.to_owned());
        let (path, records) = (format!("{CERTS}{}", slot.name), vec![slot.path()]);
        let is_current = move |now: &Catalog| {
            now.spec(&slot.name) == Ok(&spec)
                && now.record(&slot).issued.as_ref().is_some_and(|it| it.key.id == key_id)
        };
        approval::check(&self.membership, path, records, is_current).await
    }

    async fn hand_over(&self, case: &Case<'_>) -> Result<(), String> {
        let Files { folder, owner, group, mode, adopt, reload, check } = case.spec.files.clone();
        let (issued, Pair { key, chain }) = self.in_force(case).await?;
        let Chain { leaf, pem: chain, .. } = Chain::checked(&chain, &key)?;
        if (&leaf.serial, leaf.until_ms) != (&issued.leaf.serial, issued.leaf.until_ms) {
            return Err("its record is not that of its chain: run `peerage cert renew`".to_owned());
        }
        let mut is_new = case.deployed(case.fleet.me).is_none_or(|it| it.fault.is_some());
        if let Some(folder) = folder {
            if issued.source == Source::Imported {
                self.check_approval(case, &issued.key.id).await?;
            }
            let mode = u32::from_str_radix(&mode, 8).map_err(|_| format!("{mode} is not a valid file mode"))?;
            let serial = leaf.serial.clone();
            let files = CertFiles { folder, serial, key, chain, mode, owner, group, adopt };
            is_new |= self.hands.ask(&Request::Deploy(files)).await?;
        }
        if let Some(command) = reload.filter(|_| is_new) {
            let input = format!("{}\n", case.slot.name);
            self.hands
                .ask(&Request::Run { command, input, has_secrets: false, loads: None })
                .await?;
        }
        let Some(port) = check else { return Ok(()) };
        let at: Address = port.parse().map_err(|error| format!("{port}: {error}"))?;
        let is_domain = |name: &&String| name.parse::<std::net::IpAddr>().is_err();
        let name = leaf.names.iter().filter(is_domain).min_by_key(|name| name.starts_with('*'));
        let name = name.map_or_else(|| at.host(), |name| name.replace('*', "www"));
        let mut why = "it does not answer".to_owned();
        let asking = async {
            loop {
                let served = self.outside.certificate_of(&at.host(), at.port(), &name).await;
                match served.and_then(|der| x509::leaf(&der)) {
                    Ok(served) if served.serial == leaf.serial => return,
                    Ok(served) => why = format!("it serves the serial {}", served.serial),
                    Err(error) => why = error,
                }
                sleep(ASK_EVERY).await;
            }
        };
        let asked = timeout(SERVED_WITHIN, asking).await;
        asked.map_err(|_| format!("{port} does not serve the serial {}: {why}", leaf.serial))
    }
}
