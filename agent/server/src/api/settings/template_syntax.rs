//! Rejects the write of a template that does not compile.
//!
//! This cannot be part of the transaction, because untrusted templates are compiled in a subprocess.

use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_apply::find_syntax_error;
use peerage_crdt::{Edit, Path, Replica};
use peerage_node::node::Node;
use serde_json::Value;

use crate::api::failure::{require_membership, write_error_to_api};

/// Compiles the new text of each template in `edits`. A text that is stored already is tolerated.
pub(super) async fn check_templates<'e>(
    node: &Node,
    edits: impl IntoIterator<Item = (&'e Path, &'e Edit)>,
) -> ApiResult<()> {
    let text_of = |(path, edit): (&Path, &Edit)| {
        let text = edit.set.get("text").filter(|_| path.begins_with("templates/"))?;
        Some((path.clone(), text.as_str()?.to_owned()))
    };
    let mut texts = Vec::from_iter(edits.into_iter().filter_map(text_of));
    if texts.is_empty() {
        return Ok(());
    }
    let changed = move |replica: &Replica| {
        let stored = |path: &Path| replica.document(path)?.value("text").and_then(Value::as_str);
        texts.retain(|(path, text)| stored(path) != Some(text));
        Vec::from_iter(texts.into_iter().map(|(path, text)| (path.to_string(), text)))
    };
    let texts =
        require_membership(node)?.replica.read(changed).await.map_err(write_error_to_api)?;
    match find_syntax_error(&texts).await {
        None => Ok(()),
        Some(error) => Err(ApiError::new(ErrorCode::BadRequest, error)
            .hint("`peerage guide using-settings` describes the template language")
            .at("text")),
    }
}
