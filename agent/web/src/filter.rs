//! The filter of a list, which stands in the URL: words, and `key:value` pairs. All must fit.

use std::cell::OnceCell;

/// How many words of a filter count. More would only cost time.
const WORDS_MAX: usize = 8;

/// What a reader has typed to see less of a list.
pub(super) struct Filter<'f>(Vec<(Option<&'f str>, String)>);

impl<'f> Filter<'f> {
    /// Reads the filter. Only these keys have a meaning; anything else is a word.
    pub(super) fn read(text: &'f str, keys: &[&str]) -> Self {
        let part = |word: &'f str| match word.split_once(':') {
            Some((key, value)) if keys.contains(&key) && !value.is_empty() => {
                (Some(key), value.to_lowercase())
            }
            _ => (None, word.to_lowercase()),
        };
        Self(text.split_whitespace().take(WORDS_MAX).map(part).collect())
    }

    /// Whether a thing fits: `text` tells all its words, and `of` what it has for a key. A value fits that
    /// begins so, a word that is anywhere; case does not count.
    pub(super) fn fits(&self, text: impl Fn() -> String, of: impl Fn(&str) -> String) -> bool {
        let all = OnceCell::new();
        self.0.iter().all(|(key, wanted)| match key {
            Some(key) => of(key).to_lowercase().starts_with(wanted),
            None => all.get_or_init(|| text().to_lowercase()).contains(wanted),
        })
    }

    /// Whether everything fits.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_words_and_pairs_must_fit() {
        let fits = |text: &str| {
            let all = || "PVE-7 [2001:db8::7]:4747".to_owned();
            Filter::read(text, &["state"]).fits(all, |_| "alive".to_owned())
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
