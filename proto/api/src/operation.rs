//! What an operation is, and how it answers.

use std::marker::PhantomData;
use std::time::Duration;

use peerage_model::access::{Resource, Right, Verb};
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{BODY_BYTES_MAX, LOOKING_MAX, WRITING_MAX};

/// The HTTP method of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// Looks at something.
    Get,
    /// Does something.
    Post,
    /// Changes what is there.
    Patch,
    /// Takes something away.
    Delete,
}

impl Method {
    /// The word on the wire.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
            Self::Patch => "PATCH",
            Self::Delete => "DELETE",
        }
    }

    /// Whether it changes nothing.
    pub const fn only_looks(self) -> bool {
        matches!(self, Self::Get)
    }

    /// Whether requests carry a JSON object in their body.
    pub const fn has_body(self) -> bool {
        matches!(self, Self::Post | Self::Patch)
    }
}

/// Marks a type that has its line in the table. Only the table implements it.
pub trait InTable {}

/// One operation that an agent can be asked for. It has its line in
/// [`operations!`](super::operations).
///
/// The type's doc comment says what the operation does, its first sentence in short; those of the
/// fields say what they are for. Whoever writes a program reads them in the
/// [OpenAPI document](super::openapi).
pub trait Operation: InTable + Serialize + DeserializeOwned + JsonSchema + Send + 'static {
    /// How it answers, and with what: [`Whole`], [`Large`], [`Listed`],
    /// [`Streamed`] or [`Raw`].
    type Answer: Shape;
    /// Its method.
    const METHOD: Method;
    /// Its path below [`ROOT`](super::ROOT). `{field}` stands for one segment, `{*field}` for all
    /// further segments.
    const PATH: &'static str;
    /// The verb that the caller must have on at least one resource. A caller that has it on none is
    /// refused before the body, which names the resource, is read.
    const VERB: Verb;
    /// The fields that travel in the query although there is a body.
    const QUERY: &'static [&'static str] = &[];
    /// How large the body may be, in bytes.
    const BODY_BYTES_MAX: usize = BODY_BYTES_MAX;
    /// Whether the answer is put together from those of other nodes, and so may take seconds.
    const ASKS_OTHERS: bool = false;
    /// Whether a member may ask for it on another node, for somebody there. Root of any host may do
    /// everything through every node. So what decides who belongs is asked for on the node itself, or
    /// one host that was taken over would have all others put each other out.
    const THROUGH_NODES: bool = true;
    /// Tells of an answer whether the change is still on its way to nodes that the caller waited for
    /// (HTTP status 202, else 200). `None` for an operation whose callers do not wait for others.
    const IS_ON_ITS_WAY: Option<fn(&Output<Self>) -> bool> = None;
    /// Finds in an answer the stamp of what it shows (HTTP header `ETag`), so that a later write can
    /// say which state it has seen. `None` for an operation whose answers have none.
    const STAMP: Option<fn(&Output<Self>) -> &str> = None;

    /// The resource that the operation is about. It is [`Resource::Anywhere`] for an operation
    /// whose answer is [`Listed`] or [`Streamed`], since each item is checked as well, and for one
    /// whose [`parts`](Self::parts) are all that it is about.
    fn resource(&self) -> Resource<'_>;

    /// Further resources that the operation is about. The caller must have the verb on each of them.
    fn parts(&self) -> Vec<Resource<'_>> {
        Vec::new()
    }

    /// The right that the caller must have: [`VERB`](Self::VERB) on [`resource`](Self::resource).
    fn right(&self) -> Right<'_> {
        Self::VERB.on(self.resource())
    }

    /// How long an answer may take to begin; an operation that only looks is answered from memory.
    /// A client that has waited longer assumes that the agent hangs.
    fn patience(&self) -> Duration {
        if Self::METHOD.only_looks() { LOOKING_MAX } else { WRITING_MAX }
    }
}

/// The value that a client reads from an operation's whole answer; of a stream, one item.
pub type Output<O> = <<O as Operation>::Answer as Shape>::Output;

/// How an operation answers.
pub trait Shape: 'static {
    /// The value that a client reads from the whole answer; of a stream, one item.
    type Output: Part;
    /// The kind of this answer, as a value.
    const KIND: Kind;
}

/// The kinds of answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// [`Whole`].
    Whole,
    /// [`Large`].
    Large,
    /// [`Listed`].
    Listed,
    /// [`Streamed`].
    Streamed,
    /// [`Raw`].
    Raw,
}

/// One value. It is small, or it tells the result of a write and is sent whatever its size.
#[derive(Debug)]
pub struct Whole<T>(PhantomData<T>);

/// One value that may be large. The agent makes it when it has room for it.
#[derive(Debug)]
pub struct Large<T>(PhantomData<T>);

/// A JSON array, written piece by piece.
#[derive(Debug)]
pub struct Listed<T>(PhantomData<T>);

/// Server-sent events, one after the other, without an end of their own unless the operation's
/// fields ask for one. Each event tells a [`Told`](super::events::Told), with the place that a
/// client gives back as `Last-Event-ID` to go on after it.
#[derive(Debug)]
pub struct Streamed<T>(PhantomData<T>);

/// The bytes of a file, as they are, written piece by piece.
#[derive(Debug)]
pub struct Raw;

/// A value that an answer is made of.
pub trait Part: Serialize + DeserializeOwned + JsonSchema + Send + 'static {}

impl<T: Serialize + DeserializeOwned + JsonSchema + Send + 'static> Part for T {}

/// An item of a list or a stream.
pub trait Item: Part {
    /// The right that the caller must have to be shown the item; `None` where the right for the
    /// operation is enough.
    fn right(&self) -> Option<Right<'_>>;
}

impl<T: Part> Shape for Whole<T> {
    type Output = T;
    const KIND: Kind = Kind::Whole;
}

impl<T: Part> Shape for Large<T> {
    type Output = T;
    const KIND: Kind = Kind::Large;
}

impl<T: Item> Shape for Listed<T> {
    type Output = Vec<T>;
    const KIND: Kind = Kind::Listed;
}

impl<T: Item> Shape for Streamed<T> {
    type Output = T;
    const KIND: Kind = Kind::Streamed;
}

impl Shape for Raw {
    /// There is no value: a client keeps the bytes.
    type Output = ();
    const KIND: Kind = Kind::Raw;
}

/// An answer with an end, which a client can wait for.
pub trait Ends: Shape {}

impl<T: Part> Ends for Whole<T> {}
impl<T: Part> Ends for Large<T> {}
impl<T: Item> Ends for Listed<T> {}
