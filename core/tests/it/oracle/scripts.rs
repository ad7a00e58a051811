//! Scripts and functions give the same replies as in Redis, and leave the same keys.

use pinion_server_testkit::NodeOptions;
use pinion_testkit::seeds;

use super::process::Server;
use super::simulated::{Simulated, wall_ms};
use super::wire::{Connection, Peer, Value, request};

/// Redis and a simulated node with several groups.
struct Pair {
    _server: Server,
    peers: [Box<dyn Peer>; 2],
    differences: Vec<String>,
}

impl Pair {
    fn start() -> Option<Self> {
        let server = Server::redis(&[])?;
        let mut options = NodeOptions::small(2, 6, seeds::seed(1));
        options.world.wall_ms = wall_ms();
        let redis = Connection::open(server.address).expect("it answers");
        let peers: [Box<dyn Peer>; 2] = [Box::new(redis), Box::new(Simulated::start(&options))];
        Some(Self { _server: server, peers, differences: Vec::new() })
    }

    /// Sends requests to both servers in one pipeline, and compares the replies.
    fn pipeline(&mut self, requests: &[Vec<Vec<u8>>]) {
        self.peers
            .iter_mut()
            .for_each(|peer| peer.send(&requests.iter().flat_map(|args| request(args)).collect::<Vec<_>>()));
        for args in requests {
            let [redis, pinion] = self.peers.each_mut().map(|peer| peer.reply().sorted());
            if redis != pinion {
                let request = args.join(&b' ').escape_ascii().to_string();
                self.differences.push(format!("{request}\n  Redis:  {redis:?}\n  Pinion: {pinion:?}"));
            }
        }
    }

    fn ask(&mut self, args: &[&str]) {
        self.pipeline(&[args.iter().map(|&arg| arg.into()).collect()]);
    }

    /// Runs one request per line: first one at a time, and then as a pipeline. `¦` separates
    /// arguments, and `¶` is a line break.
    fn run(&mut self, lines: &str) {
        let parse = |line: &str| line.trim().replace('¶', "\n").split('¦').map(Vec::from).collect();
        let requests: Vec<Vec<Vec<u8>>> = lines.trim().lines().map(parse).collect();
        for size in [1, requests.len()] {
            [&["flushall"][..], &["script", "flush"], &["function", "flush"]]
                .into_iter()
                .for_each(|args| self.ask(args));
            requests.chunks(size).for_each(|requests| self.pipeline(requests));
        }
    }

    fn finish(self) {
        assert!(self.differences.is_empty(), "{}", self.differences.join("\n"));
    }
}

