//! Converts each shape of API reply to an HTTP response.

use std::future::Future;

use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::{ETAG, HeaderValue};
use axum::response::Response;
use peerage_api::{ApiError, Item, Large, Listed, Operation, Output, Part, Raw, Streamed, Whole};
use tokio::sync::OwnedSemaphorePermit;

use super::file::file;
use super::json::{in_json, json};
use super::places::{Holder, Place};
use super::request::By;
use super::room::Room;
use super::stream::Streams;
use crate::api::{Due, FileSent, Form, Items, List};

/// The limits that all responses share: the memory budget and the stream limiter.
#[derive(Debug, Clone)]
pub(super) struct Means {
    pub(super) room: Room,
    pub(super) streams: Streams,
}

/// A reply shape that can be sent as an HTTP response.
pub(super) trait Tell: Form {
    /// The permit that must be acquired before the handler runs.
    type Ready: Send;

    /// Acquires the permit, charged to `holder`.
    ///
    /// # Errors
    /// [`ErrorCode::Busy`](peerage_api::ErrorCode::Busy).
    fn ready<O: Operation<Answer = Self>>(
        means: &Means,
        holder: Holder,
    ) -> impl Future<Output = Result<Self::Ready, ApiError>> + Send;

    /// Builds the response.
    ///
    /// # Errors
    /// [`ErrorCode::Busy`](peerage_api::ErrorCode::Busy) if the memory budget is exhausted.
    fn tell<O: Operation<Answer = Self>>(
        means: &Means,
        by: &By,
        ready: Self::Ready,
        reply: Self::Reply,
    ) -> impl Future<Output = Result<Response, ApiError>> + Send;
}

impl<T: Part> Tell for Whole<T> {
    type Ready = ();

    async fn ready<O: Operation<Answer = Self>>(_: &Means, _: Holder) -> Result<(), ApiError> {
        Ok(())
    }

    async fn tell<O: Operation<Answer = Self>>(
        means: &Means,
        by: &By,
        (): (),
        output: T,
    ) -> Result<Response, ApiError> {
        let mut bytes = json(&output);
        // The trailing newline is for terminals.
        bytes.push(b'\n');
        // The response to a write bypasses the budget, so that it is always sent.
        let body = match O::METHOD.only_looks() {
            true => means.room.whole(by.holder, bytes)?,
            false => Body::from(bytes),
        };
        Ok(answered::<O>(&output, body))
    }
}

impl<T: Part> Tell for Large<T> {
    type Ready = ();

    async fn ready<O: Operation<Answer = Self>>(_: &Means, _: Holder) -> Result<(), ApiError> {
        Ok(())
    }

    async fn tell<O: Operation<Answer = Self>>(
        means: &Means,
        by: &By,
        (): (),
        due: Due<T>,
    ) -> Result<Response, ApiError> {
        let (body, output) = means.room.one(by.holder, due).await?;
        Ok(answered::<O>(&output, body))
    }
}

impl<T: Item> Tell for Listed<T> {
    /// The snapshot permit, held until the snapshot has been charged to the budget. Operations that
    /// query other nodes take none, because they would hold it while they wait.
    type Ready = Option<OwnedSemaphorePermit>;

    async fn ready<O: Operation<Answer = Self>>(
        means: &Means,
        _: Holder,
    ) -> Result<Self::Ready, ApiError> {
        Ok(if O::ASKS_OTHERS { None } else { Some(means.room.look().await) })
    }

    async fn tell<O: Operation<Answer = Self>>(
        means: &Means,
        by: &By,
        looking: Option<OwnedSemaphorePermit>,
        list: List<T>,
    ) -> Result<Response, ApiError> {
        let held = means.room.take(by.holder, list.held_bytes())?;
        drop(looking);
        let sight = by.sight();
        let shows = move |item: &T| sight.shows(item);
        let body = means.room.list(by.holder, list, shows, held).await?;
        Ok(in_json(StatusCode::OK, body))
    }
}

impl<T: Item> Tell for Streamed<T> {
    /// The stream's permit.
    type Ready = Place;

    async fn ready<O: Operation<Answer = Self>>(
        means: &Means,
        holder: Holder,
    ) -> Result<Place, ApiError> {
        means.streams.place(holder)
    }

    async fn tell<O: Operation<Answer = Self>>(
        means: &Means,
        by: &By,
        place: Place,
        items: Items<T>,
    ) -> Result<Response, ApiError> {
        Ok(means.streams.response(by.clone(), place, items))
    }
}

impl Tell for Raw {
    type Ready = ();

    async fn ready<O: Operation<Answer = Self>>(_: &Means, _: Holder) -> Result<(), ApiError> {
        Ok(())
    }

    async fn tell<O: Operation<Answer = Self>>(
        _: &Means,
        _: &By,
        (): (),
        sent: FileSent,
    ) -> Result<Response, ApiError> {
        Ok(file(sent))
    }
}

fn answered<O: Operation>(output: &Output<O>, body: Body) -> Response {
    let is_on_its_way = O::IS_ON_ITS_WAY.is_some_and(|is_on_its_way| is_on_its_way(output));
    let status = if is_on_its_way { StatusCode::ACCEPTED } else { StatusCode::OK };
    let mut response = in_json(status, body);
    // Stamps are ASCII. If one is not a valid header value, omit the ETag rather than fail the
    // response.
    if let Some(tag) =
        O::STAMP.and_then(|stamp| HeaderValue::try_from(format!("\"{}\"", stamp(output))).ok())
    {
        response.headers_mut().insert(ETAG, tag);
    }
    response
}
