//! A shard's Lua: what scripts may use of it, how much memory they get and for how long they run.
//!
//! `sandbox.lua` says what scripts see. One state serves all scripts and functions of a shard, one after the other; they
//! share nothing but what functions of one library share.

use super::libraries::{self, JsonOptions, Random, sha1_hex};
use super::limit::Limit;
use super::raised::{Raised, error_table, fault_value};
use crossbeam_utils::atomic::AtomicCell;
use kevy_proto::REDIS_VERSION;
use kevy_proto::resp::RespVersion;
use kevy_proto::time::Instant;
use mlua::{Function, HookTriggers, Lua, LuaOptions, MultiValue, StdLib, Table, Value, VmState};
use std::fmt;
use std::sync::Arc;

/// How much memory a shard's scripts have together, in bytes.
pub(crate) const SCRIPT_MEMORY_BYTES: usize = 256 * 1024 * 1024;
/// Above this, in bytes, a script's garbage is collected as soon as it is over.
const KEPT_GARBAGE_BYTES: usize = 16 * 1024 * 1024;
/// When garbage is collected again: when there is so much memory in use, in percent of what was left last time.
const GARBAGE_PERCENT: i32 = 120;
/// The same while less than [`SMALL_HEAP_BYTES`] are in use: collecting a small heap often costs more than the scripts.
const SMALL_HEAP_GARBAGE_PERCENT: i32 = 300;
const SMALL_HEAP_BYTES: usize = 4 * 1024 * 1024;
/// The most input for [`unmetered`], in bytes.
const UNMETERED_BYTES: usize = 64 * 1024;
/// How often, in instructions, it is looked whether a script has run for too long.
const INSTRUCTIONS_PER_LOOK: u32 = 1000;

/// Lua with the sandbox in it.
pub struct Vm {
    pub(crate) lua: Lua,
    /// What counts how long scripts run.
    pub(crate) limit: Arc<Limit>,
    /// What replies the script at work gets, as it asked with `redis.setresp`.
    pub(super) version: Arc<AtomicCell<RespVersion>>,
    json: JsonOptions,
    pub(super) environment: Table,
    pub(super) function_environment: Table,
    /// The globals that `environment` shows.
    visible: Table,
    /// The table `redis`, in which each run has functions of its own.
    pub(super) redis: Table,
    set_loading: Function,
    pub(super) run: Function,
    pub(super) call: Function,

    /// Compiled scripts, by digest: they are Lua's to keep, for values of Lua in hand are few.
    scripts: Table,
}

impl fmt::Debug for Vm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Vm")
            .field("used_bytes", &self.lua.used_memory())
            .finish_non_exhaustive()
    }
}

impl Vm {
    /// A fresh state. `clock` reads the time at the very moment, if the host can; random numbers begin at `seed`.
    ///
    /// # Errors
    /// What Lua says if it cannot even begin: there is no memory.
    pub fn new(clock: Option<fn() -> Instant>, seed: u64) -> Result<Self, String> {
        Self::build(clock, seed).map_err(|error| error.to_string())
    }

    /// Memory in use, in bytes.
    pub fn used_bytes(&self) -> usize {
        self.lua.used_memory()
    }

    fn build(clock: Option<fn() -> Instant>, seed: u64) -> mlua::Result<Self> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let options = LuaOptions::new().catch_rust_panics(false);
        let lua = Lua::new_with(libraries, options)?;
        let random = Random::default();
        random.seed(seed as i32);
        let version = Arc::new(AtomicCell::new(RespVersion::V2));
        let redis = redis_table(&lua, &version)?;
        let host = lua.create_table()?;
        host.raw_set("fault", lua.create_function(fault)?)?;
        host.raw_set("place", lua.create_function(place)?)?;
        host.raw_set("random", random.function(&lua)?)?;
        host.raw_set("randomseed", random.seed_function(&lua)?)?;
        let (libraries, json) = libraries::all(&lua)?;
        host.raw_set("libraries", libraries)?;
        host.raw_set("redis", &redis)?;
        host.raw_set("redis_while_loading", redis_while_loading(&lua)?)?;
        let parts: Table = lua
            .load(include_str!("sandbox.lua"))
            .set_name("=sandbox")
            .call(host)?;
        lua.set_memory_limit(SCRIPT_MEMORY_BYTES)?;

