//! Ready-made targets for chat and push services. Each turns off the service's markup and mentions,
//! so that the text of an event stays text.

use peerage_types::text::url_encoded;
use peerage_types::web_request::WebRequest;
use serde::Deserialize;
use serde_json::json;

use super::{NotificationMessage, Severity};

const DISCORD_CHARS_MAX: usize = 2000;

/// Discord's message flag `SUPPRESS_EMBEDS`.
const DISCORD_NO_PREVIEWS: u32 = 1 << 2;

/// A chat or push service, with its secrets decrypted.
#[derive(Debug, Clone, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase", rename_all_fields = "kebab-case")]
pub enum ChatTarget {
    /// A topic on an ntfy server (ntfy documentation, "Publish as JSON").
    Ntfy {
        /// The server's URL.
        server: String,
        /// The topic.
        topic: String,
        /// The access token, if the topic is protected.
        token: Option<String>,
    },
    /// A Slack incoming webhook (Slack API, "Formatting text for app surfaces").
    Slack {
        /// The webhook's URL.
        webhook: String,
    },
    /// A Discord webhook (Discord API, "Execute Webhook").
    Discord {
        /// The webhook's URL.
        webhook: String,
    },
    /// A chat of a Telegram bot (Telegram Bot API, `sendMessage`).
    Telegram {
        /// The URL of the Bot API.
        server: String,
        /// The bot's token.
        token: String,
        /// The chat's ID, or `@` and a channel's name.
        chat_id: String,
    },
}

impl ChatTarget {
    /// The values of `type` that denote these targets.
    pub const TYPES: [&str; 4] = ["discord", "ntfy", "slack", "telegram"];

    /// Builds the HTTP request that delivers a message.
    pub fn request(&self, message: &NotificationMessage) -> WebRequest {
        let title = message.title();
        let text = message.body_text();
        let (url, body) = match self {
            Self::Ntfy { server, topic, .. } => {
                let priority = match message.notification.severity {
                    Severity::Info => 2,
                    Severity::Notice | Severity::Unknown => 3,
                    Severity::Warning => 4,
                    Severity::Error => 5,
                };
                let body =
                    json!({"topic": topic, "title": title, "message": text, "priority": priority});
                (format!("{}/", server.trim_end_matches('/')), body)
            }
            Self::Slack { webhook } => {
                let text = format!("{title}\n{text}");
                let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
                (webhook.clone(), json!({"text": text, "mrkdwn": false}))
            }
            Self::Discord { webhook } => {
                let content =
                    format!("**{}**\n{}", escape_markdown(&title), escape_markdown(&text));
                let content: String = content.chars().take(DISCORD_CHARS_MAX).collect();
                let no_mentions = json!({"parse": []});
                let body = json!({"content": content, "allowed_mentions": no_mentions, "flags": DISCORD_NO_PREVIEWS});
                (webhook.clone(), body)
            }
            Self::Telegram { server, token, chat_id } => {
                let keep_slashes = false;
                let token = url_encoded(token, keep_slashes).replace("%3A", ":");
                let body = json!({
                    "chat_id": chat_id,
                    "text": format!("{title}\n{text}"),
                    "link_preview_options": {"is_disabled": true},
                });
                (format!("{}/bot{token}/sendMessage", server.trim_end_matches('/')), body)
            }
        };
        let mut request = WebRequest::post(url, "application/json", body.to_string());
        if let Self::Ntfy { token: Some(token), .. } = self {
            request.headers.push(("authorization".to_owned(), format!("Bearer {token}")));
        }
        request
    }
}

fn escape_markdown(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if "\\*_~`|<>#[]".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}
