//! One attempt at an ACME order. It starts from the CA's view of the recorded order, so it resumes
//! wherever an earlier attempt stopped, on any node.
//!
//! The attempt commits the [`Step`]s `Ordered`, `Challenged`, `Checked` and `Validated`, and then
//! the certificate or the failure. Challenges are committed before they are published, so that
//! another node can withdraw them after a crash.

use std::time::Duration;

use peerage_certs_proto::{
    Bucket, CertCase, Challenge, Entry, Finding, Fleet, Issuer, Limit, NextAction, Order, Plugin,
    SelfCheck, Step,
};
use peerage_host::clock::rfc3339;
use peerage_monitor_proto::tasks::{TaskRecord, TaskStatus};
use peerage_types::time::HumanDuration;
use tokio::time::sleep;
use tracing::{debug, info};

use super::x509::{self, Chain};
use super::{CertContext, CertError};
use crate::acme::{self, Client, OfferedChallenge, Status};
use crate::challenges::{Claim, Proof};

/// Maximum pause of an account's orders after a CA failure without `Retry-After`, in seconds.
const PAUSE_SECONDS: u64 = 10;

/// Maximum number of attempts that reuse one ACME order. It is capped because a CA can leave an
/// order unfinished for days.
const ATTEMPTS_PER_ORDER_MAX: u32 = 3;

/// An order attempt in progress.
struct OrderAttempt<'a> {
    context: &'a CertContext,
    /// The certificate's state when the attempt began.
    case: &'a CertCase<'a>,
    plugin: &'a Plugin,
    directory: &'a str,
    order: Order,
    proof: Option<Proof>,
    /// The CA rate limits that this attempt counts against if it fails. They are consumed by failed
    /// validations, or by the issuance of an unusable certificate.
    limits_consumed: Vec<Bucket>,
}

impl CertContext {
    /// Runs an ACME order that has been granted a permit, until it succeeds, fails, or is no longer
    /// assigned to this node.
    pub(super) async fn run_order(&self, case: &CertCase<'_>) -> Result<(), CertError> {
        let (Issuer::Acme { account: name, plugin, profile }, Some(order), Some(next)) =
            (&case.spec.issuer, case.record.order.clone(), case.next_key())
        else {
            return Ok(());
        };
        let Some(pair) = self.vault.load_key_and_chain(&case.slot, next).await? else {
            // The key is lost. Without its entry, a new one is generated.
            let no_key = Entry::Next(None, Default::default());
            return self.write_record(&case.slot, vec![no_key]).await;
        };
        let account = case.fleet.catalog.account(name)?;
        let attempt_id = order.attempt;
        let mut attempt = OrderAttempt {
            context: self,
            case,
            plugin: case.fleet.catalog.plugin(plugin)?,
            directory: &account.directory,
            order,
            proof: None,
            limits_consumed: Vec::new(),
        };

        // Give up at 90% of the timeout, before other nodes consider the attempt stalled.
        let time_limit = Duration::from_millis(case.attempt_timeout_ms() / 10 * 9);
        let certificate = &case.slot.name;
        let task = self.node.tasks().begin(TaskRecord::new(
            "cert.order",
            certificate,
            format!("certs/{}", certificate),
        ));
        info!(%certificate, account = %name, %plugin, "starting the order");
        let obtaining = attempt.obtain_certificate(name, plugin, profile.as_deref(), &pair.key);
        let outcome = tokio::select! {
            outcome = obtaining => Some(outcome),
            () = sleep(time_limit) => {
                let why = format!("it took longer than {}", HumanDuration(time_limit));
                Some(Err(CertError::Order(why)))
            }
            () = self.wait_for_state(|fleet| is_attempt_over(fleet, case, attempt_id)) => None,
        };
        match &outcome {
            Some(result) => task.end_with(result),
            None => {
                let why = "the certificate order is no longer assigned to this node";
                info!(%certificate, "{why}");
                task.end(TaskStatus::Interrupted, why);
            }
        }

        attempt.clean_up_challenges().await;
        match outcome {
            Some(Ok(chain)) => self.commit_issued_certificate(case, chain, pair.key).await,
            Some(Err(failure)) => {
                if let CertError::Ca(error) = &failure {
                    self.repair_account(name, account, error).await?;
                }
                attempt.record_failure(&failure).await
            }
            None => Ok(()),
        }
    }
}

