//! The [`Operation`] trait and the kinds of response.

use std::marker::PhantomData;
use std::time::Duration;

use peerage_access_proto::{Caller, Policy, Privilege, Requirement, Resource, decide};
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{BODY_BYTES_MAX, READ_TIMEOUT, Recording, TaskSpec, WRITE_TIMEOUT};

/// The HTTP method of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// Reads a resource.
    Get,
    /// Performs an action.
    Post,
    /// Updates a resource.
    Patch,
    /// Removes a resource.
    Delete,
}

impl Method {
    /// Returns the HTTP name of the method.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
            Self::Patch => "PATCH",
            Self::Delete => "DELETE",
        }
    }

    /// Returns whether the method is read-only.
    pub const fn is_read_only(self) -> bool {
        matches!(self, Self::Get)
    }

    /// Returns whether requests carry a JSON object in their body.
    pub const fn has_body(self) -> bool {
        matches!(self, Self::Post | Self::Patch)
    }
}

/// Marks a request type that is listed in the `operations!` macro. Do not implement it by hand.
pub trait InTable {}

/// An API operation. Each one is listed in [`operations!`](super::operations).
///
/// The doc comments of the type and its fields are published in the [OpenAPI
/// document](super::openapi), with the first sentence as the summary.
pub trait Operation: InTable + Serialize + DeserializeOwned + JsonSchema + Send + 'static {
    /// The kind and type of the response: [`JsonResponse`], [`Large`], [`Listed`], [`Streamed`] or
    /// [`Raw`].
    type Answer: Shape;
    /// The HTTP method.
    const METHOD: Method;
    /// The path below [`ROOT`](super::ROOT). `{field}` matches one segment, and `{*field}` all
    /// remaining segments.
    const PATH: &'static str;
    /// The privilege that the operation requires. A caller that lacks it on every resource is
    /// rejected before the request body is read.
    const PRIVILEGE: Privilege;
    /// How the operation appears in the task log. Each one that is not read-only declares this.
    const TASK: Recording = Recording::Undeclared;
    /// The fields that are query parameters even though the request has a body.
    const QUERY: &'static [&'static str] = &[];
    /// Maximum size of the body, in bytes.
    const BODY_BYTES_MAX: usize = BODY_BYTES_MAX;
    /// Whether the response is aggregated from other nodes, which can take seconds.
    const IS_AGGREGATED: bool = false;
    /// Whether a member is allowed to forward the operation to another node on behalf of its user.
    ///
    /// Root on any host has full access through every node. Membership operations must therefore be
    /// requested on the node itself, or one compromised host could make all others remove each
    /// other.
    const IS_FORWARDABLE: bool = true;
    /// A function that returns whether the write has yet to reach the nodes that the caller waited
    /// for. If so, the status is HTTP 202 instead of 200. `None` for operations that do not wait
    /// for other nodes.
    const IS_ON_ITS_WAY: Option<fn(&Output<Self>) -> bool> = None;
    /// Extracts the `ETag` header value from a response, for later conditional writes. `None` for
    /// operations without one.
    const STAMP: Option<fn(&Output<Self>) -> &str> = None;

    /// Returns the resource that the operation acts on. This is [`Resource::Anywhere`] for a
    /// [`Listed`] or [`Streamed`] response, whose items are checked individually, and for an
    /// operation that is fully described by its [`parts`](Self::parts).
    fn resource(&self) -> Resource<'_>;

    /// Returns additional resources that the operation acts on. The caller must have the
    /// operation's privilege on each.
    fn parts(&self) -> Vec<Resource<'_>> {
        Vec::new()
    }

    /// Returns the operation's privilege on its [`resource`](Self::resource).
    fn requirement(&self) -> Requirement<'_> {
        Self::PRIVILEGE.on(self.resource())
    }

    /// Returns whether the request only asks what it would do.
    fn is_dry_run(&self) -> bool {
        false
    }

    /// Returns the task as which this request is recorded, unless it is a dry run. An operation
    /// overrides this if its task depends on its fields.
    fn task(&self) -> Option<TaskSpec<'_>> {
        Self::TASK.spec()
    }

    /// Returns the timeout for the response to begin, after which a client assumes that the agent
    /// hangs. It is shorter for reads, which are served from memory.
    fn timeout(&self) -> Duration {
        if Self::METHOD.is_read_only() { READ_TIMEOUT } else { WRITE_TIMEOUT }
    }
}

/// The decoded response of an operation; for a stream, one item.
pub type Output<O> = <<O as Operation>::Answer as Shape>::Output;

/// The shape of an operation's response.
pub trait Shape: 'static {
    /// The decoded response; for a stream, one item.
    type Output: Part;
    /// The kind of response, as a value.
    const KIND: Kind;
}

/// The kinds of response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// [`JsonResponse`].
    Whole,
    /// A single JSON value that can be large; see [`Large`].
    Large,
    /// A JSON array; see [`Listed`].
    Listed,
    /// A stream of server-sent events; see [`Streamed`].
    Streamed,
    /// Raw file contents; see [`Raw`].
    Raw,
}

/// A response that is a single JSON value and is sent without waiting for memory budget. Used for
/// small values and for the results of writes.
#[derive(Debug)]
pub struct JsonResponse<T>(PhantomData<T>);

/// A single JSON value that may be large. The agent builds it once its memory budget allows.
#[derive(Debug)]
pub struct Large<T>(PhantomData<T>);

/// A JSON array, written incrementally.
#[derive(Debug)]
pub struct Listed<T>(PhantomData<T>);

/// A stream of server-sent events, unbounded unless the request sets a limit. Each event carries a
/// [`StreamEntry`](crate::monitor::events::StreamEntry) and a cursor, which a client passes as
/// `Last-Event-ID` to resume.
#[derive(Debug)]
pub struct Streamed<T>(PhantomData<T>);

/// Raw file contents, written incrementally.
#[derive(Debug)]
pub struct Raw;

/// A value that can be part of a response.
pub trait Part: Serialize + DeserializeOwned + JsonSchema + Send + 'static {}

impl<T: Serialize + DeserializeOwned + JsonSchema + Send + 'static> Part for T {}

/// Declares who may see an item of a list or a stream.
pub trait Restricted: Part {
    /// Returns the privilege required to see the item, or `None` if the operation's own privilege
    /// is enough.
    fn requirement(&self) -> Option<Requirement<'_>>;

    /// Returns whether a caller who may call the operation may also see this item.
    fn is_visible_to(&self, policy: &Policy, caller: &Caller) -> bool {
        self.requirement().is_none_or(|needed| decide(policy, caller, needed).allows())
    }
}

impl<T: Part> Shape for JsonResponse<T> {
    type Output = T;
    const KIND: Kind = Kind::Whole;
}

impl<T: Part> Shape for Large<T> {
    type Output = T;
    const KIND: Kind = Kind::Large;
}

impl<T: Restricted> Shape for Listed<T> {
    type Output = Vec<T>;
    const KIND: Kind = Kind::Listed;
}

impl<T: Restricted> Shape for Streamed<T> {
    type Output = T;
    const KIND: Kind = Kind::Streamed;
}

impl Shape for Raw {
    /// Nothing is decoded: the client stores the bytes.
    type Output = ();
    const KIND: Kind = Kind::Raw;
}

/// A finite response, which a client can await in full.
pub trait FiniteResponse: Shape {}

impl<T: Part> FiniteResponse for JsonResponse<T> {}
impl<T: Part> FiniteResponse for Large<T> {}
impl<T: Restricted> FiniteResponse for Listed<T> {}
