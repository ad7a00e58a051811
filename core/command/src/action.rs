//! [`Action`], the parsed form of a request, and the types of its variants.

use pinion_mesh::blocking_job::BlockingJob;
use pinion_protocol::bus::Space;
use pinion_protocol::resp::Request;
use pinion_state::operation::keyspace::{Query, Write};
use pinion_state::operation::{Encode, OperationBuf, Program};
use pinion_state::{BitOp, Command, Key, LcsAnswer, List, Read, TypeFilter};
use smallvec::SmallVec;

use super::family::{BetweenDatabases, BitField, Restore};
use super::verdict::Verdict;

/// What is to be done.
#[derive(Clone, Debug)]
pub enum Action<'a> {
    /// A write to one key.
    Write(Command<'a>),
    /// A read of one key.
    Read(Read<'a>),
    /// Something with any number of keys, at least one.
    Keyed(Keyed<'a>),
    /// Operations on the bits of one key, to be packed.
    BitField(BitField<'a>),
    /// A write to one key of what a payload holds.
    Restore(Restore<'a>),
    /// A request that makes no sense, whose answer depends on whether the key is there.
    Judge {
        /// The key.
        key: Key<'a>,
        /// The answers.
        verdict: Box<Verdict>,
    },
    /// A page of keys, of whatever group the cursor stands in.
    Scan {
        /// Where the page begins.
        cursor: u64,
        /// About how many keys to look at.
        count: u32,
        /// The glob that keys must match; empty matches all.
        pattern: &'a [u8],
        /// The type that keys must have.
        kind: TypeFilter,
    },
    /// How many keys all groups hold.
    DbSize,
    /// All keys of all groups that match.
    Keys {
        /// The glob that keys must match; empty matches all.
        pattern: &'a [u8],
        /// The type that keys must have.
        kind: TypeFilter,
    },
    /// Any key of any group.
    RandomKey,
    /// All groups delete their keys in all databases.
    FlushAll,
    /// DEBUG, if it is allowed: its arguments are looked at then.
    Debug,
    /// SENTINEL. Its handler parses the arguments.
    Sentinel,
    /// MODULE LIST and MODULE HELP.
    Module,
    /// PINION USERS.
    SharedUsers,
    /// PINION ORDER.
    Order,
    /// CLUSTER and its kin: from what cluster clients are told.
    Cluster(ClusterAsk),
    /// ACL: from the users, or what was refused them.
    Acl(AclAsk),
    /// Concerns clients of all cores, or what the client waits for.
    Clients(ClientAsk),
    /// Answered by [`answer`](super::answer), from the connection and its core alone.
    Local(Local),
    /// Answered by whoever knows more than the connection.
    Report(Report),
    /// Carried out beside the cores, and answered when it is done.
    BlockingJob(BlockingJob),
    /// A read or a write with an opcode of its own.
    Operation(OperationBuf),
    /// Changes or ends the connection's transaction.
    Transaction(TransactionAsk),
    /// A pub/sub command, or CLIENT TRACKING.
    PubSub(PubSubAsk),
    /// All groups delete their keys in the selected database.
    FlushDb,
    /// MOVE, or COPY with the option DB.
    BetweenDatabases(BetweenDatabases<'a>),
    /// An operation that waits until it has something to return.
    Blocking(Box<super::Blocking>),
    /// A command on scripts or functions.
    Script(super::ScriptAsk),
    /// A command on the read mode of the connection.
    Reads(super::ReadsAsk),
    /// A command on a consistent snapshot of all groups.
    Snapshot(Box<super::SnapshotAsk>),
    /// List the tables, buckets and queues of the gateways.
    Resources,
    /// An operation on the records of a gateway.
    Records(OperationBuf),
}

impl Action<'_> {
    /// Passes what a group executes for this action to `with`.
    #[inline(always)]
    pub fn with_program<R>(&self, with: impl FnOnce(&Program<'_>) -> R) -> R {
        let (items, fields): (SmallVec<&[u8], 16>, _);
        with(&match self {
            Self::Write(write) => Program::Command(*write),
            Self::Read(read) => Program::Read(*read),
            Self::Operation(operation) | Self::Records(operation) => {
                Program::Operation(operation.as_operation())
            }
            Self::Blocking(blocking) => Program::Operation(blocking.operation.as_operation()),
            Self::Keyed(keyed) => {
                items = (0..keyed.len()).flat_map(|index| keyed.items(index)).collect();
                let write = keyed.write(List::new(&items)).map(Program::Command);
                write.or_else(|| keyed.read(List::new(&items)).map(Program::Read)).expect("it is one of them")
            }
            Self::BitField(field) => {
                fields = field.packed();
                match (field.key, &fields) {
                    (key, fields) if field.writes => Program::Command(Command::BitField { key, fields }),
                    (key, fields) => Program::Read(Read::BitField { key, fields }),
                }
            }
            Self::Judge { key, .. } => Program::Read(Read::Type { key: *key }),
            _ => unreachable!("it has no keys, or its payload was unpacked"),
        })
    }

    /// Encodes an operation.
    pub(super) fn operation(operation: &impl Encode) -> Self {
        Self::Operation(operation.encode())
    }
}

/// A command that uses the pub/sub bus. Its names and options are the arguments of the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PubSubAsk {
    /// SUBSCRIBE, PSUBSCRIBE or SSUBSCRIBE.
    Subscribe(Space),
    /// UNSUBSCRIBE, PUNSUBSCRIBE or SUNSUBSCRIBE.
    Unsubscribe(Space),
    /// PUBLISH or SPUBLISH.
    Publish(Space),
    /// PUBSUB CHANNELS or SHARDCHANNELS.
    List(Space),
    /// PUBSUB NUMSUB or SHARDNUMSUB.
    CountSubscribers(Space),
    /// PUBSUB NUMPAT.
    CountPatterns,
    /// CLIENT TRACKING.
    Tracking,
}

impl PubSubAsk {
    /// Whether it leaves the state of its connection as it is.
    pub const fn is_query(self) -> bool {
        !matches!(self, Self::Subscribe(_) | Self::Unsubscribe(_) | Self::Tracking)
    }
}

/// A command that controls a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionAsk {
    /// MULTI.
    Multi,
    /// EXEC.
    Exec,
    /// DISCARD.
    Discard,
    /// WATCH. The keys are the arguments from 1 on.
    Watch,
    /// UNWATCH.
    Unwatch,
    /// PINION ONCE, with the number of the transaction. The client's name is argument 2.
    Once(u64),
}

/// A request with any number of keys, which may lie in several groups.
#[derive(Clone, Copy, Debug)]
pub struct Keyed<'a> {
    /// What is done with the keys.
    pub kind: KeyedKind,
    request: Request<'a>,
    /// Of the arguments behind the name, those that are keys and values: options may follow.
    count: usize,
}

/// What is done with the keys of a [`Keyed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyedKind {
    /// DEL, UNLINK: counts of the groups are added.
    Del,
    /// EXISTS, TOUCH: counts of the groups are added.
    Exists,
    /// MGET: one value per key, in order.
    MGet,
    /// MSET: keys and values in turn.
    MSet,
    /// MSETNX: keys and values in turn.
    MSetNx,
    /// RENAME: from and to.
    Rename,
    /// RENAMENX: likewise.
    RenameNx,
    /// COPY: likewise.
    Copy {
        /// Whether a key that is there is replaced.
        replace: bool,
    },
    /// BITOP: where to, then from where.
    BitOp(BitOp),
    /// LCS: two strings.
    Lcs(LcsAnswer),
}

impl KeyedKind {
    /// The first argument that is a key.
    fn first(self) -> usize {
        if let KeyedKind::BitOp(_) = self { 2 } else { 1 }
    }

    /// Arguments per key.
    pub fn step(self) -> usize {
        match self {
            KeyedKind::Del
            | KeyedKind::Exists
            | KeyedKind::MGet
            | KeyedKind::Rename
            | KeyedKind::RenameNx
            | KeyedKind::Copy { .. }
            | KeyedKind::BitOp(_)
            | KeyedKind::Lcs(_) => 1,
            KeyedKind::MSet | KeyedKind::MSetNx => 2,
        }
    }

    /// Whether each of its keys is handled independently of the others.
    pub fn has_independent_keys(self) -> bool {
        matches!(self, KeyedKind::Del | KeyedKind::Exists | KeyedKind::MGet)
    }

    /// Whether it changes rows.
    pub fn writes(self) -> bool {
        !matches!(self, KeyedKind::Exists | KeyedKind::MGet | KeyedKind::Lcs(_))
    }
}

impl<'a> Keyed<'a> {
    pub(super) fn new(kind: KeyedKind, request: Request<'a>) -> Keyed<'a> {
        let count = match kind {
            KeyedKind::Copy { .. } | KeyedKind::Lcs(_) => 2,
            _ => request.len() - kind.first(),
        };
        debug_assert!(count >= kind.step() && count.is_multiple_of(kind.step()));
        Keyed { kind, request, count }
    }

    /// How many keys there are, repetitions counted.
    #[inline]
    pub fn len(&self) -> usize {
        self.count / self.kind.step()
    }

    /// Never: there is a key.
    pub fn is_empty(&self) -> bool {
        false
    }

    /// The keys, in order. Each is hashed when it is drawn.
    #[inline]
    pub fn keys(&self) -> impl Iterator<Item = Key<'a>> + use<'a> {
        let (request, first, step) = (self.request, self.kind.first(), self.kind.step());
        (0..self.len()).map(move |index| Key::new(request.arg(first + index * step)))
    }

    /// Key `index`, and with [`KeyedKind::step`] 2 its value: what a list of a part is made of.
    pub fn items(&self, index: usize) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let step = self.kind.step();
        self.request.args(self.kind.first() + index * step).take(step)
    }

    /// The write over these items, if it is one.
    pub fn write(&self, items: List<'a>) -> Option<Command<'a>> {
        match self.kind {
            KeyedKind::Del => Some(Command::Del { keys: items }),
            KeyedKind::MSet => Some(Command::MSet { pairs: items, only_new: false }),
            KeyedKind::MSetNx => Some(Command::MSet { pairs: items, only_new: true }),
            KeyedKind::Rename => Some(Command::Transfer { keys: items, replace: true, remove: true }),
            KeyedKind::RenameNx => Some(Command::Transfer { keys: items, replace: false, remove: true }),
            KeyedKind::Copy { replace } => Some(Command::Transfer { keys: items, replace, remove: false }),
            KeyedKind::BitOp(op) => Some(Command::BitOp { op, keys: items }),
            KeyedKind::Exists | KeyedKind::MGet | KeyedKind::Lcs(_) => None,
        }
    }

    /// The whole command as an operation.
    pub fn operation(&self) -> OperationBuf {
        let items: Vec<&[u8]> = (0..self.len()).flat_map(|index| self.items(index)).collect();
        let items = List::new(&items);
        let write = self.write(items).map(|command| Write { command }.encode());
        write.or_else(|| self.read(items).map(|read| Query { read }.encode())).expect("it is one of them")
    }

    /// The read over these keys, if it is one.
    pub fn read(&self, items: List<'a>) -> Option<Read<'a>> {
        match self.kind {
            KeyedKind::Exists => Some(Read::Exists { keys: items }),
            KeyedKind::MGet => Some(Read::MGet { keys: items }),
            KeyedKind::Lcs(answer) => Some(Read::Lcs { keys: items, answer }),
            _ => None,
        }
    }
}

/// What is asked about the cluster. Without cluster mode all are refused alike, so arguments are looked at later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterAsk {
    /// CLUSTER SLOTS.
    Slots,
    /// CLUSTER SHARDS.
    Shards,
    /// CLUSTER NODES.
    Nodes,
    /// CLUSTER LINKS: there are none.
    Links,
    /// CLUSTER INFO.
    Info,
    /// CLUSTER MYID.
    MyId,
    /// CLUSTER KEYSLOT.
    KeySlot,
    /// CLUSTER COUNTKEYSINSLOT.
    CountKeysInSlot,
    /// CLUSTER GETKEYSINSLOT.
    GetKeysInSlot,
    /// CLUSTER REPLICAS, SLAVES.
    Replicas,
    /// CLUSTER COUNT-FAILURE-REPORTS: there are none.
    FailureReports,
    /// CLUSTER HELP.
    Help,
    /// ASKING, CLUSTER SAVECONFIG: nothing needs to be done.
    Done,
    /// What would change slots or nodes.
    Refused,
    /// READONLY.
    ReadOnly,
    /// READWRITE.
    ReadWrite,
}

/// A subcommand of ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AclAsk {
    /// ACL SETUSER.
    SetUser,
    /// ACL GETUSER.
    GetUser,
    /// ACL DELUSER.
    DelUser,
    /// ACL LIST.
    List,
    /// ACL USERS.
    Users,
    /// ACL WHOAMI.
    WhoAmI,
    /// ACL CAT.
    Cat,
    /// ACL GENPASS.
    GenPass,
    /// ACL DRYRUN.
    DryRun,
    /// ACL LOG.
    Log,
    /// ACL LOAD.
    Load,
    /// ACL SAVE.
    Save,
    /// ACL HELP.
    Help,
}

/// What is asked about that which took long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LatencyAsk {
    /// LATENCY LATEST: the last of every event, and the longest.
    Latest,
    /// LATENCY HISTORY: all of one event that are kept.
    History,
    /// LATENCY GRAPH: the same as a picture.
    Graph,
    /// LATENCY DOCTOR: what to do.
    Doctor,
    /// LATENCY RESET: to forget these events, or all.
    Reset,
    /// LATENCY HISTOGRAM: how long these commands took, or all.
    Histogram,
}

