//! The client's support for namespaces, which Redis calls databases.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::{CallSettings, Client, ClientError, Scan, refused};
use crate::data::failure::{Failure, Feature};
use crate::data::id::Namespace;
use crate::data::op::Key;
use crate::ring::capability::Capability;
use crate::wire::status::CLUSTER_VERSION;

impl Client {
    /// Returns a clone whose keys and scans are in `namespace`, like a Redis connection after `SELECT`. Namespaces
    /// other than 0 can be written only after `tidewater upgrade finalize`.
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

    /// Fails unless the cluster can store keys in this client's namespace. Current nodes check this themselves, but a
    /// node of the first release would store the key and then list it in namespace 0.
    pub(super) async fn check_namespace(&self) -> Result<(), ClientError> {
        if self.settings.namespace == Namespace::default() || self.has_namespaces.load(Ordering::Relaxed) {
            return Ok(());
        }
        let version = self.calls.ask_counter(CLUSTER_VERSION, self.settings.timeout).await?;
        if !version.is_some_and(|version| Capability::Namespaces.is_in(version as u16)) {
            return Err(refused(Failure::NotFinalized(Feature::Namespaces).into()));
        }
        self.has_namespaces.store(true, Ordering::Relaxed);
        Ok(())
    }
}
