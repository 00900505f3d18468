//! The filter of a list, taken from the URL: words and `key:value` pairs, all of which must match.

use std::cell::OnceCell;

/// Maximum number of filter terms. The rest are ignored to bound the cost.
const WORDS_MAX: usize = 8;

pub(crate) struct Filter<'f>(Vec<(Option<&'f str>, String)>);

impl<'f> Filter<'f> {
    /// Parses a filter. A `key:value` term is recognized only if the key is in `keys`; any other
    /// term is a plain search word.
    pub(crate) fn parse(text: &'f str, keys: &[&str]) -> Self {
        let parse_term = |word: &'f str| match word.split_once(':') {
            Some((key, value)) if keys.contains(&key) && !value.is_empty() => {
                (Some(key), value.to_lowercase())
            }
            _ => (None, word.to_lowercase()),
        };
        Self(text.split_whitespace().take(WORDS_MAX).map(parse_term).collect())
    }

    /// Returns whether an item matches a filter without keys, by its searchable text.
    pub(crate) fn matches_text(&self, text: impl Fn() -> String) -> bool {
        self.matches(text, |_| String::new())
    }

    /// Returns whether an item matches, by its searchable text and its value for each key.
    /// Values match by prefix and words by substring, ignoring case.
    pub(crate) fn matches(
        &self,
        text: impl Fn() -> String,
        value_for_key: impl Fn(&str) -> String,
    ) -> bool {
        let lowercase_text = OnceCell::new();
        self.0.iter().all(|(key, wanted)| match key {
            Some(key) => value_for_key(key).to_lowercase().starts_with(wanted),
            None => lowercase_text.get_or_init(|| text().to_lowercase()).contains(wanted),
        })
    }

    /// Returns whether the filter has no terms, and so matches everything.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_words_and_pairs_must_match() {
        let fits = |text: &str| {
            let all = || "PVE-7 [2001:db8::7]:4747".to_owned();
            Filter::parse(text, &["state"]).matches(all, |_| "alive".to_owned())
        };
        for fitting in ["", "pve", "state:al", "state:alive 7", "2001:db8::7", "state:ALIVE pve-7"]
        {
            assert!(fits(fitting), "{fitting}");
        }
        for other in ["pve-8", "state:down", "state:alive pve-8", "mood:alive"] {
            assert!(!fits(other), "{other}");
        }
    }
}