/// What a client asks about itself and others, or does to them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAsk {
    /// CLIENT INFO: one line about this connection.
    Info,
    /// CLIENT LIST: the same of all that the arguments mean (`Filter`).
    List,
    /// CLIENT KILL of those that the arguments mean.
    Kill,
    /// CLIENT PAUSE.
    Pause {
        /// For how long.
        millis: u64,
        /// Whether reads go on.
        writes_only: bool,
    },
    /// CLIENT UNPAUSE.
    Unpause,
    /// CLIENT UNBLOCK.
    Unblock {
        /// Who is to wait no longer.
        id: u64,
        /// Whether it is answered with an error, not as after its time.
        failing: bool,
    },
    /// MONITOR: from now on, what all clients send.
    Monitor,
    /// WAIT: until so many replicas have what the client wrote.
    Wait {
        /// How many.
        replicas: i64,
        /// For how long at most; 0: for ever.
        millis: u64,
    },
}

/// Answered on the spot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Local {
    /// PING.
    Ping,
    /// ECHO.
    Echo,
    /// HELLO.
    Hello,
    /// AUTH.
    Auth,
    /// SELECT.
    Select,
    /// QUIT.
    Quit,
    /// RESET.
    Reset,
    /// COMMAND.
    Command,
    /// COMMAND COUNT.
    CommandCount,
    /// COMMAND INFO.
    CommandInfo,
    /// COMMAND LIST.
    CommandList,
    /// COMMAND DOCS.
    CommandDocs,
    /// COMMAND GETKEYS.
    CommandGetKeys,
    /// COMMAND GETKEYSANDFLAGS.
    CommandGetKeysAndFlags,
    /// COMMAND HELP.
    CommandHelp,
    /// CLIENT ID.
    ClientId,
    /// CLIENT GETNAME.
    ClientGetName,
    /// CLIENT SETNAME.
    ClientSetName,
    /// CLIENT SETINFO.
    ClientSetInfo,
    /// CLIENT REPLY.
    ClientReply,
    /// CLIENT NO-EVICT: no client is evicted.
    ClientNoEvict,
    /// CLIENT TRACKINGINFO.
    ClientTrackingInfo,
    /// CLIENT GETREDIR.
    ClientGetRedir,
    /// CLIENT HELP.
    ClientHelp,
    /// CONFIG GET.
    ConfigGet,
    /// CONFIG SET, of names and values in turn.
    ConfigSet,
    /// LASTSAVE.
    LastSave,
    /// SHUTDOWN: the server stops, and the connection is closed without a reply.
    Shutdown,
    /// CONFIG HELP.
    ConfigHelp,
    /// LATENCY HELP.
    LatencyHelp,
    /// SLOWLOG HELP.
    SlowlogHelp,
    /// PINION HELP.
    PinionHelp,
    /// XGROUP HELP.
    XGroupHelp,
    /// XINFO HELP.
    XInfoHelp,
    /// OBJECT HELP.
    ObjectHelp,
    /// MEMORY HELP.
    MemoryHelp,
    /// MEMORY MALLOC-STATS.
    MallocStats,
    /// LOLWUT.
    Lolwut,
    /// TIME.
    Time,
    /// ROLE.
    Role,
    /// REPLICAOF NO ONE: it follows nobody.
    ReplicaOfNobody,
    /// What is asked for holds already.
    Done,
    /// CLIENT CACHING.
    ClientCaching,
    /// PUBSUB HELP.
    PubSubHelp,
    /// SCRIPT HELP.
    ScriptHelp,
    /// FUNCTION HELP.
    FunctionHelp,
}

