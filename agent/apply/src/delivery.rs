//! Delivers notifications and metrics to the target that a document describes.

use std::collections::BTreeMap;
use std::slice;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use peerage_api::ApiError;
use peerage_api::settings::apply_status::TestTarget;
use peerage_crdt::{Path, Replica};
use peerage_egress::{DeliveryError, Egress, RefusedRecipient, compose};
use peerage_helper::HelperClient;
use peerage_helper_proto::Request;
use peerage_monitor_proto::metrics;
use peerage_monitor_proto::metrics::{Payload, Report};
use peerage_monitor_proto::notify::{
    ChatTarget, EventId, FailureKind, Mail, Notification, NotificationMessage, Pause, Severity,
    Target,
};
use peerage_node::membership::Membership;
use peerage_settings::{TYPE, applies_to_node};
use peerage_types::web_request::WebRequest;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::{Instant, timeout};

use super::queue::{query_replica, read_decrypted};
use crate::lock;

/// Name of the allowlisted command that sends mail for `sendmail` targets.
const SENDMAIL: &str = "sendmail";

/// Maximum number of consecutive messages that a server may reject before an attempt ends.
const REJECTIONS_MAX: usize = 8;

/// Time after which an attempt starts no further request, so that the timeout does not cut one off.
const BATCH_TIME_MAX: Duration = Duration::from_secs(5);

/// Timeout of a connection that only checks a target.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A callback that collects this node's metrics.
pub type MetricsSource =
    Arc<dyn Fn() -> BoxFuture<'static, Result<Report, ApiError>> + Send + Sync>;

/// Sends notifications and metrics to the targets of one cluster. Cheap to clone.
#[derive(Clone)]
pub(super) struct TargetSender {
    pub(super) membership: Arc<Membership>,
    pub(super) helper: HelperClient,
    pub(super) egress: Egress,
    pub(super) metrics_source: MetricsSource,
    /// For each metric server that answered with `Retry-After`: when that time ends, and the answer.
    pub(super) metrics_paused_until: Arc<Mutex<BTreeMap<Path, (Instant, String)>>>,
}

#[derive(Default)]
pub(super) struct DeliveryResult {
    /// The events that the target accepted.
    pub(super) sent: Vec<EventId>,
    /// The events that the target rejected although it accepted a later one. They are not retried.
    pub(super) rejected: Vec<EventId>,
    /// The recipients that did not get a mail which others got.
    pub(super) refused_recipients: Vec<RefusedRecipient>,
    /// The error that ended the attempt.
    pub(super) error: Option<DeliveryError>,
}

impl DeliveryResult {
    fn is_refused(&self) -> bool {
        let kind = self.error.as_ref().map(|error| error.kind);
        matches!(kind, Some(FailureKind::Refused | FailureKind::MessageRejected))
    }

    /// Describes what did not arrive, if anything.
    pub(super) fn failure(&self) -> Option<String> {
        let mut problems = Vec::from_iter(self.error.iter().map(ToString::to_string));
        problems.extend(self.refused_recipients.iter().map(ToString::to_string));
        if !self.refused_recipients.is_empty() {
            problems.push("the other recipients got the mail".to_owned());
        }
        if !self.rejected.is_empty() {
            problems.push(format!(
                "notifications whose content the server rejected were dropped: {}",
                self.rejected.len()
            ));
        }
        (!problems.is_empty()).then(|| problems.join("; "))
    }
}

impl TargetSender {
    /// Sends this node's current metrics, unless the server has asked for a pause.
    pub(super) async fn send_metrics(&self, to: &Path) -> Result<(), DeliveryError> {
        lock(&self.metrics_paused_until).retain(|_, (until, _)| *until > Instant::now());
        if let Some((_, why)) = lock(&self.metrics_paused_until).get(to) {
            return Err(format!("{why}, and asked to retry later").into());
        }
        let target: metrics::Target = read_decrypted(&self.membership, to).await?;
        let report = (self.metrics_source)().await.map_err(|error| error.message)?;
        let payload = target.payload(&report);
        let host = &target.server;
        with_timeout(target.timeout(), async {
            match &payload {
                Payload::Datagrams(packets) => {
                    self.egress.send_packets(host, target.port, packets).await?
                }
                Payload::Stream(text) => self.egress.send_text(host, target.port, text).await?,
                Payload::Request(request) => self
                    .egress
                    .deliver_request(request)
                    .await
                    .inspect_err(|error| self.pause_if_asked(to, error))?,
            }
            Ok(())
        })
        .await
    }

