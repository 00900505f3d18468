//! The options of `peerage guide`.

use clap::Args;

/// Read the built-in guide.
#[derive(Debug, Clone, Args)]
pub struct GuideArgs {
    /// The topic; if omitted, the topics are listed
    pub topic: Option<String>,
}