        let vm = Self {
            json,
            limit: Arc::new(Limit::new(clock)),
            version,
            environment: parts.raw_get("environment")?,
            function_environment: parts.raw_get("function_environment")?,
            visible: parts.raw_get("visible")?,
            redis,
            set_loading: parts.raw_get("set_loading")?,
            run: parts.raw_get("run")?,
            call: parts.raw_get("call")?,

            scripts: lua.create_table()?,
            lua,
        };
        vm.watch()?;
        Ok(vm)
    }

    /// Looks now and then for how long a script has run.
    fn watch(&self) -> mlua::Result<()> {
        let limit = self.limit.clone();
        let every = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_LOOK);
        self.lua.set_global_hook(every, move |lua, _| {
            pace_collector(lua);
            limit.look(lua, u64::from(INSTRUCTIONS_PER_LOOK))?;
            Ok(VmState::Continue)
        })
    }

    /// Compiles a script.
    ///
    /// # Errors
    /// What Lua's compiler says.
    pub(crate) fn compile(
        &self,
        source: &[u8],
        name: &str,
        environment: &Table,
    ) -> mlua::Result<Function> {
        self.lua
            .load(source)
            .set_name(name)
            .set_mode(mlua::ChunkMode::Text)
            .set_environment(environment.clone())
            .into_function()
    }

    /// Keeps a compiled script.
    ///
    /// # Errors
    /// There is no memory for it.
    pub(super) fn keep_script(&self, digest: &[u8], script: &Function) -> mlua::Result<()> {
        self.scripts
            .raw_set(self.lua.create_string(digest)?, script)
    }

    /// The compiled script of this digest, if it is kept.
    pub(super) fn kept_script(&self, digest: &[u8]) -> Option<Function> {
        let digest = unmetered(&self.lua, digest.len(), || self.lua.create_string(digest)).ok()?;
        self.scripts.raw_get(digest).ok()
    }

    /// Forgets all compiled scripts.
    pub fn forget_scripts(&self) {
        // Nothing is allocated: it cannot fail.
        let _ = self.scripts.clear();
    }

    /// Prepares for a run.
    pub(super) fn begin(&self) {
        pace_collector(&self.lua);
        self.json.reset();
        self.version.store(RespVersion::V2);
        self.limit.begin();
    }

    /// Sets `KEYS` and `ARGV`, which functions do not have.
    pub(super) fn set_arguments(&self, arguments: Option<(&Table, &Table)>) -> mlua::Result<()> {
        let (keys, values) = arguments.unzip();
        self.visible.raw_set("KEYS", keys)?;
        self.visible.raw_set("ARGV", values)
    }

    /// Runs `work` while functions see only what the code of a library may use.
    pub(super) fn while_loading<R>(&self, work: impl FnOnce() -> R) -> mlua::Result<R> {
        self.set_loading.call::<()>(true)?;
        let result = work();
        self.set_loading.call::<()>(false)?;
        Ok(result)
    }

    /// Cleans up after a run.
    pub(super) fn end(&self) {
        if self.limit.end() {
            // Every instruction failed since: that is over. Watching needs no memory.
            let _ = self.watch();
        }
        if self.lua.used_memory() > KEPT_GARBAGE_BYTES {
            // Without memory to collect with there is nothing to be done: the next run tries again.
            let _ = self.lua.gc_collect();
        }
    }
}

