//! Compares a node's settings with the limits of its machine or container. The node logs the result at its start, and
//! `doctor` derives it from the node's status.

use std::collections::BTreeMap;

pub(crate) const MEMORY_ALLOWED: &str = "memory_allowed_bytes";
pub(crate) const MEMORY_LIMIT: &str = "memory_limit_bytes";
pub(crate) const THREADS: &str = "worker_threads";
pub(crate) const CPU_LIMIT: &str = "cpu_limit_millicores";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Resources {
    /// The `memory` setting and the buffers that come on top of it.
    pub memory_allowed_bytes: u64,
    pub memory_limit_bytes: Option<u64>,
    pub threads: u64,
    /// The container's CPU quota, in thousandths of a core.
    pub cpu_limit_millicores: Option<u64>,
    /// `None` for a node of a release that does not look for it.
    pub encryption: Option<Encryption>,
}

/// The way in which the kernel encrypts a node's data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Encryption {
    DmCrypt,
    Fscrypt,
    NotDetected,
}

impl Encryption {
    const ALL: [Self; 3] = [Self::DmCrypt, Self::Fscrypt, Self::NotDetected];

    /// Returns the name under which a status lists this sample of the metric `data_encryption`.
    fn key(self) -> &'static str {
        match self {
            Self::DmCrypt => "data_encryption/dm-crypt",
            Self::Fscrypt => "data_encryption/fscrypt",
            Self::NotDetected => "data_encryption/none",
        }
    }
}

/// A setting that exceeds a limit.
pub(crate) struct Excess {
    /// A sentence without its subject, which is the node.
    pub problem: String,
    pub advice: &'static str,
}

impl Resources {
    pub(crate) fn counters(self) -> impl Iterator<Item = (&'static str, u64)> {
        let limits = [(MEMORY_LIMIT, self.memory_limit_bytes), (CPU_LIMIT, self.cpu_limit_millicores)];
        let limits = limits.into_iter().filter_map(|(name, limit)| Some((name, limit?)));
        let encryption = self.encryption.map(|method| (method.key(), 1));
        limits.chain(encryption).chain([(MEMORY_ALLOWED, self.memory_allowed_bytes), (THREADS, self.threads)])
    }

    /// Returns `None` for a node of a release that does not report its resources.
    pub(crate) fn of_counters(counters: &BTreeMap<String, u64>) -> Option<Self> {
        let read = |name: &str| counters.get(name).copied();
        Some(Self {
            memory_allowed_bytes: read(MEMORY_ALLOWED)?,
            memory_limit_bytes: read(MEMORY_LIMIT),
            threads: read(THREADS)?,
            cpu_limit_millicores: read(CPU_LIMIT),
            encryption: Encryption::ALL.into_iter().find(|method| read(method.key()) == Some(1)),
        })
    }

    /// Returns the processor time that the worker threads can use, in thousandths of a core.
    pub(crate) fn usable_millicores(self) -> u64 {
        (self.threads * 1_000).min(self.cpu_limit_millicores.unwrap_or(u64::MAX))
    }

    /// Returns true if a store of this size is much larger than the node's memory, although the machine has much more.
    pub(crate) fn could_cache_more(self, store_bytes: u64) -> bool {
        store_bytes.min(self.memory_limit_bytes.unwrap_or(0)) / 4 > self.memory_allowed_bytes
    }

    pub(crate) fn excesses(self) -> impl Iterator<Item = Excess> {
        let (allowed, threads) = (self.memory_allowed_bytes, self.threads);
        let memory = self.memory_limit_bytes.filter(|limit| allowed > *limit).map(|limit| Excess {
            problem: format!(
                "may use {} MiB with its buffers, but its machine or container has {} MiB",
                allowed.div_ceil(1 << 20),
                limit >> 20
            ),
            advice: "Lower the setting `memory` to a third of the limit, or raise the limit. Otherwise the kernel may kill \
                     the node under load.",
        });
        let cpu = self.cpu_limit_millicores.filter(|limit| threads > limit.div_ceil(1_000)).map(|limit| Excess {
            problem: format!("has {threads} threads, but its container's CPU limit is {}", limit as f64 / 1_000.0),
            advice: "Lower the setting `threads`, or raise the limit. Otherwise the kernel pauses the node whenever it has \
                     used up its quota.",
        });
        memory.into_iter().chain(cpu)
    }
}
