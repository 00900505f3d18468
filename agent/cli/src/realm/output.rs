//! Finds and prints realms.

use peerage_api::realms::{ListRealms, RealmDetails};
use peerage_api::{ApiError, ErrorCode};

use crate::table::Table;
use crate::text::{or_unknown, to_single_line};
use crate::{CliResult, Client, Console};

pub(super) async fn find_realm(name: &str, client: &Client) -> Result<RealmDetails, ApiError> {
    let found = client
        .call(&ListRealms {})
        .await?
        .into_iter()
        .find(|it| it.realm.eq_ignore_ascii_case(name));
    found.ok_or_else(|| {
        ApiError::new(ErrorCode::NotFound, format!("there is no realm {name:?}"))
            .hint("`peerage realm list` shows them")
    })
}

pub(super) fn print_realms(realms: &[RealmDetails], console: &mut Console) -> CliResult {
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
        table.add_row([
            realm.realm.as_str(),
            realm.kind.as_str(),
            if realm.options.enabled == Some(false) { "no" } else { "yes" },
            &realm.options.destinations().join(" "),
            &realm.users.to_string(),
            or_unknown(realm.last_success.as_ref().map(|it| format!("{it:.19}Z")).as_deref()),
            realm.options.comment.as_deref().unwrap_or_default(),
        ]);
    }
    console.print_table(&table)?;
    realms.iter().for_each(|realm| print_problems(realm, console));
    Ok(())
}

pub(super) fn print_realm(realm: &RealmDetails, console: &mut Console) -> CliResult {
    if console.wants_json() {
        return console.print_json(realm);
    }
    let mut table = Table::default();
    let options = realm.options.to_map();
    table.add_row(["realm", &realm.realm]);
    table.add_row(["type", realm.kind.as_str()]);
    for name in ["enabled", "autocreate"]
        .into_iter()
        .chain(realm.kind.defaults().into_iter().map(|it| it.0))
    {
        let value =
            options.get(name).map(|it| it.as_str().map_or_else(|| it.to_string(), str::to_owned));
        table.add_row([name, or_unknown(value.as_deref())]);
    }
    table.add_row(["secret", if realm.has_secret { "set" } else { "none" }]);
    realm.rules.iter().for_each(|rule| table.add_row(["rule", &rule.to_string()]));
    realm.trusted_cas.iter().for_each(|path| table.add_row(["trusted CA", path]));
    realm.redirect_urls.iter().for_each(|url| table.add_row(["redirect address", url]));
    console.print_table(&table)?;
    print_problems(realm, console);
    Ok(())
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
