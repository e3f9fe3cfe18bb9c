//! The commands and groups that a rule can name. A test in `api::resp::access` compares them with the command table.
//!
//! A subcommand is written `client|kill`, and `client|*` stands for the subcommands that have no entry of their own.
//! Users store these names, so an entry must never be renamed or split.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::Category;
use crate::data::collect::CollectTree;

/// The categories that allow a command for a user who has no rule for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Base {
    /// Any valid login.
    Login,
    Category(Category),
    /// Both `@write` and `@admin`.
    Flush,
    /// Either `@read` or `@write`.
    Script,
}

/// A command or subcommand.
#[derive(Debug)]
pub(crate) struct CommandInfo {
    pub name: &'static str,
    pub base: Base,
    /// The command's [`GROUPS`].
    pub(super) groups: Vec<&'static str>,
    /// The first edition of the catalog that has the command, from 1.
    pub(super) edition: u8,
}

/// Redis's categories that are not a [`Category`]. A rule for a group is short for a rule for each of its commands.
pub(crate) const GROUPS: [&str; 17] = [
    "slow",
    "fast",
    "dangerous",
    "keyspace",
    "string",
    "set",
    "hash",
    "sortedset",
    "hyperloglog",
    "connection",
    "transaction",
    "scripting",
    "list",
    "stream",
    "bitmap",
    "geo",
    "blocking",
];

const READ: Base = Base::Category(Category::Read);
const WRITE: Base = Base::Category(Category::Write);
const PUBSUB: Base = Base::Category(Category::PubSub);
const MONITOR: Base = Base::Category(Category::Monitor);
const ADMIN: Base = Base::Category(Category::Admin);

/// Each row has a base, groups, and the commands that have exactly those.
const ROWS: &[(Base, &str, &str)] = &[
    (READ, "string fast", "get strlen mget"),
    (WRITE, "string slow", "set setex psetex mset msetnx setrange"),
    (WRITE, "string fast", "setnx getset getdel getex append incr decr incrby decrby incrbyfloat"),
    (READ, "string slow", "getrange substr"),
    (WRITE, "set fast", "sadd srem spop smove"),
    (READ, "set slow", "smembers srandmember sscan sunion sinter sdiff sintercard"),
    (READ, "set fast", "sismember smismember scard"),
    (WRITE, "set slow", "sunionstore sinterstore sdiffstore"),
    (WRITE, "hash fast", "hset hmset hsetnx hdel hincrby hincrbyfloat"),
    (READ, "hash fast", "hget hmget hexists hlen hstrlen"),
    (READ, "hash slow", "hgetall hkeys hvals hscan hrandfield"),
    (WRITE, "sortedset fast", "zadd zincrby zrem zpopmin zpopmax"),
    (READ, "sortedset fast", "zscore zmscore zcard zcount zlexcount zrank zrevrank"),
    (
        READ,
        "sortedset slow",
        "zrange zrevrange zrangebyscore zrevrangebyscore zrangebylex zrevrangebylex zrandmember zscan",
    ),
    (WRITE, "sortedset slow", "zremrangebyrank zremrangebyscore zremrangebylex zmpop"),
    (WRITE, "hyperloglog fast", "pfadd"),
    (READ, "hyperloglog slow", "pfcount"),
    (WRITE, "hyperloglog slow", "pfmerge"),
    (WRITE, "keyspace slow", "del rename copy"),
    (WRITE, "keyspace fast", "unlink expire pexpire expireat pexpireat persist renamenx move"),
    (READ, "keyspace fast", "exists touch type ttl pttl expiretime pexpiretime dbsize"),
    (READ, "keyspace slow", "object|* object|encoding scan randomkey"),
    (READ, "keyspace slow dangerous", "keys"),
    (READ, "fast", "lolwut tw.get tw.where"),
    (WRITE, "fast", "tw.flag tw.put"),
    (Base::Flush, "keyspace slow dangerous", "flushall flushdb"),
    (Base::Script, "scripting slow", "eval eval_ro evalsha evalsha_ro script|exists script|help script|load"),
    (ADMIN, "scripting slow", "script|* script|flush"),
    (PUBSUB, "fast", "publish spublish"),
    (
        PUBSUB,
        "slow",
        "psubscribe ssubscribe subscribe pubsub|* pubsub|channels pubsub|numpat pubsub|numsub \
         pubsub|shardchannels pubsub|shardnumsub",
    ),
    (Base::Login, "transaction fast", "discard multi unwatch"),
    (READ, "transaction fast", "watch"),
    (Base::Login, "transaction slow", "exec"),
    (Base::Login, "connection fast", "asking echo ping readonly readwrite select"),
    (Base::Login, "connection keyspace slow", "wait"),
    (
        Base::Login,
        "connection slow",
        "client|getname client|help client|id client|info client|no-evict client|no-touch client|reply \
         client|setinfo client|setname command|* command|count command|docs command|getkeys command|info \
         command|list",
    ),
    (Base::Login, "fast", "time tw.consistency tw.help tw.receipt tw.session"),
    (
        Base::Login,
        "slow",
        "punsubscribe sunsubscribe unsubscribe acl|cat acl|genpass acl|help acl|whoami cluster|help cluster|info \
         cluster|keyslot cluster|myid cluster|myshardid cluster|nodes cluster|shards cluster|slots",
    ),
    (MONITOR, "slow", "config|help"),
    (MONITOR, "slow dangerous", "config|get info"),
    (ADMIN, "connection slow dangerous", "client|* client|kill client|list"),
    (
        ADMIN,
        "slow dangerous",
        "acl|* acl|deluser acl|getuser acl|list acl|log acl|pending acl|setuser acl|users cluster|* config|* \
         config|resetstat config|rewrite config|set slowlog|* slowlog|get slowlog|len slowlog|reset tw.hotkeys",
    ),
];

