//! The options of `peerage guide`.

use clap::Args;

/// Read the built-in guide.
#[derive(Debug, Clone, Args)]
pub struct GuideArgs {
    /// The topic; if omitted, the topics are listed
    #[arg(add = crate::completion::topic_completer())]
    pub topic: Option<String>,
}
