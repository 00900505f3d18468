//! Serves a released request type with a response that has more fields.
//!
//! The released Rust types cannot gain fields, and an operation's response type cannot change. Each
//! such route is therefore served by [`Detailed`], whose JSON is a superset of the released one.

use std::borrow::Cow;
use std::time::Duration;

use peerage_model::access::{Privilege, Resource};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};

use super::operation::InTable;
use super::{Method, Operation, Output, Recording, Shape, TaskSpec};

/// The request `O`, answered with [`HasDetails::Details`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Detailed<O>(pub O);

/// An operation whose response has more fields than its released type.
pub trait HasDetails: Operation {
    /// The response with all fields.
    type Details: Shape;
}

impl<O: JsonSchema> JsonSchema for Detailed<O> {
    fn schema_name() -> Cow<'static, str> {
        O::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        O::json_schema(generator)
    }
}

impl<O: HasDetails> Operation for Detailed<O>
where
    Self: InTable,
{
    type Answer = O::Details;
    const METHOD: Method = O::METHOD;
    const PATH: &'static str = O::PATH;
    const PRIVILEGE: Privilege = O::PRIVILEGE;
    const TASK: Recording = O::TASK;
    const QUERY: &'static [&'static str] = O::QUERY;
    const BODY_BYTES_MAX: usize = O::BODY_BYTES_MAX;
    const IS_AGGREGATED: bool = O::IS_AGGREGATED;
    const IS_FORWARDABLE: bool = O::IS_FORWARDABLE;
    // These two functions take the response of `O`, so they cannot be forwarded.
    const IS_ON_ITS_WAY: Option<fn(&Output<Self>) -> bool> = {
        assert!(O::IS_ON_ITS_WAY.is_none(), "Detailed would drop the status 202");
        None
    };
    const STAMP: Option<fn(&Output<Self>) -> &str> = {
        assert!(O::STAMP.is_none(), "Detailed would drop the ETag");
        None
    };

    fn resource(&self) -> Resource<'_> {
        self.0.resource()
    }

    fn parts(&self) -> Vec<Resource<'_>> {
        self.0.parts()
    }

    fn is_dry_run(&self) -> bool {
        self.0.is_dry_run()
    }

    fn task(&self) -> Option<TaskSpec<'_>> {
        self.0.task()
    }

    fn timeout(&self) -> Duration {
        self.0.timeout()
    }
}
