//! The documents that a form offers where a field refers to one.

use peerage_api::certs::{ListAccounts, ListPlugins};
use peerage_api::settings::ListDocuments;
use peerage_settings::{Kind, TYPE};

use super::draft::Draft;
use crate::view::View;

/// The IDs that each referring field can take.
#[derive(Default)]
pub(crate) struct Choices(Vec<(&'static str, Vec<String>)>);

impl Choices {
    /// Finds the documents that the user may see.
    pub(crate) async fn load(view: &View, draft: &Draft) -> Self {
        let mut all = Vec::new();
        for rule in draft.rules() {
            let (Kind::Document(section, types) | Kind::List(&Kind::Document(section, types))) =
                rule.kind
            else {
                continue;
            };
            // Certificates have a privilege of their own, which does not include the settings.
            let ids = match section {
                "acme/accounts" => view
                    .visible_items(ListAccounts {})
                    .await
                    .into_iter()
                    .map(|account| account.name)
                    .collect(),
                "acme/plugins" => view
                    .visible_items(ListPlugins {})
                    .await
                    .into_iter()
                    .map(|plugin| plugin.name)
                    .collect(),
                _ => {
                    let prefix = format!("{section}/");
                    let mut documents = view
                        .visible_items(ListDocuments {
                            prefix: prefix.clone(),
                            ..ListDocuments::default()
                        })
                        .await;
                    documents.retain(|document| {
                        types.is_empty()
                            || types.iter().any(|name| {
                                document.fields.get(TYPE).is_some_and(|its| its == name)
                            })
                    });
                    documents
                        .iter()
                        .filter_map(|document| {
                            Some(document.path.strip_prefix(&prefix)?.to_owned())
                        })
                        .collect()
                }
            };
            all.push((rule.name, ids));
        }
        Self(all)
    }

    pub(super) fn of(&self, field: &str) -> &[String] {
        self.0.iter().find(|(name, _)| *name == field).map_or(&[], |(_, ids)| ids)
    }
}
