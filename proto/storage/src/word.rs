//! The check of a setting that root passes to a program.

use peerage_settings::field_problem::FieldProblem;

/// Checks that `value` has only letters, digits, `._-` and the characters in `extra`. It must not
/// be empty, start with one of `-/@`, or contain `..`.
pub(crate) fn check_word(field: &str, value: &str, extra: &str) -> Result<(), FieldProblem> {
    let is_valid = value.starts_with(|c: char| !"-/@".contains(c))
        && value
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c) || extra.contains(c))
        && !value.contains("..");
    if is_valid {
        return Ok(());
    }
    let message =
        format!("{field} must be a name of letters, digits and ._-{extra}, and is {value:.80?}");
    Err(FieldProblem::at(field, message))
}
