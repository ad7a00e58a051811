"""The Redis keys, scripts and functions of a test store.

A key's hash tag names where its rows are at the kill: `table`, `log`, or `mixed` for rows in
tables that the log modifies. Every deadline has passed by then, or is over 200 years away.
"""

import hashlib
import shlex
import time

from client import Client

FAR = 9_000_000_000
LONG = 7_000_000_000
PLACES = ("table", "mixed", "log")
# Elements of a collection. An inline one holds 1 KiB, or 512 integers.
SIZES = {"inline": 24, "rows": 300}
COLLECTIONS = ("hash", "list", "set", "integers", "zset", "geo")
# make.py keeps the keys of the interrupted transaction here.
TRANSACTION_DATABASE = 9
# This database has a list that is copied in steps, and its copies.
COPY_DATABASE = 10
# Members above 32 KiB are stored as a name and a tail. These share their first 32 KiB.
LONG_MEMBERS = ["long" * 8192 + tail for tail in ("a", "b", "c")]


def script(name: str) -> str:
    return f"return '{name} ' .. redis.call('HLEN', KEYS[1])"


def library(name: str, version: int) -> str:
    callback = f"function(keys) return {{{version}, redis.call('LLEN', keys[1])}} end"
    return f"#!lua name={name}\nredis.register_function('{name}', {callback})"


def create(client: Client, place: str, form: str) -> None:
    k, size = f"{{{place}-{form}}}", SIZES[form]

    def each(pattern: str, count: int = size) -> str:
        return " ".join(pattern.format(n=n) for n in range(count))

    client.pipeline(f"""
        SET {k}string "{each("some-text-{n:04}")}" PXAT {FAR}001
        HSET {k}hash {each("f{n} {n}")}
        HSET {k}fields {each("f{n} {n}")}
        HPEXPIREAT {k}fields {FAR}002 FIELDS 3 f0 f1 f2
        RPUSH {k}list {each("e{n}")}
        SADD {k}set {each("m{n}")}
        SADD {k}integers {each("{n}", size * 2)}
        ZADD {k}zset {each("{n}.5 m{n}")}
        ZADD {k}lexical {each("0 m{n}", 9)}
        GEOADD {k}geo {each("13.{n:03} 52.{n:03} p{n}")}
        PFADD {k}hll {each("{n}", size * 8)}
        PEXPIREAT {k}zset {FAR}003
        PEXPIREAT {k}set {FAR}004
        COPY {k}hash {k}deleted
        COPY {k}list {k}replaced
        COPY {k}set {k}expired
        JSON.SET {k}json $ '{{"text":"a\\u00e9","number":1.50,"flag":true,"list":[{each("{n},")}null]}}'
        BF.RESERVE {k}bloom 0.01 {size // 3} EXPANSION 2
        BF.MADD {k}bloom {each("{n}")}
    """)
    if form == "rows":
        client.pipeline(f"""
            SET {k}whole "{each("some-text-{n:04}")}"
            SADD {k}integers-16 1 2
            SADD {k}integers-32 1 70000
            SADD {k}integers-64 1 5000000000
            PFADD {k}hll {each("dense-{n}", 1000)}
            HSET {k}long-hash {LONG_MEMBERS[0]} 1
            SADD {k}long-set {LONG_MEMBERS[0]} short
            ZADD {k}long-zset 1 {LONG_MEMBERS[1]} 1 short
        """)
    client.pipeline("\n".join(f"XADD {k}stream {n + 1}-1 field {n}" for n in range(min(size, 130))))
    client.pipeline(f"""
        XGROUP CREATE {k}stream readers 0
        XREADGROUP GROUP readers ann COUNT 12 STREAMS {k}stream >
    """)


