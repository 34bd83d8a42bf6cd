//! Tests that run scripts against a fake server, which counts their commands.

use super::*;
use bytes::BytesMut;
use kevy_proto::resp::{Args, Encoder, RequestBuffer, RespVersion};
use kevy_proto::time::Instant;
use std::time::Duration;

const MIB: usize = 1024 * 1024;

/// A fake server that replies with each command's argument count, and kills a script as soon as it is reported as slow.
#[derive(Default)]
struct Counter {
    calls: usize,
}

impl Host for Counter {
    fn call(&mut self, args: Args<'_>, version: RespVersion, out: &mut BytesMut) {
        self.calls += 1;
        Encoder::new(out, version).length(args.len());
    }

    fn has_command(&mut self, _: Args<'_>) -> bool {
        true
    }

    fn attend(&mut self, _: Duration) -> bool {
        true
    }
}

/// Creates a VM without a clock, so that no script is reported as slow and killed.
fn vm() -> Vm {
    Vm::new(None, 0).unwrap()
}

fn execute(vm: &mut Vm, code: &Code, host: &mut Counter) -> String {
    let (mut out, none) = (BytesMut::new(), RequestBuffer::new());
    let mut reply = Encoder::new(&mut out, RespVersion::V2);
    let arguments = (none.args(), none.args());
    let ending = vm.execute(code, arguments, Duration::ZERO, host, &mut reply);
    if let Outcome::Failed { error, .. } = ending.outcome {
        reply.error(&error);
    }
    let text = String::from_utf8_lossy(&out);
    text.trim_end().replace(code.name(), "NAME")
}

fn compile(vm: &mut Vm, script: &str) -> Code {
    let script = script.as_bytes();
    vm.script(&sha1_digits(script), script).unwrap()
}

fn run(vm: &mut Vm, script: &str) -> String {
    let code = compile(vm, script);
    execute(vm, &code, &mut Counter::default())
}

fn error(text: &str) -> String {
    format!("-ERR {text} script: NAME, on @user_script:1.")
}

#[test]
fn redis_call_accepts_as_many_arguments_as_lua_can_pass() {
    let strings = "local t = {} for i = 1, 20000 do t[i] = 'j' .. i end";
    let vm = &mut vm();
    assert_eq!(
        run(
            vm,
            &format!("{strings} return redis.call('x', unpack(t, 1, 7990))")
        ),
        ":7991"
    );
    assert_eq!(
        run(vm, &format!("{strings} return unpack(t, 1, 8000)")),
        error("user_script:1: too many results to unpack")
    );
    let by_recursion = "local function f(n, ...) if n == 0 then return ... end return f(n - 1, unpack(t, 1, 1), ...) end";
    let script = format!("{strings} {by_recursion} return redis.call(f(300, unpack(t, 1, 7990)))");
    assert_eq!(run(vm, &script), ":8290");
}

/// The expected texts are those of redis-server 7.0.15 on x86-64.
#[test]
fn conversions_and_remainders_are_the_same_on_every_processor() {
    let vm = &mut vm();
    for (expression, expected) in [
        ("string.format('%x', -1)", "ffffffffffffffff"),
        ("string.format('%x %x', 2^63, 2^64)", "8000000000000000 0"),
        ("string.format('%d', 2^63)", "-9223372036854775808"),
        ("('abc'):sub(1, 1/0)", ""),
        ("1e17 % 0.3", "-16"),
        ("1 % 0.1", "0"),
    ] {
        let reply = run(vm, &format!("return {{ok = '=' .. {expression}}}"));
        assert_eq!(reply, format!("+={expected}"), "{expression}");
    }
}

#[test]
fn unpack_refuses_a_range_whose_length_overflows() {
    for range in [
        "0, 2147483647",
        "-2, 2147483647",
        "-2147483648, 2147483647",
        "-2147483648, -2",
    ] {
        assert_eq!(
            run(
                &mut vm(),
                &format!("return {{unpack({{1, 2, 3}}, {range})}}")
            ),
            error("user_script:1: too many results to unpack")
        );
    }
}

#[test]
fn a_lua_chunk_name_survives_garbage_collection_during_parsing() {
    // The chunk name is truncated at the NUL byte, so only the parser refers to the truncated string. The empty first piece makes
    // the parser call the reader again before any function holds the name, and a collection at that point could free it.
    let script = "
        local pieces, others = {'', 'error(\"x\")'}, {}
        local chunk = load(function()
            collectgarbage()
            for i = 1000, 1999 do others[i] = '=z' .. i end
            return table.remove(pieces, 1)
        end, '=chunk\\0')
        return select(2, pcall(chunk))";
    assert_eq!(run(&mut vm(), script), "$10\r\nchunk:1: x");
}

