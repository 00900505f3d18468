//! Compact ordered maps and sets without spare capacity.
//!
//! A `BTreeMap` allocates space for eleven entries on the first insertion. A document has several
//! maps, mostly with one entry each, so the unused slots would take more memory than the settings
//! themselves.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::marker::PhantomData;
use std::ops::Index;
use std::{fmt, mem, slice, vec};

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Size at which a mutated map switches to a tree. This bounds the entries moved by an insertion or
/// removal.
const SLICE_LEN_MAX: usize = 64;

/// An ordered map optimized for few entries. It behaves like a `BTreeMap`, and insertions stay fast
/// with many entries.
#[derive(Clone)]
pub struct SmallMap<K, V>(Entries<K, V>);

#[derive(Clone)]
enum Entries<K, V> {
    /// A slice sorted by key. It can exceed [`SLICE_LEN_MAX`] if the map was collected from an
    /// iterator.
    Slice(Box<[(K, V)]>),
    /// Used once a map with [`SLICE_LEN_MAX`] or more entries is mutated.
    #[expect(
        clippy::box_collection,
        reason = "most maps are slices, and boxing keeps the enum small"
    )]
    Tree(Box<BTreeMap<K, V>>),
}

impl<K: Ord, V> SmallMap<K, V> {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        match &self.0 {
            Entries::Slice(sorted) => sorted.len(),
            Entries::Tree(tree) => tree.len(),
        }
    }

    /// Returns whether the map is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the value for `key`.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.get_key_value(key).map(|(_, value)| value)
    }

    /// Returns the stored key and its value.
    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        match &self.0 {
            Entries::Slice(sorted) => {
                let (key, value) = &sorted[binary_search_key(sorted, key).ok()?];
                Some((key, value))
            }
            Entries::Tree(tree) => tree.get_key_value(key),
        }
    }

    /// Returns whether the map contains `key`.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    pub(super) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        match &mut self.0 {
            Entries::Slice(sorted) => {
                binary_search_key(sorted, key).ok().map(|at| &mut sorted[at].1)
            }
            Entries::Tree(tree) => tree.get_mut(key),
        }
    }

    /// Returns the value for `key`, inserting the default if it is missing.
    pub(super) fn get_or_insert_default(&mut self, key: &K) -> &mut V
    where
        K: Clone,
        V: Default,
    {
        if !self.contains_key(key) {
            self.insert(key.clone(), V::default());
        }
        self.get_mut(key).expect("it was inserted if it was missing")
    }

    /// Inserts a value and returns the previous one.
    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.entries_for_resize() {
            Entries::Tree(tree) => tree.insert(key, value),
            Entries::Slice(sorted) => match binary_search_key(sorted, &key) {
                Ok(at) => Some(mem::replace(&mut sorted[at].1, value)),
                Err(at) => {
                    let mut entries = mem::take(sorted).into_vec();
                    entries.reserve_exact(1);
                    entries.insert(at, (key, value));
                    *sorted = entries.into();
                    None
                }
            },
        }
    }

    /// Removes a key and returns its value.
    pub(super) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        match self.entries_for_resize() {
            Entries::Tree(tree) => tree.remove(key),
            Entries::Slice(sorted) => {
                let at = binary_search_key(sorted, key).ok()?;
                let mut entries = mem::take(sorted).into_vec();
                let (_, value) = entries.remove(at);
                *sorted = entries.into();
                Some(value)
            }
        }
    }

    /// Keeps only the entries for which `keep` returns `true`.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&K, &V) -> bool) {
        match &mut self.0 {
            Entries::Tree(tree) => tree.retain(|key, value| keep(key, value)),
            Entries::Slice(sorted) => {
                let mut entries = mem::take(sorted).into_vec();
                entries.retain(|(key, value)| keep(key, value));
                *sorted = entries.into();
            }
        }
    }

    /// Returns the entries for an insertion or removal, first converting a large slice to a tree.
    fn entries_for_resize(&mut self) -> &mut Entries<K, V> {
        if let Entries::Slice(sorted) = &mut self.0
            && sorted.len() >= SLICE_LEN_MAX
        {
            let entries = mem::take(sorted).into_vec();
            self.0 = Entries::Tree(Box::new(entries.into_iter().collect()));
        }
        &mut self.0
    }

    /// Iterates over the entries in key order.
    pub fn iter(&self) -> Iter<'_, K, V> {
        match &self.0 {
            Entries::Slice(sorted) => Iter::Slice(sorted.iter()),
            Entries::Tree(tree) => Iter::Tree(tree.iter()),
        }
    }

    /// Iterates over the entries in key order, with mutable values.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        let (sorted, tree) = match &mut self.0 {
            Entries::Slice(sorted) => (Some(sorted.iter_mut()), None),
            Entries::Tree(tree) => (None, Some(tree.iter_mut())),
        };
        let sorted = sorted.into_iter().flatten().map(|(key, value)| (&*key, value));
        sorted.chain(tree.into_iter().flatten())
    }

    /// Iterates over the keys in order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    /// Iterates over the values in key order.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }
}

