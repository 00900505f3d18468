//! Builds the entries that a node writes to a certificate's record as an order progresses.

use peerage_types::id::NodeId;

use super::budget::{Bucket, buckets_for_new_certificate};
use super::{
    CertCase, Deployed, FailedAttempt, Issued, Key, Leaf, Limit, Limits, Order, RateLimitUsage,
    Source, Step, digest, retry_delay_ms,
};

/// Maximum number of rate-limit usage entries per record.
const SPENT_MAX: usize = 256;

/// Maximum stored length of a failure message, in characters.
const MESSAGE_CHARS_MAX: usize = 2000;

impl<'f> CertCase<'f> {
    /// Returns the order entry for a new attempt by this node. It resumes the existing order at the
    /// CA if the names, issuer and key are unchanged.
    pub fn queued_order(&self, key: &Key, attempt: u64) -> Order {
        let previous_order = self.record.order.as_ref();
        let subject = self.order_inputs_hash(key);
        Order {
            holder: self.fleet.me,
            attempt: Some(attempt),
            step: Step::Queued,
            at_ms: self.fleet.now_ms,
            subject,
            replaces: self.record.serial().map(str::to_owned),
            url: previous_order
                .filter(|order| order.subject == subject)
                .and_then(|order| order.url.clone()),
            challenges: previous_order.map(|order| order.challenges.clone()).unwrap_or_default(),
        }
    }

    /// Returns the entry for a certificate that was issued at `at_ms` under the current spec.
    pub fn issued_entry(&self, leaf: Leaf, key: Key, source: Source, at_ms: u64) -> Issued {
        let window = self.record.window.as_ref();
        let previous = self.record.issued.as_ref();
        let hurried = previous
            .filter(|issued| issued.source == source)
            .map_or(0, |issued| issued.next_early_renewal_count(window));
        let ordered = self.names_hash();
        let fulfils = self.renewal_requested_ms();
        Issued { leaf, ordered, key, source, at_ms, fulfils, hurried }
    }

    /// Returns the record entry for an attempt that failed at `at_ms`. `pause_ms` is the end of the
    /// pause that the CA requested, or 0 if it requested none.
    pub fn failure_entry(&self, message: &str, at_ms: u64, pause_ms: u64) -> FailedAttempt {
        let count = self.last_failure().map_or(1, |before| before.count.saturating_add(1));
        // The retry delay shrinks as the certificate's expiry gets closer, so pass the distance to
        // the expiry.
        let left_ms =
            self.record.issued.as_ref().map(|issued| issued.leaf.until_ms.abs_diff(at_ms));
        FailedAttempt {
            words: message.chars().take(MESSAGE_CHARS_MAX).collect(),
            count,
            at_ms,
            retry_ms: at_ms + retry_delay_ms(self.spec.retry, count, left_ms),
            pause_ms,
            account: self.spec.account().map(str::to_owned),
            basis: self.retry_trigger_hash(),
            after: self.record.serial().map(str::to_owned),
        }
    }

    /// Returns the current certificate's renewal ID, for the `replaces` field of a new order (RFC
    /// 9773). Returns `None` if the names, CA or account have changed, because only the issuing CA
    /// and account know the ID.
    pub fn replaced_renewal_id(&self) -> Option<&'f str> {
        let issued = self.record.issued.as_ref()?;
        let has_same_source = self.source().is_ok_and(|source| source == issued.source);
        if !has_same_source || issued.ordered != self.names_hash() {
            return None;
        }
        issued.leaf.renewal_id.as_deref()
    }

    /// Returns the rate-limit buckets that the next certificate is charged to. A renewal is charged
    /// only to the bucket for its exact set of names, and to none if it happens inside the CA's
    /// renewal window.
    pub fn buckets(&self) -> Vec<Bucket> {
        let (Some(account), Ok(names)) = (self.spec.account(), &self.names) else {
            return Vec::new();
        };
        let Ok(acme_account) = self.fleet.catalog.account(account) else { return Vec::new() };
        let window = self.record.window.as_ref();
        let is_exempt = window
            .is_some_and(|window| (window.from_ms..window.until_ms).contains(&self.fleet.now_ms))
            && self.replaced_renewal_id().is_some();
        if is_exempt || acme_account.limits() == Limits::None {
            return Vec::new();
        }

        let is_renewal = self.record.issued.as_ref().is_some_and(|issued| {
            issued.leaf.names == *names
                && matches!(&issued.source, Source::Acme { directory, .. } if *directory == acme_account.directory)
        });
        // An order that is already open at the CA is resumed, and is not a new one.
        let is_open = self.record.order.as_ref().is_some_and(|order| order.url.is_some());
        let mut buckets = buckets_for_new_certificate(account, names);
        buckets.retain(|(limit, _)| match limit {
            Limit::Orders => !is_renewal && !is_open,
            Limit::Domain => !is_renewal,
            Limit::Set | Limit::Failures => true,
        });
        buckets
    }

    /// Returns the [buckets](Self::buckets) that the CA charges at issuance, not when the order is
    /// opened.
    pub fn buckets_of_issuance(&self) -> Vec<Bucket> {
        self.buckets().into_iter().filter(|(limit, _)| *limit != Limit::Orders).collect()
    }

    /// Returns the record's usage list after charging these buckets.
    pub fn usage_after(
        &self,
        directory: &str,
        charged: impl IntoIterator<Item = Bucket>,
    ) -> Vec<RateLimitUsage> {
        let ca = digest(&directory);
        let at_ms = self.fleet.now_ms;
        let weight = self.fleet.order_cost_percent();
        let new = charged.into_iter().map(|(limit, subject)| RateLimitUsage {
            ca,
            limit,
            subject,
            at_ms,
            weight,
        });
        let old = self.record.spent.iter().filter(|spent| spent.is_relevant(at_ms)).cloned();
        new.chain(old).take(SPENT_MAX).collect()
    }

    /// Returns a hash of the current certificate and its deployment target, or `None` if there is
    /// no certificate.
    pub fn deployment_hash(&self) -> Option<u64> {
        let Issued { leaf, at_ms, .. } = self.record.issued.as_ref()?;
        Some(digest(&(&leaf.serial, at_ms, &self.spec.files, self.spec.web)))
    }

    /// Returns a node's result of deploying the current certificate, or `None` if it has not tried
    /// yet.
    pub fn deployment_status(&self, node: NodeId) -> Option<&'f Deployed> {
        let deployed = self.fleet.catalog.record(&self.slot.of(Some(node))).deployed.as_ref()?;
        if Some(deployed.subject) != self.deployment_hash() {
            return None;
        }
        // A failure no longer counts once something has changed that triggers a retry.
        if deployed.fault.is_some() && deployed.basis != self.retry_trigger_hash() {
            return None;
        }
        Some(deployed)
    }
}
