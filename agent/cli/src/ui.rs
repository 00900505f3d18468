//! `peerage ui`: prints a one-time sign-in link for the caller.

use peerage_api::access::MakeLink;

use super::{CliResult, Client, Console};
use crate::output::qr::TerminalQr;

pub(super) async fn print_sign_in_link(client: &Client, console: &mut Console) -> CliResult {
    let link = client.call(&MakeLink {}).await?;
    if console.wants_json() {
        return console.print_json(&link);
    }
    console.print_line(&link.url)?;
    if console.stdout_is_terminal() {
        console.print_info("");
        console.print_qr_code(&TerminalQr::encode(&link.url)?);
    }
    console.print_info(format_args!(
        "\nopen it in a browser: it signs you in, once, until {}",
        link.expires
    ));
    if !link.others.is_empty() {
        console.print_info("the same link for the other addresses of this node:");
        link.others.iter().for_each(|url| console.print_info(format_args!("  {url}")));
    }
    console.print_info(
        "if the browser warns of the certificate, `peerage status` shows its fingerprint",
    );
    Ok(())
}
