//! The workloads on hashes, lists, sets, sorted sets, geo indexes and streams.

use super::{Workload, move_to_database, rename, restore, timed};

// A deleted stream id cannot be used again, so these scripts delete the entry that they have just added.
const XDEL: &str = "
    local id = redis.call('XADD', KEYS[1], '*', 'field', ARGV[1])
    return redis.call('XDEL', KEYS[1], id)";
const XDELEX: &str = "
    local id = redis.call('XADD', KEYS[1], '*', 'field', ARGV[1])
    return redis.call('XDELEX', KEYS[1], 'DELREF', 'IDS', 1, id)";
const XACKDEL: &str = "
    local id = redis.call('XADD', KEYS[1], '*', 'field', ARGV[1])
    redis.call('XCLAIM', KEYS[1], 'group', 'reader', 0, id, 'FORCE', 'JUSTID')
    return redis.call('XACKDEL', KEYS[1], 'group', 'IDS', 1, id)";

pub const HASHES: &[Workload] = &[
    timed("hget", "HGET <key> <member>"),
    timed("hmget", "HMGET <key> <members>"),
    timed("hexists", "HEXISTS <key> <member>"),
    timed("hstrlen", "HSTRLEN <key> <member>"),
    timed("hlen", "HLEN <key>"),
    timed("hgetall", "HGETALL <key>"),
    timed("hkeys", "HKEYS <key>"),
    timed("hvals", "HVALS <key>"),
    timed("hrandfield", "HRANDFIELD <key> <count> WITHVALUES"),
    timed("hscan", "HSCAN <key> 0 COUNT <count>"),
    timed("dump hash", "DUMP <key>"),
    timed("hset", "HSET <key> <member> <value>"),
    timed("hmset", "HMSET <key> <fields>"),
    timed("hsetnx", "HSETNX <key> <new> <value> ; HDEL <key> <new>"),
    timed("hdel", "HDEL <key> <member> ; HSET <key> <member> <value>"),
    timed("hgetdel", "HGETDEL <key> FIELDS 1 <member> ; HSET <key> <member> <value>"),
    timed("hincrby", "HINCRBY <key> integer 7"),
    timed("hincrbyfloat", "HINCRBYFLOAT <key> float 0.25"),
    timed("copy hash", "COPY <key> <out> REPLACE"),
    restore("restore hash"),
    timed("pipeline session", "HSET <key> <member> <value> ; EXPIRE <key> <ttl> ; HMGET <key> <members>"),
    timed("multi object", "MULTI ; HSET <key> <fields> ; EXPIRE <key> <ttl> ; INCR version:<key> ; EXEC"),
    rename("rename hash"),
    move_to_database("move hash"),
];

pub const EXPIRING_HASHES: &[Workload] = &[
    timed("httl", "HTTL <key> FIELDS 1 <member>"),
    timed("hpttl", "HPTTL <key> FIELDS <count> <members>"),
    timed("hexpiretime", "HEXPIRETIME <key> FIELDS 1 <member>"),
    timed("hpexpiretime", "HPEXPIRETIME <key> FIELDS <count> <members>"),
    timed("hexpire", "HEXPIRE <key> <ttl> FIELDS 1 <member>"),
    timed("hpexpire", "HPEXPIRE <key> <ttl>000 FIELDS <count> <members>"),
    timed("hexpireat", "HEXPIREAT <key> <deadline> FIELDS 1 <member>"),
    timed("hpexpireat", "HPEXPIREAT <key> <deadline>000 FIELDS <count> <members>"),
    timed("hpersist", "HPERSIST <key> FIELDS 1 <member> ; HEXPIRE <key> <ttl> FIELDS 1 <member>"),
    timed("hgetex", "HGETEX <key> EX <ttl> FIELDS 1 <member>"),
    timed("hsetex", "HSETEX <key> EX <ttl> FIELDS 1 <member> <value>"),
];

