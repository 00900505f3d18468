//! The record of the users, groups, grants, guests in pools and settings that imports have added.
//!
//! Proxmox VE's files still have what an administrator has since removed here. Without this record,
//! the next import would give that access back.

use std::collections::BTreeSet;

use peerage_api::ApiError;
use peerage_api::settings::apply::ApplyDocuments;
use peerage_api::settings::{Document, Fields, ListDocuments};
use serde_json::json;

use super::report::Report;
use crate::Client;

const PATH: &str = "imports/proxmox";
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

    /// Links the pool that Proxmox VE calls `original` to the ID that it has here.
    pub(super) fn insert_pool(&mut self, original: &str, id: &str) {
        self.items.insert(format!("pool:{id}:{original}"));
    }

    /// Returns the name that the pool with this ID has in Proxmox VE.
    pub(super) fn pool_origin(&self, id: &str) -> Option<&str> {
        let prefix = format!("pool:{id}:");
        self.items.iter().find_map(|item| item.strip_prefix(&prefix))
    }

    /// Reports an item that the cluster lacks, if an earlier import has added it.
    pub(super) fn was_removed(&self, item: &str, report: &mut Report) -> bool {
        let was_imported = self.contains(item);
        if was_imported {
            report.skip(item, "it was imported before, and has since been removed or edited");
        }
        was_imported
    }

    /// Stores the record, if it has grown.
    pub(super) async fn store(&self, client: &Client, report: &mut Report) -> Result<(), ApiError> {
        if self.items.len() == self.stored_count {
            return Ok(());
        }
        let fields = Fields::from([(FIELD.to_owned(), json!(self.items))]);
        let document = Document { path: PATH.to_owned(), fields, ..Document::default() };
        let request = ApplyDocuments { documents: vec![document], ..ApplyDocuments::default() };
        report.send(PATH, &request, client).await.map(drop)
    }
}