fn binary_search_key<K: Borrow<Q>, V, Q: Ord + ?Sized>(
    sorted: &[(K, V)],
    key: &Q,
) -> Result<usize, usize> {
    sorted.binary_search_by(|(other, _)| other.borrow().cmp(key))
}

/// An iterator over the entries of a [`SmallMap`].
pub enum Iter<'a, K, V> {
    /// Iterates over the sorted-slice representation.
    Slice(slice::Iter<'a, (K, V)>),
    /// Iterates over the tree representation.
    Tree(btree_map::Iter<'a, K, V>),
}

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        match self {
            Self::Slice(sorted) => Self::Slice(sorted.clone()),
            Self::Tree(tree) => Self::Tree(tree.clone()),
        }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Slice(sorted) => sorted.next().map(|(key, value)| (key, value)),
            Self::Tree(tree) => tree.next(),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match self {
            Self::Slice(sorted) => sorted.size_hint(),
            Self::Tree(tree) => tree.size_hint(),
        }
    }
}

impl<K, V> DoubleEndedIterator for Iter<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            Self::Slice(sorted) => sorted.next_back().map(|(key, value)| (key, value)),
            Self::Tree(tree) => tree.next_back(),
        }
    }
}

impl<K, V> ExactSizeIterator for Iter<'_, K, V> {}

impl<K: Ord + Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for SmallMap<K, V> {
    type Output = V;

    /// Returns the value for `key`. Panics if it is missing.
    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the key has a value")
    }
}

impl<'a, K: Ord, V> IntoIterator for &'a SmallMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<K: Ord, V> IntoIterator for SmallMap<K, V> {
    type Item = (K, V);
    type IntoIter = vec::IntoIter<(K, V)>;

    fn into_iter(self) -> Self::IntoIter {
        match self.0 {
            Entries::Slice(sorted) => sorted.into_vec().into_iter(),
            Entries::Tree(tree) => tree.into_iter().collect::<Vec<_>>().into_iter(),
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SmallMap<K, V> {
    /// For duplicate keys, the last value wins.
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut entries: Vec<(K, V)> = entries.into_iter().collect();
        if !entries.is_sorted_by(|(a, _), (b, _)| a < b) {
            entries = entries.into_iter().collect::<BTreeMap<_, _>>().into_iter().collect();
        }
        Self(Entries::Slice(entries.into()))
    }
}

impl<K: Ord, V, const N: usize> From<[(K, V); N]> for SmallMap<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        entries.into_iter().collect()
    }
}

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> Self {
        Self(Entries::Slice(Box::default()))
    }
}

impl<K: Ord, V: PartialEq> PartialEq for SmallMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Ord, V: Eq> Eq for SmallMap<K, V> {}

