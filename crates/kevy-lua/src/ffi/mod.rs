//! A safe interface to Lua's C API: the only unsafe code of this crate.
//!
//! Lua raises errors with `longjmp`, which must not cross a frame that has destructors. So no [`Stack`] method raises a Lua
//! error: each checks its operands first and triggers no metamethod, and the allocator never refuses while Rust code runs (the
//! stack checks the memory limit itself). Scripts cannot create userdata, so the collector runs no finalizers.

#![allow(unsafe_code, reason = "the leaf that calls C")]

mod stack;

pub(crate) use stack::{Callback, Slot, Stack};

use super::call::Context;
use super::limit::INSTRUCTIONS_PER_LOOK;
use mlua_sys::{self as ffi, lua_State};
use std::alloc::{self, Layout};
use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::ptr;

/// The memory limit of a Lua state. It must be below 1 GiB, so that the lexer's count of `=` signs cannot overflow (CVE-2025-46819).
pub(crate) const MEMORY_BYTES: usize = 256 * 1024 * 1024;
const _: () = assert!(MEMORY_BYTES < 1 << 30);

// SAFETY: the signature is that of the definition in `build/kevy.c`.
unsafe extern "C-unwind" {
    fn kevy_setwatch(raw: *mut lua_State, watch: ffi::lua_CFunction, instructions: c_int);
}

/// The data that a Lua state's allocator and callbacks share.
struct Shared {
    used_bytes: Cell<usize>,
    /// Whether the allocator may refuse a request. It is set only while Lua runs in protected mode, where a failure can be handled.
    may_refuse: Cell<bool>,
    /// The [`Context`] of the [`State::call`] in progress. Lua code runs only during such a call.
    context: Cell<*mut c_void>,
}

/// A Lua interpreter state with the base, string, table and math libraries.
pub(crate) struct State {
    raw: *mut lua_State,
    shared: *mut Shared,
}

// SAFETY: Lua has no thread-local data, and `shared` is reached only through this state.
unsafe impl Send for State {}

impl State {
    /// Creates a state, with the table of globals in the first slot of its stack.
    pub(crate) fn new() -> Self {
        let shared = Box::into_raw(Box::new(Shared {
            used_bytes: Cell::new(0),
            may_refuse: Cell::new(false),
            context: Cell::new(ptr::null_mut()),
        }));
        let (base, string) = (ffi::luaopen_base, ffi::luaopen_string);
        // SAFETY: `shared` outlives the state. Only a lack of memory could fail here, and nothing is refused.
        unsafe {
            let raw = ffi::lua_newstate(allocate, shared.cast());
            for open in [base, string, ffi::luaopen_table, ffi::luaopen_math] {
                ffi::lua_pushcclosure(raw, open, 0);
                ffi::lua_call(raw, 0, 0);
            }
            ffi::lua_pushvalue(raw, ffi::LUA_GLOBALSINDEX);
            Self { raw, shared }
        }
    }

    fn shared(&self) -> &Shared {
        // SAFETY: it is freed when the state is dropped.
        unsafe { &*self.shared }
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.shared().used_bytes.get()
    }

    pub(crate) fn stack(&mut self) -> Stack<'_> {
        // SAFETY: the state is open.
        let top = unsafe { ffi::lua_gettop(self.raw) };
        Stack::new(self.raw, self.shared(), top, 0)
    }

    /// Calls the function below the top `count` arguments, and replaces them all with its result or its
    /// error. Returns `true` on success. `handler` is the stack slot of the error handler, or 0 for none.
    pub(crate) fn call(&mut self, count: c_int, handler: Slot, context: &mut Context<'_>) -> bool {
        let function = self.stack().top() - count;
        assert!(count >= 0 && (0..function).contains(&handler));
        self.shared().context.set(ptr::from_mut(context).cast());
        self.shared().may_refuse.set(true);
        // SAFETY: the function, the arguments and the handler are on the stack, and the call is protected.
        let status = unsafe {
            kevy_setwatch(self.raw, stack::watch, INSTRUCTIONS_PER_LOOK.into());
            ffi::lua_pcall(self.raw, count, 1, handler)
        };
        self.shared().may_refuse.set(false);
        status == 0
    }

    /// Compiles `source`, and pushes either the function or the error message. Returns `true` on success. The
    /// function uses the table at `globals` as its environment.
    pub(crate) fn compile(&mut self, source: &[u8], name: &CStr, globals: Slot) -> bool {
        let (raw, text) = (self.raw, source.as_ptr().cast());
        let mut stack = self.stack();
        assert!(stack.is_table(globals) && stack.reserve(2).is_ok());
        self.shared().may_refuse.set(true);
        // SAFETY: there is room for the result, and the parser is protected and runs no code.
        let status = unsafe { ffi::luaL_loadbuffer(raw, text, source.len(), name.as_ptr()) };
        self.shared().may_refuse.set(false);
        if status == 0 {
            // SAFETY: there is room for the copy, which is a table, and the function is below it.
            unsafe {
                ffi::lua_pushvalue(raw, globals);
                ffi::lua_setfenv(raw, -2);
            }
        }
        status == 0
    }

    pub(crate) fn collect_garbage(&mut self) {
        // SAFETY: the state is open, and the collector does not raise.
        unsafe { ffi::lua_gc(self.raw, ffi::LUA_GCCOLLECT, 0) };
    }
}

impl Drop for State {
    fn drop(&mut self) {
        // SAFETY: both were made by `new`, and nothing uses `shared` once the state is closed.
        unsafe {
            ffi::lua_close(self.raw);
            drop(Box::from_raw(self.shared));
        }
    }
}

/// Lua's allocator.
// SAFETY: Lua passes the `Shared` of its state, and a block of `old` bytes from this function, or null and 0.
unsafe extern "C" fn allocate(
    shared: *mut c_void,
    block: *mut c_void,
    old: usize,
    new: usize,
) -> *mut c_void {
    // SAFETY: see above.
    let shared = unsafe { &*shared.cast::<Shared>() };
    let used = (shared.used_bytes.get() - old).saturating_add(new);
    if used > MEMORY_BYTES && new > old && shared.may_refuse.get() {
        return ptr::null_mut();
    }
    shared.used_bytes.set(used);
    // SAFETY: sizes are near the limit at most, no size is 0, and a block is released with the layout that it has.
    unsafe {
        let layout = |bytes| Layout::from_size_align_unchecked(bytes, align_of::<f64>());
        let block = match (old, new) {
            (0, 0) => return ptr::null_mut(),
            (0, _) => alloc::alloc(layout(new)),
            (_, 0) => {
                alloc::dealloc(block.cast(), layout(old));
                return ptr::null_mut();
            }
            _ => alloc::realloc(block.cast(), layout(old), new),
        };
        if block.is_null() && !shared.may_refuse.get() {
            alloc::handle_alloc_error(layout(new));
        }
        block.cast()
    }
}
