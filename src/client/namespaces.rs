//! The client's support for namespaces, which Redis calls databases.

use bytes::Bytes;

use super::{CallSettings, Client, Scan};
use crate::data::id::Namespace;
use crate::data::op::Key;

impl Client {
    /// Returns a clone whose keys and scans are in `namespace`, like a Redis connection after `SELECT`.
    pub fn in_namespace(&self, namespace: Namespace) -> Self {
        Self { settings: CallSettings { namespace, ..self.settings }, ..self.clone() }
    }

    /// Returns the namespace of this client's keys.
    pub fn namespace(&self) -> Namespace {
        self.settings.namespace
    }

    /// Like [`scan`](Client::scan), for the keys of all namespaces.
    pub fn scan_every_namespace(&self, page: u32) -> Scan {
        Scan { namespace: None, ..self.scan(page) }
    }

    pub(super) fn key(&self, bytes: Bytes) -> Key {
        Key { namespace: self.settings.namespace, bytes }
    }
}
