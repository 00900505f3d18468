//! Converts each kind of API reply (single value, list, stream or file) to an HTTP response.

use std::future::Future;

use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::{ETAG, HeaderValue};
use axum::response::Response;
use peerage_api::{
    ApiError, JsonResponse, Large, Listed, Operation, Output, Part, Raw, Restricted, Streamed,
};
use tokio::sync::OwnedSemaphorePermit;

use super::fair_limiter::{LimiterKey, LimiterPermit};
use super::file::file_download_response;
use super::json::{json_response, to_json_bytes};
use super::memory_budget::MemoryBudget;
use super::request::RequestCaller;
use super::stream::StreamLimiter;
use crate::api::{FileDownload, ItemStream, Lazy, List, ReplyShape};

/// The limits that all responses share: the memory budget and the stream limiter.
#[derive(Debug, Clone)]
pub(super) struct ResponseLimits {
    pub(super) budget: MemoryBudget,
    pub(super) streams: StreamLimiter,
}

/// A kind of API reply that can be sent as an HTTP response.
pub(super) trait HttpReply: ReplyShape {
    /// The permit that must be acquired before the handler runs.
    type Permit: Send;

    /// Acquires the permit, charged to `client`.
    ///
    /// # Errors
    /// [`ErrorCode::Busy`](peerage_api::ErrorCode::Busy).
    fn acquire_permit<O: Operation<Answer = Self>>(
        limits: &ResponseLimits,
        client: LimiterKey,
    ) -> impl Future<Output = Result<Self::Permit, ApiError>> + Send;

    /// Builds the response.
    ///
    /// # Errors
    /// [`ErrorCode::Busy`](peerage_api::ErrorCode::Busy) if the memory budget is exhausted.
    fn build_response<O: Operation<Answer = Self>>(
        limits: &ResponseLimits,
        requester: &RequestCaller,
        permit: Self::Permit,
        reply: Self::Reply,
    ) -> impl Future<Output = Result<Response, ApiError>> + Send;
}

impl<T: Part> HttpReply for JsonResponse<T> {
    type Permit = ();

    async fn acquire_permit<O: Operation<Answer = Self>>(
        _: &ResponseLimits,
        _: LimiterKey,
    ) -> Result<(), ApiError> {
        Ok(())
    }

    async fn build_response<O: Operation<Answer = Self>>(
        limits: &ResponseLimits,
        requester: &RequestCaller,
        (): (),
        output: T,
    ) -> Result<Response, ApiError> {
        let mut bytes = to_json_bytes(&output);
        // The trailing newline is for terminals.
        bytes.push(b'\n');
        // The response to a write bypasses the budget, so that it is always sent.
        let body = match O::METHOD.is_read_only() {
            true => limits.budget.buffered_body(requester.limiter_key, bytes)?,
            false => Body::from(bytes),
        };
        Ok(success_response::<O>(&output, body))
    }
}

impl<T: Part> HttpReply for Large<T> {
    type Permit = ();

    async fn acquire_permit<O: Operation<Answer = Self>>(
        _: &ResponseLimits,
        _: LimiterKey,
    ) -> Result<(), ApiError> {
        Ok(())
    }

    async fn build_response<O: Operation<Answer = Self>>(
        limits: &ResponseLimits,
        requester: &RequestCaller,
        (): (),
        lazy_value: Lazy<T>,
    ) -> Result<Response, ApiError> {
        let (body, output) = limits.budget.lazy_body(requester.limiter_key, lazy_value).await?;
        Ok(success_response::<O>(&output, body))
    }
}

impl<T: Restricted> HttpReply for Listed<T> {
    /// A semaphore permit that limits how many list snapshots are taken at once. A snapshot's size
    /// is unknown until it exists, so the permit is held until its bytes are reserved in the memory
    /// budget. `None` for operations that query other nodes, which would otherwise hold the permit
    /// while waiting for the network.
    type Permit = Option<OwnedSemaphorePermit>;

    async fn acquire_permit<O: Operation<Answer = Self>>(
        limits: &ResponseLimits,
        _: LimiterKey,
    ) -> Result<Self::Permit, ApiError> {
        if O::IS_AGGREGATED {
            return Ok(None);
        }
        Ok(Some(limits.budget.acquire_snapshot_permit().await))
    }

    async fn build_response<O: Operation<Answer = Self>>(
        limits: &ResponseLimits,
        requester: &RequestCaller,
        snapshot_permit: Option<OwnedSemaphorePermit>,
        list: List<T>,
    ) -> Result<Response, ApiError> {
        let reservation = limits.budget.try_reserve(requester.limiter_key, list.held_bytes())?;
        drop(snapshot_permit);
        let visibility = requester.visibility_filter();
        let is_visible = move |item: &T| visibility.is_visible(item);
        let body =
            limits.budget.list_body(requester.limiter_key, list, is_visible, reservation).await?;
        Ok(json_response(StatusCode::OK, body))
    }
}

impl<T: Restricted> HttpReply for Streamed<T> {
    /// The stream's permit.
    type Permit = LimiterPermit;

    async fn acquire_permit<O: Operation<Answer = Self>>(
        limits: &ResponseLimits,
        client: LimiterKey,
    ) -> Result<LimiterPermit, ApiError> {
        limits.streams.acquire_permit(client)
    }

    async fn build_response<O: Operation<Answer = Self>>(
        limits: &ResponseLimits,
        requester: &RequestCaller,
        permit: LimiterPermit,
        items: ItemStream<T>,
    ) -> Result<Response, ApiError> {
        Ok(limits.streams.sse_response(requester.clone(), permit, items))
    }
}

impl HttpReply for Raw {
    type Permit = ();

    async fn acquire_permit<O: Operation<Answer = Self>>(
        _: &ResponseLimits,
        _: LimiterKey,
    ) -> Result<(), ApiError> {
        Ok(())
    }

    async fn build_response<O: Operation<Answer = Self>>(
        _: &ResponseLimits,
        _: &RequestCaller,
        (): (),
        download: FileDownload,
    ) -> Result<Response, ApiError> {
        Ok(file_download_response(download))
    }
}

fn success_response<O: Operation>(output: &Output<O>, body: Body) -> Response {
    let is_still_replicating = O::IS_ON_ITS_WAY.is_some_and(|is_on_its_way| is_on_its_way(output));
    let status = if is_still_replicating { StatusCode::ACCEPTED } else { StatusCode::OK };
    let mut response = json_response(status, body);
    // Document version tags are ASCII, so this should not fail. If it does, omit the ETag rather
    // than fail the response.
    if let Some(stamp_of) = O::STAMP
        && let Ok(tag) = HeaderValue::try_from(format!("\"{}\"", stamp_of(output)))
    {
        response.headers_mut().insert(ETAG, tag);
    }
    response
}
