//! Finds and prints realms.

use peerage_api::access::realms::{ListRealms, RealmDetails};
use peerage_api::{ApiError, ErrorCode};

use crate::output::table::Table;
use crate::output::text::{or_unknown, to_single_line};
use crate::{CliResult, Client, Console};

pub(super) async fn find_realm(name: &str, client: &Client) -> Result<RealmDetails, ApiError> {
    let realms = client.call(&ListRealms {}).await?;
    let realm = realms.into_iter().find(|details| details.realm.eq_ignore_ascii_case(name));
    realm.ok_or_else(|| {
        ApiError::new(ErrorCode::NotFound, format!("there is no realm {name:?}"))
            .hint("`peerage realm list` shows them")
    })
}

pub(super) fn print_realms(realms: &[RealmDetails], console: &mut Console) -> CliResult {
    for realm in realms {
        print_problems(realm, console);
    }
    if console.wants_json() {
        return console.print_json(&realms);
    }
    if realms.is_empty() {
        console.print_info("there are no realms: `peerage realm add` adds one");
        return Ok(());
    }

    let mut table =
        Table::new(&["REALM", "TYPE", "ENABLED", "PROVIDER", "USERS", "LAST SUCCESS", "COMMENT"]);
    for realm in realms {
        // The first 19 characters of an RFC 3339 time end with the seconds.
        let last_success = realm.last_success.as_ref().map(|time| format!("{time:.19}Z"));
        table.add_row([
            realm.realm.as_str(),
            realm.kind.as_str(),
            if realm.options.enabled == Some(false) { "no" } else { "yes" },
            &realm.options.destinations().join(" "),
            &realm.users.to_string(),
            or_unknown(last_success.as_deref()),
            realm.options.comment.as_deref().unwrap_or_default(),
        ]);
    }
    console.print_table(&table)
}

pub(super) fn print_realm(realm: &RealmDetails, console: &mut Console) -> CliResult {
    print_problems(realm, console);
    if console.wants_json() {
        return console.print_json(realm);
    }

    let mut table = Table::default();
    let options = realm.options.to_map();
    table.add_row(["realm", &realm.realm]);
    table.add_row(["type", realm.kind.as_str()]);
    let text_options = realm.kind.defaults().into_iter().map(|(name, _)| name);
    for name in ["enabled", "autocreate"].into_iter().chain(text_options) {
        let value = options.get(name).map(|value| match value.as_str() {
            Some(text) => text.to_owned(),
            None => value.to_string(),
        });
        table.add_row([name, or_unknown(value.as_deref())]);
    }
    table.add_row(["secret", if realm.has_secret { "set" } else { "none" }]);
    for rule in &realm.rules {
        table.add_row(["rule", &rule.to_string()]);
    }
    for path in &realm.trusted_cas {
        table.add_row(["trusted CA", path]);
    }
    for url in &realm.redirect_urls {
        table.add_row(["redirect address", url]);
    }

    console.print_table(&table)
}

pub(super) fn print_problems(realm: &RealmDetails, console: &mut Console) {
    for problem in &realm.problems {
        console.warn(to_single_line(&format!(
            "warning: {}: {}; {}",
            realm.realm,
            problem.message,
            problem.remedy.as_deref().unwrap_or_default()
        )));
    }
}
