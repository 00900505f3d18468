//! The error of a request that runs a command. Its output is separate, because it can quote secrets.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Why a request that runs a command has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub struct CommandError {
    /// The helper's own words.
    pub message: String,
    /// What the command has printed, or nothing.
    pub output: String,
}

impl CommandError {
    /// Wraps the error of a helper of 0.4, any part of which may be a command's output.
    pub fn unseparated(text: String) -> Self {
        Self { message: "the request failed".to_owned(), output: text }
    }
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.output.as_str() {
            "" => f.write_str(&self.message),
            output => write!(f, "{}: {output}", self.message),
        }
    }
}

impl From<String> for CommandError {
    fn from(message: String) -> Self {
        Self { message, output: String::new() }
    }
}