const SHOW_KEYS: &str = "local keys = redis.call('keys', '*') table.sort(keys)
    for i, key in ipairs(keys) do keys[i] = {key, redis.call('type', key), redis.pcall('get', key)} end return keys";

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn scripts_and_functions_reply_as_in_redis() {
    let Some(mut pair) = Pair::start() else { return };
    let scripts =
        include_str!("scripts.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let scripts: Vec<String> = scripts.map(|line| line.replace('¶', "\n")).collect();
    for (protocol, is_function) in [("2", false), ("3", false), ("2", true)] {
        pair.peers.iter_mut().for_each(|peer| drop(peer.ask(&["hello".into(), protocol.into()])));
        for script in &scripts {
            pair.ask(&["flushall"]);
            if !is_function {
                pair.ask(&["eval", script, "2", "k1", "k2", "a", "12"]);
            } else if !script.contains("rawget(_G") {
                let library =
                    format!("#!lua name=l\nredis.register_function('f', function(KEYS, ARGV) {script}\nend)");
                pair.ask(&["function", "load", "replace", &library]);
                pair.ask(&["fcall", "f", "2", "k1", "k2", "a", "12"]);
            }
            if script.contains("call('") {
                pair.ask(&["eval", SHOW_KEYS, "0"]);
            }
        }
    }
    pair.finish();
}

#[test]
fn stored_scripts_and_their_flags_behave_as_in_redis() {
    let Some(mut pair) = Pair::start() else { return };
    pair.run(
        "evalsha¦e0e1f9fabfc9d4800c877a703b823ac0578ff8db¦0
        eval¦return 1¦0
        evalsha¦E0E1F9FABFC9D4800C877A703B823AC0578FF8DB¦0
        evalsha_ro¦e0e1f9fabfc9d4800c877a703b823ac0578ff8db¦0
        script¦load¦return 2
        script¦load¦return +
        script¦exists¦e0e1f9fabfc9d4800c877a703b823ac0578ff8db¦7f923f79fe76194c868d7e1d0820de36700eb649¦x
        flushall
        evalsha¦7f923f79fe76194c868d7e1d0820de36700eb649¦0
        dbsize
        script¦flush¦async
        evalsha¦7f923f79fe76194c868d7e1d0820de36700eb649¦0
        script¦exists¦e0e1f9fabfc9d4800c877a703b823ac0578ff8db
        script¦flush¦now
        script¦kill
        script¦nonsense
        evalsha¦short¦0
        eval¦return 1¦-1
        eval¦return 1¦2¦k
        eval¦return 1¦x
        eval¦return redis.replicate_commands()¦0
        eval_ro¦return redis.call('set', 'k', 1)¦0
        eval_ro¦return {redis.pcall('publish', 'c', 1), redis.pcall('pfcount', 'k'), redis.call('get', 'k')}¦0
        eval¦#!lua¶return redis.call('incr', 'k')¦0
        eval¦#!lua flags=no-writes,allow-stale¶return redis.call('incr', 'k')¦0
        eval¦#!lua flags=¶¶error('line')¦0
        eval_ro¦#!lua¶return 1¦0
        eval_ro¦#!lua flags=no-writes,no-cluster¶return 1¦0
        eval¦#!lua flags=odd¶return 1¦0
        eval¦#!lua odd¶return 1¦0
        eval¦#!perl¶return 1¦0
        eval¦#!lua¦0
        command¦getkeys¦eval¦return 1¦2¦a¦b¦c
        command¦getkeys¦eval¦return 1¦0",
    );
    ["no", "odd"].into_iter().for_each(|mode| pair.ask(&["script", "debug", mode]));
    pair.finish();
}

#[test]
fn scripts_in_transactions_and_on_the_keyspace_behave_as_in_redis() {
    let Some(mut pair) = Pair::start() else { return };
    pair.run(
        "watch¦w
        multi
        set¦a¦1
        script¦load¦return 2
        evalsha¦7f923f79fe76194c868d7e1d0820de36700eb649¦0
        eval¦redis.call('incr', 'a') redis.call('publish', 'c', 'm') error('after a write')¦0
        publish¦c¦m
        eval¦return 1¦-1
        select¦2
        eval¦return redis.call('incr', KEYS[1])¦1¦a
        select¦0
        function¦load¦#!lua name=l¶redis.register_function('f', function() return redis.call('get', 'a') end)
        fcall¦f¦0
        script¦flush
        evalsha¦7f923f79fe76194c868d7e1d0820de36700eb649¦0
        get¦a
        exec
        watch¦a
        eval¦return redis.call('incr', 'a')¦0
        multi
        eval¦return redis.call('incr', 'a')¦0
        exec
        get¦a
        eval¦for i = 1, 1500 do redis.call('set', 'n' .. i, i) end redis.call('sadd', 's', 1) return redis.call('dbsize')¦0
        eval¦redis.call('del', 'n10') redis.call('set', 'n1x', 1) local t = redis.call('keys', 'n1?') table.sort(t) return t¦0
        eval¦local c, n = '0', 0 repeat local p = redis.call('scan', c, 'count', 100, 'type', 'string') c, n = p[1], n + #p[2] until c == '0' return n¦0
        eval¦return {redis.call('flushdb'), redis.call('randomkey'), redis.call('set', 'x', 1), redis.call('randomkey'), redis.call('dbsize')}¦0
        dbsize
        eval¦redis.call('flushall') return {redis.call('keys', '*'), redis.call('set', 'y', 1)}¦0
        keys¦*
        eval¦return {redis.call('swapdb', 0, 1), redis.call('exists', 'y')}¦0
        fcall¦f¦0",
    );
    pair.finish();
}

#[test]
fn libraries_behave_as_in_redis() {
    let Some(mut pair) = Pair::start() else { return };
    pair.run(
        "fcall¦f¦0
        function¦load¦#!lua name=one¶redis.register_function{function_name='f', callback=function(k, a) return {k, a} end, flags={'no-writes', 'ALLOW-OOM'}, description='text'}
        function¦list¦withcode
        function¦load¦#!lua name=one¶redis.register_function('g', function() end)
        function¦load¦#!LUA name=two¶redis.register_function('F', function() end)
        function¦load¦#!lua name=two¶local n = 5 redis.register_function('g', function() return redis.call('incrby', 'k', n) end)
        fcall_ro¦F¦1¦k¦a
        fcall_ro¦g¦0
        fcall¦g¦0
        fcall¦g¦x
        fcall¦g¦1
        function¦list¦libraryname¦T*
        function¦list¦libraryname
        function¦list¦odd
        function¦stats
        flushall
        function¦load¦replace¦#!lua name=two¶error('no')
        fcall¦g¦0
        function¦load¦replace¦#!lua name=two¶redis.register_function('h', function() return redis.register_function end)
        fcall¦g¦0
        fcall¦h¦0
        function¦delete¦one
        function¦delete¦one
        fcall¦f¦0
        function¦load¦odd¦code
        function¦load¦return 1
        function¦load¦#!lua name=x
        function¦load¦#!lua¶return 1
        function¦load¦#!lua name=a name=b¶return 1
        function¦load¦#!lua odd=b¶return 1
        function¦load¦#!lua name=a-b¶return 1
        function¦load¦#!perl name=x¶return 1
        function¦load¦#!lua name=x¶return 1
        function¦load¦#!lua name=x¶return +
        function¦load¦#!lua name=x¶redis.call('ping')
        function¦load¦#!lua name=x¶return math.pi
        function¦load¦#!lua name=x¶a = 1
        function¦load¦#!lua name=x¶while true do end
        function¦load¦#!lua name=x¶redis.register_function()
        function¦load¦#!lua name=x¶redis.register_function('a')
        function¦load¦#!lua name=x¶redis.register_function('a', 1)
        function¦load¦#!lua name=x¶redis.register_function({}, function() end)
        function¦load¦#!lua name=x¶redis.register_function('a b', function() end)
        function¦load¦#!lua name=x¶for i = 1, 2 do redis.register_function('a', function() end) end
        function¦load¦#!lua name=x¶redis.register_function{function_name='a'}
        function¦load¦#!lua name=x¶redis.register_function{callback=function() end}
        function¦load¦#!lua name=x¶redis.register_function{odd=1}
        function¦load¦#!lua name=x¶redis.register_function{flags={'odd'}}
        function¦load¦#!lua name=x¶local r = redis r.register_function('late', function() r.register_function('a', function() end) end)
        fcall¦late¦0
        function¦restore¦junk
        function¦restore¦junk¦odd
        function¦flush¦odd
        function¦kill
        function¦flush¦sync
        function¦list",
    );
    // Each server restores the payload of the other.
    let library =
        format!("#!lua name=l\nredis.register_function('f', function() return '{}' end)", "ab".repeat(50));
    pair.ask(&["function", "load", &library]);
    for payload in
        pair.peers.each_mut().map(|peer| peer.ask(&["function".into(), "dump".into()]).into_bytes())
    {
        for policy in ["append", "replace", "flush"] {
            pair.pipeline(&[vec!["function".into(), "restore".into(), payload.clone(), policy.into()]]);
            pair.ask(&["function", "list", "withcode"]);
        }
    }
    assert!(matches!(pair.peers[1].ask(&["fcall".into(), "f".into(), "0".into()]), Value::Bulk(_)));
    pair.finish();
}

#[test]
fn scripts_have_the_permissions_of_their_client() {
    let Some(mut pair) = Pair::start() else { return };
    pair.run(
        "acl¦setuser¦u¦reset¦on¦>p¦~ok*¦&news¦+@scripting¦+set¦+get¦+publish¦+auth¦+sort
        auth¦u¦p
        eval¦return redis.call('set', 'ok1', 1)¦0
        eval¦return redis.call('set', 'secret', 1)¦0
        eval¦return 1¦1¦secret
        eval¦return redis.call('del', 'ok1')¦0
        eval¦return {redis.pcall('publish', 'other', 1), redis.pcall('publish', 'news', 1)}¦0
        eval¦return redis.pcall('sort', 'ok2', 'by', 'secret*')¦0
        eval¦return {redis.acl_check_cmd('get', 'ok'), redis.acl_check_cmd('get', 'no'), redis.acl_check_cmd('del', 'ok')}¦0
        auth¦default¦any
        get¦secret",
    );
    pair.finish();
}
