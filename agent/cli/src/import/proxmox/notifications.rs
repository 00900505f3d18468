//! Maps notifications.cfg, and the secrets in priv/notifications.cfg, to `notify/`.

use super::ConfigDir;
use super::access::UserConfig;
use super::syntax::{Section, parse_sections};
use super::webhooks::map_webhook;
use crate::import::documents::Draft;
use crate::import::report::Report;

const SECRETS_FILE: &str = "priv/notifications.cfg";

/// The target that Proxmox VE has even if the file lacks it.
const DEFAULT_TARGET: &str = "mail-to-root";

/// Returns the targets, followed by the matchers that refer to them.
pub(super) fn map_notifications(
    dir: &ConfigDir,
    users: &UserConfig,
    report: &mut Report,
) -> Vec<Draft> {
    let sections = dir.sections("notifications.cfg", report).into_iter();
    let (matchers, mut targets): (Vec<_>, Vec<_>) =
        sections.partition(|section| section.kind == "matcher");
    if matchers.iter().any(|matcher| matcher.list("target").contains(&DEFAULT_TARGET))
        && targets.iter().all(|target| target.id != DEFAULT_TARGET)
    {
        let entries = vec![("mailto-user".to_owned(), "root@pam".to_owned())];
        targets.push(Section { kind: "sendmail".into(), id: DEFAULT_TARGET.into(), entries });
    }
    let mut drafts = Vec::new();
    for mut target in targets {
        if target.kind != "sendmail" {
            let item = format!("notify/{}", target.id);
            let Some(text) = dir.read_for(&item, SECRETS_FILE, report) else { continue };
            for secrets in parse_sections(SECRETS_FILE, &text, report) {
                if secrets.kind == target.kind && secrets.id == target.id {
                    target.entries.extend(secrets.entries);
                }
            }
        }
        drafts.push(map_target(&target, users, report));
    }
    drafts.extend(matchers.iter().map(|matcher| map_matcher(matcher, report)));
    // This only records whether Proxmox VE or a user created the entry.
    for draft in &mut drafts {
        draft.take("origin");
    }
    drafts
}

fn map_target(target: &Section, users: &UserConfig, report: &mut Report) -> Draft {
    let mut draft = target.to_draft("notify");
    let mut recipients = target.list("mailto");
    draft.take("mailto-user");
    for user in target.list("mailto-user") {
        match users.mail_of(user) {
            Some(mail) if recipients.contains(&mail) => {}
            Some(mail) => recipients.push(mail),
            None => report.skip(&draft.item("mailto-user"), &format!("{user} has no address")),
        }
    }
    if !recipients.is_empty() {
        draft.set("mailto", recipients);
    }
    let mut missing = Vec::new();
    match target.kind.as_str() {
        "smtp" if target.last("username").is_some() && target.last("password").is_none() => {
            missing.push(("password", "it is not in priv/notifications.cfg"));
        }
        "webhook" => {
            let malformed = map_webhook(target, &mut draft, report).into_iter();
            missing.extend(malformed.map(|field| (field, "a value is not text in base64")));
        }
        _ => {}
    }
    for (field, reason) in missing {
        report.skip(&draft.item(field), reason);
        draft.disable("a field is missing");
    }
    draft
}

/// Maps a matcher. One that loses a condition would match other events, so it is disabled.
fn map_matcher(matcher: &Section, report: &mut Report) -> Draft {
    let mut draft = matcher.to_draft("notify");
    draft.set("target", matcher.list("target"));
    if draft.take("match-severity").is_some() {
        let mut severities = matcher.list("match-severity");
        // Each line is a condition of its own, and all must hold unless the mode is `any`.
        if matcher.values("mode") != ["any"] {
            let lines = matcher.values("match-severity");
            severities.retain(|severity| lines.iter().all(|line| line.contains(severity)));
        }
        severities.sort_unstable();
        severities.dedup();
        match severities.is_empty() {
            true => draft.disable("no severity matches all its conditions"),
            false => draft.set("match-severity", severities),
        }
    }
    draft.take("match-field");
    let mut conditions = Vec::new();
    for condition in matcher.values("match-field") {
        match condition.split_once('=') {
            Some(("exact:hostname", names)) => conditions.push(format!("exact:node={names}")),
            Some(("regex:hostname", regex)) => conditions.push(format!("regex:node={regex}")),
            _ => {
                let reason = format!("peerage's events have nothing like {condition}");
                report.skip(&draft.item("match-field"), &reason);
                draft.disable("a condition is missing");
            }
        }
    }
    if !conditions.is_empty() {
        draft.set("match-field", conditions);
    }
    if draft.fields.contains_key("match-calendar") {
        draft.disable("a condition is missing");
    }
    draft
}
