//! The capabilities of each cluster version. Code asks a view, a record or a link for a capability, and compares no version numbers.
//!
//! The protocol versions of links have the same numbers. A capability never moves, because released nodes rely on its version.

use super::record::{OUTCOMES_VERSION, PROVENANCE_VERSION, RECORD_VERSION, SNAPSHOTS_VERSION, WHOLE_EFFECTS_VERSION};

macro_rules! capabilities {
    ($($version:ident { $($name:ident: $meaning:literal,)+ })+) => {
        /// A message, a stored format or a rule that nodes may use from some version on.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(crate) enum Capability {
            $($(#[doc = $meaning] $name,)+)+
        }

        impl Capability {
            /// Returns the first version that has this capability.
            #[inline]
            pub(crate) const fn version(self) -> u16 {
                match self {
                    $($(Self::$name)|+ => $version,)+
                }
            }
        }
    };
}

capabilities! {
    RECORD_VERSION {
        Record: "The members agree on a cluster record, so the layout can change.",
        Users: "The cluster stores users.",
        Backups: "The cluster can be backed up.",
        Namespaces: "Keys can be stored in databases other than 0.",
        Units: "A transaction or script can lock one key.",
        SortedSets: "Keys can hold sorted sets and HyperLogLogs.",
        WaitReports: "An owner tells the sender of a forwarded write that the write waits for its key.",
        OperationSync: "A replica that catches up also fetches the operation IDs.",
        OwnHints: "An owner can keep a hint for itself until its full sync has ended.",
    }
    SNAPSHOTS_VERSION {
        Recovery: "The survivors of a lost majority can recover the cluster record.",
        CommandRules: "Access rules can name commands, and an admin link can manage users.",
        Terms: "A request can be serial, or have a session token or a maximum age.",
        SerialPolicies: "A policy can make keys serial.",
        Lists: "Keys can hold lists, and members wake the blocked clients of other members.",
        MultiKeyUnits: "A transaction or script can lock several keys.",
        StoredReplies: "The owners store the reply to a write that a client may retry.",
        Proxying: "A node that is no member passes its requests to one.",
        AnsweredBroadcasts: "Members answer a published message or a question about their subscribers.",
        Snapshots: "An empty replica copies a partition as a snapshot.",
        IntervalContexts: "Causal contexts are encoded and hashed as intervals.",
        OperationDigests: "Replicas compare their operation IDs by digests.",
        CounterPruning: "Probes omit removed counters, and only a stored operation ID delays their collection.",
        ResumedIncarnations: "A restarted node keeps its incarnation if the other members confirm its dots.",
        ScrubPosition: "A scrub stores its position.",
        PooledExpiries: "Expiring values take their TTL generations from a pool.",
    }
    OUTCOMES_VERSION {
        ClusterIds: "Two nodes compare their clusters' IDs in the handshake.",
        LevelPolicies: "A policy can set levels, and a request carries its own options and its fallback level.",
        Circles: "The fallback nodes of a partition can be limited to its circle.",
        ExactReplies: "Every retried write gets its first reply, and a stored reply identifies its command.",
        Confirmations: "An owner can confirm its copy by comparing causal contexts, instead of reading the other owners' rows.",
        DecidedReads: "An ordinary read waits for an undecided serial write, and needs no message of its own for that.",
        SerialSurveys: "The first owner answers a serial read after one survey of the voters.",
        DatedSerialForwards: "A forwarded serial command carries its sender's time.",
        CollectionSteps: "A large collection is counted without its rows, and trimmed in pages.",
        Interests: "Members tell each other which channels they subscribe to, and pass wake-ups on.",
        SharedGcRounds: "One owner runs a round of garbage collection for all owners.",
        PagedSync: "A full sync skips equal pages, and a snapshot's receiver saves its own writes in pages.",
        TracedLevels: "The messages of serial commands and sessions carry trace contexts.",
    }
    PROVENANCE_VERSION {
        Provenance: "Entries record when they were written, and by which operation.",
        Leases: "A forwarded write has a lease, and can reach its owner through a relay.",
        Yielding: "An owner that is catching up, stopping or slow lets the next one coordinate.",
        UnknownAttempts: "A request can state that an earlier attempt has an unknown outcome.",
        PopRecovery: "The elements of a pop whose reply was lost are recovered.",
        CarriedReplies: "The reply to a write travels with its operation ID.",
        Placeholders: "A command of several steps records or confirms the writes that it omits.",
        SerialResends: "A node may send the first attempt of a serial command twice.",
        BlindDeletions: "A `DEL` outranks a value that it has not read.",
        Rounds: "Reads share one round of confirmation.",
        AbridgedReads: "The first read of a key may omit its removed rows.",
        LightWrites: "A plain `SET` in a healthy partition takes a shortcut.",
        Bundles: "A short transaction or script runs at its owner in one step.",
        SharedMessages: "Writes, scans and digests share their messages.",
        SharedIncrements: "The operation IDs of recent increments accompany the messages between owners.",
        LogRecords: "A batch stores its log entries in one record.",
        ShortIndexes: "The indexes of lists and sorted sets are stored in one direction.",
        ScanModes: "A key scan can state what it needs from each owner.",
        Flushes: "A flush is stored as a cutoff, and its keys are removed later.",
        Streams: "Keys can hold streams.",
        Notifications: "Nodes publish keyspace events.",
        Feed: "Clients can follow the change feed.",
        EncryptedBackups: "A backup can be encrypted.",
        Witnesses: "A node asks other members whether it has been replaced.",
    }
    WHOLE_EFFECTS_VERSION {
        SupersededIncrements: "The retry of an increment supersedes an earlier attempt in another TTL generation.",
        EntryTags: "A removal or a change of the TTL covers the attempts of an addition that it has not read.",
        RecordedReplies: "The reply to a write whose ID a node has chosen is in the record of that ID or in a string, and needs no message.",
        BundledPops: "A bundle can pop, and its driver recovers the elements if the outcome is unknown.",
        WholeBundles: "A bundle's writes travel in one message, so a bundle can move data and run any commands of a transaction.",
        SteppedRemovals: "A long removal runs in steps, while every owner holds its key.",
        FeedSurveys: "A call of the change feed first asks every member for a summary of its dots.",
        FoldedCursors: "A cursor of the change feed replaces the dots of ended incarnations by a digest.",
        Absences: "A layout change proceeds beside absent members, and a plan can evict members.",
        RecordedFences: "The cluster record counts the downtime of members, and fences them.",
        Repairs: "A node replaces its damaged partitions, after other holders have checked their copies.",
        BackupsInChanges: "A backup can be taken in every phase of a layout change, and from half of the owners.",
    }
}

impl Capability {
    #[inline]
    pub(crate) const fn is_in(self, version: u16) -> bool {
        version >= self.version()
    }
}
