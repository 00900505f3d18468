//! A small interning cache, so that frequently repeated values such as field names are allocated
//! once.

use std::convert::Infallible;

/// Number of cached values.
const RECENT_MAX: usize = 32;

/// A ring buffer of recently used values, which must be cheap to clone.
#[derive(Debug)]
pub(super) struct InternCache<T> {
    values: Vec<T>,
    /// The index to overwrite next, once the cache holds [`RECENT_MAX`] values.
    oldest: usize,
}

impl<T: Clone> Default for InternCache<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: Clone> InternCache<T> {
    pub(super) const fn new() -> Self {
        Self { values: Vec::new(), oldest: 0 }
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.values.len()
    }

    /// Returns the cached value that satisfies `matches`, or creates and caches one with `new`.
    pub(super) fn get_or_insert(
        &mut self,
        matches: impl Fn(&T) -> bool,
        new: impl FnOnce() -> T,
    ) -> T {
        let Ok(value) = self.get_or_try_insert(matches, || Ok::<_, Infallible>(new()));
        value
    }

    /// Like [`get_or_insert`](Self::get_or_insert), if `new` can fail. An error is not cached.
    pub(super) fn get_or_try_insert<E>(
        &mut self,
        matches: impl Fn(&T) -> bool,
        new: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        // Search from newest to oldest, because the newest value is the most likely match.
        let (newer, older) = self.values.split_at(self.oldest);
        if let Some(cached) = older.iter().chain(newer).rfind(|value| matches(value)) {
            return Ok(cached.clone());
        }
        let new = new()?;
        if self.values.len() < RECENT_MAX {
            self.values.push(new.clone());
        } else {
            self.values[self.oldest] = new.clone();
            self.oldest = (self.oldest + 1) % RECENT_MAX;
        }
        Ok(new)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::Arc;

    use super::*;

    #[test]
    fn equal_values_are_shared_until_evicted() {
        let mut recent: InternCache<Arc<usize>> = InternCache::new();
        let mut get = |n| {
            recent
                .get_or_try_insert(|cached| **cached == n, || Ok::<_, Infallible>(Arc::new(n)))
                .unwrap()
        };
        let first = get(0);
        for n in 1..RECENT_MAX {
            get(n);
            assert!(Arc::ptr_eq(&first, &get(0)));
        }
        get(RECENT_MAX);
        assert!(!Arc::ptr_eq(&first, &get(0)));
    }
}
