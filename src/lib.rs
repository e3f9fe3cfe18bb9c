//! Tidewater: an eventually consistent, sharded key-value store.
//!
//! A key is routed over a consistent-hash ring, through QUIC, to N replicas. Each request chooses its own consistency. A sloppy quorum
//! keeps taking writes while nodes are cut off, CRDTs merge what diverged, and read repair, hints and exchange bring replicas level.
//!
//! What counts, in this order: **(1)** an acknowledged write is never lost and a deleted value never comes back; **(2)** every live
//! node answers; **(3)** it is fast; **(4)** a person can see why it answered as it did.
//!
//! # A request's way
//!
//! ```text
//!  redis-cli, any Redis client      tidewater's commands, client::Client        curl, Prometheus
//!        |  RESP2/3 (TCP, TLS)             |  QUIC, mutual TLS                       |  HTTP
//!     api::resp                       host::native                             api::http
//!        '------------------------------- | ----------------------------------------'
//!                       Op + Consistency + deadline + operation id
//!                                         v
//!                     host::Handle   bounded; full is an answer: Overloaded
//!                                         v
//!     host::lane   one task, some partitions:  drain inputs -> node::Shard decides -> one storage batch -> send -> reply
//!                                         |
//!        node::coordinator   admit, route, gather, decide (plan), replicate, answer with a receipt
//!        node::replica       rows, seen, log, small objects remembered: apply, read, mint
//!        node::hints         what is kept for owners that are away
//!        node::exchange      who lacks what, and asking for it
//!        node::floor         when a delete row may go; node::scrub  whether owners hold the same
//!                                         |
//!     host::peers   one link to every member; many messages a frame, many frames a write, three classes of urgency
//! ```
//!
//! *Write before you speak* is the lane's loop and nothing else: whatever is sent or answered was committed before.
//!
//! # Where a key lives (`ring`)
//! `slot = CRC16(hash tag or key) mod 16384`, as in Redis Cluster; `partition = slot * Q / 16384`. Each partition has a preference list
//! of all nodes: its N owners first, then the stand-ins. The list follows from the layout alone. Liveness (SWIM, `node::membership`)
//! says who is asked; it never says who owns.
//!
//! # What is stored (`data`)
//! An object is a product of components (register, counter, set members, map fields, siblings, flag, deadlines), each made of rows. Every
//! mutation is a dot, `(incarnation, counter)`, counted per node and partition without holes. A replica keeps, per partition, **seen**:
//! all dots whose effects it has incorporated. Merge, for all types, is one sentence: *keep a dot iff both store it, or the one that
//! lacks it has not seen it*. So removal leaves nothing behind, and late or repeated messages are harmless. Reads and full syncs
//! merge by it. Where this page's authors chose a way of their own:
//!
//! - **Superseded before it came.** A removal may name a dot that has not arrived. That dot is *dead* here, not *seen*: it will not be put,
//!   but the message that carries it is still needed, because it may itself supersede others. Exchange asks for what is not seen, so
//!   no such message is missed (`node::replica`).
//! - **A removal names a little more than stands**: also what the entries that it takes had superseded, and what an owner that was asked still
//!   holds of the same rows, since an owner may have missed the write in between (`node::coordinator::merge`).
//! - **Counters** are running totals per incarnation over a floor of what was removed. One row is written by one incarnation only, a
//!   later total contains every earlier one, and a removal raises the floor to just what it saw. An increment that may have been sent
//!   before stands in a row under its operation id instead, and is void where a total is known to contain it. Nothing needs folding,
//!   and counts stay exact under concurrent reset and retry (`data::row`, `node::coordinator::plan`). A read that merges the one with the
//!   other asks who knows; what is left in doubt its receipt tells (`node::coordinator::naming`). A value takes out what had been counted
//!   before it, as its owners tell, and nothing that was counted since (`node::coordinator::counts`). So it does with a set or a hash.
//! - **A string** is a register and a counter seen as one: its text is the register's, or its number plus what was counted since. `INCR`
//!   is therefore exact under partitions, and `SET` resets what it saw. A map field is the same in small.
//! - **A write done twice.** A caller who gets no answer asks another node, and both may do it. Whoever asks others first stamps with the time
//!   at which it began to, and what may have been tried before is not stamped again: it must not return above what its caller wrote next.
//!   A Redis client's other try has another id, and tells nobody of the first: that is left once he has hung up (`host::attention`).
//! - **Blind writes.** A replica knows a bound on all stamps of a partition. A register write stamped above it cannot lose, so it needs no
//!   read before it; any other reads first. Which parts of a partition have never held anything but strings is known as well: there a
//!   `SET` asks for nothing else that stands under its key, and a row that is not in memory is one look-up (`node::replica::mixed`).
//! - **Large sets and maps.** Members and fields lie in the order of their names' hashes, so a page of a walk is one range of rows and its
//!   cursor a number that needs no memory. A page reaches as far as every owner that answered has reached; within it merge is as ever.
//!   The doors read whole collections by pages (`wire::message::Scope`, `api::resp::whole`).
//! - **Deadlines** belong to a life of the value. A `SET` with one starts a life and carries it; `EXPIRE` writes a row for the lives that it
//!   saw. Values without a deadline share life 0 until it is given one, and what is added joins the life of what is there; a string that is
//!   set then takes back a life in which nothing stands, so that lives do not pile up. A coordinator
//!   may have missed a deadline or a deletion, and does not ask before it adds: each delta says what it goes by (`data::mutation::Basis`),
//!   an owner that knows more says so with its answer, or refuses what would have ended before it began, and the coordinator puts once
//!   more, elsewhere, what still stands (`node::coordinator::moving::moved`); what is added beside something that may have to be moved vouches for
//!   nothing (`node::coordinator::leaning`). Hints and levels below a quorum go without that, so a
//!   `SET` while an owner is away, and what a stand-in adds to a collection, is given a life of its own, and ends with no deadline that nobody
//!   there knew. A count that a `SET` with a deadline has not seen stands for longer than the value.
//!
//! # Coming level again
//! Owners report what they have seen about once a second, an eighth of the partitions at a time so that no request waits for all, changed
//! ones only, and everything at once when a peer or the link to it is back: first its digest, and in full only to who holds something else.
//! What has been missing over two rounds is pulled from the sender's log, with pauses while requests come. An entry of the log carries its dot, the rows that it touched as they stand, and by name what it removed: **a removal
//! travels by name only**. That a row is missing elsewhere is never a reason to drop it here, since the other may not have had it yet;
//! read repair only adds. The one exception is a full sync's page, which carries the sender's context, and what it removes is minted as a
//! mutation of the receiver's own, so that it has a name from then on. The log is dropped up to the cut that every owner has reported, and when it
//! has grown too long for those that are away, up to that of the others.
//! Who lacks what is below that cut (a new or wiped disk, a lost tail) is sent the partition's rows instead, and takes the sender's
//! context only at the end. Whoever seems to lag for longer than it should take is asked again. Hints are handed over when their owner is
//! back, and deleted after it has fsynced them.
//!
//! # Letting go
//! A replica that has seen an entry and does not hold it has let it go, for whatever reason. So a delete row, an ended life, the floor
//! of a counter or an operation id is dropped by each owner for itself, without a word, as soon as nothing can come any more that it
//! would have to hold off. That is asked of *every* member, since any may be a stand-in: a time below which it mints nothing more,
//! and that it keeps no hints; then, of the owners, that all have seen what any of them had (`node::floor`). A member that is away
//! holds it, and is named, until it has been away beyond the horizon: then all others fence it, durably and known by its store, before
//! they let go without it (`node::fence`), and it must come back empty; but never more at a time than leave a quorum of owners, nor more than
//! one where there are several zones. Life 0, which may begin again, is ended in three steps instead (`node::replica::collect`). A scrub
//! compares what owners hold byte for byte, what merely waits to be dropped left out, and has the odd one out start anew (`node::scrub`).
//!
//! # What time it is
//! The order of concurrent writes to a register and the end of values go by hybrid clocks. Stamps far ahead of a replica's clock are refused
//! by it, since they would win for as long. So that this does not shut out a node whose machine has the time wrong, members tell each other
//! theirs, and who is far from the middle of all goes by that (`node::timekeeping`). Operation ids age by the same time; timeouts go by a monotonic clock.
//! The clock that stamps begins anew when the machine's is set back, and exceeds what was stamped far ahead without going along.
//! All may have been ahead together. What ended then, and may have been let go, stays ended when they are set right; what is written since is
//! stamped above that and goes by the clock (`data::clock::AsOf`).
//!
//! # Hurt on purpose
//! A node started with `allow_faults` has a socket that loses, delays and cuts off what it and a named peer say to each other, below QUIC
//! and by the peer's address; it stops, dies, forgets its disk or steps its wall clock when a client orders it (`host::faults`). The
//! simulator does the same to the same code without machines; this is for real processes, by hand and for the benchmarks.
//!
//! # The rooms
//! One direction: `data < ring < wire < storage < node < net < {host, sim, client} < api < cli < main`. A room imports rooms to its
//! left only. The rooms that decide (`data`, `ring`, `wire`, `node`, `sim`) see no clock, no socket, no thread and no RocksDB. Each third-party
//! library has one door. `tests/tidy.rs` holds all of this.

pub mod api;
pub mod cli;
pub mod client;
mod config;
pub mod data;
pub mod host;
pub mod net;
pub mod node;
pub mod ring;
pub mod sim;
pub mod storage;
pub mod wire;

pub use client::{Client, ClientError, ClientOptions};
