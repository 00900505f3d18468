//! Finds the new lines in a task's output, of which each response has only the end.

/// How much of a task's output has been seen.
#[derive(Default)]
pub(super) struct OutputCursor {
    lines: u64,
    previous: String,
}

impl OutputCursor {
    pub(super) fn lines(&self) -> u64 {
        self.lines
    }

    /// Returns the number of missed lines, and the new ones. Only a job has a `line_count`.
    pub(super) fn advance<'o>(
        &mut self,
        output: &'o str,
        line_count: Option<u64>,
    ) -> (u64, Vec<&'o str>) {
        let mut lines = split_lines(output);
        // The count goes back if a crash has lost lines, which a resumed job then repeats.
        let new = match line_count {
            Some(count) => count.saturating_sub(self.lines),
            None => (lines.len() - self.overlap(&lines)) as u64,
        };
        let available = new.min(lines.len() as u64);
        self.lines = self.lines.saturating_add(new);
        self.previous = output.to_owned();
        (new - available, lines.split_off(lines.len() - available as usize))
    }

    /// Returns how many of the first lines were the last ones of the previous output.
    fn overlap(&self, lines: &[&str]) -> usize {
        let count = (1..=lines.len()).rev().find(|count| {
            // An ellipsis marks where the log has cut the first line.
            self.previous.ends_with(lines[..*count].join("\n").trim_start_matches('…'))
        });
        count.unwrap_or(0)
    }
}

fn split_lines(output: &str) -> Vec<&str> {
    if output.is_empty() { Vec::new() } else { output.split('\n').collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counted_lines_are_returned_once_and_gaps_are_reported() {
        let mut cursor = OutputCursor::default();
        assert_eq!(cursor.advance("a\na", Some(2)), (0, vec!["a", "a"]));
        assert_eq!(cursor.advance("a", Some(1)), (0, vec![]));
        assert_eq!(cursor.advance("a\na", Some(3)), (0, vec!["a"]));
        assert_eq!(cursor.advance("y\nz", Some(9)), (4, vec!["y", "z"]));
    }

    #[test]
    fn uncounted_lines_are_matched_by_their_overlap() {
        let mut cursor = OutputCursor::default();
        assert_eq!(cursor.advance("", None), (0, vec![]));
        assert_eq!(cursor.advance("one\ntwo", None), (0, vec!["one", "two"]));
        assert_eq!(cursor.advance("…e\ntwo\nthree", None), (0, vec!["three"]));
    }
}
