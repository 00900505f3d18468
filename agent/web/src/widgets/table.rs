//! Sortable table columns. The order is in the URL: `sort=KEY`, or `sort=-KEY` for descending.

use std::cmp::Reverse;

use maud::{Markup, html};

use crate::view::View;

/// Width to which numbers are padded, so that they compare as text.
const DIGITS: usize = 20;

/// A column of a table.
#[derive(Clone, Copy)]
pub(crate) struct Column<'c> {
    /// The value of `sort` that selects it, unique on its page. Empty if it cannot be sorted.
    key: &'c str,
    label: &'c str,
    class: Option<&'c str>,
}

impl<'c> Column<'c> {
    pub(crate) fn new(key: &'c str, label: &'c str) -> Self {
        Self { key, label, class: None }
    }

    /// Returns the column of a row's buttons, whose heading only screen readers get.
    pub(crate) fn actions(view: &View) -> Self {
        Self::new("", view.messages().lists.actions).class("do")
    }

    pub(crate) fn class(self, class: &'c str) -> Self {
        Self { class: Some(class), ..self }
    }
}

/// The position of a row in the order of a column. `pve-2` comes before `pve-10`.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SortKey(String);

impl SortKey {
    pub(crate) fn text(text: &str) -> Self {
        let mut key = String::new();
        let mut rest = text;
        while let Some(first) = rest.chars().next() {
            let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
            if digits > 0 {
                key += &"0".repeat(DIGITS.saturating_sub(digits));
            }
            // Take the whole run of digits, or else one character.
            let (head, tail) = rest.split_at(digits.max(first.len_utf8()));
            key.extend(head.chars().flat_map(char::to_lowercase));
            rest = tail;
        }
        Self(key)
    }

    /// Returns the key of a number that is not negative. A missing one comes first.
    pub(crate) fn number(number: Option<f64>) -> Self {
        let Some(number) = number else { return Self::default() };
        // The width includes the point and the four decimals.
        Self(format!("{number:0width$.4}", width = DIGITS + 5))
    }
}

impl View {
    /// Renders the headings of columns. That of a sortable column is a link.
    pub(crate) fn render_headings(&self, columns: &[Column<'_>]) -> Markup {
        let sort = self.query_value("sort").unwrap_or_default();
        html! {
            @for Column { key, label, class } in columns {
                @let is_sorted = !key.is_empty() && sort.trim_start_matches('-') == *key;
                @let order = if sort.starts_with('-') { "descending" } else { "ascending" };
                th scope="col" class=[class] aria-sort=[is_sorted.then_some(order)] {
                    @if *class == Some("do") {
                        span.vh { (label) }
                    } @else if key.is_empty() || self.is_form_response {
                        (label)
                    } @else {
                        @let next = if sort == *key { format!("-{key}") } else { (*key).to_owned() };
                        a href=(self.url_with(&["sort", "from", "page", "saved"], Some(("sort", &next)))) { (label) }
                    }
                }
            }
        }
    }

    /// Sorts rows by the column in the URL. `key_of` returns `None` for a column of another table.
    pub(crate) fn sort_rows<T>(
        &self,
        rows: &mut [T],
        key_of: impl Fn(&T, &str) -> Option<SortKey>,
    ) {
        let Some(sort) = self.query_value("sort") else { return };
        match sort.strip_prefix('-') {
            Some(column) => rows.sort_by_cached_key(|row| Reverse(key_of(row, column))),
            None => rows.sort_by_cached_key(|row| key_of(row, &sort)),
        }
    }
}

/// Renders a table whose last column has each row's buttons, or `if_empty` if there are no rows.
pub(crate) fn render_action_table(
    view: &View,
    headings: &[&str],
    rows: &Markup,
    if_empty: &str,
) -> Markup {
    if rows.0.is_empty() {
        return html! { div.body { p.soft { (if_empty) } } };
    }
    let mut columns = Vec::from_iter(headings.iter().map(|label| Column::new("", label)));
    columns.push(Column::actions(view));
    html! { table.list.cards { thead { tr { (view.render_headings(&columns)) } } tbody { (rows) } } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_sort_by_value_also_inside_names() {
        assert!(["db", "Pve-2", "pve-10", "pve-10a", "網路"].map(SortKey::text).is_sorted());
        assert!(
            [None, Some(0.25), Some(9.0), Some(10.0), Some(4e12)].map(SortKey::number).is_sorted()
        );
    }
}
