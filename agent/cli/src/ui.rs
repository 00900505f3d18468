//! `peerage ui`: prints a one-time sign-in link for the caller.

use peerage_api::access::MakeLink;

use super::qr::Picture;
use super::{Client, Console, Outcome};

pub(super) async fn ui(client: &Client, console: &mut Console) -> Outcome {
    let link = client.call(&MakeLink {}).await?;
    if console.wants_json() {
        return console.json(&link);
    }
    console.line(&link.url)?;
    if console.shows_to_a_person() {
        console.say("");
        console.show(&Picture::of(&link.url)?);
    }
    console
        .say(format_args!("\nopen it in a browser: it signs you in, once, until {}", link.expires));
    if !link.others.is_empty() {
        console.say("the same link for the other addresses of this node:");
        link.others.iter().for_each(|url| console.say(format_args!("  {url}")));
    }
    console.say("if the browser warns of the certificate, `peerage status` shows its fingerprint");
    Ok(())
}
