//! Collects why placement has passed over each node, and words the error for when none is left.

use peerage_api::{ApiError, ErrorCause, ErrorCode};

use crate::api::failure::refused_error;

/// Maximum number of nodes whose reasons an error lists.
const REASONS_MAX: usize = 3;

/// The names of the nodes that were passed over, each with the reason.
#[derive(Default)]
pub(super) struct Rejections {
    /// Nodes that run VMs, but on which the dry run failed. Their reasons matter most.
    pub(super) by_dry_run: Vec<(String, ApiError)>,
    /// Nodes on which `GetVmHost` failed.
    pub(super) unavailable: Vec<(String, ApiError)>,
    /// Nodes that lack a storage, are in maintenance, or are not alive.
    pub(super) not_asked: Vec<(String, ApiError)>,
}

impl Rejections {
    /// Returns the error of the last dry run, if that has searched all nodes for an image in vain.
    pub(super) fn missing_image(&self) -> Option<ApiError> {
        let (_, error) = self.by_dry_run.last()?;
        (error.cause == Some(ErrorCause::ImageOnNoNode)).then(|| error.clone())
    }

    /// Returns the error that all nodes have in common, or else an error that lists the first few
    /// reasons, with the code and the hint of the first.
    pub(super) fn into_error(self) -> ApiError {
        let rejections = [self.by_dry_run, self.unavailable, self.not_asked].concat();
        let first_error = rejections.first().map(|(_, error)| error);
        if let Some(first) = first_error
            && rejections.iter().all(|(_, other)| other == first)
        {
            return first.clone();
        }

        let mut reasons = Vec::new();
        for (node, error) in rejections.iter().take(REASONS_MAX) {
            reasons.push(describe_rejection(node, error));
        }
        let reasons = reasons.join("; ");
        let message = format!("no node can run this VM: {reasons}");
        let mut summary = refused_error(message);
        if let Some(first) = first_error {
            summary.code = first.code;
            summary.hint.clone_from(&first.hint);
        }
        summary
    }
}

/// Returns an error's message after the name of its node, unless that kind of error names the node.
fn describe_rejection(node: &str, error: &ApiError) -> String {
    let names_node = error.cause == Some(ErrorCause::UnavailableOnNode)
        || error.code == ErrorCode::NodeUnreachable;
    if names_node { error.message.clone() } else { format!("{node}: {error}") }
}
