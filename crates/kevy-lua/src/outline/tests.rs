use super::{CallSite, outline};
use crate::{Host, Vm, sha1_digits};
use bytes::BytesMut;
use kevy_proto::resp::{Args, Encoder, RequestBuffer, RespVersion};
use kevy_proto::rng::Rng;
use std::time::Duration;

/// Formats a call site. `k` stands for a declared key, `_` for any other argument, and a final `*` for a variable number of arguments.
fn shape(site: &CallSite) -> String {
    let mut text = site.command().escape_ascii().to_string();
    for position in 1..site.len() + usize::from(site.is_open()) {
        text += if site.is_declared_key(position) {
            " k"
        } else {
            " _"
        };
    }
    text + if site.is_open() { "*" } else { "" }
}

#[track_caller]
fn calls(script: &str, expected: &str) {
    let outline = outline(script.as_bytes()).expect(script);
    let shapes: Vec<_> = outline.calls().iter().map(shape).collect();
    assert_eq!(shapes.join(", "), expected, "{script}");
    assert!(run_against_outline(&mut vm(), script).is_some(), "{script}");
}

#[track_caller]
fn cannot_tell(scripts: &[&str]) {
    for script in scripts {
        assert_eq!(outline(script.as_bytes()), None, "{script}");
    }
}

