//! The interface from a node to the program that has started it, which knows the service manager and the settings file.

pub(crate) trait Launcher: Send + Sync {
    /// Reports that the node is still waiting for other nodes before it can start. It is called after each attempt.
    fn on_waiting(&self, why: &str);

    /// Returns true if the node's settings have gained `join` since the previous call. It may block.
    fn has_gained_join(&self) -> bool;
}

/// The launcher of a node inside another program, whose settings do not change.
pub(super) struct Embedded;

impl Launcher for Embedded {
    fn on_waiting(&self, _: &str) {}

    fn has_gained_join(&self) -> bool {
        false
    }
}
