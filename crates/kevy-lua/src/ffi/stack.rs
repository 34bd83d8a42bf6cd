//! The Lua stack, through which Rust and Lua exchange values, and the entry points through which Lua calls Rust.

use super::{MEMORY_BYTES, Shared};
use crate::call::Context;
use crate::raised::Raised;
use crate::value::{Frame, Value};
use mlua_sys::{self as ffi, lua_State};
use std::ffi::{CStr, c_int, c_void};
use std::{mem, ptr, slice};

// In `build/kevy.c`.
// SAFETY: the signatures are those of the definitions.
unsafe extern "C-unwind" {
    fn kevy_throw(raw: *mut lua_State) -> !;
    fn kevy_setreadonly(raw: *mut lua_State, slot: Slot, is_read_only: c_int);
    fn kevy_iswritable(raw: *mut lua_State, slot: Slot) -> c_int;
    fn kevy_hasnodes(raw: *mut lua_State, slot: Slot) -> c_int;
}

/// A 1-based index into a [`Stack`].
pub(crate) type Slot = c_int;
/// A function that scripts can call. Returns how many values on top of the stack are its results.
pub(crate) type Callback = fn(&mut Stack<'_>, &mut Context<'_>) -> Result<c_int, Raised>;

/// Returns the shared data and the script context of a Lua state, for a Rust function that Lua has called.
// SAFETY: the caller is called by Lua, hence within `State::call`, and drops both references before it returns.
unsafe fn surroundings<'a>(raw: *mut lua_State) -> (&'a Shared, &'a mut Context<'a>) {
    let mut shared = ptr::null_mut();
    // SAFETY: `State::call` has lent the context. Callbacks cannot call Lua, so there is one borrower at a time.
    unsafe {
        ffi::lua_getallocf(raw, &raw mut shared);
        let shared = &*shared.cast::<Shared>();
        (shared, &mut *shared.context.get().cast())
    }
}

// SAFETY: called by Lua only.
pub(super) unsafe extern "C-unwind" fn watch(raw: *mut lua_State) -> c_int {
    // SAFETY: see above. The stack is empty and not mutable, so the interpreter's pointers into it stay valid.
    let (shared, context) = unsafe { surroundings(raw) };
    context.watch(&Stack::new(raw, shared, 0, 0))
}

// SAFETY: called by Lua only, as a closure made by `Stack::bind_callback`.
unsafe extern "C-unwind" fn enter_callback(raw: *mut lua_State) -> c_int {
    // SAFETY: see above: the first upvalue is a `Callback`.
    let ((shared, context), callback, count) = unsafe {
        let callback = ffi::lua_touserdata(raw, ffi::lua_upvalueindex(1));
        let callback = mem::transmute::<*mut c_void, Callback>(callback);
        (surroundings(raw), callback, ffi::lua_gettop(raw))
    };
    shared.may_refuse.set(false);
    let mut stack = Stack::new(raw, shared, count, count);
    (stack.room, stack.is_callback) = (count + ffi::LUA_MINSTACK, true);
    let ended = callback(&mut stack, context).map_err(|raised| {
        stack.truncate(count);
        raised.push(&mut stack).is_ok() && stack.top > count
    });
    shared.may_refuse.set(true);
    match ended {
        Ok(results) => results.clamp(0, stack.top),
        // SAFETY: the error is on top of the stack, and nothing in this frame has a destructor.
        Err(true) => unsafe { ffi::lua_error(raw) },
        Err(false) => unsafe { kevy_throw(raw) },
    }
}

/// A view of the Lua stack: either the top-level stack, or the frame of one [`Callback`] call.
pub(crate) struct Stack<'a> {
    raw: *mut lua_State,
    shared: &'a Shared,
    top: Slot,
    /// The highest stack index for which Lua has reserved space.
    room: Slot,
    /// The number of arguments. Their slots are never changed or popped.
    arguments: Slot,
    /// The slots up to this one cannot be popped. During `for_each_pair` it is above `arguments`, to protect
    /// the table and the current key.
    floor: Slot,
    is_callback: bool,
}

impl<'a> Stack<'a> {
    pub(super) fn new(raw: *mut lua_State, shared: &'a Shared, top: Slot, arguments: Slot) -> Self {
        Self {
            raw,
            shared,
            top,
            room: top,
            arguments,
            floor: arguments,
            is_callback: false,
        }
    }

    pub(crate) fn top(&self) -> Slot {
        self.top
    }

    pub(crate) fn arguments(&self) -> Slot {
        self.arguments
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.shared.used_bytes.get()
    }

