//! The choice of what the start or the end of a node's maintenance does to its guests.
//!
//! Each option has its own plan, and the stylesheet shows that of the selected one. So the page
//! cannot describe one thing and submit another.

use maud::{Markup, html};
use peerage_api::guests::{DrainNode, DrainReport, Engine, ResumeNode, StepOutcome};
use peerage_api::{ApiError, ApiResult};
use serde::Deserialize;

use crate::view::View;

/// The value of the form's field `guests`.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Treatment {
    /// Migrates the guests that can move, and treats the others as `Power` does.
    Migrate,
    /// Shuts the guests down, or starts them.
    Power,
    Leave,
}

/// The options that apply to a node and that the user may choose, besides [`Treatment::Leave`].
pub(crate) struct MaintenanceChoice {
    pub(crate) power: ApiResult<DrainReport>,
    /// `None` if no guest is of a kind that migrates, or the cluster has no other node.
    migration: Option<ApiResult<DrainReport>>,
    /// The labels of migrating and of powering.
    labels: [&'static str; 2],
}

impl MaintenanceChoice {
    pub(crate) async fn for_drain(view: &View, node: &str) -> Self {
        let request = DrainNode { node: node.to_owned(), dry_run: true, ..DrainNode::default() };
        let power = view.call(request.clone()).await;
        let mut migration = None;
        if power.as_ref().is_ok_and(has_migratable_guests) && view.current_members().count() != 1 {
            migration = Some(view.call(DrainNode { migrate: true, ..request }).await);
        }
        let messages = view.messages();
        let labels = [messages.migration.evacuate, messages.guests.shut_down_all];
        Self { power, migration, labels }
    }

    pub(crate) async fn for_resume(view: &View, node: &str) -> Self {
        let request = ResumeNode { node: node.to_owned(), dry_run: true, ..ResumeNode::default() };
        let power = view.call(request.clone()).await;
        let mut migration = None;
        if power.as_ref().is_ok_and(|plan| !plan.migrated.is_empty()) {
            migration = Some(view.call(ResumeNode { migrate: true, ..request }).await);
        }
        let messages = view.messages();
        let labels = [messages.migration.bring_back, messages.guests.start_stopped];
        Self { power, migration, labels }
    }

    /// Returns whether loading it has run the checks of migrations, which are too slow for live updates.
    pub(crate) fn is_expensive(&self) -> bool {
        self.migration.is_some()
    }

    /// Returns the option that disturbs the guests least and still clears the node. If that one is
    /// refused, the user has to choose, because the others do more harm.
    pub(crate) fn preferred(&self) -> Option<Treatment> {
        match &self.migration {
            Some(plan) => plan.is_ok().then_some(Treatment::Migrate),
            None => self.power.is_ok().then_some(Treatment::Power),
        }
    }

    /// Returns the plan that has the most warnings.
    pub(crate) fn fullest_plan(&self) -> Option<&DrainReport> {
        self.migration.iter().chain([&self.power]).flatten().next()
    }

    /// Renders the options. `if_left` says what it means to leave the guests.
    pub(crate) fn render(&self, view: &View, selected: Option<Treatment>, if_left: &str) -> Markup {
        let [migrate, power] = self.labels;
        let leave = view.messages().guests.mark_only;
        let if_left = html! { p.help { (if_left) } };
        html! {
            fieldset.treatments aria-label=(view.messages().guests.guests) {
                @match &self.migration {
                    Some(Ok(plan)) => (render_option("migrate", migrate, selected == Some(Treatment::Migrate), &render_steps(view, plan))),
                    Some(Err(error)) => (render_refused(view, migrate, error)),
                    None => {}
                }
                @match &self.power {
                    Ok(plan) => (render_option("power", power, selected == Some(Treatment::Power), &render_steps(view, plan))),
                    Err(error) => (render_refused(view, power, error)),
                }
                (render_option("leave", leave, selected == Some(Treatment::Leave), &if_left))
            }
        }
    }
}

fn has_migratable_guests(plan: &DrainReport) -> bool {
    plan.steps
        .iter()
        .any(|step| matches!(step.engine, Engine::Libvirt | Engine::Pve | Engine::Incus))
}

fn render_option(value: &str, label: &str, is_selected: bool, effect: &Markup) -> Markup {
    html! {
        div id={ "guests-" (value) } {
            label.check { input type="radio" name="guests" value=(value) checked[is_selected] required; b { (label) } }
            div.effect { (effect) }
        }
    }
}

fn render_refused(view: &View, label: &str, error: &ApiError) -> Markup {
    html! {
        label.check {
            input type="radio" disabled;
            span { (label) span.help { (view.render_message(&error.message)) } }
        }
    }
}

fn render_steps(view: &View, plan: &DrainReport) -> Markup {
    let labels = &view.messages().guests;
    html! {
        @if plan.steps.is_empty() { p.help { (labels.no_steps) } }
        table.cards {
            tbody {
                @for step in &plan.steps {
                    tr {
                        td.lead-c { b { (step.name) } " " span.soft { (step.engine) } }
                        td {
                            @if step.outcome == StepOutcome::Left {
                                span.tag { (labels.left_out) }
                                " "
                            }
                            span { (view.render_message(&step.message)) }
                        }
                    }
                }
            }
        }
    }
}
