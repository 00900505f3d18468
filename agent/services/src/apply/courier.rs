//! Delivers notifications and metrics to the target that a document describes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use peerage_api::effects::TestTarget;
use peerage_crdt::Path;
use peerage_helper::Hands;
use peerage_model::hands::Request;
use peerage_model::metrics::{self, Payload, Report};
use peerage_model::notify::{EventId, Letter, Target};
use peerage_node::membership::Membership;
use peerage_types::web_request::WebRequest;
use tokio::time::timeout;

use super::due::opened;
use crate::outside::{Outside, compose};

/// Name of the allowlisted command that sends mail for `sendmail` targets.
const SENDMAIL: &str = "sendmail";

/// A callback that collects this node's metrics.
pub type Meter = Arc<dyn Fn() -> BoxFuture<'static, Result<Report, String>> + Send + Sync>;

/// Sends notifications and metrics to the targets of one cluster. Cheap to clone.
#[derive(Clone)]
pub(super) struct Courier {
    pub(super) membership: Arc<Membership>,
    pub(super) hands: Hands,
    pub(super) outside: Outside,
    pub(super) meter: Meter,
}

/// The result of delivering a batch of messages.
pub(super) struct Delivery {
    /// The events that the target accepted.
    pub(super) sent: Vec<EventId>,
    /// The error, if not all were accepted.
    pub(super) failure: Option<String>,
}

impl Courier {
    /// Sends this node's current metrics.
    pub(super) async fn report(&self, to: &Path) -> Result<(), String> {
        let target: metrics::Target = opened(&self.membership, to).await?;
        let (payload, host) = (target.payload(&(self.meter)().await?), &target.server);
        within(target.timeout(), async {
            match &payload {
                Payload::Datagrams(packets) => {
                    self.outside.send_packets(host, target.port, packets).await
                }
                Payload::Stream(text) => self.outside.send_text(host, target.port, text).await,
                Payload::Request(request) => self.outside.send_request(request).await,
            }
        })
        .await
    }

    /// Delivers messages, either as one email or as one HTTP request each.
    pub(super) async fn deliver(&self, to: &Path, letters: &[Letter]) -> Delivery {
        let mut sent = Vec::new();
        let failure = within(TestTarget::PATIENCE, self.send(to, letters, &mut sent)).await.err();
        Delivery { sent, failure }
    }

    async fn send(
        &self,
        to: &Path,
        letters: &[Letter],
        sent: &mut Vec<EventId>,
    ) -> Result<(), String> {
        match opened(&self.membership, to).await? {
            Target::Gotify(to) => return self.each(letters, |one| Ok(to.request(one)), sent).await,
            Target::Webhook(to) => return self.each(letters, |one| to.request(one), sent).await,
            Target::Smtp(to) => self.outside.send_mail(&to, &compose(&to.mail, letters)?).await?,
            Target::Sendmail(mail) => {
                let mail = compose(&mail, letters)?.formatted();
                let input = String::from_utf8_lossy(&mail).replace("\r\n", "\n");
                let command = SENDMAIL.to_owned();
                self.hands
                    .ask(&Request::Run { command, input, has_secrets: false, loads: None })
                    .await?;
            }
        }
        sent.extend(letters.iter().map(|letter| letter.notification.id));
        Ok(())
    }

    /// Sends one request per message. A rejected message does not block the later ones.
    async fn each(
        &self,
        letters: &[Letter],
        request: impl Fn(&Letter) -> Result<WebRequest, String>,
        sent: &mut Vec<EventId>,
    ) -> Result<(), String> {
        let mut outcome = Ok(());
        for letter in letters {
            match self.outside.send_request(&request(letter)?).await {
                Ok(()) => sent.push(letter.notification.id),
                failed => outcome = failed,
            }
        }
        outcome
    }
}

pub(super) async fn within(
    bound: Duration,
    sending: impl Future<Output = Result<(), String>>,
) -> Result<(), String> {
    let late = |_| Err(format!("the server did not answer within {} s", bound.as_secs()));
    timeout(bound, sending).await.unwrap_or_else(late)
}