    /// Makes each garbage collection cycle start when memory reaches `percent` percent of its size after the previous cycle.
    pub(crate) fn set_collector_pause(&self, percent: c_int) {
        // SAFETY: this only stores the number.
        unsafe { ffi::lua_gc(self.raw, ffi::LUA_GCSETPAUSE, percent) };
    }

    /// Returns the call frame at `level`, where 0 is the running function and 1 its caller.
    pub(crate) fn frame(&self, level: c_int) -> Option<Frame> {
        // SAFETY: zeros are valid for every field; these options push nothing, and yield strings that end with 0 or null.
        unsafe {
            let mut info: ffi::lua_Debug = mem::zeroed();
            if ffi::lua_getstack(self.raw, level, &raw mut info) == 0 {
                return None;
            }
            ffi::lua_getinfo(self.raw, c"nSl".as_ptr(), &raw mut info);
            let text = |text| CStr::from_ptr(text).to_bytes();
            Some(Frame {
                is_native: text(info.what) == b"C",
                is_method: text(info.namewhat) == b"method",
                name: (!info.name.is_null()).then(|| text(info.name).to_vec()),
                source: text(info.source).to_vec(),
                short_source: text(info.short_src.as_ptr()).to_vec(),
                line: info.currentline,
            })
        }
    }

