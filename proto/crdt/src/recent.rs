//! A small interning cache, so that frequently repeated values such as field names are allocated
//! once.

/// Number of cached values.
const RECENT_MAX: usize = 32;

/// A ring buffer of recently used values, which must be cheap to clone.
#[derive(Debug)]
pub(super) struct Recent<T> {
    values: Vec<T>,
    /// The index to overwrite next, once the cache holds [`RECENT_MAX`] values.
    oldest: usize,
}

impl<T: Clone> Default for Recent<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: Clone> Recent<T> {
    pub(super) const fn new() -> Self {
        Self { values: Vec::new(), oldest: 0 }
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.values.len()
    }

    /// Returns the cached value that satisfies `matches`, or creates and caches one with `new`.
    ///
    /// # Errors
    /// Any error from `new`.
    pub(super) fn find_or<E>(
        &mut self,
        is_it: impl Fn(&T) -> bool,
        new: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        // The newest value is the most likely match.
        let (newer, older) = self.values.split_at(self.oldest);
        if let Some(known) = older.iter().chain(newer).rfind(|value| is_it(value)) {
            return Ok(known.clone());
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
    fn equal_values_are_one_until_many_others_came() {
        let mut recent: Recent<Arc<usize>> = Recent::new();
        let mut get = |n| {
            let new = || Ok::<_, Infallible>(Arc::new(n));
            recent.find_or(|known| **known == n, new).unwrap()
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
