//! The panels that show and edit the schedule of backups.

use maud::{Markup, html};
use peerage_api::cluster_backups::check_passphrase_strength;
use peerage_api::cluster_backups::schedule::{
    GetBackupSchedule, RemoveBackupSchedule, ScheduledBackups, SetBackupSchedule,
};
use peerage_api::{ApiError, ApiResult, ErrorCode, Operation as _, Span};
use serde::Deserialize;

use crate::page::render_field;
use crate::view::View;
use crate::widgets::input::bad_request;
use crate::widgets::merge::{Values, merge_current, record_originals, render_originals};

pub(super) const PATH: &str = "/backup-schedule";

#[derive(Deserialize)]
#[serde(transparent)]
pub(super) struct ScheduleForm(Values);

pub(super) async fn save_or_remove(view: &View, form: &mut ScheduleForm) -> ApiResult<()> {
    if form.get("remove") == "true" {
        return view.call(RemoveBackupSchedule {}).await.map(drop);
    }
    let current = to_values(view.call(GetBackupSchedule {}).await?.as_ref());
    merge_current(view.messages(), &mut form.0, &current, &[])?;
    let saved = view.call(form.to_request()?).await?;
    // An unchanged schedule makes no backup, but a request without fields does.
    if !saved.due {
        view.call(SetBackupSchedule::default()).await?;
    }
    Ok(())
}

fn to_values(scheduled: Option<&ScheduledBackups>) -> Values {
    let Some(scheduled) = scheduled else {
        let proposed = [("every", "1d"), ("at", "02:00"), ("keep", "14")];
        return proposed.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    };
    let default_within_s = scheduled.every_s.saturating_mul(scheduled.keep.into());
    let keep_within = match scheduled.keep_within_s {
        seconds if seconds == default_within_s => String::new(),
        seconds => Span::seconds(seconds).to_string(),
    };
    let fields = [
        ("storage", scheduled.storage.clone()),
        ("every", Span::seconds(scheduled.every_s).to_string()),
        ("at", scheduled.at.clone()),
        ("keep", scheduled.keep.to_string()),
        ("keep_within", keep_within),
    ];
    fields.map(|(name, value)| (name.to_owned(), value)).into()
}

impl ScheduleForm {
    fn of(scheduled: Option<&ScheduledBackups>) -> Self {
        let mut values = to_values(scheduled);
        record_originals(&mut values);
        Self(values)
    }

    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    fn to_request(&self) -> ApiResult<SetBackupSchedule> {
        if self.get("passphrase") != self.get("repeated") {
            return Err(bad_request("the two passphrases differ"));
        }
        if !self.get("passphrase").is_empty() {
            check_passphrase_strength(self.get("passphrase"))?;
        }
        Ok(SetBackupSchedule {
            storage: Some(self.get("storage").to_owned()),
            every: Some(self.get("every").trim().parse::<Span>().map_err(bad_request)?),
            at: Some(self.get("at").trim().to_owned()),
            // Text that is no number becomes 0, which the agent rejects with the valid range.
            keep: Some(self.get("keep").trim().parse().unwrap_or(0)),
            keep_within: Some(match self.get("keep_within").trim() {
                // Zero stands for the default, which is `keep` intervals.
                "" => Span::seconds(0),
                text => text.parse::<Span>().map_err(bad_request)?,
            }),
            passphrase: Some(self.get("passphrase").to_owned()).filter(|text| !text.is_empty()),
        })
    }
}

/// Renders the status and the form, with the form as it was sent if that was rejected.
pub(super) async fn render_panels(
    view: &View,
    rejected: Option<(ScheduleForm, &ApiError)>,
) -> Markup {
    let scheduled = match view.call(GetBackupSchedule {}).await {
        Ok(scheduled) => scheduled,
        // The page also serves those who only back up VMs.
        Err(error) if error.code == ErrorCode::Forbidden && rejected.is_none() => {
            return Markup::default();
        }
        Err(error) => return view.render_error(&error),
    };
    let (form, error) = rejected.unzip();
    let form = form.unwrap_or_else(|| ScheduleForm::of(scheduled.as_ref()));
    html! {
        @if let Some(error) = error { (view.render_error(error)) }
        (render_status(view, scheduled.as_ref(), error.is_none()))
        @match view.render_denied_notice(SetBackupSchedule::default().requirement()) {
            Some(denied) => (denied),
            None => (render_form(view, &form, scheduled.is_some()).await),
        }
    }
}

fn render_status(
    view: &View,
    scheduled: Option<&ScheduledBackups>,
    allows_live_updates: bool,
) -> Markup {
    let labels = &view.messages().backup_schedule;
    let awaits_backup = scheduled.is_some_and(|details| details.due && details.problem.is_none());
    html! {
        section.panel #backup-status aria-label=(labels.last) data-live[allows_live_updates && awaits_backup] {
            div.body {
                @match scheduled {
                    None => p.soft { (labels.none) },
                    Some(scheduled @ ScheduledBackups { missing, .. }) => {
                        @if let Some(problem) = &scheduled.problem {
                            div.notice.warned { i.g.warn aria-hidden="true" {} p { (view.render_message(problem)) } }
                        }
                        p {
                            b { (labels.last) } " "
                            @match &scheduled.last {
                                Some(last) => { (view.render_time(&last.time)) " · " (last.node) " · " code.break { (last.file) } },
                                None => (labels.not_yet),
                            }
                        }
                        @if !missing.is_empty() {
                            div.notice.warned #missing {
                                i.g.warn aria-hidden="true" {}
                                div { p { (labels.lacks) } ul { @for secret in missing { li { (view.render_message(secret)) } } } }
                            }
                        }
                        p { b { (labels.next) } " " @if scheduled.due { (labels.now) } @else { (view.render_time(&scheduled.next)) } }
                    }
                }
            }
        }
    }
}

async fn render_form(view: &View, form: &ScheduleForm, has_schedule: bool) -> Markup {
    let labels = &view.messages().backup_schedule;
    let storages = view.visible_documents("storage/").await;
    let select = html! {
        select #storage name="storage" {
            @for id in storages.iter().filter_map(|storage| storage.path.strip_prefix("storage/")) { option selected[id == form.get("storage")] { (id) } }
        }
    };
    html! {
        form.panel #schedule data-whole method="post" action=(PATH) {
            (render_originals(&form.0))
            header { h2 { (labels.title) } }
            div.body.fields.two {
                (render_field("storage", labels.storage, labels.storage_help, &select))
                (render_field("every", labels.every, labels.every_help, &html! { input #every name="every" value=(form.get("every")) required; }))
                (render_field("at", labels.at, "", &html! { input #at name="at" value=(form.get("at")) required; }))
                (render_field("keep", labels.keep, "", &html! { input #keep name="keep" type="number" min="1" value=(form.get("keep")) required; }))
                (render_field("keep_within", labels.keep_within, labels.keep_within_help, &html! { input #keep_within name="keep_within" value=(form.get("keep_within")); }))
                (render_field("passphrase", labels.passphrase, labels.passphrase_help, &render_passphrase_input("passphrase", !has_schedule)))
                (render_field("repeated", labels.repeat, "", &render_passphrase_input("repeated", !has_schedule)))
            }
            div.foot {
                button.btn.primary { (labels.save) }
                @if has_schedule { button.btn name="remove" value="true" formnovalidate { (labels.remove) } }
            }
        }
    }
}

fn render_passphrase_input(name: &str, is_required: bool) -> Markup {
    html! { input id=(name) name=(name) type="password" autocomplete="new-password" required[is_required]; }
}