#[test]
fn a_rate_limiter_script_uses_only_declared_keys() {
    let script = "#!lua flags=allow-oom
        redis.replicate_commands()
        local spent, refusals = KEYS[1], KEYS[#KEYS]
        local rcall, cost = redis.call, math.max(tonumber(ARGV[1]) or 1, 1e-3)
        local function refuse(why)
            server.pcall('hincrby', refusals, why, 1)
            redis.log(redis.LOG_DEBUG, ('over: %s'):format(why))
            return redis.error_reply(why)
        end
        local total = rcall('INCRBY', spent, cost)
        if total > 0x10 then return refuse 'burst'
        elseif total == cost then rcall(\"PEXPIRE\", spent, 500);
        else return; end
        return {left = 16 - total; [1] = spent, KEYS = 1, load = 2,}";
    calls(script, "hincrby k _ _, INCRBY k _, PEXPIRE k _");
}

#[test]
fn a_loop_over_the_keys_yields_declared_keys() {
    calls(
        "for i, k in ipairs(KEYS) do redis.call('A', k, i) end",
        "A k _",
    );
    calls(
        "for i, k in pairs(KEYS) do redis.call('A', k, i) end",
        "A k _",
    );
    calls(
        "for i = 1, #KEYS do redis.call('A', KEYS[i], i) end",
        "A k _",
    );
    calls("for i, k in ipairs(ARGV) do redis.call('A', k) end", "A _");
}

/// In the expected text, `k` is a declared key, `_` is any other value, and `*` means any number of them.
#[test]
fn redis_call_has_an_unknown_argument_count_only_if_its_last_argument_is_a_call_or_vararg() {
    calls("redis.call('A', 1, unpack(KEYS))", "A _ k*");
    calls("redis.call('A', unpack(KEYS), unpack(ARGV))", "A k _*");
    calls("redis.call('A', (unpack(KEYS)))", "A k");
    calls("redis.call('A', unpack(KEYS, 2))", "A _*");
    calls("redis.call('A', unpack(KEYS):upper())", "A _*");
    calls("redis.call('A', ...)", "A _*");
    calls("redis.call('A', redis.call 'B')", "B, A _*");
    calls("redis.call('A', 1 + redis.call [[B]])", "B, A _");
    calls(
        "local a, b, c = 1, unpack(KEYS) redis.call('A', a, b, c)",
        "A _ k k",
    );
}

#[test]
fn an_argument_computed_from_a_key_does_not_count_as_a_declared_key() {
    for key in [
        "KEYS[1] .. 'x'",
        "KEYS[9] or 'x'",
        "#KEYS[1]",
        "#KEYS",
        "KEYS[1].x",
        "ARGV[1]",
    ] {
        calls(&format!("redis.call('A', {key})"), "A _");
    }
}

#[test]
fn a_reassigned_or_shadowed_local_does_not_count_as_a_declared_key() {
    for code in [
        "for i = 1, 2 do USE k = 'x' end",
        "for i = 1, 2 do local j = k do local k = j USE end i, k = 1, 'x' end",
        "local function f() USE end k = 'x' f()",
        "function k() end USE",
        "local k, k = k, 'x' USE",
        "local function f(k) USE end f('x')",
        "local function k() USE end",
        "for k = 1, 1 do USE end",
        "for _, k in ipairs(KEYS) do k = 'x' USE end",
        "repeat local k = 'x' until USE",
        "local k = 'x' if not k then local k = KEYS[1] else USE end",
        "local k = 'x' local k, r = KEYS[1], USE",
    ] {
        let code = code.replace("USE", "redis.call('A', k)");
        calls(&format!("local k = KEYS[1] {code}"), "A _");
    }
    calls(
        "local k = KEYS[1] do local k k = 1 end local j = k redis.call('A', j)",
        "A k",
    );
}

#[test]
fn implicit_lua_parameters_shadow_locals_in_the_analysis() {
    calls(
        "local self, t = KEYS[1], {} function t:f() redis.call('A', self) end t.f('x')",
        "A _",
    );
    calls(
        "local arg = KEYS[1] local function f(...) redis.call('A', arg) end",
        "A _",
    );
}

#[test]
fn the_analysis_gives_up_if_a_script_could_modify_the_keys_table() {
    cannot_tell(&[
        "KEYS[1] = 'x'",
        "local a a, KEYS[1] = 1, 'x'",
        "KEYS.x = 'x'",
        "KEYS = ARGV",
        "function KEYS.f() end",
        "local t = KEYS",
        "table.insert(KEYS, 'x')",
        "return {KEYS}",
        "(KEYS)[1] = 'x'",
        "return nil or KEYS",
        "KEYS:f()",
        "return #KEYS ^ 2",
        "local _, t = ipairs(KEYS)",
        "for _ in table.insert, KEYS, 'x' do end",
        "for _, k in ipairs(KEYS), ARGV, 0 do end",
        "return unpack(KEYS and ARGV)",
        "return struct.unpack(KEYS)",
    ]);
}

#[test]
fn the_analysis_gives_up_on_indirect_calls() {
    cannot_tell(&[
        "_G.redis.call('A')",
        "getfenv()",
        "setfenv(1, {})",
        "loadstring(ARGV[1])()",
        "local load = load",
        "do local _G end return _G",
        "getmetatable('')",
        "setmetatable({}, {})",
        "redis['call']('A')",
        "redis:call()",
        "redis.unknown()",
        "local r = server",
        "pcall(redis.call, 'A')",
        "local c = redis.call pcall(c, 'A')",
        "local c = redis.call c = type",
        "local c c = redis.call",
        "local c = redis.call or 1",
        "local c = nil or redis.call",
        "return {redis.pcall}",
        "for _ in redis.call, 'A', 'x' do end",
    ]);
}

#[test]
fn the_analysis_gives_up_if_a_command_name_is_not_a_plain_literal() {
    cannot_tell(&[
        "redis.call()",
        "redis.call(ARGV[1])",
        "redis.call('A' .. 'B')",
        "redis.call('\\65')",
        "redis.call[[\nA]]",
        "redis.call(...)",
    ]);
}

#[test]
fn the_analysis_gives_up_if_a_global_such_as_keys_or_redis_is_redefined() {
    for name in ["KEYS", "redis", "server", "ipairs", "pairs", "unpack"] {
        for code in [
            "local $",
            "$ = 1",
            "function $() end",
            "return function($) end",
            "for $ = 1, 2 do end",
        ] {
            cannot_tell(&[&code.replace('$', name)]);
        }
    }
}

#[test]
fn comments_and_strings_end_where_they_do_for_lua() {
    for code in [
        "-- NO\rYES",
        "--[=[ ]] NO ]==] ]]=] YES",
        "--[= NO\nYES",
        "---[[\nYES --]]",
        "local s = [==[ ]=] NO ]=]==] YES",
        "local s = \"\\\" NO \\\\\" YES",
        "local s = '--\\\r\n\0' \x0b\x0c YES",
        "local n = 0xe--NO\nYES",
        "#!lua\nYES",
    ] {
        let code = code.replace("YES", "redis.call('A')");
        calls(&code.replace("NO", "redis.call('B')"), "A");
    }
    cannot_tell(&[
        "--[[",
        "return '\\",
        "return [=[]]",
        "return 1\0--x",
        "return 'a' .\0 'b'",
        "#!lua",
        "end",
    ]);
}

#[test]
fn scripts_with_loops_or_functions_are_marked_as_possibly_looping() {
    let may_loop = |script: &str| outline(script.as_bytes()).unwrap().may_loop();
    assert!(!may_loop("if 1 then do return 'while' end end -- for"));
    for script in [
        "while 1 do break end",
        "repeat until 1",
        "for i = 1, 2 do end",
        "return function() end",
    ] {
        assert!(may_loop(script), "{script}");
    }
}

#[test]
fn the_analysis_limits_nesting_depth_but_not_script_length() {
    for piece in [
        "(",
        "do ",
        "type{",
        "KEYS[",
        "unpack(KEYS,",
        "local function f() ",
        "local a ",
    ] {
        cannot_tell(&[&piece.repeat(100_000)]);
    }
    for piece in ["not ", "1 + ", "--\n"] {
        assert!(outline(format!("return {} 1", piece.repeat(100_000)).as_bytes()).is_some());
    }
}

/// The analysis relies on this: one script could store `redis.call` in a writable shared table, and another could call it from there.
#[test]
fn every_table_that_scripts_share_is_read_only() {
    let source = b"
        local seen = {[KEYS] = true, [ARGV] = true}
        local function visit(value)
            if type(value) == 'table' and not seen[value] then
                seen[value] = true
                assert(not pcall(rawset, value, 1, 1))
                for _, field in next, value do visit(field) end
            end
            local metatable = getmetatable(value)
            if metatable then visit(metatable) end
        end
        visit(_G)
        return 1";
    let (mut vm, mut out, none) = (vm(), BytesMut::new(), RequestBuffer::new());
    let code = vm.script(&sha1_digits(source), source).unwrap();
    let reply = &mut Encoder::new(&mut out, RespVersion::V2);
    let (arguments, host) = ((none.args(), none.args()), &mut Recorder::default());
    vm.execute(&code, arguments, Duration::ZERO, host, reply);
    assert_eq!(out, ":1\r\n");
}

/// Templates for random scripts. `$s` is a statement, `$e` an expression, `$n` a name, `$c` a unique command and `$x` lexical noise.
const STATEMENTS: &[&str] = &[
    "redis.pcall($c, $n)",
    "redis.pcall($c, $e, $e)",
    "local $n = $e",
    "$n = $e",
    "$s $s",
    "$s; $s $s",
    "call($c, $e)",
    "local $n, $n = $e, $e $s",
    "local $n, $n = $e $s",
    "$n, $n = $e",
    "do $s end",
    "if $e then $s else $s end",
    "for $n = 1, 2 do $s $s end",
    "for $n, $n in ipairs(KEYS) do $s $s end",
    "for $n, $n in pairs($e) do $s end",
    "repeat $s until redis.pcall($c, $n)",
    "pcall(function($n, ...) $s $s end, $e, $e)",
    "pcall(function() $n[1] = 'x' end)",
    "do local t = {} function t:f() $s end $s t.f($e) end",
    "pcall($n, $c, $e)",
    "--$x$x $s $x\n",
    "local _ = $x$x $s --$x\n",
];
const EXPRESSIONS: &[&str] = &[
    "$n",
    "KEYS[1]",
    "'x'",
    "KEYS[#KEYS]",
    "$n",
    "$n",
    "KEYS[$e]",
    "($e)",
    "$e or $e",
    "$e and $e",
    "$e .. 'x'",
    "nil",
    "...",
    "unpack(KEYS)",
    "unpack(ARGV)",
    "ARGV",
    "tostring($e)",
    "redis.pcall($c, $e)",
    "KEYS",
    "call",
];
const NAMES: &[&str] = &["a", "self", "arg"];
const NOISE: &[&str] = &[
    "[[", "]]", "[=[", "]=]", "\"", "\\", "\r", "\n", "-", "1", " ",
];
/// Deep expansions use only this many leading entries of `STATEMENTS` and `EXPRESSIONS`, which end the recursion quickly.
const LEAVES: usize = 4;

fn expand(template: &str, depth: u32, rng: &mut Rng) -> String {
    let mut parts = template.split('$');
    let mut text = parts.next().unwrap().to_owned();
    for part in parts {
        let (placeholder, rest) = part.split_at(1);
        let command = format!("'C{}'", rng.next_u64());
        let choices = match placeholder {
            "s" if depth > 1 => &STATEMENTS[..LEAVES],
            "e" if depth > 2 => &EXPRESSIONS[..LEAVES],
            "s" => STATEMENTS,
            "e" => EXPRESSIONS,
            "n" => NAMES,
            "x" => NOISE,
            _ => &[command.as_str()],
        };
        let choice = choices[rng.below(choices.len() as u64) as usize];
        text.extend([&expand(choice, depth + 1, rng), rest]);
    }
    text
}

#[test]
fn the_analysis_predicts_every_call_of_randomly_generated_scripts() {
    let template = "local a, self, arg, call = KEYS[1], KEYS[2], KEYS[1], redis.pcall $s $s call($c, $n, KEYS[1])";
    let vm = &mut vm();
    let scripts = (0..10_000).map(|seed| expand(template, 0, &mut Rng::from_seed(seed)));
    let checked: usize = scripts
        .filter_map(|script| run_against_outline(vm, &script))
        .sum();
    assert!(checked > 8_000, "only {checked} calls were checked");
}

#[derive(Default)]
struct Recorder(Vec<Vec<Vec<u8>>>);

impl Host for Recorder {
    fn call(&mut self, args: Args<'_>, version: RespVersion, out: &mut BytesMut) {
        self.0.push(args.iter().map(<[u8]>::to_vec).collect());
        Encoder::new(out, version).length(1);
    }

    fn has_command(&mut self, _: Args<'_>) -> bool {
        true
    }

    fn attend(&mut self, _: Duration) -> bool {
        false
    }
}

fn vm() -> Vm {
    Vm::new(None, 0).unwrap()
}

/// Runs a script, checks each command that it calls against the static analysis, and returns the number of calls. Each
/// call site must use a different command. Returns `None` if the analysis gives up or the script does not compile.
fn run_against_outline(vm: &mut Vm, script: &str) -> Option<usize> {
    let source = script.as_bytes();
    let outline = outline(source)?;
    let code = vm.script(&sha1_digits(source), source).ok()?;
    let [keys, values] = [[b"k1", b"k2"], [b"v1", b"v2"]].map(|words| {
        let mut buffer = RequestBuffer::new();
        words.into_iter().for_each(|word| buffer.push(word));
        buffer
    });
    let (mut recorder, mut out) = (Recorder::default(), BytesMut::new());
    let reply = &mut Encoder::new(&mut out, RespVersion::V2);
    vm.execute(
        &code,
        (keys.args(), values.args()),
        Duration::ZERO,
        &mut recorder,
        reply,
    );
    for call in &recorder.0 {
        let site = outline
            .calls()
            .iter()
            .find(|site| site.command() == call[0])
            .expect(script);
        assert!(
            call.len() == site.len() || site.is_open() && call.len() > site.len(),
            "{script}"
        );
        for (position, argument) in call.iter().enumerate() {
            let is_key = keys.args().iter().any(|key| key == argument);
            assert!(is_key || !site.is_declared_key(position), "{script}");
        }
        let runs = recorder.0.iter().filter(|other| other[0] == call[0]);
        assert!(outline.may_loop() || runs.count() == 1, "{script}");
    }
    Some(recorder.0.len())
}
