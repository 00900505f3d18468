//! Errors from parsing the value of a command-line argument. clap adds the argument's name.

use peerage_api::Span;
use peerage_api::since::SinceError;
use peerage_api::span::SpanError;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArgumentError {
    /// The text does not have the argument's form, which the message describes.
    #[error("{0}")]
    Syntax(&'static str),
    /// The type of the value, or of a part of it, has rejected the text.
    #[error("{0}")]
    Value(String),
    #[error("use one of {}", .choices.join(", "))]
    Choice { choices: Vec<&'static str> },
    #[error(transparent)]
    Time(#[from] SinceError),
    #[error(
        "TZ names no time zone: correct it, or add the time's offset, such as +01:00, or Z for UTC"
    )]
    UnknownTimeZone,
    #[error(
        "in the local time zone, this time is ambiguous or does not exist: add its offset, such \
         as +01:00, or Z for UTC"
    )]
    AmbiguousTime,
    #[error("{not_a_span}; or specify a date, such as 2030-01-31")]
    Lifetime { not_a_span: SpanError },
    #[error("that time has passed")]
    PastTime,
    #[error("that time is more than {longest} away")]
    DistantTime { longest: Span },
}

impl ArgumentError {
    pub(crate) fn from_value(error: impl std::fmt::Display) -> Self {
        Self::Value(error.to_string())
    }
}
