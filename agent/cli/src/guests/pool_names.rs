//! The pool of each listed guest. The API's guests have no such field, so the pools are asked for.

use std::collections::BTreeMap;

use peerage_api::ApiError;
use peerage_api::access::pools::ListPools;
use peerage_api::guests::{Engine, Guest};
use serde::Serialize;

use crate::Client;

/// The names of pools, by the ID of a guest's node, its engine and its key.
pub(super) struct PoolNames(BTreeMap<(String, Engine, String), String>);

/// The JSON of an object, with the name of its guest's pool.
#[derive(Serialize)]
pub(super) struct WithPool<'a, T> {
    #[serde(flatten)]
    pub(super) object: &'a T,
    pub(super) pool: Option<&'a str>,
}

impl PoolNames {
    pub(super) async fn fetch(client: &Client) -> Result<Self, ApiError> {
        let pools = client.call(&ListPools {}).await?;
        let mut names = BTreeMap::new();
        for pool in pools {
            for guest in pool.guests.into_iter().filter(|guest| !guest.conflict) {
                names.insert((guest.node_id, guest.engine, guest.key), pool.name.clone());
            }
        }
        Ok(Self(names))
    }

    pub(super) fn of(&self, guest: &Guest) -> Option<&str> {
        let key = (guest.node_id.clone(), guest.engine, guest.key.clone());
        self.0.get(&key).map(String::as_str)
    }

    pub(super) fn attach<'a>(&'a self, guests: &'a [Guest]) -> Vec<WithPool<'a, Guest>> {
        guests.iter().map(|guest| WithPool { object: guest, pool: self.of(guest) }).collect()
    }
}