def modify(client: Client, place: str, form: str) -> None:
    """Runs the write commands on the keys of `create`, including those that use time or chance."""
    k = f"{{{place}-{form}}}"
    client.pipeline(f"""
        APPEND {k}string +tail
        SETRANGE {k}string 3 patch
        SETBIT {k}string 7 1
        BITFIELD {k}bits SET u8 0 200 OVERFLOW SAT INCRBY i5 11 100
        BITOP XOR {k}xor {k}string {k}bits
        MSET {k}counter 100 {k}float 1.5 {k}getdel value {k}empty ""
        MSETNX {k}counter 0 {k}absent 0
        SETNX {k}counter 0
        INCRBY {k}counter 50
        DECR {k}counter
        INCRBYFLOAT {k}float 0.1
        GETEX {k}float EX {LONG}
        GETDEL {k}getdel
        SETEX {k}setex {LONG} old
        SET {k}setex new XX KEEPTTL GET

        HSET {k}hash f0 changed added value
        HMSET {k}hash f5 changed
        HSETNX {k}hash f1 ignored
        HDEL {k}hash f2
        HINCRBY {k}hash f3 10
        HINCRBYFLOAT {k}hash f4 0.25
        HPERSIST {k}fields FIELDS 1 f0
        HEXPIRE {k}fields {LONG} FIELDS 1 f3
        HEXPIREAT {k}fields {FAR + 1} GT FIELDS 2 f1 f4
        HPEXPIRE {k}fields 1 FIELDS 1 f5
        HSET {k}all-fields-expire a 1 b 2
        HEXPIRE {k}all-fields-expire {LONG} FIELDS 2 a b
        HSET {k}all-fields-expired a 1
        HPEXPIRE {k}all-fields-expired 1 FIELDS 1 a

        LPUSH {k}list a b
        LPUSHX {k}list c
        RPUSHX {k}list d
        LINSERT {k}list BEFORE e12 inserted
        LSET {k}list 13 changed
        LREM {k}list 0 e11
        LTRIM {k}list 1 -2
        LPOP {k}list
        RPOP {k}list 2
        LMPOP 1 {k}list LEFT
        BLPOP {k}list 1
        BLMPOP 1 1 {k}list RIGHT
        LMOVE {k}list {k}list-moved LEFT RIGHT
        BLMOVE {k}list {k}list-moved RIGHT LEFT 1
        SORT {k}integers DESC LIMIT 0 9 STORE {k}sorted

        SREM {k}set m1
        SMOVE {k}set {k}set-moved m2
        SPOP {k}set 3
        SPOP {k}integers
        SADD {k}integers -5000000000
        SUNIONSTORE {k}set-union {k}set {k}set-moved
        SINTERSTORE {k}set-inter {k}set-union {k}set-moved
        SDIFFSTORE {k}set-diff {k}set-union {k}set

        ZADD {k}zset GT 15.25 m9 -inf lowest
        ZINCRBY {k}zset 0.1 m10
        ZREM {k}zset m11
        ZPOPMIN {k}zset
        ZPOPMAX {k}zset
        BZPOPMIN {k}zset 1
        ZMPOP 1 {k}zset MAX
        BZMPOP 1 1 {k}zset MIN
        ZREMRANGEBYRANK {k}zset 1 2
        ZREMRANGEBYSCORE {k}zset 13 (15
        ZREMRANGEBYLEX {k}lexical [m1 (m3
        ZRANGESTORE {k}zset-range {k}zset 2 6
        ZUNIONSTORE {k}zset-union 2 {k}zset-range {k}lexical WEIGHTS 2 1
        ZINTERSTORE {k}zset-inter 2 {k}zset {k}lexical AGGREGATE MAX
        ZDIFFSTORE {k}zset-diff 2 {k}lexical {k}zset
        GEOSEARCHSTORE {k}geo-box {k}geo FROMMEMBER p5 BYBOX 1 1 km
        GEORADIUS {k}geo 13 52 1 km STORE {k}geo-circle
        PFADD {k}hll a b c
        PFMERGE {k}hll-merged {k}hll
        PFCOUNT {k}hll
        PFCOUNT {k}hll-merged

        XADD {k}stream * automatic id
        XDEL {k}stream 20-1
        XTRIM {k}stream MINID 2
        XACK {k}stream readers 1-1 3-1
        XCLAIM {k}stream readers bob 0 4-1
        XAUTOCLAIM {k}stream readers cy 0 5 COUNT 2
        XREADGROUP GROUP readers dee COUNT 1 BLOCK 1000 STREAMS {k}stream >
        XGROUP DELCONSUMER {k}stream readers dee
        XGROUP CREATECONSUMER {k}stream readers idle
        XGROUP CREATE {k}stream destroyed $
        XGROUP DESTROY {k}stream destroyed
        XGROUP CREATE {k}stream-empty readers $ MKSTREAM
        XSETID {k}stream-empty 7-7
        XGROUP SETID {k}stream-empty readers 5-5

        EXPIRE {k}hash {LONG}
        PERSIST {k}set
        PEXPIRE {k}expired 1
        DEL {k}deleted
        SET {k}replaced string
        COPY {k}fields {k}copy
        RENAME {k}copy {k}renamed
        COPY {k}list {k}list DB 1
        MOVE {k}sorted 15
        MULTI
        INCR {k}counter
        HINCRBY {k}hash f3 1
        EXEC
        EVAL "return redis.call('RPUSH', KEYS[1], redis.call('TIME')[2])" 1 {k}list
    """)
    client.pipeline(f"""
        MSETEX 2 {k}compared old {k}compared-deleted old EX {LONG}
        SET {k}compared new IFEQ old KEEPTTL
        DELEX {k}compared IFEQ old
        DELIFEQ {k}compared-deleted old
        HGETDEL {k}hash FIELDS 1 f20
        HGETEX {k}fields EX {LONG} FIELDS 1 f20
        HSETEX {k}fields EX {LONG} FIELDS 1 f21 changed
        XDELEX {k}stream DELREF IDS 1 10-1
        XACKDEL {k}stream readers IDS 1 11-1

        JSON.SET {k}json $.object '{{"a":1,"b":[1],"c":"text"}}'
        JSON.MSET {k}json $.object.a 2 {k}json-scalar $ 7
        JSON.MERGE {k}json $.object '{{"c":null,"d":{{"e":1}}}}'
        JSON.NUMINCRBY {k}json $.object.a 40
        JSON.NUMMULTBY {k}json $.number 3
        JSON.STRAPPEND {k}json $.text '"+tail"'
        JSON.TOGGLE {k}json $.flag
        JSON.ARRAPPEND {k}json $.list '"last"'
        JSON.ARRINSERT {k}json $.list 1 '"second"'
        JSON.ARRPOP {k}json $.list 2
        JSON.ARRTRIM {k}json $.list 1 -1
        JSON.DEL {k}json '$.list[?(@>20 && @<23)]'
        JSON.CLEAR {k}json $.object.b
        BF.ADD {k}bloom added
        BF.ADD {k}bloom-default added
        BF.INSERT {k}bloom-fixed CAPACITY 50 NONSCALING ITEMS a b
    """)
    if form == "rows":
        client.pipeline(f"""
            SETBIT {k}sparse 3000000 1
            SETRANGE {k}sparse 2040 across-two-pieces
            HINCRBY {k}long-hash {LONG_MEMBERS[0]} 1
            SMOVE {k}long-set {k}long-set-moved {LONG_MEMBERS[0]}
            ZADD {k}long-zset 1 {LONG_MEMBERS[0]}
        """)
    for name in ("string", "zset", "stream", "json", "bloom"):
        client.redis("RESTORE", f"{k}{name}-restored", "0", client.redis("DUMP", k + name))