    /// The value at `slot`; nil if there is none.
    #[inline]
    pub(crate) fn get(&self, slot: Slot) -> Value<'_> {
        // SAFETY: nothing is popped while `self` is borrowed.
        unsafe { self.read(slot, self.top) }
    }

    /// Returns the argument at this 1-based position, or nil if there is none.
    #[inline]
    pub(crate) fn argument(&self, slot: Slot) -> Value<'a> {
        // SAFETY: arguments are never popped.
        unsafe { self.read(slot, self.arguments) }
    }

    #[inline]
    // SAFETY: the caller keeps the slots up to `last` for `'b`; Lua does not move strings.
    unsafe fn read<'b>(&self, slot: Slot, last: Slot) -> Value<'b> {
        if slot < 1 || slot > last {
            return Value::Nil;
        }
        // SAFETY: the slot exists, and is read as the type that it has.
        unsafe {
            match ffi::lua_type(self.raw, slot) {
                ffi::LUA_TNIL => Value::Nil,
                ffi::LUA_TBOOLEAN => Value::Boolean(ffi::lua_toboolean(self.raw, slot) != 0),
                ffi::LUA_TNUMBER => Value::Number(ffi::lua_tonumber(self.raw, slot)),
                ffi::LUA_TSTRING => {
                    let mut length = 0;
                    let text = ffi::lua_tolstring(self.raw, slot, &raw mut length);
                    Value::String(slice::from_raw_parts(text.cast(), length))
                }
                ffi::LUA_TTABLE => Value::Table,
                ffi::LUA_TFUNCTION => Value::Function,
                ffi::LUA_TTHREAD => Value::Thread,
                _ => Value::Null,
            }
        }
    }

    /// Returns the value at `slot` as a number, if it is a number or a numeric string.
    pub(crate) fn number(&self, slot: Slot) -> Option<f64> {
        // SAFETY: the slot exists, and is not changed.
        let is_number = self.has(slot) && unsafe { ffi::lua_isnumber(self.raw, slot) } != 0;
        is_number.then(|| unsafe { ffi::lua_tonumber(self.raw, slot) })
    }

    fn has(&self, slot: Slot) -> bool {
        slot >= 1 && slot <= self.top
    }

    pub(super) fn is_table(&self, slot: Slot) -> bool {
        // SAFETY: the slot exists.
        self.has(slot) && unsafe { ffi::lua_type(self.raw, slot) } == ffi::LUA_TTABLE
    }

    /// Whether the value is a table with a hash part. If not, it has no named fields, and lookups can be skipped.
    pub(crate) fn may_have_fields(&self, table: Slot) -> bool {
        // SAFETY: the slot exists.
        self.has(table) && unsafe { kevy_hasnodes(self.raw, table) } != 0
    }

    /// Pops the values above `top`.
    #[inline]
    pub(crate) fn truncate(&mut self, top: Slot) {
        assert!(top >= self.floor && top <= self.top);
        self.top = top;
        // SAFETY: the stack shrinks.
        unsafe { ffi::lua_settop(self.raw, top) };
    }

    #[inline]
    pub(super) fn reserve(&mut self, slots: c_int) -> Result<(), Raised> {
        if self.top + slots > self.room {
            // SAFETY: it reports a failure by its result.
            if unsafe { ffi::lua_checkstack(self.raw, ffi::LUA_MINSTACK) } == 0 {
                return Err(Raised::text("stack overflow"));
            }
            self.room = self.top + ffi::LUA_MINSTACK;
        }
        Ok(())
    }

    /// Checks the memory limit, reserves a slot, and calls `push`, which must push one value that allocates about `bytes`.
    #[inline]
    fn grow(&mut self, bytes: usize, push: impl FnOnce(*mut lua_State)) -> Result<Slot, Raised> {
        if bytes > 0 && self.used_bytes().saturating_add(bytes) > MEMORY_BYTES {
            return Err(Raised::OutOfMemory);
        }
        self.reserve(1)?;
        push(self.raw);
        self.top += 1;
        Ok(self.top)
    }

    /// Pushes a value. `Value::Table` creates an empty table, and `Value::Function` and `Value::Thread` push nil.
    #[inline]
    pub(crate) fn push(&mut self, value: Value<'_>) -> Result<Slot, Raised> {
        let bytes = match value {
            Value::String(text) => text.len() + 1,
            Value::Table => 1,
            _ => 0,
        };
        // SAFETY: `grow` has made room.
        self.grow(bytes, |raw| unsafe {
            match value {
                Value::Boolean(value) => ffi::lua_pushboolean(raw, value.into()),
                Value::Number(number) => ffi::lua_pushnumber(raw, number),
                Value::String(text) => ffi::lua_pushlstring_(raw, text.as_ptr().cast(), text.len()),
                Value::Table => ffi::lua_createtable(raw, 0, 0),
                Value::Null => ffi::lua_pushlightuserdata(raw, ptr::null_mut()),
                Value::Nil | Value::Function | Value::Thread => ffi::lua_pushnil(raw),
            }
        })
    }

    /// Pushes an empty table with capacity for `length` array elements and `fields` other keys.
    #[inline]
    pub(crate) fn push_table(&mut self, length: usize, fields: u8) -> Result<Slot, Raised> {
        // SAFETY: `grow` has made room, and has refused a length that Lua would.
        self.grow(length.saturating_mul(16).max(1), |raw| unsafe {
            ffi::lua_createtable(raw, length as c_int, fields.into());
        })
    }

    pub(crate) fn push_copy(&mut self, slot: Slot) -> Result<Slot, Raised> {
        assert!(self.has(slot));
        // SAFETY: `grow` has made room, and the slot exists.
        self.grow(0, |raw| unsafe { ffi::lua_pushvalue(raw, slot) })
    }

    /// Replaces the top value with a Lua function that runs `callback`. The value becomes an upvalue, which `push_bound` retrieves.
    pub(crate) fn bind_callback(&mut self, callback: Callback) -> Result<(), Raised> {
        assert!(self.top > self.floor);
        // SAFETY: `grow` has made room. The closure takes the place of both upvalues.
        self.grow(1, |raw| unsafe {
            ffi::lua_pushlightuserdata(raw, callback as *mut c_void);
            ffi::lua_insert(raw, -2);
            ffi::lua_pushcclosure(raw, enter_callback, 2);
        })?;
        self.top -= 1;
        Ok(())
    }

    /// Pushes the upvalue that `bind_callback` attached to the running callback.
    pub(crate) fn push_bound(&mut self) -> Result<Slot, Raised> {
        assert!(self.is_callback);
        // SAFETY: `grow` has made room, and the closure has this upvalue.
        self.grow(0, |raw| unsafe {
            ffi::lua_pushvalue(raw, ffi::lua_upvalueindex(2));
        })
    }

    /// Pops a value into the Lua registry, and returns its reference number. The value stays alive until `release`.
    pub(crate) fn keep(&mut self) -> Result<c_int, Raised> {
        assert!(self.top > self.floor);
        self.reserve(1)?;
        self.top -= 1;
        // SAFETY: there are a value and room for one more, and the registry is writable.
        Ok(unsafe { ffi::luaL_ref(self.raw, ffi::LUA_REGISTRYINDEX) })
    }

    pub(crate) fn push_kept(&mut self, number: c_int) -> Result<Slot, Raised> {
        // SAFETY: `grow` has made room.
        self.grow(0, |raw| unsafe {
            ffi::lua_rawgeti_(raw, ffi::LUA_REGISTRYINDEX, number);
        })
    }

    pub(crate) fn release(&mut self, number: c_int) {
        if self.reserve(1).is_ok() {
            // SAFETY: there is room for one value, and the registry is writable.
            unsafe { ffi::luaL_unref(self.raw, ffi::LUA_REGISTRYINDEX, number) };
        }
    }

    #[inline]
    pub(crate) fn push_element(&mut self, table: Slot, index: c_int) -> Result<Slot, Raised> {
        assert!(self.is_table(table));
        // SAFETY: `grow` has made room, and the slot has a table.
        self.grow(0, |raw| unsafe { ffi::lua_rawgeti_(raw, table, index) })
    }

    pub(crate) fn push_field(&mut self, table: Slot, name: &str) -> Result<Slot, Raised> {
        assert!(self.is_table(table));
        let slot = self.push(Value::String(name.as_bytes()))?;
        // SAFETY: the slot has a table, and the value takes the place of the key.
        unsafe { ffi::lua_rawget_(self.raw, table) };
        Ok(slot)
    }

    /// Checks that `table` may be written, and lowers `top` by the number of `operands` that the write will pop.
    #[inline]
    fn begin_store(&mut self, table: Slot, operands: c_int) -> Result<(), Raised> {
        // No table may be written during a traversal, which could invalidate its current key.
        assert!(self.floor == self.arguments && self.top - operands >= self.floor);
        // SAFETY: the slot exists.
        assert!(self.has(table) && unsafe { kevy_iswritable(self.raw, table) } != 0);
        if self.used_bytes() > MEMORY_BYTES {
            return Err(Raised::OutOfMemory);
        }
        self.top -= operands;
        Ok(())
    }

    /// Pops a value, and stores it at `index` in a writable table.
    #[inline]
    pub(crate) fn set_element(&mut self, table: Slot, index: c_int) -> Result<(), Raised> {
        self.begin_store(table, 1)?;
        // SAFETY: `begin_store` has checked the operands. Within the memory limit no table overflows.
        unsafe { ffi::lua_rawseti_(self.raw, table, index) };
        Ok(())
    }

    /// Pops a value and the key below it, and stores the pair in a writable table.
    #[inline]
    pub(crate) fn set_pair(&mut self, table: Slot) -> Result<(), Raised> {
        match self.get(self.top - 1) {
            Value::Nil => return Err(Raised::Bare("table index is nil")),
            Value::Number(key) if key.is_nan() => return Err(Raised::Bare("table index is NaN")),
            _ => self.begin_store(table, 2)?,
        }
        // SAFETY: the key is valid, and `begin_store` has checked the rest. Within the memory limit no table overflows.
        unsafe { ffi::lua_rawset(self.raw, table) };
        Ok(())
    }

    /// Pops a table, and makes it the metatable of a writable table.
    pub(crate) fn set_metatable(&mut self, table: Slot) -> Result<(), Raised> {
        assert!(self.is_table(self.top));
        self.begin_store(table, 1)?;
        // SAFETY: both slots have tables, and `begin_store` has checked the rest. It allocates nothing.
        unsafe { ffi::lua_setmetatable(self.raw, table) };
        Ok(())
    }

    /// Pushes the metatable of a table, if it has one.
    #[inline]
    pub(crate) fn push_metatable(&mut self, table: Slot) -> Result<Option<Slot>, Raised> {
        assert!(self.is_table(table));
        self.reserve(1)?;
        // SAFETY: the slot has a table, and there is room for the one value that may be pushed.
        let has_one = unsafe { ffi::lua_getmetatable(self.raw, table) } != 0;
        self.top += c_int::from(has_one);
        Ok(has_one.then_some(self.top))
    }

    /// Returns the length of a table, like Lua's `#` operator.
    pub(crate) fn length(&self, table: Slot) -> usize {
        assert!(self.is_table(table));
        // SAFETY: the slot has a table.
        unsafe { ffi::lua_objlen(self.raw, table) }
    }

    pub(crate) fn set_read_only(&mut self, table: Slot, is_read_only: bool) {
        assert!(self.has(table));
        // SAFETY: the slot exists.
        unsafe { kevy_setreadonly(self.raw, table, is_read_only.into()) };
    }

    /// Calls `visit` for each pair of a table, until it returns `false`. It gets the key's slot, and the
    /// value is in the next slot. `visit` must not modify any table.
    #[inline]
    pub(crate) fn for_each_pair(
        &mut self,
        table: Slot,
        mut visit: impl FnMut(&mut Self, Slot) -> Result<bool, Raised>,
    ) -> Result<(), Raised> {
        assert!(self.is_table(table));
        self.reserve(2)?;
        let key = self.push(Value::Nil)?;
        let (floor, mut visited) = (mem::replace(&mut self.floor, key), Ok(true));
        // SAFETY: there is room for a pair. The key is nil or one of the table: `floor` protects it and the table.
        while matches!(visited, Ok(true)) && unsafe { ffi::lua_next(self.raw, table) } != 0 {
            self.top = key + 1;
            visited = visit(self, key);
            self.truncate(key);
        }
        self.floor = floor;
        self.truncate(key - 1);
        visited.map(drop)
    }
}
