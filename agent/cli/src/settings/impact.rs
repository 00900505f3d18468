//! Names the VMs and backup jobs that a command's changes to storages and networks affect.

use peerage_api::ApiError;
use peerage_api::settings::ListDocuments;
use peerage_api::settings::apply::PlannedChange;
use peerage_api::settings::impact::{DocumentStates, ListImpact, SECTIONS, concerns_vms};

use crate::output::text::to_single_line;
use crate::{Client, Console};

/// The storages and networks before a command. It is empty if the command cannot change them.
#[derive(Default)]
pub(crate) struct Baseline(Option<DocumentStates>);

impl Baseline {
    /// Reads the baseline for a command that can write any document.
    pub(crate) async fn read(client: &Client) -> Self {
        // The command itself reports an unreachable agent or a missing privilege.
        Self(read_documents(client).await.ok())
    }

    /// Reads the baseline for a command that writes the document at `path`.
    pub(crate) async fn for_path(path: &str, client: &Client) -> Self {
        if concerns_vms(path) { Self::read(client).await } else { Self::default() }
    }

    /// Warns of the effects of what has changed since. A command that fails may have written too.
    pub(crate) async fn warn_of_changes(self, client: &Client, console: &mut Console) {
        if let Some(before) = self.0
            && let Ok(after) = read_documents(client).await
        {
            warn(ListImpact::between(&before, &after), client, console).await;
        }
    }
}

/// Warns of the effects that the changes of a dry run would have.
pub(super) async fn warn_of_plan(
    changes: &[PlannedChange],
    client: &Client,
    console: &mut Console,
) {
    if changes.iter().any(|change| concerns_vms(&change.path))
        && let Ok(current) = read_documents(client).await
    {
        warn(ListImpact::of_plan(&current, changes), client, console).await;
    }
}

/// Prints a warning for each effect that `request` finds.
pub(crate) async fn warn(request: Option<ListImpact>, client: &Client, console: &mut Console) {
    let Some(request) = request else { return };
    // A forwarded call could not ask the other nodes.
    let direct = client.clone().through(None);
    match console.with_progress("checking the VMs", direct.call(&request)).await {
        Ok(impacts) => {
            for impact in impacts {
                console.warn(to_single_line(&format!("{}; {}", impact.message, impact.hint)));
            }
        }
        Err(error) => console.warn(format!("the effect on VMs is unknown: {}", error.message)),
    }
}

async fn read_documents(client: &Client) -> Result<DocumentStates, ApiError> {
    let mut states = DocumentStates::new();
    for section in SECTIONS {
        let request = ListDocuments { prefix: section.to_owned(), ..ListDocuments::default() };
        for document in client.call(&request).await? {
            states.insert(document.path, document.fields);
        }
    }
    Ok(states)
}
