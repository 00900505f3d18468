//! Delivers notifications and metrics to the target that a document describes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use peerage_api::apply_status::TestTarget;
use peerage_crdt::Path;
use peerage_helper::HelperClient;
use peerage_model::helper::Request;
use peerage_model::metrics::{self, Payload, Report};
use peerage_model::notify::{EventId, NotificationMessage, Target};
use peerage_node::membership::Membership;
use peerage_types::web_request::WebRequest;
use tokio::time::timeout;

use super::queue::read_decrypted;
use crate::egress::{Egress, compose};

/// Name of the allowlisted command that sends mail for `sendmail` targets.
const SENDMAIL: &str = "sendmail";

/// A callback that collects this node's metrics.
pub type MetricsSource = Arc<dyn Fn() -> BoxFuture<'static, Result<Report, String>> + Send + Sync>;

/// Sends notifications and metrics to the targets of one cluster. Cheap to clone.
#[derive(Clone)]
pub(super) struct TargetSender {
    pub(super) membership: Arc<Membership>,
    pub(super) helper: HelperClient,
    pub(super) egress: Egress,
    pub(super) metrics_source: MetricsSource,
}

/// The result of delivering a batch of messages.
pub(super) struct DeliveryResult {
    /// The events that the target accepted.
    pub(super) sent: Vec<EventId>,
    /// The delivery error, if the target did not accept all events.
    pub(super) failure: Option<String>,
}

impl TargetSender {
    /// Sends this node's current metrics.
    pub(super) async fn send_metrics(&self, to: &Path) -> Result<(), String> {
        let target: metrics::Target = read_decrypted(&self.membership, to).await?;
        let (payload, host) = (target.payload(&(self.metrics_source)().await?), &target.server);
        with_timeout(target.timeout(), async {
            match &payload {
                Payload::Datagrams(packets) => {
                    self.egress.send_packets(host, target.port, packets).await
                }
                Payload::Stream(text) => self.egress.send_text(host, target.port, text).await,
                Payload::Request(request) => self.egress.send_request(request).await,
            }
        })
        .await
    }

    /// Delivers messages, either as one email or as one HTTP request each.
    pub(super) async fn deliver_notifications(
        &self,
        to: &Path,
        messages: &[NotificationMessage],
    ) -> DeliveryResult {
        let mut sent = Vec::new();
        let failure =
            with_timeout(TestTarget::TIMEOUT, self.send_to_target(to, messages, &mut sent))
                .await
                .err();
        DeliveryResult { sent, failure }
    }

    async fn send_to_target(
        &self,
        to: &Path,
        messages: &[NotificationMessage],
        sent: &mut Vec<EventId>,
    ) -> Result<(), String> {
        match read_decrypted(&self.membership, to).await? {
            Target::Gotify(to) => {
                return self.send_as_http_requests(messages, |one| Ok(to.request(one)), sent).await;
            }
            Target::Webhook(to) => {
                return self.send_as_http_requests(messages, |one| to.request(one), sent).await;
            }
            Target::Smtp(to) => self.egress.send_mail(&to, &compose(&to.mail, messages)?).await?,
            Target::Sendmail(mail) => {
                let mail = compose(&mail, messages)?.formatted();
                let input = String::from_utf8_lossy(&mail).replace("\r\n", "\n");
                let command = SENDMAIL.to_owned();
                self.helper
                    .request(&Request::Run { command, input, has_secrets: false, loads: None })
                    .await?;
            }
        }
        sent.extend(messages.iter().map(|message| message.notification.id));
        Ok(())
    }

    /// Sends one request per message. A rejected message does not block the later ones.
    async fn send_as_http_requests(
        &self,
        messages: &[NotificationMessage],
        request: impl Fn(&NotificationMessage) -> Result<WebRequest, String>,
        sent: &mut Vec<EventId>,
    ) -> Result<(), String> {
        let mut outcome = Ok(());
        for message in messages {
            match self.egress.send_request(&request(message)?).await {
                Ok(()) => sent.push(message.notification.id),
                failed => outcome = failed,
            }
        }
        outcome
    }
}

pub(super) async fn with_timeout(
    limit: Duration,
    sending: impl Future<Output = Result<(), String>>,
) -> Result<(), String> {
    let late = |_| Err(format!("the server did not answer within {} s", limit.as_secs()));
    timeout(limit, sending).await.unwrap_or_else(late)
}