/// Answered by whoever knows all cores, or all of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// INFO; the sections are the arguments from 1 on. Text for people ([`Encoder::verbatim`](pinion_protocol::resp::Encoder::verbatim)).
    Info,
    /// PINION STAGES: how long the stages of requests took, by core.
    Stages,
    /// PINION STAGES RESET: forget that.
    StagesReset,
    /// SLOWLOG GET: the newest slow requests.
    SlowlogGet {
        /// How many, at most.
        count: usize,
    },
    /// SLOWLOG LEN: how many there are.
    SlowlogLen,
    /// SLOWLOG RESET: forget them.
    SlowlogReset,
    /// PINION SLOWEST: the requests that took longest, with their stages.
    Slowest {
        /// How many, at most.
        count: usize,
    },
    /// PINION SLOWEST RESET: forget them.
    SlowestReset,
    /// PINION LATENCY: all durations by name, by core; the families of names are the arguments from 2 on.
    Latency,
    /// PINION STORAGE: what rows take and cost, by core.
    Storage,
    /// PINION GROUPS: how the replicas of this node stand, a page of them.
    Groups {
        /// The group with which the page begins.
        first: u32,
    },
    /// PINION GROUP: change the leader or the replicas of a group; how stands in the arguments from 2 on.
    Group,
    /// PINION RESET-TIME: make expiry time equal to the wall clock.
    ResetTime,
    /// PINION FLUSH: flush the dirty rows of every core.
    Flush,
    /// The same under the names that the oracle has for it: SAVE, BGSAVE, BGREWRITEAOF.
    Save {
        /// What is answered.
        says: &'static str,
    },
    /// LATENCY; names are the arguments from 2 on.
    Spikes(LatencyAsk),
    /// CONFIG RESETSTAT: INFO counts from zero.
    ResetStatistics,
    /// MEMORY STATS.
    MemoryStats,
    /// MEMORY DOCTOR.
    MemoryDoctor,
    /// PINION COMPACT: start a full compaction on every core.
    Compact,
    /// PINION LOCKS: the locks of transactions in the groups that this node leads.
    Locks,
    /// PINION CATALOG: the groups, their ranges and the jobs.
    Catalog,
    /// PINION JOB: asks for a job.
    Job,
    /// PINION KEYVIZ: the recent load of this node by time and slot, with its hottest keys.
    HeatMap(Grid),
    /// PINION PLAN: what the scheduler knows and intends. It is empty unless this node leads the catalog.
    Plan,
}

/// The time axis of a heat map, which ends now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grid {
    /// The length of a column in milliseconds.
    pub column_ms: u32,
    /// The number of columns.
    pub columns: u32,
}

impl Grid {
    /// The largest number of columns.
    pub const COLUMNS_MAX: u32 = 120;
}
