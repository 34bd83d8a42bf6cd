//! A safe interface to Lua's C API: the only unsafe code of this crate.
//!
//! Lua raises errors with `longjmp`, which must not cross a frame that has destructors. So no call of a [`Stack`] raises:
//! it checks its operands first, touches no metatable, and the allocator refuses nothing while Rust is at work (the stack
//! checks the memory limit itself). Scripts cannot make userdata, so the collector runs no finalizer.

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

/// How much memory a state may have, in bytes. Below 1 GiB, the lexer's count of `=` cannot overflow (CVE-2025-46819).
pub(crate) const MEMORY_BYTES: usize = 256 * 1024 * 1024;
const _: () = assert!(MEMORY_BYTES < 1 << 30);

// SAFETY: the signature is that of the definition in `build/kevy.c`.
unsafe extern "C-unwind" {
    fn kevy_setwatch(raw: *mut lua_State, watch: ffi::lua_CFunction, instructions: c_int);
}

/// What the allocator and the callbacks of a state share.
struct Shared {
    used_bytes: Cell<usize>,
    /// Set while Lua code runs, which can handle a failed allocation.
    may_refuse: Cell<bool>,
    /// The [`Context`] of the [`State::call`] in progress. Code runs only within that.
    context: Cell<*mut c_void>,
}

/// A Lua with its base, string, table and math libraries.
pub(crate) struct State {
    raw: *mut lua_State,
    shared: *mut Shared,
}

// SAFETY: Lua has no thread-local data, and `shared` is reached only through this state.
unsafe impl Send for State {}

impl State {
    /// A state whose stack holds the table of globals.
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

    /// Replaces a function and its `count` arguments by its result or its error; whether it has returned.
    /// `handler` is the slot of the error handler, or 0.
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

    /// Pushes the compiled `source`, whose globals are the table at `globals`, or the error; whether it has compiled.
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