fn pace_collector(lua: &Lua) {
    let is_small = lua.used_memory() < SMALL_HEAP_BYTES;
    lua.gc_set_pause(if is_small {
        SMALL_HEAP_GARBAGE_PERCENT
    } else {
        GARBAGE_PERCENT
    });
}

/// Runs `work`, which makes values of `input_bytes` and runs no script. Under a memory limit mlua wraps every allocation in a
/// protected call, so the limit is lifted where the input is too small to come near it.
pub(super) fn unmetered<R>(
    lua: &Lua,
    input_bytes: usize,
    work: impl FnOnce() -> mlua::Result<R>,
) -> mlua::Result<R> {
    if input_bytes > UNMETERED_BYTES || lua.used_memory() > SCRIPT_MEMORY_BYTES / 2 {
        return work();
    }
    let limit = lua.set_memory_limit(0)?;
    let result = work();
    lua.set_memory_limit(limit)?;
    result
}

/// Of a function that is being called, seen from the caller: its kind, source and current line.
fn place(lua: &Lua, level: usize) -> mlua::Result<(Option<String>, Option<String>, Option<i32>)> {
    let at = lua.inspect_stack(level, |debug| {
        let source = debug.source();
        (
            Some(source.what.to_owned()),
            source.source.map(std::borrow::Cow::into_owned),
            debug.current_line().map(|line| line as i32),
        )
    });
    Ok(at.unwrap_or_default())
}

/// What scripts see of an error of the host.
fn fault(lua: &Lua, value: Value) -> mlua::Result<Value> {
    match value {
        Value::Error(error) => fault_value(lua, &error),
        other => Ok(other),
    }
}

const LEVELS: [(&str, i64); 4] = [
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
];

/// What `redis` has for scripts and for the code of libraries.
fn common_table(lua: &Lua) -> mlua::Result<Table> {
    let redis = lua.create_table()?;
    for (name, level) in LEVELS {
        redis.raw_set(name, level)?;
    }
    redis.raw_set("REDIS_VERSION", REDIS_VERSION)?;
    let parts = REDIS_VERSION.split('.');
    let number = parts.fold(0i64, |number, part| {
        number << 8 | part.parse::<i64>().unwrap_or_default()
    });
    redis.raw_set("REDIS_VERSION_NUM", number)?;
    redis.raw_set("log", lua.create_function(log)?)?;
    Ok(redis)
}

fn redis_while_loading(lua: &Lua) -> mlua::Result<Table> {
    let redis = common_table(lua)?;
    let register = lua.create_function(super::functions::register)?;
    redis.raw_set("register_function", register)?;
    Ok(redis)
}

/// The table `redis` without what a run adds to it: `call` and `pcall`, and what knows the run.
fn redis_table(lua: &Lua, version: &Arc<AtomicCell<RespVersion>>) -> mlua::Result<Table> {
    let redis = common_table(lua)?;
    for (name, number) in [
        ("REPL_NONE", 0),
        ("REPL_AOF", 1),
        ("REPL_SLAVE", 2),
        ("REPL_REPLICA", 2),
        ("REPL_ALL", 3),
    ] {
        redis.raw_set(name, number)?;
    }
    let version = version.clone();
    let set_version = lua.create_function(move |_, values: MultiValue| {
        version.store(version_of(&values)?);
        Ok(())
    })?;
    redis.raw_set("setresp", set_version)?;
    redis.raw_set("sha1hex", lua.create_function(sha1hex)?)?;
    redis.raw_set("error_reply", lua.create_function(error_reply)?)?;
    redis.raw_set("status_reply", lua.create_function(status_reply)?)?;
    redis.raw_set("set_repl", lua.create_function(set_repl)?)?;
    let yes = lua.create_function(|_, _: MultiValue| Ok(true))?;
    redis.raw_set("replicate_commands", yes)?;
    // Nobody debugs: there is nothing to stop at, and nowhere to write to.
    let no = lua.create_function(|_, _: MultiValue| Ok(false))?;
    redis.raw_set("breakpoint", no)?;
    let nothing = lua.create_function(|_, _: MultiValue| Ok(()))?;
    redis.raw_set("debug", nothing)?;
    Ok(redis)
}

