//! A shard's Lua VM: its sandbox setup and its garbage collection policy.
//!
//! `sandbox.lua` defines the environment of scripts. One Lua state runs all scripts and functions of a shard,
//! one at a time. They share no data, except among the functions of one library.

use super::call::{Context, Run};
use super::fault::{Fault, note_place};
use super::ffi::{Callback, MEMORY_BYTES, Slot, Stack, State};
use super::kept::Anchors;
use super::libraries::{self, Random};
use super::limit::Limit;
use super::raised::Raised;
use super::run::Code;
use super::value::Value;
use bytes::BytesMut;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use kevy_proto::resp::{ErrorReply, RequestBuffer};
use kevy_proto::time::Instant;
use std::ffi::CStr;
use std::fmt;

/// How many bytes of garbage may accumulate, on a small heap, before a full collection runs after a script.
const KEPT_GARBAGE_BYTES: usize = 16 * 1024 * 1024;
/// If more than this many bytes are live after a full collection, the cache of compiled scripts is cleared.
const COMPILED_BYTES: usize = MEMORY_BYTES / 4;
/// The largest buffer that is kept between runs, in bytes.
const KEPT_BUFFER_BYTES: usize = 64 * 1024;
/// The collector's pause: a new cycle starts when memory reaches this percentage of its size after the previous cycle.
const GARBAGE_PERCENT: i32 = 120;
/// The collector's pause for a heap below [`SMALL_HEAP_BYTES`]. It is longer, because frequent collections
/// would cost more than the scripts.
const SMALL_HEAP_GARBAGE_PERCENT: i32 = 250;
const SMALL_HEAP_BYTES: usize = 4 * 1024 * 1024;

// The fixed slots at the bottom of the Lua stack.
pub(crate) const GLOBALS: Slot = 1;
pub(crate) const ERROR_HANDLER: Slot = 2;
pub(crate) const KEYS_NAME: Slot = 3;
pub(crate) const ARGV_NAME: Slot = 4;
/// The stack slot of the table that `sandbox.lua` returned, which holds the global environments for library functions.
const PARTS: Slot = 5;
pub(crate) const FUNCTION_GLOBALS: Slot = 6;
pub(crate) const FUNCTION_METATABLE: Slot = 7;
pub(crate) const LOADING_GLOBALS: Slot = 8;
const BOTTOM: Slot = LOADING_GLOBALS;

/// A sandboxed Lua interpreter.
pub struct Vm {
    pub(crate) state: State,
    pub(crate) clock: Option<fn() -> Instant>,
    pub(crate) lasting: Lasting,
    /// Compiled scripts, by digest.
    pub(crate) scripts: HashMap<[u8; 40], Code, FixedState>,
    /// The memory use above which a full collection follows a run.
    collect_above_bytes: usize,
}

/// The state and buffers that Rust callbacks keep between script runs.
#[derive(Default)]
pub(crate) struct Lasting {
    pub(crate) random: Random,
    pub(crate) anchors: Anchors,
    /// Reusable buffers for the command of a `redis.call`, and its reply.
    pub(crate) request: RequestBuffer,
    pub(crate) reply: BytesMut,
    /// A reusable output buffer for `cjson.encode` and `cmsgpack.pack`.
    pub(crate) text: Vec<u8>,
}

impl fmt::Debug for Vm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Vm")
            .field("used_bytes", &self.used_bytes())
            .finish_non_exhaustive()
    }
}

impl Vm {
    /// Creates a VM. `clock`, if given, must return the current time and not a cached one. `seed` seeds `math.random`.
    ///
    /// # Errors
    /// Lua's error message, if there is not enough memory to set up the sandbox.
    pub fn new(clock: Option<fn() -> Instant>, seed: u64) -> Result<Self, String> {
        let mut vm = Self {
            state: State::new(),
            clock,
            lasting: Lasting::default(),
            scripts: HashMap::default(),
            collect_above_bytes: KEPT_GARBAGE_BYTES,
        };
        vm.lasting.random.seed(seed as i32);
        let built = vm.build_sandbox();
        built.map_err(|fault| String::from_utf8_lossy(&fault.text).into_owned())?;
        Ok(vm)
    }

    /// Memory in use, in bytes.
    pub fn used_bytes(&self) -> usize {
        self.state.used_bytes()
    }

