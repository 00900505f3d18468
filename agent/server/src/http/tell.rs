//! How an answer of each shape is told over HTTP.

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

/// What it takes to tell answers: the room that all answers share, and the places for streams.
#[derive(Debug, Clone)]
pub(super) struct Means {
    pub(super) room: Room,
    pub(super) streams: Streams,
}

/// An answer that can be told over HTTP.
pub(super) trait Tell: Form {
    /// What must be obtained before the operation is served.
    type Ready: Send;

    /// Obtains it from the share of this user of the host.
    ///
    /// # Errors
    /// [`ErrorCode::Busy`](peerage_api::ErrorCode::Busy).
    fn ready<O: Operation<Answer = Self>>(
        means: &Means,
        holder: Holder,
    ) -> impl Future<Output = Result<Self::Ready, ApiError>> + Send;

    /// The response.
    ///
    /// # Errors
    /// [`ErrorCode::Busy`](peerage_api::ErrorCode::Busy), where there is no room for it.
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
        // The line break is for readers in a terminal.
        bytes.push(b'\n');
        // The answer to a write is told, however large it is.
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
    /// The permit to look. It is kept until what was seen is counted. Whoever asks other nodes needs
    /// none: it would be kept for as long as these take.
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
    /// The place of the stream.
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
    // A stamp is ASCII. If it cannot stand in a header, leaving it out is better than refusing the
    // answer.
    if let Some(tag) =
        O::STAMP.and_then(|stamp| HeaderValue::try_from(format!("\"{}\"", stamp(output))).ok())
    {
        response.headers_mut().insert(ETAG, tag);
    }
    response
}