impl OrderAttempt<'_> {
    async fn obtain_certificate(
        &mut self,
        account: &str,
        plugin: &str,
        profile: Option<&str>,
        key: &str,
    ) -> Result<Chain, CertError> {
        let mut client = self.context.client(account).await?;
        let names = self.case.names.clone()?;
        let claim = Claim {
            plugin: plugin.to_owned(),
            names: names.clone(),
            thumbprint: client.key.thumbprint(),
            account_url: client.account.clone().unwrap_or_default(),
            caa_identities: client.directory.meta.caa_identities.clone(),
        };
        self.proof = Some(self.context.prover.open(claim).await?);

        let mut order = match self.resume_recorded_order(&mut client).await? {
            Some(order) => {
                info!(certificate = %self.case.slot.name, status = ?order.status, "resuming the order");
                order
            }
            None => {
                let replaces = self.case.replaced_renewal_id();
                let order = client.new_order(&names, profile, replaces).await?;
                self.record_new_order(order).await?
            }
        };
        if order.status == Status::Pending {
            order = self.validate_names(&mut client, order, &names).await?;
        }
        if order.status == Status::Ready {
            self.commit_step(Step::Validated, None).await?;
            debug!(certificate = %self.case.slot.name, "submitting the signing request");
            order = client.finalize(order, &x509::build_signing_request(key, &names)?).await?;
        }
        let order = client.wait_while(order, Status::Processing).await?;
        if order.status != Status::Valid {
            return Err(CertError::Order(self.failure_reason(&mut client, &order).await?));
        }

        debug!(certificate = %self.case.slot.name, "downloading the chain");
        let pem = client.chain(&order).await?;
        self.accept_chain(&pem, key, &names)
    }

    /// Checks the chain that the CA has issued.
    fn accept_chain(&mut self, pem: &str, key: &str, names: &[String]) -> Result<Chain, CertError> {
        // The order is finished and has been charged, even if its certificate is unusable.
        self.order.url = None;
        self.limits_consumed = self.case.buckets_of_issuance();

        let chain = Chain::checked(pem, key)?;
        if let Some(name) = names.iter().find(|name| !chain.leaf.names.contains(name)) {
            return Err(CertError::InvalidCertificate(format!(
                "the CA left {name} out of the certificate"
            )));
        }
        // Reject a certificate that has already used up 90% of its lifetime, because it would be
        // renewed in an endless loop.
        let used_thousandths = 900;
        if chain.leaf.at_ms(used_thousandths) < self.context.now_ms() {
            return Err(CertError::InvalidCertificate(
                "the new certificate is about to expire: check this node's clock".to_owned(),
            ));
        }
        Ok(chain)
    }

    /// Returns the recorded order, if the CA still has it and it has not failed.
    async fn resume_recorded_order(
        &self,
        client: &mut Client,
    ) -> Result<Option<acme::Order>, CertError> {
        let Some(url) = &self.order.url else { return Ok(None) };
        match client.order(url).await {
            Err(error) if error.is_transient() => Err(error.into()),
            order => Ok(order.ok().filter(|order| order.status != Status::Invalid)),
        }
    }

    /// Commits the URL of a new order.
    async fn record_new_order(&mut self, order: acme::Order) -> Result<acme::Order, CertError> {
        self.order.url = Some(order.url.clone());
        let charged = self.case.buckets().into_iter().filter(|(limit, _)| *limit == Limit::Orders);
        let usage = Entry::Spent(self.case.usage_after(self.directory, charged));
        self.commit_step(Step::Ordered, Some(usage)).await?;
        Ok(order)
    }

    /// Has the CA validate the names of a pending order. If the plugin can publish only a few
    /// challenges at once, that takes several rounds.
    async fn validate_names(
        &mut self,
        client: &mut Client,
        mut order: acme::Order,
        names: &[String],
    ) -> Result<acme::Order, CertError> {
        let mut remaining = self.pending_challenges(client, &order, names).await?;
        loop {
            let round = remaining.drain(..remaining.len().min(self.plugin.challenges_at_once()));
            let (challenges, offers): (Vec<_>, Vec<_>) = round.unzip();
            self.record_challenges(challenges).await?;
            self.publish_and_check_challenges().await?;
            debug!(certificate = %self.case.slot.name, "asking the CA to validate");
            for offer in &offers {
                client.accept(offer).await?;
            }
            let failed;
            (order, failed) =
                client.wait_for_validation(order, &offers, remaining.is_empty()).await?;
            if let Some(why) = failed.and_then(|authorization| authorization.failure()) {
                return Err(CertError::Order(why));
            }
            if remaining.is_empty() || order.status != Status::Pending {
                return Ok(order);
            }
        }
    }

    /// Returns the challenges of the plugin's type that the CA has yet to validate.
    async fn pending_challenges(
        &self,
        client: &mut Client,
        order: &acme::Order,
        names: &[String],
    ) -> Result<Vec<(Challenge, OfferedChallenge)>, CertError> {
        let kind = self.plugin.challenge_type();
        let mut pending = Vec::new();
        let authorizations = client.authorizations(order).await?;
        for authorization in
            authorizations.iter().filter(|authorization| authorization.status == Status::Pending)
        {
            let name = authorization.name();
            if !names.iter().any(|ordered| ordered.trim_start_matches("*.") == authorization.host())
            {
                return Err(CertError::Order(format!(
                    "the CA requested validation of {name:?}, which was not ordered"
                )));
            }
            let offer = authorization.challenges.iter().find(|offer| offer.kind == kind);
            let offer = offer
                .ok_or_else(|| CertError::Order(format!("the CA offers no {kind} for {name}")))?;
            pending.push((Challenge { name, token: offer.token.clone() }, offer.clone()));
        }
        Ok(pending)
    }

    /// Commits the challenges to publish, and withdraws those of an earlier round or attempt.
    async fn record_challenges(&mut self, challenges: Vec<Challenge>) -> Result<(), CertError> {
        self.order.challenges.retain(|earlier| !challenges.contains(earlier));
        self.withdraw_challenges().await;
        self.order.challenges = challenges;
        self.commit_step(Step::Challenged, None).await
    }

    /// Publishes the challenges, checks that they are visible (the pre-flight check), and commits
    /// the findings.
    async fn publish_and_check_challenges(&mut self) -> Result<(), CertError> {
        let Some(proof) = &self.proof else { return Ok(()) };
        let challenges = &self.order.challenges;
        debug!(certificate = %self.case.slot.name, "publishing the challenges");
        proof.publish(challenges).await?;
        sleep(Duration::from_secs(self.plugin.validation_delay)).await;
        let findings = match self.plugin.self_check {
            SelfCheck::Off => Vec::new(),
            _ => {
                debug!(certificate = %self.case.slot.name, "running the pre-flight check");
                proof.check(challenges, Duration::from_secs(self.plugin.self_check_timeout)).await
            }
        };

        let fault = findings.iter().find_map(|Finding { from, name, target, fault }| {
            Some(format!("{} checked {} at {}: {}", from, name, target, fault.as_ref()?))
        });
        let findings = Some(Entry::Findings(findings));
        if let Some(fault) = fault {
            if self.plugin.self_check == SelfCheck::Require {
                self.commit_step(Step::Challenged, findings).await?;
                return Err(CertError::Order(format!(
                    "the pre-flight check failed, so the CA was not contacted: {fault}"
                )));
            }
            let warning = format!("may fail, according to the pre-flight check: {fault}");
            self.context.emit_event(&self.case.slot.name, &warning);
        }
        self.commit_step(Step::Checked, findings).await
    }

    /// Returns the CA's explanation of why an order failed.
    async fn failure_reason(
        &mut self,
        client: &mut Client,
        order: &acme::Order,
    ) -> Result<String, CertError> {
        self.order.url = None;
        let mut reasons = Vec::new();
        for authorization in client.authorizations(order).await? {
            if let Some(why) = authorization.failure() {
                reasons.push(why);
                self.limits_consumed.push((Limit::Failures, authorization.host().to_owned()));
            }
        }
        if !reasons.is_empty() {
            return Ok(reasons.join("; "));
        }
        Ok(match &order.error {
            Some(problem) => format!("the CA marked the order as invalid: {problem}"),
            None => "the CA marked the order as invalid without a reason".to_owned(),
        })
    }

    /// Records the order's progress in the replica, unless another attempt has taken over.
    async fn commit_step(
        &mut self,
        step: Step,
        extra_entry: Option<Entry>,
    ) -> Result<(), CertError> {
        self.order.step = step;
        self.order.at_ms = self.context.now_ms();
        let attempt_id = self.order.attempt;
        let entries =
            [Entry::Order(Some(self.order.clone()))].into_iter().chain(extra_entry).collect();
        let written = self.context.update_record(&self.case.slot, move |latest| {
            is_current_attempt(latest, attempt_id).then_some(entries)
        });
        if !written.await? {
            let why = "another node has taken over the certificate order";
            return Err(CertError::Order(why.to_owned()));
        }
        info!(certificate = %self.case.slot.name, ?step, "the order has completed a step");
        Ok(())
    }

    async fn withdraw_challenges(&self) {
        if let Some(proof) = &self.proof
            && !self.order.challenges.is_empty()
        {
            debug!(certificate = %self.case.slot.name, "withdrawing the challenges");
            proof.withdraw(&self.order.challenges).await;
        }
    }

    /// Withdraws the challenges, unless another node has taken over the order and needs them.
    async fn clean_up_challenges(&mut self) {
        let fleet = self.context.fleet();
        if let Some(recorded) = &fleet.catalog.record(&self.case.slot).order
            && recorded.holder != fleet.me
        {
            self.order.challenges.retain(|challenge| !recorded.challenges.contains(challenge));
        }
        self.withdraw_challenges().await;
        if let Some(proof) = self.proof.take() {
            proof.close().await;
        }
    }

    /// Ends the attempt, and commits its error and the time of the next attempt.
    async fn record_failure(self, failure: &CertError) -> Result<(), CertError> {
        let Self { context, case, mut order, limits_consumed, directory, .. } = self;
        let now_ms = context.now_ms();
        let attempt_id = order.attempt.take();
        let directory = directory.to_owned();
        let pause_end_ms = match failure {
            CertError::Ca(error)
                if error.is_transient() || error.is_problem("accountDoesNotExist") =>
            {
                let default_pause = Duration::from_secs(case.spec.retry.min(PAUSE_SECONDS));
                now_ms + error.retry_after().unwrap_or(default_pause).as_millis() as u64
            }
            _ => 0,
        };
        let failed_attempt = case.failure_entry(&failure.to_string(), now_ms, pause_end_ms);
        if failed_attempt.count.is_multiple_of(ATTEMPTS_PER_ORDER_MAX) {
            order.url = None;
        }

        let again = rfc3339(failed_attempt.retry_ms.max(pause_end_ms));
        let what =
            format!("was not issued, and will be retried at {again}: {}", failed_attempt.words);
        let written = context.update_record(&case.slot, move |latest| {
            let spent = latest.usage_after(&directory, limits_consumed);
            let entries = [
                Entry::Order(Some(order)),
                Entry::Failure(Some(failed_attempt)),
                Entry::Spent(spent),
            ];
            is_current_attempt(latest, attempt_id).then(|| entries.into())
        });
        if written.await? {
            context.emit_event(&case.slot.name, &what);
        }
        Ok(())
    }
}

/// Returns whether `attempt` is the order attempt that the certificate's record currently names.
fn is_current_attempt(case: &CertCase, attempt: Option<u64>) -> bool {
    case.record.order.as_ref().is_some_and(|order| order.attempt == attempt)
}

/// Returns whether an attempt has ended, or is no longer assigned to this node.
fn is_attempt_over(fleet: &Fleet, case: &CertCase, attempt: Option<u64>) -> bool {
    let Some(latest) = fleet.case(&case.slot) else { return true };
    !is_current_attempt(&latest, attempt) || latest.next_action() != NextAction::Order
}