def write_disputed(client: Client, place: str) -> None:
    """Runs commands whose results differ between releases. A replay must give those of this release."""
    k = f"{{{place}-disputed}}"
    for form in ("plain", "multi", "script"):
        d = f"{k}{form}-"
        client.pipeline(f"""
            JSON.SET {d}large $ '{{"a":9223372036854775807,"b":18446744073709551615,"c":-9223372036854775808}}'
            JSON.SET {d}nested $ '{{"a":{{"a":{{"x":1}},"y":2}}}}'
            JSON.SET {d}wildcard $ '{{"u":[{{"id":1}},{{"id":2,"new":0}}]}}'
            JSON.SET {d}last-member $ '{{"only":1}}'
            JSON.SET {d}last-element $ '[1]'
            JSON.SET {d}paths $ '{{"a":1,"b":2,"c":3,"d":4,"list":[1,2,3],"flags":[false,true],"float":1e2}}'
            JSON.SET {d}first $ '{{"a":1}}'
            JSON.SET {d}second $ '{{"a":1}}'
        """)
        for line in f"""JSON.NUMINCRBY {d}large $.a 1
            JSON.NUMINCRBY {d}large $.b 1
            JSON.NUMMULTBY {d}large $.c 2
            JSON.MERGE {d}nested $..a {{"x":null,"z":3}}
            JSON.MERGE {d}nested $.added {{"kept":1,"null":null}}
            JSON.MERGE {d}merged $ {{"kept":1,"null":null,"inner":{{"null":null}}}}
            JSON.SET {d}wildcard $.u[*].new 7
            JSON.DEL {d}last-member $.only
            JSON.DEL {d}last-element $[0]
            JSON.DEL {d}paths $.a
            JSON.MERGE {d}paths $ {{"b":null}}
            JSON.NUMINCRBY {d}paths $.list[-9] 10
            JSON.NUMINCRBY {d}paths $.list[0,0] 1
            JSON.NUMMULTBY {d}paths $.float 1e15
            JSON.TOGGLE {d}paths $.flags[?(@>false)]
            JSON.MSET {d}first $.a 2 {d}second $.absent.a 2 {d}second $.b 3""".splitlines():
            command = shlex.join(line.split())
            in_form = {
                "plain": command,
                "multi": f"MULTI\n{command}\nINCR {d}count\nEXEC",
                "script": f"EVAL 'return redis.pcall(unpack(ARGV))' 1 {d}large {command}",
            }
            client.pipeline(in_form[form], may_fail=True)

    client.pipeline(f"HSET {k}watched a 1 b 2\nHPEXPIRE {k}watched 20 FIELDS 1 a\nWATCH {k}watched")
    time.sleep(0.025)
    client.pipeline(f"MULTI\nSET {k}after-field-expiry committed\nEXEC")


