//! The record of the users, groups and grants that imports have added.
//!
//! Proxmox VE's files still have what an administrator has since removed here. Without this record,
//! the next import would give that access back.

use std::collections::BTreeSet;

use peerage_api::ApiError;
use peerage_api::apply::ApplyDocuments;
use peerage_api::settings::{Document, Fields, ListDocuments};
use serde_json::json;

use crate::Client;

pub(super) const PATH: &str = "imports/proxmox";
const FIELD: &str = "access";

/// The items, as the report names them.
pub(super) struct History {
    items: BTreeSet<String>,
    stored_count: usize,
}

impl History {
    pub(super) async fn read(client: &Client) -> Result<Self, ApiError> {
        let request = ListDocuments { prefix: PATH.to_owned(), ..ListDocuments::default() };
        let documents = client.call(&request).await?;
        let document = documents.into_iter().find(|document| document.path == PATH);
        let list = document.and_then(|mut document| document.fields.remove(FIELD));
        let items: BTreeSet<String> =
            list.and_then(|list| serde_json::from_value(list).ok()).unwrap_or_default();
        Ok(Self { stored_count: items.len(), items })
    }

    pub(super) fn contains(&self, item: &str) -> bool {
        self.items.contains(item)
    }

    /// Returns the grants that imports have added for the user or group `to`.
    pub(super) fn grants_of(&self, to: &str) -> impl Iterator<Item = &String> {
        let prefix = format!("grant {to} ");
        self.items.iter().filter(move |item| item.starts_with(&prefix))
    }

    pub(super) fn insert(&mut self, item: &str) {
        self.items.insert(item.to_owned());
    }

    /// Returns the request that stores the record, if it has grown.
    pub(super) fn to_update(&self) -> Option<ApplyDocuments> {
        if self.items.len() == self.stored_count {
            return None;
        }
        let fields = Fields::from([(FIELD.to_owned(), json!(self.items))]);
        let document = Document { path: PATH.to_owned(), fields, ..Document::default() };
        Some(ApplyDocuments { documents: vec![document], ..ApplyDocuments::default() })
    }
}
