//! The commands of redis-server 7.0.15 that Pinion does not implement yet. The list distinguishes
//! them from unknown commands.

use super::CommandId;

/// Their names, in order.
pub const LATER: &[&str] = UNSERVED.0.split_at(UNSERVED.1).0;

/// The names in `CANDIDATES` that the table lacks, and their number.
const UNSERVED: (&[&str; CANDIDATES.len()], usize) = {
    const SORTED_OUT: ([&str; CANDIDATES.len()], usize) = {
        let (mut names, mut count, mut at) = ([""; CANDIDATES.len()], 0, 0);
        while at < CANDIDATES.len() {
            if CommandId::named(CANDIDATES[at]).is_none() {
                names[count] = CANDIDATES[at];
                count += 1;
            }
            at += 1;
        }
        (names, count)
    };
    (&SORTED_OUT.0, SORTED_OUT.1)
};

/// The commands of Redis besides those on strings, keys and the server. Serving one of them needs
/// no change here.
#[rustfmt::skip]
const CANDIDATES: &[&str] = &[
    "blmove", "blmpop", "blpop", "brpop", "brpoplpush", "bzmpop",
    "bzpopmax", "bzpopmin", "discard", "eval", "eval_ro", "evalsha", "evalsha_ro", "exec",
    "fcall", "fcall_ro", "function", "geoadd", "geodist", "geohash", "geopos", "georadius",
    "georadius_ro", "georadiusbymember", "georadiusbymember_ro", "geosearch", "geosearchstore", "hdel",
    "hexists", "hget", "hgetall", "hincrby", "hincrbyfloat", "hkeys", "hlen", "hmget", "hmset",
    "hrandfield", "hscan", "hset", "hsetnx", "hstrlen", "hvals", "lindex", "linsert",
    "llen", "lmove", "lmpop", "lpop", "lpos", "lpush", "lpushx", "lrange", "lrem", "lset",
    "ltrim", "migrate", "module", "move", "multi", "pfadd", "pfcount", "pfdebug",
    "pfmerge", "pfselftest", "psubscribe", "psync", "publish", "pubsub", "punsubscribe", "replconf",
    "rpop", "rpoplpush", "rpush", "rpushx", "sadd",
    "scard", "script", "sdiff", "sdiffstore", "sinter", "sintercard", "sinterstore", "sismember",
    "smembers", "smismember", "smove", "sort", "sort_ro", "spop", "spublish", "srandmember", "srem",
    "sscan", "ssubscribe", "subscribe", "sunion", "sunionstore", "sunsubscribe", "swapdb", "sync",
    "unsubscribe", "unwatch", "watch", "xack", "xadd", "xautoclaim", "xclaim", "xdel", "xgroup",
    "xinfo", "xlen", "xpending", "xrange", "xread", "xreadgroup", "xrevrange", "xsetid", "xtrim", "zadd",
    "zcard", "zcount", "zdiff", "zdiffstore", "zincrby", "zinter", "zintercard", "zinterstore", "zlexcount",
    "zmpop", "zmscore", "zpopmax", "zpopmin", "zrandmember", "zrange", "zrangebylex", "zrangebyscore",
    "zrangestore", "zrank", "zrem", "zremrangebylex", "zremrangebyrank", "zremrangebyscore", "zrevrange",
    "zrevrangebylex", "zrevrangebyscore", "zrevrank", "zscan", "zscore", "zunion", "zunionstore",
];

/// The name of such a command, in small letters.
pub fn later(name: &[u8]) -> Option<&'static str> {
    let longest = LATER.iter().map(|name| name.len()).max().unwrap_or(0);
    if name.len() > longest {
        return None;
    }
    let small = name.to_ascii_lowercase();
    LATER.binary_search_by(|known| known.as_bytes().cmp(&small)).ok().map(|at| LATER[at])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lookup;

    #[test]
    fn a_command_is_served_or_comes_later_and_never_both() {
        assert!(LATER.is_sorted());
        for name in LATER {
            assert!(lookup(name.as_bytes()).is_none(), "{name} is served");
            assert_eq!(later(name.to_ascii_uppercase().as_bytes()), Some(*name));
        }
        for name in ["get", "hset", "lpushy", "", "a", "zunionstor\u{0}", "nonsense"] {
            assert_eq!(later(name.as_bytes()), None);
        }
    }
}