def write_large_list(client: Client) -> None:
    """A job that needs more than 4 MiB logs its rows in steps."""
    pushes = "\n".join(f"RPUSH {{large}}list {f'{n}.'.ljust(4000, '.')}" for n in range(1200))
    client.pipeline(f"SELECT {COPY_DATABASE}\n{pushes}\nSELECT 0")


def copy_large_list(client: Client) -> None:
    client.pipeline(f"SELECT {COPY_DATABASE}\nCOPY {{large}}list {{large}}copy\nSELECT 0")


def read_large_lists(client: Client) -> None:
    client.redis("SELECT", str(COPY_DATABASE))
    for key in client.redis("KEYS", "*", unordered=True):
        for index in range(0, client.redis("LLEN", key), 199):
            client.redis("LINDEX", key, str(index))
    client.redis("SELECT", "0")


def write_users(client: Client, place: str) -> None:
    client.pipeline(f"""
        ACL SETUSER {place} on >old >secret-{place} ~{place}:* &news +get +auth +acl|whoami
        ACL SETUSER {place}-deleted on >secret
        ACL SETUSER {place} <old
        ACL DELUSER {place}-deleted
    """)


def read_users(client: Client) -> None:
    for user in client.redis("ACL", "USERS", unordered=True):
        if user != "default":
            client.redis("ACL", "GETUSER", user)
            client.redis("AUTH", user, f"secret-{user}")
            client.redis("GET", f"{user}:renamed")
            client.redis("AUTH", "default", "any")


def write_across_groups(client: Client, place: str, first_database: int) -> None:
    pairs = " ".join(f"{place}:{n} {n}" for n in range(24))
    client.pipeline(f"""
        MSET {pairs}
        DEL {place}:0 {place}:1 {place}:2
        RENAME {place}:3 {place}:renamed
        MULTI
        PINION ONCE {place} 1
        INCR {place}:4
        INCR {place}:5
        EXEC
        SELECT {first_database}
        SET {place}:swapped value EX {LONG}
        SWAPDB {first_database} {first_database + 1}
        HSET {place}:after-swap field value
        SELECT 0
    """)
    client.redis("SET", f"{place}:\0\xff\r\n", "\0\xff\r\n\x80")
    client.redis("SCRIPT", "LOAD", script(place))
    client.redis("FUNCTION", "LOAD", library(place, 1))


def write_flushed_away(client: Client) -> None:
    """Writes what `write_tables` removes."""
    create(client, "flushed", "inline")
    client.redis("SCRIPT", "LOAD", script("flushed"))


def write_tables(client: Client) -> None:
    client.pipeline("FLUSHALL\nSCRIPT FLUSH")
    for form in SIZES:
        create(client, "table", form)
        modify(client, "table", form)
        create(client, "mixed", form)
    write_across_groups(client, "table", 2)
    write_disputed(client, "table")
    client.pipeline("SELECT 4\nMSET flushed:1 value flushed:2 value\nFLUSHDB\nSET kept value\nSELECT 0")
    client.redis("FUNCTION", "LOAD", library("mixed", 1))
    client.redis("FUNCTION", "LOAD", library("deleted", 1))


def write_databases(client: Client) -> None:
    """Swaps databases in the log. FLUSHDB cannot stay there, because it causes a memtable flush."""
    write_across_groups(client, "log", 4)


def write_log(client: Client) -> None:
    for form in SIZES:
        modify(client, "mixed", form)
        create(client, "log", form)
        modify(client, "log", form)
    write_disputed(client, "log")
    client.redis("EVAL", script("mixed"), "1", "absent")
    client.redis("FUNCTION", "LOAD", "REPLACE", library("mixed", 2))
    client.redis("FUNCTION", "DELETE", "deleted")