#[test]
fn lexing_an_endless_token_stops_at_the_memory_limit() {
    let script = "
        local block, ballast = ('='):rep(1024), {}
        for i = 1, 10 do block = block .. block end
        for i = 1, 245 do ballast[i] = block .. i end
        local piece = 'return ['
        return select(2, load(function() local next = piece piece = block return next end))";
    assert_eq!(run(&mut vm(), script), "$17\r\nnot enough memory");
}

#[test]
fn too_deeply_nested_coroutines_fail_cleanly_when_memory_is_full() {
    let script = "
        local chain, fault, block, ballast = {}, false, ('x'):rep(1024), {}
        for i = 1, 250 do
            chain[i] = coroutine.create(function()
                coroutine.yield(coroutine.status(chain[i]))
                local _, text = coroutine.resume(chain[i + 1])
                fault = fault or text
            end)
            coroutine.resume(chain[i])
        end
        for i = 1, 10 do block = block .. block end
        for i = 1, 2000 do ballast[i] = false end
        local count = 0
        local function fill(piece)
            while true do count = count + 1 ballast[count] = piece .. count end
        end
        for _, piece in ipairs({block, block:sub(1, 20000), block:sub(1, 400), ''}) do
            collectgarbage()
            pcall(fill, piece)
        end
        coroutine.resume(chain[1])
        return fault";
    assert_eq!(run(&mut vm(), script), "$16\r\nC stack overflow");
}

#[test]
fn the_reply_for_a_weak_table_has_as_many_elements_as_its_header_declares() {
    let script = "
        local weak = setmetatable({}, {__mode = 'v'})
        for i = 1, ARGUMENT do weak[-i] = {x = i} end
        return {map = weak}";
    let vm = &mut vm();
    for size in 1..300 {
        let reply = run(vm, &script.replace("ARGUMENT", &size.to_string()));
        let (head, rest) = reply.split_once("\r\n").unwrap_or((&reply, ""));
        assert_eq!(head, format!("*{}", rest.lines().count()));
    }
}

#[test]
fn bytecode_is_not_loaded() {
    let script = "return select(2, loadstring(string.dump(function() end), '=dump'))";
    assert!(run(&mut vm(), script).ends_with("dump:1: unexpected symbol near 'char(27)'"));
    assert!(vm().script(&[b'0'; 40], b"\x1bLuaQ").is_err());
}

#[test]
fn all_tables_reachable_from_the_globals_are_read_only() {
    let script = "
        local seen, count = {}, 0
        local function visit(value)
            if type(value) ~= 'table' or seen[value] or value == KEYS or value == ARGV then return end
            seen[value], count = true, count + 1
            assert(not pcall(function() value.x = 1 end) and not pcall(rawset, value, 'x', 1))
            assert(not pcall(table.insert, value, 1) and not pcall(setmetatable, value, nil))
            visit(getmetatable(value))
            for _, inner in pairs(value) do visit(inner) end
        end
        visit(_G) visit(getmetatable(''))
        return count";
    assert_eq!(run(&mut vm(), script), ":13");
}

#[test]
fn script_kill_stops_every_kind_of_endless_script_and_prevents_further_commands() {
    let vm = &mut Vm::new(Some(Instant::default), 0).unwrap();
    for endless in [
        "while true do end",
        "repeat local x = 1 until x == 2",
        "for i = 1, math.huge do end",
        "for _ in math.random, 1, 1 do end",
        "local function f() return f() end f()",
        "local function f(n) if n > 0 then f(n - 1) f(n - 1) end end f(100)",
        "while true do pcall(function() while true do end end) end",
        "local function f() while true do end end xpcall(f, f) xpcall(error, f)",
        "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
        "string.find(('a'):rep(100), ('a*'):rep(50) .. 'b')",
    ] {
        let code = compile(
            vm,
            &format!("pcall(function() {endless} end) redis.pcall('x')"),
        );
        let mut host = Counter::default();
        assert_eq!(
            execute(vm, &code, &mut host),
            error("Script killed by user with SCRIPT KILL..."),
            "{endless}"
        );
        assert_eq!(host.calls, 0, "{endless}");
    }
    assert_eq!(run(vm, "return 1"), ":1");
}

