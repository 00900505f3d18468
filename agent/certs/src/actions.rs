//! The short jobs on one certificate: key handling, queueing an order, signing by the internal CA,
//! revocation and the renewal window.

use std::time::Duration;

use peerage_certs_proto::{
    AUTHORITY, CaRequestKind, CertCase, Entry, Issued, NextAction, Order, Outcome, Revocation,
    Source, Window,
};
use peerage_host::clock::rfc3339;
use tracing::debug;

use super::x509::{self, Chain};
use super::{CertContext, CertError, KeyAndChain, ca};

/// Default interval between requests for a certificate's renewal window (RFC 9773, section 4.3).
const WINDOW_CHECK_DEFAULT: Duration = Duration::from_secs(6 * 3600);
const WINDOW_CHECK_MIN: Duration = Duration::from_secs(60);
const WINDOW_CHECK_MAX: Duration = Duration::from_secs(12 * 3600);

impl CertContext {
    /// Performs one action on a certificate. The first failure is written to the certificate's
    /// record, so that every node can report it.
    pub(super) async fn perform_action(
        &self,
        case: &CertCase<'_>,
        action: NextAction,
    ) -> Result<(), CertError> {
        debug!(certificate = %case.slot.name, ?action, "starting an action");
        let result = match action {
            NextAction::Rest(_) => Ok(()),
            NextAction::MakeKey => self.generate_next_key(case).await,
            NextAction::ShareKey => self.share_key_with_recipients(case).await,
            NextAction::Enqueue => self.enqueue_order(case).await,
            NextAction::Order => self.run_order(case).await,
            NextAction::Cancel => self.cancel_order(case).await,
            NextAction::Sign => self.issue_from_internal_ca(case).await,
            NextAction::Revoke => self.revoke_certificate(case).await,
        };
        if let (Err(error), None) = (&result, case.last_failure()) {
            // Record no retry delay. These attempts never reach the CA, so the job's own backoff is
            // enough.
            let no_pause_ms = 0;
            let mut failure = case.failure_entry(&error.to_string(), self.now_ms(), no_pause_ms);
            failure.retry_ms = failure.at_ms;
            self.write_record(&case.slot, vec![Entry::Failure(Some(failure))]).await?;
        }
        result
    }

    async fn generate_next_key(&self, case: &CertCase<'_>) -> Result<(), CertError> {
        let key = self.vault.generate_key(case.spec.key_type).await?;
        let pair = KeyAndChain { key, chain: String::new() };
        let (key, material) = self.vault.store_key_and_chain(case, pair).await?;
        let entry = Entry::Next(Some(key), material);
        self.update_record(&case.slot, |latest| latest.next_key().is_none().then(|| vec![entry]))
            .await
            .map(drop)
    }

    async fn share_key_with_recipients(&self, case: &CertCase<'_>) -> Result<(), CertError> {
        let (current, pair) = self.current_certificate(case).await?;
        let mut issued = Box::new(current.clone());
        let current = current.clone();
        let (key, material) = self.vault.store_key_and_chain(case, pair).await?;
        // Keep listing the nodes that received the key earlier. A listed node that should no longer
        // have it causes the key to be replaced.
        issued.key.nodes.extend(key.nodes);
        let entries = vec![Entry::Issued(issued, material)];
        self.update_record(&case.slot, move |latest| {
            (latest.record.issued == Some(current)).then_some(entries)
        })
        .await
        .map(drop)
    }

    async fn enqueue_order(&self, case: &CertCase<'_>) -> Result<(), CertError> {
        let written = self.update_record(&case.slot, |latest| {
            if latest.next_action() != NextAction::Enqueue {
                return None;
            }
            let order = latest.queued_order(latest.next_key()?, rand::random());
            Some(vec![Entry::Order(Some(order))])
        });
        written.await.map(drop)
    }

    async fn cancel_order(&self, case: &CertCase<'_>) -> Result<(), CertError> {
        let written = self.update_record(&case.slot, |latest| {
            if latest.next_action() != NextAction::Cancel {
                return None;
            }
            let order = Order { attempt: None, ..latest.record.order.clone()? };
            Some(vec![Entry::Order(Some(order))])
        });
        written.await.map(drop)
    }

    async fn issue_from_internal_ca(&self, case: &CertCase<'_>) -> Result<(), CertError> {
        let Source::Internal { lifetime, .. } = case.source()? else { return Ok(()) };
        let authority = case.fleet.catalog.authority()?;
        let ca_key = match &authority.next_key {
            Some(sealed) => self.decrypt_secret(AUTHORITY, "next-key", Some(sealed)).await?,
            None => self.decrypt_secret(AUTHORITY, "key", Some(&authority.key)).await?,
        };
        let key = self.vault.generate_key(case.spec.key_type).await?;
        let names = case.names.clone()?;
        let chain =
            ca::sign_leaf_certificate(authority, &ca_key, &key, &names, self.now_ms(), lifetime)?;
        self.commit_issued_certificate(case, Chain::checked(&chain, &key)?, key).await
    }