def read_key(client: Client, key: str) -> None:
    """Reads a collection in order and by element, because the two use different rows."""
    call = client.redis
    call("PEXPIRETIME", key)
    match call("TYPE", key):
        case "string" if call("STRLEN", key) > 100_000:
            call("BITCOUNT", key)
            call("GETRANGE", key, "2000", "2100")
            call("GETRANGE", key, "-100", "-1")
        case "string":
            call("GET", key)
        case "hash":
            fields = call("HKEYS", key, unordered=True)
            call("HLEN", key)
            call("HMGET", key, *fields)
            call("HPEXPIRETIME", key, "FIELDS", str(len(fields)), *fields)
        case "list":
            call("LRANGE", key, "0", "-1")
            call("LINDEX", key, str(call("LLEN", key) // 2))
        case "set":
            call("SMISMEMBER", key, *call("SMEMBERS", key, unordered=True))
            call("SCARD", key)
        case "zset":
            members = call("ZRANGE", key, "0", "-1", "WITHSCORES")[::2]
            call("ZMSCORE", key, *members)
            call("ZRANK", key, members[call("ZCARD", key) // 2])
        case "stream":
            call("XINFO", "STREAM", key, "FULL", "COUNT", "0")
        case "ReJSON-RL":
            call("JSON.GET", key)
        case "MBbloom--":
            call("BF.INFO", key)
            call("BF.MEXISTS", key, "added", "a", "new", *map(str, range(0, 600, 7)))
        case other:
            raise ValueError(f"{key} has the unknown type {other}")


def read_database(client: Client, database: int) -> None:
    client.redis("SELECT", str(database))
    client.redis("DBSIZE")
    for key in client.redis("KEYS", "*", unordered=True):
        read_key(client, key)
    client.redis("SELECT", "0")


def read(client: Client) -> None:
    for database in range(16):
        if database not in (TRANSACTION_DATABASE, COPY_DATABASE):
            read_database(client, database)
    read_large_lists(client)
    read_users(client)
    for name in (*PLACES, "flushed", "deleted", "new"):
        digest = hashlib.sha1(script(name).encode()).hexdigest()
        if client.redis("SCRIPT", "EXISTS", digest) == [1]:
            client.redis("EVALSHA", digest, "1", "{mixed-rows}hash")
        if client.redis("FUNCTION", "LIST", "LIBRARYNAME", name, "WITHCODE"):
            client.redis("FCALL", name, "1", "{mixed-rows}list")


def write_after_upgrade(client: Client) -> None:
    """The results of these writes depend on neither time nor chance."""
    for k in (f"{{{place}-{form}}}" for place in PLACES for form in SIZES):
        for line in f"""APPEND {k}string +new
            HINCRBY {k}hash f3 1
            HDEL {k}fields f1 f6
            HPEXPIREAT {k}fields {FAR}005 FIELDS 2 f2 f7
            LINSERT {k}list AFTER e12 new
            RPOP {k}list 3
            SREM {k}set m5 m6 m7 m8
            SADD {k}integers text
            ZINCRBY {k}zset 7 m10
            GEOADD {k}geo 14 53 p1
            PFADD {k}hll x y z
            PFCOUNT {k}hll
            XADD {k}stream {FAR}000-1 field new
            XACK {k}stream readers 4-1
            XREADGROUP GROUP readers new COUNT 2 STREAMS {k}stream >
            XGROUP DELCONSUMER {k}stream readers new
            HSET {k}deleted field new
            RENAME {k}renamed new:{k[1:-1]}
            JSON.ARRAPPEND {k}json $.list "new"
            JSON.NUMINCRBY {k}json $.object.a 1
            BF.MADD {k}bloom 0 new
            DEL {k}set-union""".splitlines():
            client.redis(*line.split())
    for k in (f"{{{place}-rows}}" for place in PLACES):
        client.redis("SETRANGE", f"{k}sparse", "2050", "new")
        client.redis("HINCRBY", f"{k}long-hash", LONG_MEMBERS[0], "1")
        client.redis("SREM", f"{k}long-set-moved", LONG_MEMBERS[0])
        client.redis("ZADD", f"{k}long-zset", "1", LONG_MEMBERS[2])
    client.redis("SWAPDB", "3", "5")
    client.redis("SCRIPT", "LOAD", script("new"))
    client.redis("FUNCTION", "LOAD", library("new", 1))
