//! Finds and reads the tables of the benchmarks page.

use std::io;
use std::ops::Range;

use super::comparison::ADVANTAGE;

/// The ratios of peerage to one other system.
#[derive(Debug, PartialEq)]
pub struct RatioGroup {
    /// The heading of the ratios' column.
    pub heading: String,
    /// The name of each measurement, with its cluster sizes and their ratios.
    pub rows: Vec<(String, Vec<(usize, f64)>)>,
}

/// Returns the byte range of the table `name`, without its marker comments.
///
/// # Errors
/// If a marker is missing.
pub fn find_table(page: &str, name: &str) -> io::Result<Range<usize>> {
    let marker = format!("<!-- {name} -->\n");
    let start = page.find(&marker).map(|at| at + marker.len());
    let range = start.and_then(|start| Some(start..start + page[start..].find("<!--")?));
    range.filter(|range| page[range.end..].starts_with("<!-- end -->")).ok_or_else(|| {
        io::Error::other(format!("add the lines <!-- {name} --> and <!-- end --> to the page"))
    })
}

/// Adds the ratios in a comparison table to `groups`. `suffix` is appended to the columns' headings.
pub fn add_ratios(table: &str, suffix: &str, groups: &mut Vec<RatioGroup>) {
    let rows =
        Vec::from_iter(table.lines().map(|row| Vec::from_iter(row.split('|').map(str::trim))));
    let headings = rows.first().into_iter().flatten().enumerate();
    for (column, heading) in headings.filter(|(_, heading)| heading.starts_with(ADVANTAGE)) {
        let heading = format!("{heading}{suffix}");
        let at = groups.iter().position(|it| it.heading == heading).unwrap_or_else(|| {
            groups.push(RatioGroup { heading, rows: Vec::new() });
            groups.len() - 1
        });
        let ratios = rows.iter().filter_map(|cells| {
            let ratio = cells.get(column)?.strip_suffix('×')?.parse().ok()?;
            Some((cells[1], (cells[2].parse().ok()?, ratio)))
        });
        for (name, point) in ratios {
            match groups[at].rows.iter_mut().find(|(known, _)| known == name) {
                Some((_, points)) => points.push(point),
                None => groups[at].rows.push((name.to_owned(), vec![point])),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::comparison::{BenchResults, Comparison, OURS, Unit};

    #[test]
    fn table_needs_both_markers() {
        let page = "<!-- a -->\n<!-- b -->\n| 1 |\n<!-- end -->\n";
        assert_eq!(&page[find_table(page, "b").unwrap()], "| 1 |\n");
        assert!(find_table(page, "a").is_err() && find_table(page, "c").is_err());
    }

    #[test]
    fn ratios_are_read_from_a_printed_comparison() {
        let mut comparison = Comparison::against(&["Serf"]);
        for (system, nodes, seconds) in
            [(OURS, 3, 1.0), ("Serf", 3, 4.0), (OURS, 9, 2.0), ("Serf", 9, 1.0)]
        {
            let mut results = BenchResults::new(system.into());
            results.add_samples("Join", Unit::Seconds, vec![seconds]);
            results.add_samples("Errors", Unit::Count, vec![0.0]);
            comparison.add_results(system, nodes, results);
        }
        let mut groups = Vec::new();
        add_ratios(&comparison.to_string(), "!", &mut groups);
        let rows = vec![("Join".into(), vec![(3, 4.0), (9, 0.5)])];
        assert_eq!(groups, [RatioGroup { heading: "Advantage over Serf!".into(), rows }]);
    }
}
