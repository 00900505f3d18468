//! Imports the realms of domains.cfg. Users are linked to them only by an administrator's command.

use peerage_api::ApiError;
use peerage_api::access::ListGroups;
use peerage_api::access::realms::{
    AddRealm, GroupRule, ListRealms, RealmOptions, RealmType, realm_name,
};
use peerage_api::guests::import::pve_config::decode_percent;

use super::access::{UserConfig, is_marked};
use super::config_dir::ConfigDir;
use super::syntax::Section;
use crate::Client;
use crate::import::report::{Outcome, Report};

/// The keys that are imported, or that make no difference.
const KNOWN_KEYS: [&str; 27] = [
    "autocreate",
    "base_dn",
    "bind_dn",
    "case-sensitive",
    "client-id",
    "client-key",
    "comment",
    "domain",
    "filter",
    "group_classes",
    "group_dn",
    "group_filter",
    "groups-claim",
    "groups-overwrite",
    "issuer-url",
    "mode",
    "port",
    "query-userinfo",
    "scopes",
    "secure",
    "server1",
    "server2",
    "sslversion",
    "user_attr",
    "user_classes",
    "username-claim",
    "verify",
];

const NEXT_STEP: &str = "Realms are disabled, and need TLS with a trusted certificate. OpenID Connect needs new redirect addresses. \
    Check a realm with: peerage realm test REALM. \
    Then run: peerage realm set REALM --enable, and for its imported users: peerage realm link REALM --all";

pub(super) async fn import_realms(
    dir: &ConfigDir,
    users: &UserConfig,
    client: &Client,
    report: &mut Report,
) -> Result<(), ApiError> {
    let mut sections = dir.sections("domains.cfg", report);
    // The users of these two become local users.
    sections.retain(|section| !["pam", "pve"].contains(&section.kind.as_str()));
    if sections.is_empty() {
        return Ok(());
    }
    let lists =
        async { Ok((client.call(&ListRealms {}).await?, client.call(&ListGroups {}).await?)) };
    let (existing, groups) = match lists.await {
        Ok(lists) => lists,
        Err(error) => return report.reject("domains.cfg", error),
    };
    for section in sections {
        let item = format!("realm {}", section.id.to_lowercase());
        let Some(mut request) = map_realm(&section, &item, dir, report) else { continue };
        if let Some(realm) = existing.iter().find(|existing| existing.realm == request.realm) {
            if realm.options.destinations() == request.options.destinations() {
                report.record(Outcome::Unchanged, &item, "");
            } else {
                report.record(Outcome::Kept, &item, "the cluster has another realm with this name");
            }
            continue;
        }
        // Proxmox VE names the group that it syncs GROUP-REALM. One that was not imported is somebody else's.
        let has_groups = request.kind.is_directory() || request.options.groups_claim.is_some();
        for group in groups.iter().filter(|group| has_groups && is_marked(&group.comment)) {
            if users.has_group(&group.name)
                && let Some(from) = group.name.strip_suffix(&format!("-{}", section.id))
            {
                request.map.push(GroupRule { from: from.to_owned(), group: group.name.clone() });
            }
        }
        if report.send(&item, &request, client).await? {
            report.record(Outcome::Added, &item, "disabled, until you have checked it");
            report.add_next_step(NEXT_STEP);
        }
    }
    Ok(())
}

