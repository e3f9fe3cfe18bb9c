//! Builds B-tree maps and sets from iterators with little generated code.
//!
//! [`Iterator::collect`] sorts the items first, and the compiler generates that sort again for each type of iterator.
//! `collect` remains the better choice for many items that are already in order, such as a key's rows.

use std::collections::{BTreeMap, BTreeSet};

/// A `BTreeMap` or a `BTreeSet` of the items `T`.
pub(crate) trait Tree<T>: Default + Extend<T> {}

impl<K: Ord, V> Tree<(K, V)> for BTreeMap<K, V> {}
impl<T: Ord> Tree<T> for BTreeSet<T> {}

pub(crate) trait CollectTree: Iterator + Sized {
    /// Inserts the items into an empty map or set. As with `collect`, the last value of a repeated key wins.
    fn collect_tree<C: Tree<Self::Item>>(self) -> C {
        let mut tree = C::default();
        tree.extend(self);
        tree
    }
}

impl<I: Iterator> CollectTree for I {}