impl<K: Ord + fmt::Debug, V: fmt::Debug> fmt::Debug for SmallMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: Ord + Serialize, V: Serialize> Serialize for SmallMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self)
    }
}

impl<'de, K: Ord + Deserialize<'de>, V: Deserialize<'de>> Deserialize<'de> for SmallMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(MapVisitor(PhantomData))
    }
}

struct MapVisitor<K, V>(PhantomData<(K, V)>);

impl<'de, K: Ord + Deserialize<'de>, V: Deserialize<'de>> Visitor<'de> for MapVisitor<K, V> {
    type Value = SmallMap<K, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        // Cap the preallocation, because the size hint comes from the sender and cannot be trusted.
        let mut entries = Vec::with_capacity(map.size_hint().unwrap_or(0).min(SLICE_LEN_MAX));
        while let Some(entry) = map.next_entry()? {
            entries.push(entry);
        }
        Ok(entries.into_iter().collect())
    }
}

/// An immutable set, stored as a sorted slice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct SmallSet<K>(Box<[K]>);

impl<K: Ord> SmallSet<K> {
    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the set contains `key`.
    pub fn contains<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.0.binary_search_by(|other| other.borrow().cmp(key)).is_ok()
    }

    /// Iterates over the elements in order.
    pub fn iter(&self) -> slice::Iter<'_, K> {
        self.0.iter()
    }
}

impl<'a, K: Ord> IntoIterator for &'a SmallSet<K> {
    type Item = &'a K;
    type IntoIter = slice::Iter<'a, K>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<K: Ord> FromIterator<K> for SmallSet<K> {
    fn from_iter<I: IntoIterator<Item = K>>(elements: I) -> Self {
        Self(elements.into_iter().collect::<BTreeSet<_>>().into_iter().collect())
    }
}

impl<K: Ord, const N: usize> From<[K; N]> for SmallSet<K> {
    fn from(elements: [K; N]) -> Self {
        elements.into_iter().collect()
    }
}

impl<K> Default for SmallSet<K> {
    fn default() -> Self {
        Self(Box::default())
    }
}

impl<'de, K: Ord + Deserialize<'de>> Deserialize<'de> for SmallSet<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(BTreeSet::deserialize(deserializer)?.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use peerage_types::codec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// `SmallMap` matches `BTreeMap` for any operations, including at sizes where it switches
        /// from a slice to a tree.
        #[test]
        fn small_map_behaves_like_btree_map(
            at_once in prop::collection::vec((0u8..200, any::<u8>()), 0..150),
            then in prop::collection::vec((0u8..200, any::<Option<u8>>()), 0..150),
        ) {
            let mut large: BTreeMap<u8, u8> = at_once.iter().copied().collect();
            let mut small: SmallMap<u8, u8> = at_once.into_iter().collect();
            for (key, value) in then {
                match value {
                    Some(value) => {
                        prop_assert_eq!(small.insert(key, value), large.insert(key, value));
                    }
                    None => prop_assert_eq!(small.remove(&key), large.remove(&key)),
                }
                prop_assert_eq!(small.get(&key), large.get(&key));
                prop_assert_eq!(small.len(), large.len());
            }
            small.retain(|key, value| (key ^ value) % 3 > 0);
            large.retain(|key, value| (*key ^ *value) % 3 > 0);
            prop_assert!(small.iter().eq(large.iter()));
            prop_assert!(small.iter().rev().eq(large.iter().rev()));
            let bytes = codec::encode(&small);
            prop_assert_eq!(&bytes, &codec::encode(&large));
            prop_assert_eq!(codec::decode::<SmallMap<u8, u8>>(&bytes, bytes.len()).unwrap(), small);
        }
    }

    #[test]
    fn small_map_is_two_words_in_size() {
        assert_eq!(size_of::<SmallMap<u64, u64>>(), 2 * size_of::<usize>());
    }
}