/// The commands that the second edition adds. Rules that were stored under the first edition do not name them.
const ADDED_ROWS: &[(Base, &str, &str)] = &[
    (WRITE, "list fast", "lpush rpush lpushx rpushx lpop rpop"),
    (WRITE, "list slow", "lset linsert lrem ltrim lmpop lmove rpoplpush"),
    (WRITE, "list slow blocking", "blpop brpop blmpop blmove brpoplpush"),
    (READ, "list fast", "llen"),
    (READ, "list slow", "lrange lindex lpos"),
    (WRITE, "sortedset fast blocking", "bzpopmin bzpopmax"),
    (WRITE, "sortedset slow blocking", "bzmpop"),
    (WRITE, "sortedset slow", "zunionstore zinterstore zdiffstore zrangestore"),
    (READ, "sortedset slow", "zunion zinter zdiff zintercard"),
    (WRITE, "bitmap slow", "setbit bitfield bitop"),
    (READ, "bitmap fast", "getbit bitfield_ro"),
    (READ, "bitmap slow", "bitcount bitpos"),
    (Base::Login, "fast", "role"),
    (Base::Login, "slow", "sentinel"),
];

/// The commands that the third edition adds.
const THIRD_ROWS: &[(Base, &str, &str)] = &[
    (WRITE, "stream fast", "xadd xdel xsetid xack xclaim xautoclaim"),
    (WRITE, "stream slow", "xtrim xgroup|* xgroup|create xgroup|setid xgroup|destroy"),
    (WRITE, "stream slow", "xgroup|createconsumer xgroup|delconsumer"),
    (WRITE, "stream slow blocking", "xreadgroup"),
    (READ, "stream fast", "xlen"),
    (READ, "stream slow", "xrange xrevrange xpending xinfo|* xinfo|stream xinfo|groups xinfo|consumers"),
    (READ, "stream slow blocking", "xread"),
    (READ, "keyspace slow", "tw.changes"),
];

/// The commands that the fourth edition adds.
const FOURTH_ROWS: &[(Base, &str, &str)] = &[
    (READ, "keyspace slow", "dump"),
    (WRITE, "keyspace slow dangerous", "restore"),
    (READ, "slow", "memory|* memory|usage"),
];

/// The commands that no rule can remove: those that need no login, and the prefixes of other commands.
pub(crate) const ALWAYS_ALLOWED: [&str; 6] = ["auth", "hello", "quit", "reset", "tw.id", "tw.with"];