pub const LISTS: &[Workload] = &[
    timed("llen", "LLEN <key>"),
    timed("lindex", "LINDEX <key> <index>"),
    timed("lrange", "LRANGE <key> <index> <last-index>"),
    timed("lrange all", "LRANGE <key> 0 -1"),
    timed("lpos", "LPOS <key> <member>"),
    timed("sort_ro", "SORT_RO <key> ALPHA DESC LIMIT 0 <count>"),
    timed("sort", "SORT <key> ALPHA DESC STORE <out>"),
    timed("copy list", "COPY <key> <out> REPLACE"),
    timed("linsert", "LINSERT <key> BEFORE <member> <new> ; LREM <key> 1 <new>"),
    timed("lrem", "RPUSH <key> <new> ; LREM <key> 0 <new>"),
    // The following workloads replace the elements.
    timed("lset", "LSET <key> <index> <value>"),
    timed("lpush", "LPUSH <key> <value> ; RPOP <key>"),
    timed("rpush", "RPUSH <key> <members> ; LPOP <key> <count>"),
    timed("lpushx", "LPUSHX <key> <value> ; LPOP <key>"),
    timed("rpushx", "RPUSHX <key> <value> ; RPOP <key>"),
    timed("lpop", "RPUSH <key> <value> ; LPOP <key>"),
    timed("rpop", "LPUSH <key> <members> ; RPOP <key> <count>"),
    timed("blpop", "RPUSH <key> <value> ; BLPOP <key> 1"),
    timed("brpop", "LPUSH <key> <value> ; BRPOP <key> 1"),
    timed("lmpop", "RPUSH <key> <members> ; LMPOP 1 <key> LEFT COUNT <count>"),
    timed("blmpop", "RPUSH <key> <value> ; BLMPOP 1 2 missing <key> LEFT"),
    timed("ltrim", "LPUSH <key> <value> ; LTRIM <key> 0 <size-1>"),
    timed("lmove", "LMOVE <key> <key> LEFT RIGHT"),
    timed("brpoplpush", "BRPOPLPUSH <key> <key> 1"),
    timed("rpoplpush", "LPUSH <key> <value> ; RPOPLPUSH <key> active:<key> ; RPOP active:<key>"),
    timed("blmove", "LPUSH <key> <value> ; BLMOVE <key> active:<key> RIGHT LEFT 1 ; RPOP active:<key>"),
    timed("multi capped list", "MULTI ; LPUSH <key> <value> ; LTRIM <key> 0 <size-1> ; EXEC"),
    timed("pipeline feed", "LPUSH <key> <value> ; LTRIM <key> 0 <size-1> ; LRANGE <key> 0 9"),
    rename("rename list"),
];

pub const SETS: &[Workload] = &[
    timed("scard", "SCARD <key>"),
    timed("sismember", "SISMEMBER <key> <member>"),
    timed("smismember", "SMISMEMBER <key> <members>"),
    timed("smembers", "SMEMBERS <key>"),
    timed("srandmember", "SRANDMEMBER <key> <count>"),
    timed("sscan", "SSCAN <key> 0 COUNT <count>"),
    timed("sinter", "SINTER <key> other:<any-key>"),
    timed("sintercard", "SINTERCARD 2 <key> other:<any-key>"),
    timed("sunion", "SUNION <key> other:<any-key>"),
    timed("sdiff", "SDIFF <key> other:<any-key>"),
    timed("sadd", "SADD <key> <new> ; SREM <key> <new>"),
    timed("srem", "SREM <key> <members> ; SADD <key> <members>"),
    timed("smove", "SADD <key> <new> ; SMOVE <key> other:<key> <new> ; SREM other:<key> <new>"),
    timed("sinterstore", "SINTERSTORE <out> <key> other:<any-key>"),
    timed("sunionstore", "SUNIONSTORE <out> <key> other:<any-key>"),
    timed("sdiffstore", "SDIFFSTORE <out> <key> other:<any-key>"),
    // This workload replaces the members.
    timed("spop", "SADD <key> <unique> ; SPOP <key>"),
];

