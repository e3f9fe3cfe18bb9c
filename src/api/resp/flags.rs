//! The flags of an entry in the command table.

/// A bit set of command flags.
pub type Flags = u16;
pub const WRITE: Flags = 1;
pub const READ: Flags = 1 << 1;
pub const FAST: Flags = 1 << 2;
/// The command may use more space; Redis rejects such commands when out of memory.
pub const DENYOOM: Flags = 1 << 3;
pub const ADMIN: Flags = 1 << 4;
/// Allowed before `AUTH`.
pub const NO_AUTH: Flags = 1 << 5;
/// The key positions depend on the arguments; clients find them with `COMMAND GETKEYS`.
pub const MOVABLE: Flags = 1 << 6;
pub const LOADING: Flags = 1 << 7;
pub const STALE: Flags = 1 << 8;
pub const NOSCRIPT: Flags = 1 << 9;
/// The command ends a `MULTI` block, and so is allowed inside one.
pub const ENDS_MULTI: Flags = 1 << 10;
/// The command is refused unless it is serial.
pub(super) const SERIAL_ONLY: Flags = 1 << 11;
/// The command takes several requests, and holds the locks of its keys meanwhile.
pub(crate) const ISOLATED: Flags = 1 << 12;
/// The command removes elements and returns them, so the node must recover an unknown outcome.
pub(super) const POPS: Flags = 1 << 13;
/// The plan may hold a time that was computed from the clock, so a command that has waited is planned again.
pub(super) const TIMED: Flags = 1 << 14;
/// Outside a transaction or script, the command may wait for an element or entry.
pub(super) const BLOCKING: Flags = 1 << 15;

pub(super) const FLAG_NAMES: [(Flags, &str); 11] = [
    (WRITE, "write"),
    (READ, "readonly"),
    (DENYOOM, "denyoom"),
    (ADMIN, "admin"),
    (NOSCRIPT, "noscript"),
    (BLOCKING, "blocking"),
    (LOADING, "loading"),
    (STALE, "stale"),
    (FAST, "fast"),
    (NO_AUTH, "no_auth"),
    (MOVABLE, "movablekeys"),
];
