//! The extractor that loads the guest named in a page's URL.

use axum::extract::{FromRequestParts, Path};
use axum::http::request::Parts;
use axum::response::Response;
use peerage_api::guests::{Engine, GetGuest, Guest};
use peerage_server::api::Agent;
use serde::Deserialize;

use crate::view::View;

/// A request for a page of a guest. If the guest cannot be loaded, the extractor responds with a
/// page that says why.
pub(super) struct GuestView {
    pub(super) view: View,
    pub(super) guest: Guest,
}

/// Unlike [`GetGuest`], this accepts a route with further parameters.
#[derive(Deserialize)]
struct GuestPath {
    node: String,
    engine: Engine,
    key: String,
}

impl FromRequestParts<Agent> for GuestView {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, agent: &Agent) -> Result<Self, Response> {
        let (view, Path(GuestPath { node, engine, key })) =
            <(View, Path<GuestPath>)>::from_request_parts(parts, agent).await?;
        match view.load_guest(GetGuest { node, engine, key }).await {
            Ok(detail) => Ok(Self { view, guest: detail.guest }),
            Err(error) => Err(view.render_error_page(&error)),
        }
    }
}
