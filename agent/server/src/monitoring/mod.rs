//! The monitoring endpoints: `/healthz` for readiness and `/metrics` for Prometheus.
//!
//! `/healthz` is for load balancers and unauthenticated clients, so it reveals no names. `/metrics`
//! names the members, so it requires `dc.audit` on `/` unless the configuration makes it public.

mod host;
mod metrics;

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{Extension, State};
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use peerage_api::ApiError;
use peerage_model::access::{Area, Resource, Verb};
use peerage_model::metrics::Report;
use peerage_services::access::RequestContext;
use peerage_services::apply::MetricsSource;
use serde_json::json;
use tokio::sync::Mutex;
use tokio::time::Instant;

use self::host::HostSnapshot;
use crate::api::{Agent, authorize};
use crate::http::{error_response, require_caller};

pub use metrics::{METRICS, Metric, MetricKind};

/// Content type of the Prometheus text format.
const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// How long the rendered metrics are cached.
const CACHE_TTL: Duration = Duration::from_secs(1);

/// Returns the monitoring routes. With `is_open`, the metrics need no authentication.
pub fn routes(agent: Agent, is_open: bool) -> Router {
    let state = MonitoringState { agent, is_open, cache: Arc::default() };
    let serve_metrics = |State(state): State<MonitoringState>,
                         Extension(context): Extension<RequestContext>| async move {
        state.metrics_response(&context).await.unwrap_or_else(|error| error_response(&error))
    };
    Router::new()
        .route("/healthz", get(serve_health_check))
        .route("/metrics", get(serve_metrics))
        .with_state(state)
}

/// Returns a source of the metrics that `/metrics` serves, for pushing them to external metric
/// servers.
pub fn meter(agent: Agent) -> MetricsSource {
    let started_ms = agent.now_ms();
    Arc::new(move || {
        let agent = agent.clone();
        Box::pin(async move {
            let snapshot = agent.metrics().await.map_err(|error| error.message)?;
            let samples =
                metrics::collect_samples(&snapshot, HostSnapshot::of(agent.resources()).as_ref());
            let (node, datacenter) = agent.names();
            let datacenter = datacenter.unwrap_or_default();
            Ok(Report { datacenter, node, started_ms, at_ms: agent.now_ms(), samples })
        })
    })
}

/// The state of the monitoring endpoints.
#[derive(Clone)]
struct MonitoringState {
    agent: Agent,
    /// Whether everyone may read the metrics.
    is_open: bool,
    /// The cached metrics text and its creation time.
    cache: Arc<Mutex<Option<(Instant, Bytes)>>>,
}

async fn serve_health_check(State(state): State<MonitoringState>) -> Response {
    let (status, body) = match state.agent.readiness().await {
        Ok(()) => (StatusCode::OK, json!({"ready": true})),
        Err(why) => {
            (StatusCode::SERVICE_UNAVAILABLE, json!({"ready": false, "message": why.to_string()}))
        }
    };
    (status, [(CACHE_CONTROL, "no-store")], Json(body)).into_response()
}

impl MonitoringState {
    async fn metrics_response(&self, context: &RequestContext) -> Result<Response, ApiError> {
        if !self.is_open {
            let policy = self.agent.sign_in().rights().policy();
            let right = Verb::audit(Area::DataCenter).on(Resource::Root);
            authorize(&policy, &*require_caller(context)?, right)?;
        }
        // Collect the metrics at most once a second, regardless of the number of clients.
        let mut cached = self.cache.lock().await;
        let text = match cached.take().filter(|(created_at, _)| created_at.elapsed() < CACHE_TTL) {
            Some((created_at, text)) => (created_at, text),
            None => {
                let (snapshot, host) =
                    (self.agent.metrics().await?, HostSnapshot::of(self.agent.resources()));
                (Instant::now(), metrics::render_prometheus_text(&snapshot, host.as_ref()).into())
            }
        };
        *cached = Some(text.clone());
        Ok(([(CONTENT_TYPE, TEXT_FORMAT)], text.1).into_response())
    }
}