    /// Commits a new certificate, unless another one was issued in the meantime.
    pub(super) async fn commit_issued_certificate(
        &self,
        case: &CertCase<'_>,
        chain: Chain,
        key: String,
    ) -> Result<(), CertError> {
        let Chain { leaf, pem, .. } = chain;
        let until = rfc3339(leaf.until_ms);
        let what = format!("was issued by {}: serial {}, until {until}", leaf.issuer, leaf.serial);
        // Store the key before the record that refers to it.
        let (key, material) =
            self.vault.store_key_and_chain(case, KeyAndChain { key, chain: pem }).await?;
        let issued = case.issued_entry(leaf, key, case.source()?, self.now_ms());
        let replaces = case.record.serial().map(str::to_owned);
        let charged = case.buckets_of_issuance();
        let written = self.update_record(&case.slot, move |latest| {
            let mut entries = vec![Entry::Order(None), Entry::Failure(None)];
            if let Source::Acme { directory, .. } = &issued.source {
                entries.push(Entry::Spent(latest.usage_after(directory, charged)));
            }
            entries.push(Entry::Issued(issued.into(), material));
            (latest.record.serial() == replaces.as_deref()).then_some(entries)
        });
        if written.await? {
            self.emit_event(&case.slot.name, &what);
        }
        Ok(())
    }

    async fn revoke_certificate(&self, case: &CertCase<'_>) -> Result<(), CertError> {
        let Some(revocation) = case.record.revocation.clone() else { return Ok(()) };
        let revoking = async {
            let (_, pair) = self.current_certificate(case).await?;
            let leaf = x509::certificates(&pair.chain)?.swap_remove(0);
            let account = issuing_account(case).ok_or_else(|| {
                CertError::Account("the certificate has no ACME account".to_owned())
            })?;
            Ok::<_, CertError>(self.client(account).await?.revoke(&leaf, revocation.reason).await?)
        };
        let (outcome, what) = match revoking.await {
            Ok(()) => (Outcome::Done, format!("was revoked: serial {}", revocation.serial)),
            Err(CertError::Ca(error)) if error.is_transient() => {
                return Err(CertError::Order(format!("it is not revoked yet: {error}")));
            }
            Err(why) => (Outcome::Failed(why.to_string()), format!("was not revoked: {why}")),
        };
        self.emit_event(&case.slot.name, &what);
        // Also discard the key prepared for the next certificate: an attacker who stole the current
        // one could have it too.
        let no_next = Entry::Next(None, Default::default());
        let revocation = Entry::Revocation(Revocation { outcome, ..revocation });
        self.write_record(&case.slot, vec![revocation, no_next]).await
    }

    /// Fetches the CA's renewal window and returns the delay until the next check. If the request
    /// fails, the last window stays in effect.
    pub(super) async fn fetch_renewal_window(&self, case: &CertCase<'_>) -> Option<Duration> {
        let leaf = &case.record.issued.as_ref()?.leaf;
        let account = issuing_account(case)?;
        let id = leaf.renewal_id.as_ref()?;
        let min_delay = WINDOW_CHECK_MIN.min(Duration::from_millis(leaf.life_ms() / 100));
        if let Some(left) = self.window_pause(account) {
            return Some(left);
        }
        let fetching = async {
            Ok::<_, CertError>(self.client(account).await?.fetch_renewal_window(id).await?)
        };
        let (range, next_check) = match fetching.await {
            Ok(Some(suggested)) => suggested,
            Ok(None) => return Some(WINDOW_CHECK_MAX),
            Err(error) => {
                self.record_pause(account, CaRequestKind::Window, &error).await.ok()?;
                return self.window_pause(account).map(|left| left.max(min_delay));
            }
        };
        let window =
            Window { serial: leaf.serial.clone(), from_ms: range.start, until_ms: range.end };
        self.write_record(&case.slot, vec![Entry::Window(window)]).await.ok()?;
        Some(next_check.unwrap_or(WINDOW_CHECK_DEFAULT).clamp(min_delay, WINDOW_CHECK_MAX))
    }

    /// Returns the rest of the pause in requests for renewal windows, if the CA has asked for one.
    fn window_pause(&self, account: &str) -> Option<Duration> {
        self.fleet().pause_of(account, CaRequestKind::Window).map(|(left, _)| left)
    }

    /// Returns the current certificate with its key.
    pub(super) async fn current_certificate<'f>(
        &self,
        case: &CertCase<'f>,
    ) -> Result<(&'f Issued, KeyAndChain), CertError> {
        let Some(issued) = &case.record.issued else {
            return Err(CertError::Unavailable("it is not issued yet".to_owned()));
        };
        let Some(pair) = self.vault.load_key_and_chain(&case.slot, &issued.key).await? else {
            let why = "this node does not have the certificate's key: `peerage cert renew` creates \
                       a new one";
            return Err(CertError::Unavailable(why.to_owned()));
        };
        Ok((issued, pair))
    }
}

/// Returns the account that obtained the current certificate. For an imported one, returns the
/// account that will renew it.
pub(super) fn issuing_account<'f>(case: &CertCase<'f>) -> Option<&'f str> {
    match &case.record.issued.as_ref()?.source {
        Source::Acme { account, .. } => Some(account),
        Source::Imported => case.spec.account(),
        Source::Internal { .. } => None,
    }
}