#[test]
fn the_deepest_allowed_recursion_fits_the_stack_of_a_thread() {
    let script = "
        cjson.encode_max_depth(1e6) cjson.decode_max_depth(1e6)
        local nested, deepest = {}, 0
        nested.x = nested
        local function descend(depth)
            if depth >= 185 then
                deepest = depth
                pcall(cjson.encode, nested)
                pcall(cjson.decode, ('{\"x\":'):rep(3000))
                pcall(string.find, ('a'):rep(3000), ('a?'):rep(3000))
            end
            string.gsub('x', 'x', function() descend(depth + 1) end)
        end
        xpcall(function() descend(1) end, function() descend(185) end)
        return deepest > 0";
    let thread = std::thread::Builder::new().stack_size(SCRIPT_STACK_BYTES);
    let reply = thread.spawn(|| run(&mut vm(), script)).unwrap().join();
    assert_eq!(reply.unwrap(), ":1");
}

#[test]
fn a_pattern_that_recurses_too_deeply_is_refused() {
    let script = "return string.find(('a'):rep(300000), ('a?'):rep(300000))";
    assert_eq!(
        run(&mut vm(), script),
        error("user_script:1: pattern too complex")
    );
}

#[test]
fn serializing_many_references_to_one_large_string_stops_at_the_memory_limit() {
    let many = "local s, t = ('x'):rep(1024), {} for i = 1, 12 do s = s .. s end for i = 1, 7000 do t[i] = s end";
    let vm = &mut vm();
    for result in [
        "t",
        "redis.call(unpack(t))",
        "redis.log(0, unpack(t))",
        "cjson.encode(t)",
        "cmsgpack.pack(t)",
        "struct.pack(('s'):rep(7000), unpack(t))",
    ] {
        let reply = run(vm, &format!("{many} return {result}"));
        assert_eq!(reply, "-ERR not enough memory", "{result}");
    }
}

#[test]
fn many_compiled_scripts_do_not_make_each_run_collect_all_garbage() {
    let vm = &mut vm();
    for number in 0..40 {
        compile(vm, &format!("return '{number}{}'", "x".repeat(MIB / 2)));
    }
    run(vm, "collectgarbage()");
    let alive = vm.used_bytes();
    assert!(alive > 20 * MIB);
    run(vm, "local garbage = ('y'):rep(100000)");
    assert!(vm.used_bytes() > alive + 100_000);
}

#[test]
fn the_script_cache_is_cleared_before_it_fills_the_memory() {
    let vm = &mut vm();
    let first = compile(vm, "return 1");
    let large = "x".repeat(4 * MIB);
    for number in 0..26u8 {
        let script = format!("return [[{number}{large}]]");
        vm.script(&[number; 40], script.as_bytes()).unwrap();
    }
    assert!(vm.kept_script(&[0; 40]).is_none());
    assert!(vm.used_bytes() < 64 * MIB);
    assert_eq!(execute(vm, &first, &mut Counter::default()), ":1");
}

#[test]
fn a_function_runs_only_in_the_vm_that_loaded_it() {
    let (mut ours, mut other) = (vm(), vm());
    let library = b"#!lua name=l\nredis.register_function('f', function() return math.abs(-7) end)";
    let function = &ours.load_library(library).unwrap().1.functions[0];
    assert!(other.function(function).is_none());
    let (code, host) = (ours.function(function).unwrap(), &mut Counter::default());
    assert_eq!(execute(&mut ours, &code, host), ":7");
    assert_eq!(
        execute(&mut other, &code, host),
        "-ERR the code belongs to another Lua"
    );
}

#[test]
fn the_server_global_is_an_alias_of_redis() {
    let vm = &mut vm();
    assert_eq!(
        run(vm, "return server == redis and server.call('a', 'b')"),
        ":2"
    );
    let library = b"#!lua name=a\nserver.register_function('f', function() end)";
    assert_eq!(vm.load_library(library).unwrap().1.functions[0].name, "f");
}

#[test]
fn the_os_library_exposes_only_clock() {
    let clock = || Instant::from_nanos(1_500_000_000);
    let vm = &mut Vm::new(Some(clock), 0).unwrap();
    assert_eq!(run(vm, "return os.clock() * 1000"), ":1500");
    assert_eq!(
        run(vm, "return next(os) == 'clock' and not next(os, 'clock')"),
        ":1"
    );
    assert_eq!(
        run(vm, "os.clock = 1"),
        error("user_script:1: Attempt to modify a readonly table")
    );
}