pub const SORTED_SETS: &[Workload] = &[
    timed("zcard", "ZCARD <key>"),
    timed("zscore", "ZSCORE <key> <member>"),
    timed("zmscore", "ZMSCORE <key> <members>"),
    timed("zrank", "ZRANK <key> <member>"),
    timed("zrevrank", "ZREVRANK <key> <member>"),
    timed("zcount", "ZCOUNT <key> <index> +inf"),
    timed("zrange", "ZRANGE <key> <index> <last-index> WITHSCORES"),
    timed("zrange all", "ZRANGE <key> 0 -1"),
    timed("zrevrange", "ZREVRANGE <key> 0 <count> WITHSCORES"),
    timed("zrangebyscore", "ZRANGEBYSCORE <key> <index> <last-index>"),
    timed("zrevrangebyscore", "ZREVRANGEBYSCORE <key> <last-index> -inf LIMIT 0 <count>"),
    timed("zrandmember", "ZRANDMEMBER <key> <count>"),
    timed("zscan", "ZSCAN <key> 0 COUNT <count>"),
    timed("zinter", "ZINTER 2 <key> other:<any-key>"),
    timed("zintercard", "ZINTERCARD 2 <key> other:<any-key>"),
    timed("zunion", "ZUNION 2 <key> other:<any-key> WITHSCORES"),
    timed("zdiff", "ZDIFF 2 <key> other:<any-key>"),
    timed("zadd new", "ZADD <key> <index> <new> ; ZREM <key> <new>"),
    timed("zrem", "ZREM <key> <member> ; ZADD <key> <index> <member>"),
    timed("zremrangebyscore", "ZREMRANGEBYSCORE <key> <index> <last-index> ; ZADD <key> <scored-members>"),
    timed("zremrangebyrank", "ZADD <key> <size> <unique> ; ZREMRANGEBYRANK <key> <size> -1"),
    timed("zrangestore", "ZRANGESTORE <out> <key> <index> <last-index>"),
    timed("zinterstore", "ZINTERSTORE <out> 2 <key> other:<any-key>"),
    timed("zunionstore", "ZUNIONSTORE <out> 2 <key> other:<any-key>"),
    timed("zdiffstore", "ZDIFFSTORE <out> 2 <key> other:<any-key>"),
    timed("copy sorted set", "COPY <key> <out> REPLACE"),
    // The following workloads change the scores.
    timed("zincrby", "ZINCRBY <key> 1.5 <member>"),
    timed("pipeline leaderboard", "ZINCRBY <key> 1 <member> ; ZREVRANK <key> <member> ; ZREVRANGE <key> 0 9"),
    timed("zadd update", "ZADD <key> __random__ <member>"),
    // The following workloads replace the members.
    timed("zpopmin", "ZADD <key> __random__ <unique> ; ZPOPMIN <key>"),
    timed("zpopmax", "ZADD <key> __random__ <unique> ; ZPOPMAX <key>"),
    timed("bzpopmin", "ZADD <key> __random__ <unique> ; BZPOPMIN <key> 1"),
    timed("bzpopmax", "ZADD <key> __random__ <unique> ; BZPOPMAX <key> 1"),
    timed("zmpop", "ZADD <key> __random__ <unique> ; ZMPOP 1 <key> MIN"),
    timed("bzmpop", "ZADD <key> __random__ <unique> ; BZMPOP 1 1 <key> MAX"),
    timed(
        "multi window",
        "MULTI ; ZADD <key> __random__ <unique> ; ZREMRANGEBYRANK <key> 0 0 ; ZCARD <key> ; EXEC",
    ),
    rename("rename sorted set"),
];

