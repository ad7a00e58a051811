//! The workloads on strings, counters, bitmaps and HyperLogLog sketches, and those on the keyspace.

use super::{Workload, move_to_database, rename, restore, timed};

const READ: &str = "return redis.call('GET', KEYS[1])";
const INCREMENT: &str = "return redis.call('INCR', KEYS[1])";

pub const STRINGS: &[Workload] = &[
    timed("get", "GET <key>"),
    timed("mget", "MGET <keys>"),
    timed("strlen", "STRLEN <key>"),
    timed("getrange", "GETRANGE <key> <offset> -1"),
    timed("substr", "SUBSTR <key> 0 <offset>"),
    timed("digest", "DIGEST <key>"),
    timed("exists", "EXISTS <key>"),
    timed("exists several", "EXISTS <keys>"),
    timed("touch", "TOUCH <key>"),
    timed("type", "TYPE <key>"),
    timed("dump", "DUMP <key>"),
    timed("object encoding", "OBJECT ENCODING <key>"),
    timed("object idletime", "OBJECT IDLETIME <key>"),
    timed("object refcount", "OBJECT REFCOUNT <key>"),
    timed("memory usage", "MEMORY USAGE <key>"),
    timed("multi reads", "MULTI ; GET <key> ; GET <any-key> ; GET <any-key> ; EXEC"),
    timed("set", "SET <key> <value>"),
    timed("set get", "SET <key> <value> XX GET"),
    timed("getset", "GETSET <key> <value>"),
    timed("mset", "MSET <pairs>"),
    timed("setrange", "SETRANGE <key> <offset> __random__"),
    timed("append", "APPEND <key> __random__ ; APPEND <key> __random__ ; SET <key> <value>"),
    timed("setnx", "SETNX new:<key> <value> ; DEL new:<key>"),
    timed("msetnx", "MSETNX new:<key> <value> next:<key> <value> ; DEL new:<key> next:<key>"),
    timed("getdel", "GETDEL <key> ; SET <key> <value>").serial(),
    timed("del", "DEL <key> ; SET <key> <value>"),
    timed("unlink", "UNLINK <key> ; SET <key> <value>"),
    timed("delex", "SET lock:<key> __value__. ; DELEX lock:<key> IFEQ __value__."),
    timed("delifeq", "SET lock:<key> __value__. ; DELIFEQ lock:<key> __value__."),
    timed("copy string", "COPY <key> <out> REPLACE"),
    restore("restore string"),
    timed("watch", "WATCH <key> ; GET <key> ; MULTI ; SET <key> <value> ; EXEC").serial(),
    timed("multi writes", "MULTI ; SET <key> <value> ; SET <any-key> <value> ; EXEC"),
    timed("pipeline cache", "GET <any-key> ; GET <any-key> ; GET <any-key> ; SET <key> <value>"),
    timed("pipeline read-modify-write", "GET <key> ; SET <key> <value>"),
    timed("pipeline lock", "SET lock:<key> 1 NX EX <ttl> ; GET <key> ; SET <key> <value> ; DEL lock:<key>")
        .serial(),
    rename("rename string"),
    timed("renamenx", "RENAMENX <key> renamed:<key> ; RENAMENX renamed:<key> <key>").moving_pointer(),
    move_to_database("move string"),
];

pub const EXPIRING_STRINGS: &[Workload] = &[
    timed("ttl", "TTL <key>"),
    timed("pttl", "PTTL <key>"),
    timed("expiretime", "EXPIRETIME <key>"),
    timed("pexpiretime", "PEXPIRETIME <key>"),
    timed("expire", "EXPIRE <key> <ttl>"),
    timed("pexpire", "PEXPIRE <key> <ttl>000"),
    timed("expireat", "EXPIREAT <key> <deadline>"),
    timed("pexpireat", "PEXPIREAT <key> <deadline>000"),
    timed("persist", "PERSIST <key> ; EXPIRE <key> <ttl>"),
    timed("getex", "GETEX <key> EX <ttl>"),
    timed("set ex", "SET <key> <value> EX <ttl>"),
    timed("setex", "SETEX <key> <ttl> <value>"),
    timed("psetex", "PSETEX <key> <ttl>000 <value>"),
    timed("msetex", "MSETEX <count> <pairs> EX <ttl>"),
    timed("pipeline touch", "GET <key> ; EXPIRE <key> <ttl>"),
];

pub const SHORT_STRINGS: &[Workload] = &[timed("lcs", "LCS <key> <any-key>")];

pub const COUNTERS: &[Workload] = &[
    timed("dbsize", "DBSIZE"),
    timed("randomkey", "RANDOMKEY"),
    timed("keys", "KEYS key:*00"),
    timed("scan", "SCAN 0 COUNT <count>"),
    timed("eval_ro", "EVAL_RO return(redis.call('GET',KEYS[1])) 1 <key>"),
    timed("evalsha_ro", "EVALSHA_RO __sha__ 1 <key>").with_script(READ),
    timed("fcall_ro", "FCALL_RO read 1 <key>"),
    timed("incr", "INCR <key>"),
    timed("decr", "DECR <key>"),
    timed("incrby", "INCRBY <key> 7"),
    timed("decrby", "DECRBY <key> 7"),
    timed("incrbyfloat", "INCRBYFLOAT float:<key> 0.25"),
    timed("eval", "EVAL return(redis.call('INCR',KEYS[1])) 1 <key>"),
    timed("evalsha", "EVALSHA __sha__ 1 <key>").with_script(INCREMENT),
    timed("fcall", "FCALL increment 1 <key>"),
    timed("multi transfer", "MULTI ; DECRBY <key> 5 ; INCRBY <any-key> 5 ; EXEC"),
    timed("multi rate limit", "MULTI ; INCR <key> ; EXPIRE <key> <ttl> ; EXEC"),
    timed("pipeline rate-limit", "INCR <key> ; EXPIRE <key> <ttl>"),
    timed("swapdb", "SWAPDB 0 1 ; SWAPDB 0 1").moving_pointer(),
];

pub const BITMAPS: &[Workload] = &[
    timed("getbit", "GETBIT <key> <bit>"),
    timed("bitcount", "BITCOUNT <key>"),
    timed("bitpos", "BITPOS sparse:<key> 1"),
    timed("bitfield_ro", "BITFIELD_RO <key> GET u16 #0 GET u8 #<offset>"),
    timed("setbit", "SETBIT <key> <bit> 1 ; SETBIT <key> <bit> 0"),
    timed("bitfield", "BITFIELD <key> INCRBY u8 #<offset> 1"),
    timed("bitop", "BITOP XOR <out> <key> <any-key>"),
];

pub const SKETCHES: &[Workload] = &[
    timed("pfcount", "PFCOUNT <key>"),
    timed("pfcount union", "PFCOUNT <key> other:<any-key>"),
    timed("pfadd known", "PFADD <key> <member>"),
    timed("pfadd new", "COPY <key> <out> REPLACE ; PFADD <out> <unique>"),
    timed("pfmerge", "PFMERGE merged:<key> <key> other:<any-key> ; DEL merged:<key>"),
];
