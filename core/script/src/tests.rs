//! The sandbox and the limits of the engine. `tests/it/oracle/scripts.rs` compares its results with Redis.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use pinion_io::task::yield_now;
use pinion_protocol::resp::{OwnedRequest, Protocol, Request};

use super::engine::{Called, Engine, Fiber, Halt, Host, Lua, Stopped};
use super::source::Source;
use super::task::{Call, evaluate, invoke};

const STEPS: u64 = 20_000_000;

/// Every command waits once, and then replies OK.
#[derive(Default)]
struct TestHost {
    pauses: u64,
    /// Whether the script uses the reply of each command.
    uses: Vec<bool>,
}

impl Host for TestHost {
    fn call(&mut self, fiber: Fiber<'_>, called: Called<'_>, reply: &mut Vec<u8>) -> Result<(), Stopped> {
        self.uses.push(called.is_used);
        fiber.block_on(pin!(yield_now())).map_err(|_| Stopped)?;
        reply.extend(b"+OK\r\n");
        Ok(())
    }

    fn may_call(&self, _: Request<'_>) -> &'static [u8] {
        b"#t\r\n"
    }

    fn pause(&mut self, _: Fiber<'_>) -> Result<(), Stopped> {
        self.pauses += 1;
        Ok(())
    }
}

fn poll<F: Future>(future: std::pin::Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

fn finish<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = poll(future.as_mut()) {
            return output;
        }
    }
}

/// The task of a script with one key and these arguments.
fn task(script: &str, arguments: &[&str]) -> impl FnOnce(&mut Lua<'_>) -> String + use<> {
    let (source, mut request) =
        (Source::new(script.as_bytes()).expect("it is short"), OwnedRequest::default());
    ["eval", "", "1", "key"].iter().chain(arguments).for_each(|argument| request.push(argument.as_bytes()));
    move |lua| {
        let call = Call { request: request.as_request(), key_count: 1, protocol: Protocol::Resp2 };
        let mut reply = Vec::new();
        let failure = evaluate(lua, &source, call, &mut reply).err();
        String::from_utf8_lossy(&failure.unwrap_or(reply)).into_owned()
    }
}

/// Returns the outcome of a script, and how often it offered to pause.
fn run(engine: &Engine, steps_max: u64, script: &str) -> (Result<String, Halt>, u64) {
    let mut host = TestHost::default();
    (finish(engine.run(1, steps_max, &mut host, task(script, &[]))), host.pauses)
}

fn reply(engine: &Engine, script: &str) -> String {
    run(engine, 10 * STEPS, script).0.unwrap_or_else(|halt| panic!("{script}: {halt:?}"))
}

/// Ways to run `body` and to go on after it fails.
fn catchers(body: &str) -> [String; 7] {
    [
        "while true do pcall(f) end",
        "while true do xpcall(f, function() while true do end end) end",
        "while true do coroutine.resume(coroutine.create(f)) end",
        "while true do pcall(coroutine.wrap(function() pcall(f) end)) end",
        "while true do load(f) end",
        "while true do pcall(string.gsub, 'a', 'a', f) end",
        "pcall(table.sort, {1, 2}, f) return 1",
    ]
    .map(|catcher| format!("local function f() {body} end {catcher}"))
}

#[test]
fn a_function_does_not_see_the_arguments_of_the_last_script() {
    let engine = Engine::default();
    assert_eq!(reply(&engine, "return #ARGV"), ":0\r\n");
    let call_function = |lua: &mut Lua<'_>| {
        let library = Source::new(b"redis.register_function('f', function() return ARGV end)").unwrap();
        let (request, mut reply) = (OwnedRequest::from_parts(b"fcall0".to_vec(), &[5, 5, 6]), Vec::new());
        let call = Call { request: request.as_request(), key_count: 0, protocol: Protocol::Resp2 };
        invoke(lua, &library, b"f", call, &mut reply).unwrap();
        String::from_utf8(reply).unwrap()
    };
    let outcome = finish(engine.run(1, STEPS, &mut TestHost::default(), call_function)).unwrap();
    assert!(outcome.contains("nonexistent global variable 'ARGV'"), "{outcome}");
    assert_eq!(reply(&engine, "return #ARGV"), ":0\r\n");
}

