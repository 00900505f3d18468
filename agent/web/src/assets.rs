//! The static assets of the web UI: stylesheet, script and icon. Their paths contain a content
//! hash, so browsers can cache them indefinitely.

use std::sync::LazyLock;

use axum::Router;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::IntoResponse;
use axum::routing::get;
use sha2::{Digest, Sha256};

/// A static file of the web UI.
pub(super) struct Asset {
    path: String,
    kind: &'static str,
    text: &'static str,
}

/// The stylesheet.
pub(super) static STYLE: LazyLock<Asset> = LazyLock::new(|| {
    Asset::new(
        "peerage.css",
        "text/css",
        concat!(
            include_str!("assets/peerage.css"),
            include_str!("assets/sections.css"),
            include_str!("assets/forms.css"),
            include_str!("assets/charts.css"),
            include_str!("assets/images.css"),
            include_str!("assets/guests.css"),
            include_str!("assets/console.css")
        ),
    )
});

/// The script.
pub(super) static SCRIPT: LazyLock<Asset> = LazyLock::new(|| {
    Asset::new("peerage.js", "text/javascript", include_str!("assets/peerage.js"))
});

/// The script of the Console and Shell pages.
pub(super) static CONSOLE_SCRIPT: LazyLock<Asset> = LazyLock::new(|| {
    Asset::new("console.js", "text/javascript", include_str!("assets/console.js"))
});

/// The script of the Content page.
pub(super) static UPLOAD_SCRIPT: LazyLock<Asset> =
    LazyLock::new(|| Asset::new("upload.js", "text/javascript", include_str!("assets/upload.js")));

/// The favicon: three equal nodes.
pub(super) static ICON: LazyLock<Asset> = LazyLock::new(|| {
    Asset::new("peerage.svg", "image/svg+xml", include_str!("assets/peerage.svg"))
});

impl Asset {
    fn new(name: &str, kind: &'static str, text: &'static str) -> Self {
        let hash = data_encoding::HEXLOWER.encode(&Sha256::digest(text)[..8]);
        Self { path: format!("/assets/{hash}/{name}"), kind, text }
    }

    /// Returns the asset's URL path.
    pub(super) fn path(&self) -> &str {
        &self.path
    }
}

pub(super) fn routes() -> Router {
    let mut router = Router::new();
    for asset in [&STYLE, &SCRIPT, &CONSOLE_SCRIPT, &UPLOAD_SCRIPT, &ICON] {
        let headers = [(CONTENT_TYPE, asset.kind), (CACHE_CONTROL, "max-age=31536000, immutable")];
        router = router
            .route(&asset.path, get(move || async move { (headers, asset.text).into_response() }));
    }
    router
}