/// The version that a script asks for.
fn version_of(values: &MultiValue) -> mlua::Result<RespVersion> {
    if values.len() != 1 {
        return Err(Raised::reply("ERR redis.setresp() requires one argument."));
    }
    match values.front() {
        Some(Value::Integer(2)) => Ok(RespVersion::V2),
        Some(Value::Integer(3)) => Ok(RespVersion::V3),
        _ => Err(Raised::reply("ERR RESP version must be 2 or 3.")),
    }
}

fn sha1hex(lua: &Lua, values: MultiValue) -> mlua::Result<mlua::String> {
    if values.len() != 1 {
        return Err(Raised::reply("ERR wrong number of arguments"));
    }
    let text = values
        .front()
        .cloned()
        .map(|value| lua.coerce_string(value));
    let text = text.transpose()?.flatten();
    let digest = text.map_or_else(|| sha1_hex(b""), |text| sha1_hex(&text.as_bytes()));
    lua.create_string(digest)
}

/// The only argument, if it is a string.
fn only_string(values: &MultiValue) -> Option<Vec<u8>> {
    match values.front() {
        Some(Value::String(text)) if values.len() == 1 => Some(text.as_bytes().to_vec()),
        _ => None,
    }
}

const WRONG_ARGUMENTS: &[u8] = b"ERR wrong number or type of arguments";

fn error_reply(lua: &Lua, values: MultiValue) -> mlua::Result<Table> {
    let Some(text) = only_string(&values) else {
        return error_table(lua, WRONG_ARGUMENTS, false);
    };
    let text = text.strip_prefix(b"-").unwrap_or(&text);
    let has_code = text.contains(&b' ');
    let code = if has_code { &b""[..] } else { b"ERR " };
    error_table(lua, &[code, text].concat(), false)
}

fn status_reply(lua: &Lua, values: MultiValue) -> mlua::Result<Table> {
    let Some(text) = only_string(&values) else {
        return error_table(lua, WRONG_ARGUMENTS, false);
    };
    let table = lua.create_table_with_capacity(0, 1)?;
    table.raw_set("ok", lua.create_string(text)?)?;
    Ok(table)
}

/// What a script changes is always logged: the argument is only checked.
fn set_repl(_: &Lua, values: MultiValue) -> mlua::Result<()> {
    let flags = match (values.len(), values.front()) {
        (1, Some(Value::Integer(flags))) => *flags,
        (1, Some(Value::Number(flags))) => *flags as i64,
        (1, _) => 0,
        _ => {
            return Err(Raised::reply(
                "ERR redis.set_repl() requires two arguments.",
            ));
        }
    };
    if !(0..=3).contains(&flags) {
        return Err(Raised::reply(
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        ));
    }
    Ok(())
}

fn log(lua: &Lua, values: MultiValue) -> mlua::Result<()> {
    if values.len() < 2 {
        return Err(Raised::reply(
            "ERR redis.log() requires two arguments or more.",
        ));
    }
    let level = match values.front() {
        Some(Value::Integer(level)) => *level,
        Some(Value::Number(level)) => *level as i64,
        _ => {
            return Err(Raised::reply(
                "ERR First argument must be a number (log level).",
            ));
        }
    };
    let mut pieces = Vec::new();
    for value in values.into_iter().skip(1) {
        if let Some(text) = lua.coerce_string(value)? {
            pieces.push(text.to_string_lossy());
        }
    }
    let text = pieces.join(" ");
    match level {
        0 => tracing::debug!(target: "script", "{text}"),
        1 | 2 => tracing::info!(target: "script", "{text}"),
        3 => tracing::warn!(target: "script", "{text}"),
        _ => return Err(Raised::reply("ERR Invalid debug level.")),
    }
    Ok(())
}