    fn pause_if_asked(&self, server: &Path, error: &DeliveryError) {
        // Only the length of the pause is used, so it needs no target name.
        let earlier_failures = 0;
        if let FailureKind::RetryAfter(_) = error.kind
            && let Some(pause) = Pause::after("", error.kind, earlier_failures)
        {
            let until = Instant::now() + pause.duration();
            lock(&self.metrics_paused_until).insert(server.clone(), (until, error.why.clone()));
        }
    }

    pub(super) fn test_message(&self, target: &Path, who: &str, at_ms: u64) -> NotificationMessage {
        let roster = self.membership.roster();
        let witness = roster.name_of(&self.membership.me);
        let notification = Notification {
            id: EventId::NONE,
            at_ms,
            severity: Severity::Info,
            kind: "test".to_owned(),
            node: witness.clone(),
            path: target.to_string(),
            message: format!("{who} sent this test to {target}"),
        };
        NotificationMessage { datacenter: roster.datacenter_name.clone(), witness, notification }
    }

    /// Opens a connection to the server of a target that this node may send to, and closes it again.
    pub(super) async fn connect_to_target(&self, to: &Path) -> Result<(), DeliveryError> {
        // A document that cannot be read has a status of its own.
        let Ok(fields) = read_decrypted::<BTreeMap<String, Value>>(&self.membership, to).await
        else {
            return Ok(());
        };
        if !applies_to_node(&fields, &self.membership.roster(), &self.membership.me) {
            return Ok(());
        }
        let fields = Value::from_iter(fields);
        // This message is not sent. It only serves to build a request, whose server is dialled.
        let message = self.test_message(to, "", 0);
        let connect = async {
            let request = match (ChatTarget::deserialize(&fields), Target::deserialize(&fields)) {
                (Ok(chat), _) => chat.request(&message),
                (_, Ok(Target::Gotify(gotify))) => gotify.request(&message),
                (_, Ok(Target::Webhook(webhook))) => {
                    webhook.request(&message).map_err(|error| error.to_string())?
                }
                (_, Ok(Target::Smtp(smtp))) => {
                    self.egress.connect_tcp(&smtp.server, smtp.port()).await?;
                    return Ok(());
                }
                _ => return Ok(()),
            };
            Ok(self.egress.connect_for(&request).await?)
        };
        with_timeout(CONNECT_TIMEOUT, connect).await
    }

    /// Delivers messages, either as one email or as one HTTP request each. With `only_to`, a mail
    /// goes to that recipient alone, if the target still names it.
    pub(super) async fn deliver_notifications(
        &self,
        to: &Path,
        messages: &[NotificationMessage],
        only_to: Option<&str>,
    ) -> DeliveryResult {
        let mut result = DeliveryResult::default();
        let sending = self.send_to_target(to, messages, only_to, &mut result);
        result.error = with_timeout(TestTarget::TIMEOUT, sending).await.err();
        result
    }

    /// Like [`deliver_notifications`](Self::deliver_notifications), after several refusals. The server
    /// may object to the content of the oldest message only, so the newest is tried too. If that is
    /// accepted and the oldest is refused again, the oldest is dropped.
    pub(super) async fn deliver_past_refused(
        &self,
        to: &Path,
        messages: &[NotificationMessage],
    ) -> DeliveryResult {
        let started = Instant::now();
        let attempt = self.deliver_notifications(to, messages, None).await;
        let [oldest, .., newest] = messages else { return attempt };
        if !attempt.is_refused() || !attempt.sent.is_empty() || started.elapsed() > BATCH_TIME_MAX {
            return attempt;
        }
        let mut result = self.deliver_notifications(to, slice::from_ref(newest), None).await;
        if result.error.is_none() {
            let retry = self.deliver_notifications(to, slice::from_ref(oldest), None).await;
            if retry.is_refused() {
                result.rejected.push(oldest.notification.id);
            }
            result.sent.extend(retry.sent);
        }
        result
    }