    fn build_sandbox(&mut self) -> Result<(), Fault> {
        let stack = &mut self.state.stack();
        stack.push_callback(note_place)?;
        stack.push(Value::String(b"KEYS"))?;
        stack.push(Value::String(b"ARGV"))?;
        if !self
            .state
            .compile(include_bytes!("sandbox.lua"), c"=sandbox", GLOBALS)
        {
            return Err(Fault::of_top(&mut self.state.stack()));
        }
        let stack = &mut self.state.stack();
        let functions: [(_, Callback); _] = [
            ("protect", protect),
            ("missing", missing),
            ("random", libraries::random),
            ("randomseed", libraries::randomseed),
        ];
        let host = stack.push_library(&functions, &[])?;
        stack.set_field_with(host, "libraries", libraries::push_all)?;
        stack.set_field_with(
            host,
            "redis_while_loading",
            libraries::push_redis_while_loading,
        )?;
        let mut context = Context {
            host: None,
            lasting: &mut self.lasting,
            run: &mut Run::new(Limit::begin(None, None)),
        };
        let has_returned = self.state.call(1, 0, &mut context);
        let stack = &mut self.state.stack();
        if !has_returned {
            return Err(Fault::of_top(stack));
        }
        for name in ["function_globals", "function_metatable", "loading_globals"] {
            stack.push_field(PARTS, name)?;
        }
        Ok(())
    }

    /// Pushes the compiled `source`.
    ///
    /// # Errors
    /// The Lua compiler's error message, prefixed with `before`.
    pub(crate) fn compile(
        &mut self,
        source: &[u8],
        name: &CStr,
        globals: Slot,
        before: &str,
    ) -> Result<(), ErrorReply> {
        if self.state.compile(source, name, globals) {
            return Ok(());
        }
        let stack = self.state.stack();
        let text = stack.get(stack.top()).text().unwrap_or_default();
        Err(ErrorReply::quoting(before, &text, ""))
    }

    /// Clears the cache of compiled scripts, and frees their memory.
    pub fn forget_scripts(&mut self) {
        self.scripts = HashMap::default();
        self.lasting
            .anchors
            .release_dropped(&mut self.state.stack());
        self.state.collect_garbage();
        self.collect_above_bytes = KEPT_GARBAGE_BYTES;
    }

    /// Cleans up after a run or a compilation.
    pub(crate) fn clean_up(&mut self) {
        let stack = &mut self.state.stack();
        stack.truncate(BOTTOM);
        pace_collector(stack);
        let Lasting {
            request,
            reply,
            text,
            ..
        } = &mut self.lasting;
        if request
            .capacity_bytes()
            .max(reply.capacity())
            .max(text.capacity())
            > KEPT_BUFFER_BYTES
        {
            (*request, *reply, *text) = Default::default();
        }
        if self.used_bytes() > self.collect_above_bytes {
            self.collect_garbage();
        }
    }

    /// Runs a full collection. Lua 5.1 does not collect when an allocation fails, so one script's garbage
    /// could otherwise make the next run out of memory.
    #[cold]
    pub fn collect_garbage(&mut self) {
        let stack = &mut self.state.stack();
        self.lasting.anchors.release_dropped(stack);
        self.state.collect_garbage();
        if self.used_bytes() > COMPILED_BYTES && !self.scripts.is_empty() {
            self.forget_scripts();
        }
        // The threshold grows with the live size, so that collections cost a constant per allocated byte.
        let alive = self.used_bytes();
        let garbage = KEPT_GARBAGE_BYTES.max(alive / 2);
        self.collect_above_bytes = alive + garbage.min(MEMORY_BYTES.saturating_sub(alive) / 2);
    }
}

pub(crate) fn pace_collector(stack: &Stack<'_>) {
    let is_small = stack.used_bytes() < SMALL_HEAP_BYTES;
    stack.set_collector_pause(if is_small {
        SMALL_HEAP_GARBAGE_PERCENT
    } else {
        GARBAGE_PERCENT
    });
}

/// Makes a table read-only, and returns it.
fn protect(stack: &mut Stack<'_>, _: &mut Context<'_>) -> Result<i32, Raised> {
    stack.set_read_only(1, true);
    Ok(1)
}

/// The `__index` metamethod of the globals. It raises an error when a script reads an undefined global.
fn missing(stack: &mut Stack<'_>, _: &mut Context<'_>) -> Result<i32, Raised> {
    let name = stack.argument(2);
    let name = name.text().unwrap_or(name.type_name().as_bytes().into());
    let before = b"Script attempted to access nonexistent global variable '";
    Err(Raised::text([before, &name[..], b"'"].concat()))
}
