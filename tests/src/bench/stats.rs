//! Statistics for benchmark samples.

/// Returns the quantile `share` (0 to 1) of the samples.
///
/// # Panics
/// If there are no samples.
pub fn quantile<T: Copy + PartialOrd>(samples: &[T], share: f64) -> T {
    let mut sorted = samples.to_vec();
    sorted.sort_by(|a, b| a.partial_cmp(b).expect("what is measured is a number"));
    let at = (share * (sorted.len() - 1) as f64).round() as usize;
    sorted[at]
}

/// Formats the median with the minimum and maximum: `0.31 s (0.12 to 0.80)`. Pass an empty unit for
/// a ratio.
///
/// # Panics
/// If there are no samples.
pub fn format_median_range(samples: &[f64], unit: &str) -> String {
    let [least, median, most] = [0.0, 0.5, 1.0].map(|share| quantile(samples, share));
    let median = format!("{median:.2} {unit}");
    format!("{} ({least:.2} to {most:.2})", median.trim_end())
}

/// Fits `cost = c * size^e` by least squares on the logarithms and returns `e`: 0 is constant, 1 is
/// linear. Returns `None` unless there is a positive cost at two different sizes.
pub fn growth_exponent(samples: &[(f64, f64)]) -> Option<f64> {
    let logs = samples.iter().filter(|(size, cost)| *size > 0.0 && *cost > 0.0);
    let logs: Vec<_> = logs.map(|(size, cost)| (size.ln(), cost.ln())).collect();
    let count = logs.len() as f64;
    let mean = |of: fn(&(f64, f64)) -> f64| logs.iter().map(of).sum::<f64>() / count;
    let (mean_x, mean_y) = (mean(|log| log.0), mean(|log| log.1));
    let spread: f64 = logs.iter().map(|(x, _)| (x - mean_x).powi(2)).sum();
    let shared: f64 = logs.iter().map(|(x, y)| (x - mean_x) * (y - mean_y)).sum();
    (spread > 0.0).then(|| shared / spread)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_exponent_is_fitted_from_at_least_two_sizes() {
        let sizes = [10.0, 32.0, 100.0, 300.0];
        let of =
            |cost: fn(f64) -> f64| growth_exponent(&sizes.map(|size| (size, cost(size)))).unwrap();
        assert!(of(|_| 7.0).abs() < 1e-9);
        assert!((of(|size| 3.0 * size) - 1.0).abs() < 1e-9);
        assert!((0.1..0.4).contains(&of(f64::ln)));
        assert_eq!(growth_exponent(&[(10.0, 1.0), (10.0, 2.0)]), None);
        assert_eq!(growth_exponent(&[(10.0, 1.0), (20.0, 0.0)]), None);
    }

    #[test]
    fn quantile_is_one_of_the_samples() {
        assert_eq!(quantile(&[5, 1, 9], 0.5), 5);
        assert_eq!(format_median_range(&[5.0, 1.0, 9.0], "s"), "5.00 s (1.00 to 9.00)");
        assert_eq!(format_median_range(&[0.5], ""), "0.50 (0.50 to 0.50)");
        assert_eq!(quantile(&[5, 1, 9], 1.0), 9);
    }
}
