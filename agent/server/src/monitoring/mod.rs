//! The monitoring endpoints: `/healthz` for readiness and `/metrics` for Prometheus.
//!
//! `/healthz` is for load balancers and unauthenticated clients, so it reveals no names. `/metrics`
//! names the members, so it requires `dc.audit` on `/` unless the configuration makes it public.
//! It leaves out the objects that a deny rule hides from the caller, and the guests on which the caller
//! lacks `guest.audit`.

mod guests;
mod host;
mod metric;
mod metrics;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Extension, State};
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
pub use metric::{Metric, MetricKind};
pub use metrics::METRICS;
use peerage_access::RequestContext;
use peerage_access_proto::{Privilege, Resource};
use peerage_api::ApiError;
use peerage_api::guests::vms::vm_resource;
use peerage_apply::MetricsSource;
use peerage_monitor_proto::metrics::Report;
use serde_json::json;
use tokio::sync::Mutex;
use tokio::time::Instant;

use self::host::HostSnapshot;
use crate::api::{Agent, MetricsSnapshot, VisibilityFilter, authorize};
use crate::http::{error_response, require_caller};

/// Content type of the Prometheus text format.
const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// How long the collected metrics are cached.
const CACHE_TTL: Duration = Duration::from_secs(1);

/// Returns the monitoring routes. With `is_open`, the metrics need no authentication.
pub fn routes(agent: Agent, is_open: bool) -> Router {
    let state = MonitoringState { agent, is_open, cache: Arc::default() };
    Router::new()
        .route("/healthz", get(serve_health_check))
        .route("/metrics", get(serve_metrics))
        .with_state(state)
}

async fn serve_metrics(
    State(state): State<MonitoringState>,
    Extension(context): Extension<RequestContext>,
) -> Response {
    state.metrics_response(&context).await.unwrap_or_else(|error| error_response(&error))
}

/// Returns a source of the metrics that `/metrics` serves, for pushing them to external metric
/// servers.
pub fn meter(agent: Agent) -> MetricsSource {
    let started_ms = agent.now_ms();
    Arc::new(move || {
        let agent = agent.clone();
        Box::pin(async move {
            let snapshot = agent.metrics().await?;
            let host = HostSnapshot::of(agent.resources());
            let replicas = agent.vms().known_replicas();
            let samples = metrics::collect_samples(&snapshot, host.as_ref(), &replicas);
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
    cache: Arc<Mutex<Option<CachedMetrics>>>,
}

struct CachedMetrics {
    collected_at: Instant,
    agent: MetricsSnapshot,
    host: Option<HostSnapshot>,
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
        let mut visibility = None;
        let mut replicas = self.agent.vms().known_replicas();
        if !self.is_open {
            let policy = self.agent.sign_in().rights().policy();
            let caller = require_caller(context)?;
            authorize(&policy, &caller, Privilege::DataCenterAudit.on(Resource::Root))?;
            replicas.retain(|replica| {
                let guest = vm_resource(&replica.source_id, &replica.uuid);
                authorize(&policy, &caller, Privilege::GuestAudit.on(guest)).is_ok()
            });
            visibility = Some(VisibilityFilter::new(policy, caller));
        }
        // Collect the metrics at most once a second, regardless of the number of clients.
        let mut cache = self.cache.lock().await;
        let cached = match cache.take().filter(|cached| cached.collected_at.elapsed() < CACHE_TTL) {
            Some(cached) => cached,
            None => CachedMetrics {
                agent: self.agent.metrics().await?,
                host: HostSnapshot::of(self.agent.resources()),
                collected_at: Instant::now(),
            },
        };
        let CachedMetrics { agent, host, .. } = cache.insert(cached);
        let text =
            metrics::render_prometheus_text(agent, host.as_ref(), &replicas, |label, value| {
                let Some(visibility) = &visibility else { return false };
                if label == metric::GUEST_LABEL {
                    let found = agent.managed_guests.iter().find(|guest| guest.label == value);
                    return !found.is_some_and(|found| visibility.is_visible(&found.guest));
                }
                if label != metric::VM_LABEL {
                    return names_denied_object(visibility, label, value);
                }
                let vm = host.as_ref().and_then(|host| host.vm_named(value));
                !vm.is_some_and(|vm| visibility.is_visible(vm))
            });
        Ok(([(CONTENT_TYPE, TEXT_FORMAT)], text).into_response())
    }
}

/// Only a deny rule hides a sample, so that `dc.audit` alone is enough for a scraper.
fn names_denied_object(visibility: &VisibilityFilter, label: &str, value: &str) -> bool {
    let is_denied =
        |privilege: Privilege, resource: Resource<'_>| visibility.is_denied(privilege.on(resource));
    match label {
        "member" => is_denied(Privilege::MemberAudit, Resource::Node(value)),
        "name" => is_denied(Privilege::CertAudit, Resource::Cert(value)),
        // A storage's directory is usually named after it.
        "storage" | "mount" => {
            let name = value.rsplit('/').next().unwrap_or_default();
            if !is_denied(Privilege::SettingsAudit, Resource::Setting(&format!("storage/{name}"))) {
                return false;
            }
            // A rule on all storages matches any name, so it would hide every file system.
            label == "storage" || !is_denied(Privilege::SettingsAudit, Resource::Setting("storage"))
        }
        _ => false,
    }
}