#[test]
fn changes_to_the_arguments_do_not_reach_the_next_script() {
    let engine = Engine::default();
    let run = |script: &str, arguments: &[&str]| {
        finish(engine.run(1, STEPS, &mut TestHost::default(), task(script, arguments))).unwrap()
    };
    let describe = "local words = {tostring(getmetatable(ARGV))}
        for key, value in pairs(ARGV) do words[#words + 1] = key .. '=' .. value end
        return {ok = table.concat(words, ' ')}";
    for change in [
        "ARGV[1] = nil",
        "ARGV[2] = {}",
        "ARGV[3] = 'z'",
        "ARGV[0] = 'z'",
        "ARGV.a, ARGV.b, ARGV.c = 1, 2, 3 ARGV.a = nil",
        "ARGV.a, ARGV.b = 1, 2",
        "setmetatable(ARGV, {})",
        "table.remove(ARGV, 1)",
    ] {
        for (arguments, expected) in [(&["c", "d"][..], "+nil 1=c 2=d\r\n"), (&["c"], "+nil 1=c\r\n")] {
            assert_eq!(run(change, &["a", "b"]), "$-1\r\n");
            assert_eq!(run(describe, arguments), expected, "{change}");
        }
    }
}

#[test]
fn a_script_cannot_catch_a_limit() {
    let engine = Engine::default();
    for script in catchers("while true do end") {
        assert_eq!(run(&engine, 100_000, &script).0, Err(Halt::Steps), "{script}");
    }
    for script in catchers("string.rep('x', 2^30)") {
        assert_eq!(run(&engine, STEPS, &script).0, Err(Halt::Memory), "{script}");
    }
    for (script, halt) in [
        ("pcall(cmsgpack.unpack, string.rep('\\145', 1e6))", Halt::Depth),
        ("pcall(string.find, string.rep('a', 1e5), string.rep('a?', 1e5))", Halt::Depth),
        ("redis.pcall('set', 'k', string.rep('x', 2^24 + 1))", Halt::Request),
    ] {
        assert_eq!(run(&engine, 10 * STEPS, script).0, Err(halt), "{script}");
    }
    assert_eq!(reply(&engine, "return 1"), ":1\r\n");
}

#[test]
fn a_dropped_script_ends_and_returns_its_state() {
    let engine = Engine::default();
    for script in catchers("redis.pcall('ping') while true do end") {
        let mut host = TestHost::default();
        assert!(poll(pin!(engine.run(1, u64::MAX, &mut host, task(&script, &[])))).is_pending());
        assert_eq!(host.uses.len(), 1);
        assert_eq!(reply(&engine, "return redis.call('ping')"), "+OK\r\n");
    }
}

#[test]
fn long_library_calls_pause_and_count_as_steps() {
    let engine = Engine::default();
    let sparse = "local t = {} for i = 30, 0, -1 do t[2^i] = 1 end t[3] = 1";
    for script in [
        "string.find(string.rep('a', 60), string.rep('a*', 30) .. 'b')",
        "string.gsub(string.rep('(', 1e5), '%b()', '')",
        "for _ in string.gmatch(string.rep('a', 1e5), '.-b') do end",
        "local t = {} for i = 1, 1e5 do t[i] = i * 7919 % 1e5 end while true do table.sort(t) end",
        "table.insert({}, -2^31 + 1, 1)",
        &format!("{sparse} cjson.encode_sparse_array(false, 0) while true do cjson.encode(t) end"),
        "local t = {} for i = 1, 9 do t[i] = t end cmsgpack.pack(t)",
        "local t = {} t[1] = t t[2] = t return t",
        "loadstring('return ' .. string.rep('1+', 2e6) .. '1')",
        "local s = string.rep('x', 1e5) while true do redis.sha1hex(s) end",
    ] {
        let (outcome, pauses) = run(&engine, STEPS / 10, script);
        assert_eq!(outcome, Err(Halt::Steps), "{script}");
        assert!(pauses > STEPS / 10 / 20_000, "{script}: {pauses} pauses");
    }
    assert_eq!(reply(&engine, "return #string.rep('', 2^31 - 1)"), ":0\r\n");
}

#[test]
fn instructions_on_large_strings_pause_more_often() {
    let engine = Engine::default();
    let script = "local a = string.rep('x', 2^24) local b = a .. 'y' for i = 1, 50 do local c = a == b end";
    let (_, without_loop) = run(&Engine::default(), STEPS, &script.replace("50", "0"));
    assert!(run(&engine, STEPS, script).1 >= without_loop + 10);
}

#[test]
fn every_comparison_of_long_strings_can_pause() {
    let body = "local a = string.rep('x', 9e6) local b = a .. 'y' for i = 1, 20 do local c = a < b end";
    for script in [body.to_owned(), format!("coroutine.wrap(function() {body} end)()")] {
        let (_, without_loop) = run(&Engine::default(), STEPS, &script.replace("20", "0"));
        assert!(run(&Engine::default(), STEPS, &script).1 >= without_loop + 20, "{script}");
    }
}

#[test]
fn no_shared_function_keeps_an_environment() {
    let engine = Engine::default();
    for name in ["foreach", "foreachi"] {
        let change = format!(
            "pcall(setfenv, table.{name}, {{mark = 1}})
            table.{name}({{1}}, function() for level = 2, 5 do pcall(setfenv, level, {{mark = 1}}) end end)"
        );
        reply(&engine, &change);
        let look =
            format!("return table.{name}({{1}}, function() return rawget(getfenv(2), 'mark') or 0 end)");
        assert_eq!(reply(&engine, &look), ":0\r\n", "{name}");
    }
}

#[test]
fn a_reply_beyond_the_limit_halts_the_script() {
    let script = "local s = string.rep('x', 2^24) return {s, s, s, s, s}";
    assert_eq!(run(&Engine::default(), STEPS, script).0, Err(Halt::Reply));
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn memory_is_limited_and_garbage_is_collected_in_time() {
    let engine = Engine::default();
    for script in [
        "local s = 'x' while true do s = s .. s end",
        "local t, s = {}, string.rep('x', 5e4) while true do t[#t + 1] = #t .. s end",
        "string.gsub(string.rep('x', 1000), '.', string.rep('y', 1e6))",
    ] {
        assert_eq!(run(&engine, 10 * STEPS, script).0, Err(Halt::Memory), "{script}");
    }
    let churn = "local s = string.rep('x', 2^22) for i = 1, 80 do local copy = i .. s end return 1";
    assert_eq!(reply(&engine, churn), ":1\r\n");
    assert_eq!(reply(&engine, "return collectgarbage('count') < 17000"), ":1\r\n");
}

#[test]
fn deep_nesting_is_an_error() {
    let engine = Engine::default();
    let deep = "local t = {} for i = 1, 1e5 do t = {t} end";
    for (script, error) in [
        ("cjson.decode_max_depth(2^30) cjson.decode(string.rep('[', 1e6))", "too many nested"),
        (&format!("{deep} cjson.encode_max_depth(2^30) cjson.encode(t)"), "excessive nesting (1001)"),
        (&format!("{deep} return t"), "reached lua stack limit"),
        ("local function f() return 1 + f() end f()", "stack overflow"),
        ("local function f() string.gsub('a', 'a', f) end f()", "C stack overflow"),
        ("local function f() coroutine.wrap(f)() end f()", "C stack overflow"),
        ("return assert(loadstring(string.rep('(', 1e5)))", "too many syntax levels"),
        ("return unpack({}, 0, 2^31 - 1)", "too many results"),
        (
            "local function f(n) if n > 0 then string.gsub('a', 'a', function() f(n - 1) end) \
             else cjson.decode(string.rep('{\"a\":', 2000)) end end f(190)",
            "too many nested",
        ),
    ] {
        let reply = reply(&engine, script);
        assert!(reply.contains(error), "{script}: {}", &reply[..reply.len().min(200)]);
    }
}

#[test]
fn nothing_outside_the_state_is_reachable() {
    let engine = Engine::default();
    for name in
        ["os", "io", "debug", "package", "require", "module", "dofile", "loadfile", "print", "newproxy"]
    {
        assert!(reply(&engine, &format!("return {name}")).contains("nonexistent global variable"), "{name}");
    }
    for load in ["loadstring(code)", "load(function() local piece = code code = nil return piece end)"] {
        let script = format!("local code = string.dump(function() end) return select(2, {load})");
        assert!(reply(&engine, &script).contains("precompiled chunks are not allowed"));
    }
}

#[test]
fn no_reachable_table_can_be_changed() {
    let script = "
        local seen, count = {}, 0
        local function visit(value)
            if type(value) == 'function' then return visit(getfenv(value)) end
            if type(value) ~= 'table' or seen[value] or value == KEYS or value == ARGV then return end
            seen[value], count = true, count + 1
            assert(not pcall(function() value.new_field = 1 end))
            assert(not pcall(rawset, value, 'new_field', 1))
            assert(not pcall(table.insert, value, 1))
            assert(not pcall(setmetatable, value, nil))
            visit(getmetatable(value))
            visit((select(2, pairs(value))))
            for key, field in pairs(value) do
                assert(not pcall(function() value[key] = nil end))
                visit(field)
            end
        end
        visit(_G) visit(getfenv(0)) visit(getfenv(loadstring(''))) visit(getmetatable(''))
        return count > 20";
    assert_eq!(reply(&Engine::default(), script), ":1\r\n");
}

#[test]
fn no_script_can_change_a_global() {
    let engine = Engine::default();
    for change in [
        "redis = 1",
        "fresh = 1",
        "local function outer() return function() redis = 1 end end outer()()",
        "loadstring('redis = 1')()",
        "getfenv().redis = 1",
        "getfenv(function() end).redis = 1",
        "select(2, pcall(getfenv, 2)).redis = 1",
        "coroutine.wrap(function() rawset(getfenv(1), 'redis', 1) end)()",
    ] {
        assert!(reply(&engine, change).contains("Attempt to modify a readonly table"), "{change}");
    }
    assert_eq!(reply(&engine, "return getfenv(1) == _G"), ":1\r\n");
    assert_eq!(
        reply(&engine, "local own = {} return getfenv(setfenv(function() end, own)) == own"),
        ":1\r\n"
    );
}

#[test]
fn a_run_leaves_nothing_to_the_next() {
    let engine = Engine::default();
    let script = "
        local before = {type(redis), loadstring('return type(redis)')(), cjson.encode(1/3), type(KEYS.mark)}
        KEYS.mark = 1
        cjson.encode_number_precision(2)
        redis.setresp(3)
        local setfenv = setfenv
        setfenv(0, {}) setfenv(1, {})
        return before";
    let first = reply(&engine, script);
    assert!(first.contains("0.33333333333333"), "{first}");
    assert_eq!(reply(&engine, script), first);
    assert_eq!(reply(&engine, "return false"), "$-1\r\n");
}

#[test]
fn a_call_tells_whether_its_reply_is_used() {
    let engine = Engine::default();
    for (script, expected) in [
        ("redis.call('ping')", false),
        ("coroutine.wrap(function() redis.pcall('ping') end)()", false),
        ("return redis.call('ping')", true),
        ("if redis.call('ping') then end", true),
        ("local _, reply = pcall(redis.call, 'ping')", true),
    ] {
        let mut host = TestHost::default();
        finish(engine.run(1, STEPS, &mut host, task(script, &[]))).unwrap();
        assert_eq!(host.uses, [expected], "{script}");
    }
}

/// The expected order is that of Redis 7.0, which also hashes all bytes.
#[test]
fn long_keys_of_a_table_have_the_order_of_redis() {
    let script = "local set, order = {}, {}
        for i = 1, 12 do set[string.rep(i .. ':', 3 * i * i)] = i end
        for _, i in pairs(set) do order[#order + 1] = i end
        return {ok = table.concat(order, ' ')}";
    assert_eq!(reply(&Engine::default(), script), "+8 5 12 4 3 11 2 6 10 7 9 1\r\n");
}

#[test]
fn equal_long_strings_stay_identical_while_the_collector_runs() {
    let script = "local padding, kept = string.rep('x', 1000), {}
        for round = 1, 6 do
            for i = 1, 3000 do
                local text = i .. padding
                if i % 10 == 0 then kept[text] = (kept[text] or 0) + 1 end
            end
            if round % 3 == 0 then collectgarbage() end
        end
        local count = 0
        for _, rounds in pairs(kept) do assert(rounds == 6) count = count + 1 end
        return count";
    assert_eq!(reply(&Engine::default(), script), ":300\r\n");
}