/// The Redis commands that Tidewater refuses. Rules may name them, so that a Redis user's definition can be copied.
const UNSUPPORTED: &str = "\
     bgrewriteaof bgsave debug failover fcall fcall_ro function geoadd geodist geohash geopos georadius \
     georadiusbymember geosearch geosearchstore lastsave latency lcs migrate module monitor pfdebug pfselftest \
     psync replconf replicaof restore-asking save shutdown slaveof sort sort_ro swapdb sync waitaof";

static COMMANDS: LazyLock<BTreeMap<&str, CommandInfo>> = LazyLock::new(|| {
    let editions = [(ROWS, 1_u8), (ADDED_ROWS, 2), (THIRD_ROWS, 3), (FOURTH_ROWS, 4)];
    let rows = editions.into_iter().flat_map(|(rows, edition)| rows.iter().map(move |row| (row, edition)));
    let each = rows.flat_map(|(&(base, groups, names), edition)| {
        names.split(' ').map(move |name| CommandInfo {
            name,
            base,
            groups: groups.split_whitespace().collect(),
            edition,
        })
    });
    each.map(|command| (command.name, command)).collect_tree()
});

impl CommandInfo {
    /// Returns the name without its subcommand.
    pub(crate) fn container(&self) -> &'static str {
        self.name.split('|').next().unwrap_or(self.name)
    }

    pub(crate) fn is_in(&self, group: &str) -> bool {
        self.groups.contains(&group)
    }

    /// Returns true if a rule for `category` overrides an earlier rule for this command. A flush needs `@admin` too, but
    /// belongs only to `@write`, as in Redis: `+@write -flushall +@admin` still refuses it.
    pub(super) fn belongs_to(&self, category: Category) -> bool {
        self.base == Base::Category(category) || (self.base == Base::Flush && category == Category::Write)
    }

    pub(super) fn uses_keys(&self) -> bool {
        matches!(self.base, READ | WRITE | Base::Flush | Base::Script)
    }
}

/// Returns true if the command `name` returns no stored value, so that Redis allows it with either right to its keys.
pub(crate) fn only_inspects(name: &str) -> bool {
    matches!(
        name.split('|').next(),
        Some("exists" | "touch" | "type" | "object" | "watch")
            | Some("strlen" | "llen" | "scard" | "zcard" | "hlen" | "xlen")
            | Some("sismember" | "hexists" | "hstrlen")
    )
}

/// Returns all entries, sorted by name.
pub(crate) fn all() -> impl Iterator<Item = &'static CommandInfo> {
    COMMANDS.values()
}

pub(super) fn named(name: &str) -> Option<&'static CommandInfo> {
    COMMANDS.get(name)
}

/// Returns the entry for a call of the command `name`, which is in lower case, with this first argument.
pub(crate) fn of_call(name: &str, argument: &[u8]) -> Option<&'static CommandInfo> {
    let subcommand = |subcommand: &str| named(&format!("{name}|{subcommand}"));
    named(name).or_else(|| subcommand(&super::keyword(argument))).or_else(|| subcommand("*"))
}

/// The commands that one rule names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Selection {
    Group(&'static str),
    /// A subcommand, or a command with all its subcommands.
    Name(&'static str),
}

impl Selection {
    /// Looks up a group by its name in lower case, without the `@`.
    pub(crate) fn group(name: &str) -> Option<Self> {
        GROUPS.into_iter().find(|group| *group == name).map(Self::Group)
    }

    /// Looks up a command or subcommand by its name in lower case.
    pub(crate) fn command(name: &str) -> Option<Self> {
        let supported = all().flat_map(|command| [command.name, command.container()]);
        supported.chain(ALWAYS_ALLOWED).chain(UNSUPPORTED.split(' ')).find(|known| *known == name).map(Self::Name)
    }

    pub(crate) fn commands(self) -> impl Iterator<Item = &'static CommandInfo> {
        all().filter(move |command| match self {
            Self::Group(group) => command.is_in(group),
            Self::Name(name) => command.name == name || command.container() == name,
        })
    }

    /// Returns true if the selection contains `@admin`, and so also the administrative requests of HTTP and QUIC.
    pub(super) fn includes_admin(self) -> bool {
        matches!(self, Self::Group("dangerous" | "slow"))
    }
}