/// Returns `None` after reporting why the realm cannot be imported.
fn map_realm(
    section: &Section,
    item: &str,
    dir: &ConfigDir,
    report: &mut Report,
) -> Option<AddRealm> {
    let Some(kind) = RealmType::named(&section.kind) else {
        report.skip(item, "peerage has no realms of this type");
        return None;
    };
    let realm =
        realm_name(&section.id).inspect_err(|error| report.skip(item, &error.message)).ok()?;
    let mut options =
        if kind.is_directory() { map_directory(section, kind) } else { map_openid(section) };
    options.enabled = Some(false);
    options.comment =
        section.last("comment").map(|text| decode_percent(text).replace(char::is_control, " "));
    options.validate(kind).inspect_err(|error| report.skip(item, &error.message)).ok()?;

    let mut secret = value(section, "client-key");
    for folder in ["realm", "ldap"] {
        if options.bind_dn.is_some() && secret.is_none() {
            let text = dir.read_for(item, &format!("priv/{folder}/{}.pw", section.id), report)?;
            secret = text.lines().next().map(str::to_owned);
        }
    }
    if secret.is_none() && (options.bind_dn.is_some() || kind == RealmType::Ad) {
        report.skip(&format!("{item} password"), "it is missing; set the search account with: peerage realm set REALM --bind-dn DN --secret-stdin");
    }
    for (key, _) in section.entries.iter().filter(|entry| !KNOWN_KEYS.contains(&entry.0.as_str())) {
        let reason = match key.as_str() {
            "capath" => "add the CA with: peerage settings set trust/NAME certificates=@FILE",
            "tfa" | "acr-values" => {
                "a realm cannot require a second factor; each user enables TOTP, or the provider requires one"
            }
            _ => "realms have no such option",
        };
        report.skip(&format!("{item} {key}"), reason);
    }
    Some(AddRealm { realm, kind, options, secret, map: Vec::new() })
}

fn map_openid(section: &Section) -> RealmOptions {
    let claim = match section.last("username-claim") {
        None | Some("subject") => "sub",
        Some("username") => "preferred_username",
        Some(other) => other,
    };
    RealmOptions {
        issuer: value(section, "issuer-url"),
        client_id: value(section, "client-id"),
        autocreate: value(section, "autocreate").map(|flag| flag == "1"),
        scopes: value(section, "scopes"),
        username_claim: Some(claim.to_owned()),
        groups_claim: value(section, "groups-claim"),
        ..RealmOptions::default()
    }
}

fn map_directory(section: &Section, kind: RealmType) -> RealmOptions {
    let is_ldaps = match section.last("mode") {
        Some(mode) => mode == "ldaps",
        None => section.values("secure") == ["1"],
    };
    let scheme = if is_ldaps { "ldaps" } else { "ldap" };
    let port = value(section, "port").map(|port| format!(":{port}")).unwrap_or_default();
    let [server, fallback_server] = ["server1", "server2"].map(|key| {
        let host = section.last(key)?;
        let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
        Some(format!("{scheme}://{host}{port}"))
    });

    let presets = RealmOptions::default().with_defaults(kind);
    RealmOptions {
        server,
        fallback_server,
        base_dn: value(section, "base_dn")
            .or_else(|| Some(format!("dc={}", value(section, "domain")?.replace('.', ",dc=")))),
        bind_dn: value(section, "bind_dn"),
        user_filter: map_filter(section, "user_classes", "filter", presets.user_filter),
        user_attribute: value(section, "user_attr"),
        group_dn: value(section, "group_dn"),
        group_filter: map_filter(section, "group_classes", "group_filter", presets.group_filter),
        ..RealmOptions::default()
    }
}

/// Combines the object classes in `classes_key`, or else `preset`, with the filter in `filter_key`.
fn map_filter(
    section: &Section,
    classes_key: &str,
    filter_key: &str,
    preset: Option<String>,
) -> Option<String> {
    let classes = section.list(classes_key).into_iter();
    let classes = String::from_iter(classes.map(|class| format!("(objectClass={class})")));
    let base = if classes.is_empty() { preset? } else { format!("(|{classes})") };
    Some(match value(section, filter_key) {
        Some(filter) if filter.starts_with('(') => format!("(&{base}{filter})"),
        Some(filter) => format!("(&{base}({filter}))"),
        None => base,
    })
}

fn value(section: &Section, key: &str) -> Option<String> {
    section.last(key).map(str::to_owned)
}
