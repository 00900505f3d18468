//! The options of `peerage guide`.

use clap::Args;

/// Read the guide, which travels with the program.
#[derive(Debug, Clone, Args)]
pub struct GuideArgs {
    /// What to read about; without it, the topics are listed
    pub topic: Option<String>,
}
