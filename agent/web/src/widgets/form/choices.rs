//! The documents that a form offers where a field refers to one.

use peerage_api::certs::{ListAccounts, ListPlugins};
use peerage_settings::{Kind, TYPE};

use super::draft::Draft;
use crate::view::View;

/// The IDs that each referring field can take.
#[derive(Default)]
pub(crate) struct Choices(Vec<(&'static str, Vec<String>)>);

impl Choices {
    /// Finds the documents that the user may see.
    pub(crate) async fn load(view: &View, draft: &Draft) -> Self {
        let mut choices = Vec::new();
        for rule in draft.rules() {
            if let Kind::Document(section, types) | Kind::List(&Kind::Document(section, types)) =
                rule.kind
            {
                choices.push((rule.name, visible_ids(view, section, types).await));
            }
        }
        Self(choices)
    }

    pub(super) fn of(&self, field: &str) -> &[String] {
        self.0.iter().find(|(name, _)| *name == field).map_or(&[], |(_, ids)| ids)
    }
}

/// Returns the IDs of a section's documents. Unless `types` is empty, they must have one of them.
async fn visible_ids(view: &View, section: &str, types: &[&str]) -> Vec<String> {
    // Certificates have a privilege of their own, which does not include the settings.
    if section == "acme/accounts" {
        let accounts = view.visible_items(ListAccounts {}).await;
        return accounts.into_iter().map(|account| account.name).collect();
    }
    if section == "acme/plugins" {
        let plugins = view.visible_items(ListPlugins {}).await;
        return plugins.into_iter().map(|plugin| plugin.name).collect();
    }

    let prefix = format!("{section}/");
    let mut ids = Vec::new();
    for document in view.visible_documents(&prefix).await {
        let type_name = document.fields.get(TYPE).and_then(|name| name.as_str());
        if types.is_empty() || type_name.is_some_and(|name| types.contains(&name)) {
            ids.extend(document.path.strip_prefix(&prefix).map(str::to_owned));
        }
    }
    ids
}