    async fn send_to_target(
        &self,
        to: &Path,
        messages: &[NotificationMessage],
        only_to: Option<&str>,
        result: &mut DeliveryResult,
    ) -> Result<(), DeliveryError> {
        let mut fields: Value = read_decrypted(&self.membership, to).await?;
        if let Some(address) = only_to {
            let mut recipients = fields["mailto"].as_array().into_iter().flatten();
            if !recipients.any(|recipient| recipient == address) {
                // The target no longer names this recipient, so there is nothing to send.
                return Ok(());
            }
            fields["mailto"] = Value::from_iter([address]);
        }
        // Discard serde's message, because it could quote a secret.
        let invalid =
            |_| format!("{to} is invalid for its section: see `peerage settings get {to}`");
        if fields[TYPE].as_str().is_some_and(|name| ChatTarget::TYPES.contains(&name)) {
            let chat = ChatTarget::deserialize(fields).map_err(invalid)?;
            return self.send_each(messages, |message| Ok(chat.request(message)), result).await;
        }
        match Target::deserialize(fields).map_err(invalid)? {
            Target::Gotify(gotify) => {
                return self
                    .send_each(messages, |message| Ok(gotify.request(message)), result)
                    .await;
            }
            Target::Webhook(webhook) => {
                let request = |message: &NotificationMessage| {
                    Ok(webhook.request(message).map_err(|error| error.to_string())?)
                };
                return self.send_each(messages, request, result).await;
            }
            Target::Smtp(smtp) => {
                let mail = compose(&self.with_default_sender(smtp.mail.clone()).await, messages)?;
                result.refused_recipients = self.egress.deliver_mail(&smtp, &mail).await?;
            }
            Target::Sendmail(mail) => {
                let mail = compose(&self.with_default_sender(mail).await, messages)?.formatted();
                let input = String::from_utf8_lossy(&mail).replace("\r\n", "\n");
                let command = SENDMAIL.to_owned();
                self.helper
                    .request(&Request::Run { command, input, has_secrets: false, loads: None })
                    .await
                    .map_err(|error| error.to_string())?;
            }
        }
        result.sent.extend(messages.iter().map(|message| message.notification.id));
        Ok(())
    }

    /// Fills in `email_from` of the cluster's options, unless the target has its own sender.
    async fn with_default_sender(&self, mail: Mail) -> Mail {
        let default = query_replica(&self.membership, default_sender).await.flatten();
        // Version 0.1 ignored the option, and may have stored one that is no valid address.
        let default = default.filter(|address| address.parse::<lettre::Address>().is_ok());
        Mail { from_address: mail.from_address.or(default), ..mail }
    }

    /// Sends one request per message, in order, and stops at the first failure. The exception is a
    /// message whose content the server rejects: it must not block the later ones.
    async fn send_each(
        &self,
        messages: &[NotificationMessage],
        request: impl Fn(&NotificationMessage) -> Result<WebRequest, DeliveryError>,
        result: &mut DeliveryResult,
    ) -> Result<(), DeliveryError> {
        let mut outcome = Ok(());
        // These count as rejected only once the server has accepted a later message.
        let mut pending_rejections = Vec::new();
        let started = Instant::now();
        for message in messages.iter().take_while(|_| started.elapsed() < BATCH_TIME_MAX) {
            outcome = self.egress.deliver_request(&request(message)?).await;
            match &outcome {
                Ok(()) => {
                    result.rejected.append(&mut pending_rejections);
                    result.sent.push(message.notification.id);
                }
                Err(error)
                    if error.kind == FailureKind::MessageRejected
                        && pending_rejections.len() < REJECTIONS_MAX =>
                {
                    pending_rejections.push(message.notification.id);
                }
                Err(_) => break,
            }
        }
        outcome
    }
}

pub(super) async fn with_timeout(
    limit: Duration,
    sending: impl Future<Output = Result<(), DeliveryError>>,
) -> Result<(), DeliveryError> {
    timeout(limit, sending)
        .await
        .map_err(|_| format!("the server did not answer within {} s", limit.as_secs()))?
}

fn default_sender(replica: &Replica) -> Option<String> {
    let options = replica.document(&Path::setting("options").ok()?)?;
    Some(options.value("email_from")?.as_str()?.to_owned())
}
