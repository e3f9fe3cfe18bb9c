//! Keeps a flush from falling between the requests of a *compound command*, such as `COPY`, a transaction or a script.
//!
//! Only the frontend knows where such a command ends, so a node's frontend and shards share one barrier. Each side raises its
//! own count before it reads the other's. A command therefore either finds the barrier closed, or is seen by the shard.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::data::id::Namespace;

/// A set of databases. It never contains an internal namespace.
#[derive(Clone, Copy, Default)]
pub(crate) struct Databases(u32);

impl Databases {
    pub fn of(namespaces: impl IntoIterator<Item = Namespace>) -> Self {
        Self(namespaces.into_iter().filter(|it| it.0 < Namespace::COUNT).fold(0, |bits, it| bits | (1 << it.0)))
    }

    /// Returns the databases of a flush. `None` stands for all.
    pub fn flushed(namespace: Option<Namespace>) -> Self {
        namespace.map_or(Self((1 << Namespace::COUNT) - 1), |one| Self::of([one]))
    }

    pub fn contains(self, namespace: Namespace) -> bool {
        self.0 & Self::of([namespace]).0 != 0
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }
}

/// One number for each database.
#[derive(Clone, Default)]
struct Counts(Arc<[AtomicU32; Namespace::COUNT as usize]>);

impl Counts {
    fn of(&self, databases: Databases) -> impl Iterator<Item = &AtomicU32> {
        self.0.iter().enumerate().filter(move |(at, _)| databases.0 & (1 << *at) != 0).map(|(_, count)| count)
    }

    fn are_zero(&self, databases: Databases) -> bool {
        self.of(databases).all(|count| count.load(Ordering::SeqCst) == 0)
    }

    fn raise(&self, databases: Databases) -> Guard {
        for count in self.of(databases) {
            count.fetch_add(1, Ordering::SeqCst);
        }
        Guard { counts: self.clone(), databases }
    }
}

/// Counts a command or a pause until it is dropped.
pub(crate) struct Guard {
    counts: Counts,
    databases: Databases,
}

impl Drop for Guard {
    fn drop(&mut self) {
        for count in self.counts.of(self.databases) {
            count.fetch_sub(1, Ordering::SeqCst);
        }
    }
}

/// Clones share their counts.
#[derive(Clone, Default)]
pub(crate) struct Barrier {
    commands: Counts,
    pauses: Counts,
}

impl Barrier {
    /// Begins a compound command. Returns `None` if one of its databases is closed.
    pub fn enter(&self, databases: Databases) -> Option<Guard> {
        // The first check keeps waiting commands from looking like running ones.
        let guard = self.pauses.are_zero(databases).then(|| self.commands.raise(databases))?;
        self.pauses.are_zero(databases).then_some(guard)
    }

    pub(super) fn close(&self, databases: Databases) -> Guard {
        self.pauses.raise(databases)
    }

    pub(super) fn has_commands(&self, databases: Databases) -> bool {
        !self.commands.are_zero(databases)
    }
}
