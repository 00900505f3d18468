//! Draws ratios as an SVG dot plot with a logarithmic axis.

use std::collections::BTreeSet;

use peerage_tests::bench::page::RatioGroup;

/// The layout, in pixels.
const WIDTH: f64 = 860.0;
const LABELS_WIDTH: f64 = 350.0;
const MARGIN: f64 = 24.0;
const LINE_HEIGHT: f64 = 20.0;

/// The colors of the cluster sizes, from Okabe and Ito's palette for color-blind readers.
const COLORS: [&str; 5] = ["#009e73", "#cc79a7", "#0072b2", "#e69f00", "#222222"];

/// Returns the chart, with one line for each measurement and one dot for each cluster size.
pub(crate) fn draw(groups: &[RatioGroup]) -> String {
    let points = || groups.iter().flat_map(|it| &it.rows).flat_map(|(_, points)| points);
    let sizes = BTreeSet::from_iter(points().map(|(size, _)| *size));
    let color = |size: &usize| COLORS[sizes.range(..size).count() % COLORS.len()];
    let exponents = || points().map(|(_, ratio)| ratio.log10());
    let (low, high) =
        (exponents().fold(-1.0, f64::min).floor(), exponents().fold(1.0, f64::max).ceil());
    let x_of = |ratio: f64| {
        LABELS_WIDTH + (ratio.log10() - low) / (high - low) * (WIDTH - LABELS_WIDTH - MARGIN)
    };
    let text = |x: f64, y: f64, attributes: &str, text: &str| {
        let text = text.replace('&', "&amp;").replace('<', "&lt;");
        format!(r#"<text x="{x:.0}" y="{y:.0}" dy="4"{attributes}>{text}</text>"#)
    };
    let dot = |x: f64, y: f64, size: &usize| {
        format!(
            r#"<circle cx="{x:.0}" cy="{y:.0}" r="5" fill="{}" fill-opacity="0.85"/>"#,
            color(size)
        )
    };
    let line = |[x1, y1, x2, y2]: [f64; 4], color: &str| {
        format!(r#"<path d="M{x1:.0} {y1:.0}L{x2:.0} {y2:.0}" stroke="{color}"/>"#)
    };

    let mut marks = vec![text(MARGIN, MARGIN, "", "Right of 1×, peerage is ahead.")];
    for (index, size) in sizes.iter().enumerate() {
        let x = LABELS_WIDTH + 90.0 * index as f64;
        marks.extend([dot(x, MARGIN, size), text(x + 10.0, MARGIN, "", &format!("N = {size}"))]);
    }
    let (top, mut grid) = (MARGIN + 2.0 * LINE_HEIGHT, Vec::new());
    let mut y = top - LINE_HEIGHT;
    for group in groups {
        y += 1.5 * LINE_HEIGHT;
        marks.push(text(MARGIN, y, r#" font-weight="bold""#, &group.heading));
        for (name, points) in &group.rows {
            y += LINE_HEIGHT;
            grid.push(line([LABELS_WIDTH, y, WIDTH - MARGIN, y], "#eee"));
            marks.push(text(MARGIN, y, "", name));
            marks.extend(points.iter().map(|(size, ratio)| dot(x_of(*ratio), y, size)));
        }
    }
    let (bottom, height) = (y + LINE_HEIGHT / 2.0, y + LINE_HEIGHT + MARGIN);
    for exponent in low as i32..=high as i32 {
        let ratio = 10_f64.powi(exponent);
        let x = x_of(ratio);
        grid.push(line([x, top, x, bottom], if exponent == 0 { "#222" } else { "#ccc" }));
        let label = |y| text(x, y, r#" text-anchor="middle""#, &format!("{ratio}×"));
        marks.extend([top - LINE_HEIGHT / 2.0, bottom + LINE_HEIGHT / 2.0].map(label));
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" width=\"{WIDTH}\" \
         font-family=\"sans-serif\" font-size=\"12\" fill=\"#222\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n{}\n{}\n</svg>\n",
        grid.join("\n"),
        marks.join("\n")
    )
}
