//! `peerage ui`: prints a one-time sign-in link for the caller.

use peerage_api::access::MakeLink;

use super::qr::TerminalQr;
use super::{CliResult, Client, Console};

pub(super) async fn ui(client: &Client, console: &mut Console) -> CliResult {
    let link = client.call(&MakeLink {}).await?;
    if console.wants_json() {
        return console.json(&link);
    }
    console.line(&link.url)?;
    if console.stdout_is_terminal() {
        console.info("");
        console.show_picture(&TerminalQr::of(&link.url)?);
    }
    console.info(format_args!(
        "\nopen it in a browser: it signs you in, once, until {}",
        link.expires
    ));
    if !link.others.is_empty() {
        console.info("the same link for the other addresses of this node:");
        link.others.iter().for_each(|url| console.info(format_args!("  {url}")));
    }
    console.info("if the browser warns of the certificate, `peerage status` shows its fingerprint");
    Ok(())
}
