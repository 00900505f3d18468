//! Rejects the write of a template that does not compile.
//!
//! This cannot be part of the transaction, because untrusted templates are compiled in a subprocess.

use peerage_api::ApiResult;
use peerage_apply::find_syntax_error;
use peerage_crdt::{Edit, Path};
use peerage_node::node::Node;
use serde_json::Value;

use crate::api::failure::{bad_request, read_replica, require_membership};

/// Compiles the new text of each template in `edits`. A text that is stored already is tolerated.
pub(super) async fn check_templates<'e>(
    node: &Node,
    edits: impl IntoIterator<Item = (&'e Path, &'e Edit)>,
) -> ApiResult<()> {
    let mut texts = Vec::from_iter(edits.into_iter().filter_map(|(path, edit)| {
        let text = edit.set.get("text").filter(|_| path.begins_with("templates/"))?;
        Some((path.clone(), text.as_str()?.to_owned()))
    }));
    if texts.is_empty() {
        return Ok(());
    }
    let texts = read_replica(&require_membership(node)?, move |replica| {
        texts.retain(|(path, text)| {
            let stored = replica.document(path).and_then(|document| document.value("text"));
            stored.and_then(Value::as_str) != Some(text)
        });
        Vec::from_iter(texts.into_iter().map(|(path, text)| (path.to_string(), text)))
    })
    .await?;

    match find_syntax_error(&texts).await {
        None => Ok(()),
        Some(error) => Err(bad_request(error)
            .hint("`peerage guide using-settings` describes the template language")
            .at("text")),
    }
}
