//! Lazy response values, which use no memory until they are sent.
//!
//! A node keeps one shared copy of its changes in memory. Building a whole response would copy them
//! for each caller, so 60 clients that do not read could use a hundred times the memory of the
//! store. A potentially large response is therefore a snapshot that shares the changes. Each item
//! is built only when the memory budget allows it and the client is reading.

/// A value that is built once the memory budget allows it.
pub struct Lazy<T> {
    bytes: usize,
    make: Box<dyn FnOnce() -> T + Send>,
}

/// Estimated size of a small value, in bytes.
const SMALL_VALUE_BYTES: usize = 1024;

impl<T> Lazy<T> {
    /// Creates a lazy value. `bytes` estimates the size of what `make` returns.
    pub fn new(bytes: usize, make: impl FnOnce() -> T + Send + 'static) -> Self {
        Self { bytes, make: Box::new(make) }
    }

    /// Wraps a small value that already exists.
    pub fn from_value(value: T) -> Self
    where
        T: Send + 'static,
    {
        Self::new(SMALL_VALUE_BYTES, move || value)
    }

    /// Returns the estimated size of the built value, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Builds the value.
    pub fn make(self) -> T {
        (self.make)()
    }
}

/// A snapshot of a list whose items are built one at a time.
pub struct List<T> {
    held_bytes: usize,
    items: Box<dyn Iterator<Item = Lazy<T>> + Send>,
}

impl<T> List<T> {
    /// Creates a list. `held_bytes` is the memory that the unbuilt items retain.
    pub fn new(
        held_bytes: usize,
        items: impl IntoIterator<Item = Lazy<T>, IntoIter: Send + 'static>,
    ) -> Self {
        Self { held_bytes, items: Box::new(items.into_iter()) }
    }

    /// Creates a list from small items that already exist.
    pub fn from_vec(items: Vec<T>) -> Self
    where
        T: Send + 'static,
    {
        Self::new(items.len() * SMALL_VALUE_BYTES, items.into_iter().map(Lazy::from_value))
    }

    /// Returns the memory that this list retains, in bytes, excluding shared data.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Builds all items at once, regardless of the memory budget.
    pub fn all(self) -> Vec<T> {
        self.items.map(Lazy::make).collect()
    }
}

impl<T> IntoIterator for List<T> {
    type Item = Lazy<T>;
    type IntoIter = Box<dyn Iterator<Item = Lazy<T>> + Send>;

    fn into_iter(self) -> Self::IntoIter {
        self.items
    }
}
