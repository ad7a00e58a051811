//! Commands: from the arguments of a request to what is to be done, and from typed replies to the client's protocol.
//!
//! ```text
//! Request -> resolve: lookup -> arity -> authentication -> permission -> parser of the command -> Action
//!            Action::Write, Read, Keyed, Judge, Scan, DbSize, …   to the owners of the keys; replies through `encode`
//!            Action::Local                                        answered at once by `answer`
//!            Action::Acl                                          from the users and their log
//!            Action::Report                                       by whoever knows all cores
//!            Action::Clients                                      by all cores that have clients
//!            Action::Chore                                        beside the cores, where files may be touched
//! ```
//!
//! [`TABLE`] is the only list of commands. Replies and errors are those of redis-server 7.0.15, word for word; where they
//! are not:
//!
//! | what | redis-server | here | why |
//! |---|---|---|---|
//! | a command that is not served yet (`later.rs`) | served | `ERR '…' is not served yet: …` | it comes later |
//! | MOVE, SWAPDB | served, unless in cluster mode | refused in the words of that mode | there is only database 0 |
//! | key above `KEY_BYTES_MAX` | taken | `ERR key exceeds maximum allowed size (32768 bytes)` | keys stand whole in the indexes of tables |
//! | a string above 16 MiB, by SETRANGE, SETBIT, BITFIELD, APPEND or RESTORE | taken up to 512 MiB | `ERR string exceeds maximum allowed size (proto-max-bulk-len)`; that setting is fixed | a value is one row, and is written whole |
//! | RESTORE of a payload above 16 MiB, as DUMP makes of a string that is 16 bytes shorter | taken | the protocol error of an argument that is too long; SET takes the string | one bound for all arguments |
//! | BITOP whose number of strings times the longest is above 128 MiB | done | `TOOLONG …` | every replica executes it at a stretch, and again in a replay |
//! | a name of a client above 1024 bytes | taken | refused | it is kept for each connection |
//! | WAIT for no more replicas than a majority needs beside the leader | counts those that have the write | answers as many as a majority needs, at once | no write is answered before these have it; the others are counted only for who wants more |
//! | COPY to another database than 0 | taken | as in cluster mode: `ERR DB index is out of range` | there is one database |
//! | SELECT of another database than 0 | taken | as with `databases 1`: `ERR DB index is out of range` | there is one database |
//! | MSET, MSETNX, RENAME, RENAMENX, COPY, BITOP, LCS over several slots | taken | `CROSSSLOT …`, unless there is one data group | groups share no transaction yet |
//! | BITFIELD, a place `#n` beyond 2^63 bits | wraps around | refused | a place that wrapped is not the one that was meant |
//! | RESTORE, a time whose end does not fit | `OK`, and the key is gone | `ERR invalid expire time in 'restore' command` | an overflow shall not delete a key |
//! | RESTORE, a payload of another type | taken | `ERR the payload holds another type than a string: …` | other types come later |
//! | DUMP of a value above 256 KiB | compressed | as it is: redis-server reads both | compressing would hold up the core |
//! | LCS of a string above 256 KiB | compared, if the other one is short | `ERR Insufficient memory, …`, as for others that are too long | bounds the work of one request |
//! | LCS while 16 long ones wait on the same core | waits | `TRYAGAIN …` | bounds what waits on a core |
//! | a request under overload, one that has waited two seconds for its group, a read in a pipeline that the safe point has passed | waits | `TRYAGAIN …` | no queue grows without bound, and old versions go |
//! | a write while the disk is full | `MISCONF …`, or the server ends | `NOSPACE …` | reads go on, and writes when there is room |
//! | SCAN with MATCH, KEYS, the empty key | found by `*` and an empty pattern | found by `*`, `**`, …; not by an empty pattern | an empty pattern stands for none inside; one key is not worth an exception |
//! | SCAN, KEYS, COMMAND LIST, CONFIG GET, a pattern above `PATTERN_BYTES_MAX` | taken | `ERR pattern exceeds maximum allowed size (1024 bytes)` | a match costs its length times that of the name |
//! | COMMAND INFO, COMMAND DOCS, CONFIG GET, INFO, LATENCY HISTOGRAM of more than 256 names | taken | `ERR too many names: …` | each is looked for among all there are |
//! | ACL SETUSER, a pattern above `PATTERN_BYTES_MAX` | taken | refused | whoever is checked pays for it |
//! | ACL SETUSER, quotes between the parentheses of a selector | taken away | part of the rule, which is none then | a selector is split at blanks only; no rule needs quotes |
//! | ACL CAT, DRYRUN of a command that is not served yet | listed, judged | not listed, not found; rules may name it | both come from the table of served commands |
//! | ACL LOG | keys and names whole | their first 256 bytes | who is refused shall not fill the memory |
//! | ACL SAVE, LOAD without an ACL file | advise CONFIG REWRITE | advise `--aclfile` | users are kept in that file only |
//! | ACL LOAD | ends every connection but those of the default user | ends those whose user is gone or has other rules | a reload shall not disturb whom it does not concern |
//! | ACL LOAD, a file without a line for the default user | it may do everything, without a password | it has the password that `requirepass` gives, or stays as it is | a missing line shall not open the server |
//! | protected mode, while the default user is off and needs no password | refuses other machines | lets them log in as somebody else | nobody gets in without logging in |
//! | protected mode, when the password goes | who is connected from another machine and never logged in may do everything | is closed | it would not be let in a moment later |
//! | ACL SAVE of rules that cannot be read as they are listed | written; the next start fails | refused | a server shall start with what it has saved |
//! | CONFIG REWRITE after users have changed, without an ACL file | writes them | writes the rest, and says what is missing | users are kept in that file only |
//! | CONFIG SET of `requirepass` and a file of TLS at once | taken | refused | files are read by another thread, which no password reaches |
//! | a request beyond the bounds that [`resp`](crate::resp) lists | taken | refused | nothing grows without bound |
//! | CONFIG GET requirepass | the password | nothing; CONFIG REWRITE says so when it has changed | only its hash is kept |
//! | MGET of more than `READ_BYTES_MAX` from one group | taken | `TOOLONG …` | a reply is held in memory whole |
//! | SCAN, COUNT above 65536 | taken | counts as 65536 | bounds the work of one request |
//! | SLOWLOG GET | arguments up to 128 bytes each | all of a request up to 512 bytes together; the newest first by wall time, not by number; the time is that in the server, the wait for the log included | each core keeps records of a fixed size, of what the client waited for |
//! | SLOWLOG, more than 4096 entries (`slowlog-max-len`) | kept | the newest 4096 of each core | bounds the memory of a core |
//! | INFO commandstats, latencystats, LATENCY HISTOGRAM | the time of execution | the time in the server, the wait for the log included; with `latency-tracking no` the calls are counted only: `usec` stays 0, and SLOWLOG is empty | that is what a client waits for; without tracking no request is timed |
//! | INFO, `rdb_changes_since_last_save` | counted | 0 | all that was acknowledged is saved |
//! | DBSIZE, MEMORY USAGE, of keys that have expired | as if they were there, until something else meets them | they are not there | every read judges expiry, and none deletes |
//! | INFO keyspace | keys of each database | no line | a write does not look whether its key is new; DBSIZE counts |
//! | INFO stats, `expired_keys` | counted when a key is met | counted when it is reclaimed, on each replica, and again when that is replayed | nothing happens when a key expires: reads pass over it, and a sweep reclaims it later |
//! | INFO replication, in a cluster | its role and its replicas | `role:master`, `connected_slaves:0` | groups have replicas, nodes have none; `pinionctl cluster status` shows them |
//! | CLUSTER ADDSLOTS, MEET, RESET and what else changes slots or nodes | done | `ERR This server lays out …` | slots belong to groups; nodes come with `--join` |
//! | CLUSTER NODES, the port of the bus | the port + 10000 | 0 | there is no such bus |
//! | CLUSTER NODES, roles | masters and replicas | only masters; SLOTS and SHARDS name the replicas | a line has one role, and a node leads some groups and follows others |
//! | a command for a slot of another core of this node, with `--core-ports` | `MOVED …` | carried out | a hop between cores costs less than a redirection |
//! | SAVE, BGSAVE, BGREWRITEAOF | write a snapshot, or the log anew | begin to flush the rows in memory to tables, so that the log behind them may go, and answer at once; INFO shows no save in progress | every acknowledged write is on the disk before and after |
//! | LASTSAVE | when a snapshot was written | now | all that was acknowledged is saved |
//! | SHUTDOWN, its options | choose whether a snapshot is written | change nothing | all that was acknowledged is saved |
//! | CONFIG SET of what cannot change, to the value that it has | refused | `OK` | tools set what they rely on, and it holds |
//! | CONFIG SET of `slowlog-max-len` above 4096 | taken | refused | no more are kept |
//! | CONFIG SET of settings that only redis-server has | taken | `ERR Unknown option …` | `OK` would promise an effect |
//! | RANDOMKEY | as even as a hash table | even while every group has at most 32 keys; beyond, every group is as likely as another, and keys of a group up to the gaps between their hashes | a tree is entered by hash, not by rank |
//! | RANDOMKEY, keys that the client writes behind it without waiting | not there yet | may be drawn | it may read a group twice, and later commands do not wait for it |
//! | OBJECT ENCODING, REFCOUNT | tell how the value is held, which depends on what wrote it | tell what they would if SET had written it | all strings are held alike |
//! | OBJECT IDLETIME | seconds | 0: nobody counts them | a read would have to write |
//! | OBJECT FREQ of an absent key | nil | the error of one that is there | no frequency is kept, so the key is not looked up |
//! | LOLWUT VERSION 5, 6 | art | the version | no client depends on it |
//! | MEMORY USAGE | as its allocator counts | what the row of the key takes in memory, or would take | the row may be on the disk only |
//! | MEMORY STATS, INFO memory | how many keys there are, figures of jemalloc | neither; `mem_not_counted_for_evict` is the cache of blocks, which could go at any time | keys are not counted, and there is no jemalloc |
//! | `maxmemory` | rows are memory | rows go to the disk: those that are not flushed yet count, with what clients hold; it is judged once a turn, and up to 64 KiB a core late | cores share no counter on the path of a request |
//! | CONFIG SET maxmemory-policy | any | `noeviction` | what was acknowledged is never dropped |
//! | MEMORY DOCTOR, DEBUG (`turn/debug.rs`) | … | their own words, and a subset | they tell of the inside, which is another |
//! | DEBUG where nobody may use it, by a user who may not either | `ERR DEBUG command not allowed. …` | `NOPERM …` | users are judged before any command is parsed |
//! | CONFIG SET of `maxclients` above a million | taken if enough files may be open | refused | the connections of a core are bounded |
//! | a client that closes its sending side | closed; replies may be lost | gets every reply, then it is closed | replies wait for the disk, so the end often comes before them |
//! | CLIENT LIST ID, numbers given twice or in any order | a line for each, in that order | one line each, in the order of the numbers | each core picks from its own clients, and the lines are merged |
//! | CLIENT LIST, `fd` and the memory of buffers | of the process | the place on its core; `qbuf`, `omem` and their sum are what is held for it | sockets and buffers belong to a core |
//! | CLIENT KILL, an unknown user before options that make no sense | says so of the user | says so of the options | a command is parsed before users are looked up |
//! | CLIENT SETINFO, and `lib-name`, `lib-ver` in CLIENT LIST | from 7.2 on | as there, and before authentication, too | libraries send it when they connect |
//! | CLIENT TRACKING ON | done | `ERR Client side caching is not served: …` | it comes later |
//! | CLIENT UNPAUSE, AUTH, HELLO, RESET, QUIT during CLIENT PAUSE ALL | wait for the end of the pause | carried out | somebody must be able to end it |
//! | CLIENT PAUSE, writes on other connections that were sent before it | carried out | may still be on their way to the disk when it is answered | it holds back new commands, and does not wait for the logs |
//! | LATENCY, events | of its parts, and `command` for the time of execution | `command`, `fast-command` for the whole time in the server, and the classes of stalls; none with `latency-tracking no` | the parts are others |
//! | LATENCY DOCTOR | speaks as a ship's computer | says what it saw and what to do | the causes and remedies are others |
//! | MONITOR, arguments above 4 KiB, and what stands behind 64 KiB of a line | shown | cut, with the count of what is missing | lines are copied between cores |
//! | MONITOR by a client that leaves 8 MiB untaken | kept | closed, and so is who would miss lines for want of memory | a slow client costs itself only |
//! | REPLICAOF of another server | followed | `ERR This server cannot follow another one: …` | groups replicate by their own protocol: `--nodes`, `--join` |
//! | CONFIG SET of certificates that do not load | `Unable to update TLS configuration. Check server logs.` | the setting, the file and the reason | who asks can mend it without the log |
//! | `port 0` | no port | a free one, unless there is a `tls-port` or a `unixsocket` | tests and tools start servers side by side |
//! | HELP of containers | all subcommands of Redis | those that are there | help shall not offer what is refused |
//! | CONFIG GET of a name given twice in another case | once | each as it was given | a client finds each name under which it asked |

mod action;
pub(crate) mod admin;
mod crossing;
mod encode;
mod error;
mod filter;
mod label;
mod later;
mod local;
mod lookup;
mod parse;
mod table;
mod usage;
mod verdict;

pub use action::{AclAsk, Action, ClientAsk, ClusterAsk, Keyed, KeyedKind, LatencyAsk, Local, Report};
pub use crossing::{Crossing, crossing};
pub use encode::encode;
pub use error::{CommandError, text};
pub use filter::Filter;
pub use label::{FAMILIES, Label};
pub use later::LATER;
pub use local::{Client, Done, Replies, Server, acl_help, answer, cluster_help, debug_help};
pub use lookup::{CommandId, lookup};
pub use parse::{BitField, Restore, find, resolve};
pub use table::{COUNT, Keys, Kind, Spec, TABLE};
pub use usage::used_flags;
pub use verdict::{Absent, Verdict};
