//! Composes mail (RFC 5322).

use lettre::message::Mailbox;
use lettre::message::header::{ContentType, HeaderName, HeaderValue, MIME_VERSION_1_0};
use lettre::{Address, Message};
use peerage_monitor_proto::notify::{Mail, NotificationMessage};

use super::{DeliveryError, default_sender};

/// Builds one mail from these notifications.
///
/// # Errors
/// A sender or recipient address is invalid.
pub fn compose(
    mail: &Mail,
    notifications: &[NotificationMessage],
) -> Result<Message, DeliveryError> {
    let from = mail.from_address.clone().unwrap_or_else(default_sender);
    let from = Mailbox::new(Some(mail.author.clone()), parse_address(&from)?);
    let id = format!("<{:032x}@{}>", rand::random::<u128>(), from.email.domain());
    let (subject, text) = NotificationMessage::mail(notifications);
    let mut head = Message::builder().from(from).subject(subject).message_id(Some(id));
    for to in &mail.mailto {
        head = head.to(Mailbox::new(None, parse_address(to)?));
    }
    // Keeps vacation responders from replying (RFC 3834).
    let automatic = HeaderName::new_from_ascii_str("Auto-Submitted");
    head.raw_header(HeaderValue::new(automatic, "auto-generated".to_owned()))
        .header(MIME_VERSION_1_0)
        .header(ContentType::TEXT_PLAIN)
        .body(text)
        .map_err(|error| format!("the mail cannot be composed: {error}").into())
}

fn parse_address(text: &str) -> Result<Address, DeliveryError> {
    text.parse().map_err(|error| format!("{text} is not a valid mail address: {error}").into())
}