pub const LEXICAL_SETS: &[Workload] = &[
    timed("zlexcount", "ZLEXCOUNT <key> [<member> +"),
    timed("zrangebylex", "ZRANGEBYLEX <key> [<member> [<last-member>"),
    timed("zrevrangebylex", "ZREVRANGEBYLEX <key> [<last-member> [<member>"),
    timed("zremrangebylex", "ZREMRANGEBYLEX <key> [<member> [<last-member> ; ZADD <key> <unscored-members>"),
];

pub const PLACES: &[Workload] = &[
    timed("geopos", "GEOPOS <key> <members>"),
    timed("geohash", "GEOHASH <key> <member>"),
    timed("geodist", "GEODIST <key> <member> <last-member> km"),
    timed("geosearch", "GEOSEARCH <key> FROMLONLAT <position> BYBOX 20 20 km ASC COUNT <count> WITHDIST"),
    timed("georadius_ro", "GEORADIUS_RO <key> <position> 10 km"),
    timed("georadiusbymember_ro", "GEORADIUSBYMEMBER_RO <key> <member> 10 km ASC"),
    timed("georadius", "GEORADIUS <key> <position> 10 km WITHCOORD COUNT <count>"),
    timed("georadiusbymember", "GEORADIUSBYMEMBER <key> <member> 10 km STORE <out>"),
    timed("geosearchstore", "GEOSEARCHSTORE <out> <key> FROMMEMBER <member> BYRADIUS 10 km"),
    // This workload moves the members.
    timed("geoadd", "GEOADD <key> 13.__random__ 52.__random__ <member>"),
];

pub const STREAMS: &[Workload] = &[
    timed("xlen", "XLEN <key>"),
    timed("xrange", "XRANGE <key> <id> <last-id>"),
    timed("xrevrange", "XREVRANGE <key> + - COUNT <count>"),
    timed("xread", "XREAD COUNT <count> STREAMS <key> <id>"),
    timed("xpending summary", "XPENDING <key> group"),
    timed("xpending range", "XPENDING <key> group <id> + <count>"),
    timed("xinfo stream", "XINFO STREAM <key>"),
    timed("xinfo groups", "XINFO GROUPS <key>"),
    timed("xinfo consumers", "XINFO CONSUMERS <key> group"),
    timed("xclaim", "XCLAIM <key> group second 0 <id>"),
    timed("xautoclaim", "XAUTOCLAIM <key> group third 0 <id> COUNT <count>"),
    timed("xack", "XACK <key> group <id> ; XCLAIM <key> group reader 0 <id> FORCE JUSTID"),
    timed("xgroup create", "XGROUP CREATE <key> <new> 0 ; XGROUP DESTROY <key> <new>").serial(),
    timed("xgroup destroy", "XGROUP CREATE <key> <new> $ ; XGROUP DESTROY <key> <new>").serial(),
    timed(
        "xgroup createconsumer",
        "XGROUP CREATECONSUMER <key> group <new> ; XGROUP DELCONSUMER <key> group <new>",
    ),
    timed(
        "xgroup delconsumer",
        "XGROUP DELCONSUMER <key> group idle ; XGROUP CREATECONSUMER <key> group idle",
    ),
    timed("xgroup setid", "XGROUP SETID <key> group <id> ; XGROUP SETID <key> group $"),
    timed("xsetid", "XSETID <key> <deadline>-0"),
    // The following workloads add entries with later ids.
    timed("xdel", "EVALSHA __sha__ 1 <key> <value>").with_script(XDEL),
    timed("xdelex", "EVALSHA __sha__ 1 <key> <value>").with_script(XDELEX),
    timed("xackdel", "EVALSHA __sha__ 1 <key> <value>").with_script(XACKDEL),
    timed(
        "xreadgroup",
        "XADD <key> MAXLEN <size> * field <value> ; \
         XREADGROUP GROUP group reader COUNT 1 NOACK STREAMS <key> >",
    ),
    timed("xadd", "XADD <key> MAXLEN <size> * field <value>"),
    timed("xtrim", "XADD <key> * field <value> ; XTRIM <key> MAXLEN <size>"),
];
