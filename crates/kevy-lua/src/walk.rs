//! Goes through tables that are nested in each other, without recursion (our own stack is not without end) and with few values
//! of Lua in hand at a time (mlua holds at most about 8000).

use mlua::{Function, Lua, Table, Value};

/// Where a walk is in one table.
pub(crate) struct Walk {
    table: Table,
    at: At,
}

enum At {
    /// Elements from this index on, up to a last one or to the first that is nil.
    Elements(usize, Option<usize>),
    /// The pairs behind this key.
    Pairs(Value),
}

/// What comes next in a table.
pub(crate) enum Item {
    Element(Value),
    Pair(Value, Value),
}

impl Walk {
    /// Over the elements 1 to `length`; without one up to the first that is nil.
    pub(crate) fn elements(table: Table, length: Option<usize>) -> Self {
        Self {
            table,
            at: At::Elements(1, length),
        }
    }

    /// Over all pairs.
    pub(crate) fn pairs(table: Table) -> Self {
        Self {
            table,
            at: At::Pairs(Value::Nil),
        }
    }

    /// Whether nothing was taken yet.
    pub(crate) fn is_at_begin(&self) -> bool {
        match &self.at {
            At::Elements(index, _) => *index == 1,
            At::Pairs(key) => key.is_nil(),
        }
    }

    /// What comes next; `next` is Lua's function of this name.
    ///
    /// # Errors
    /// What Lua says: the table was changed meanwhile.
    pub(crate) fn next(&mut self, next: &Function) -> mlua::Result<Option<Item>> {
        match &mut self.at {
            At::Elements(index, last) => {
                let element: Value = self.table.raw_get(*index)?;
                let is_over = match last {
                    Some(last) => *index > *last,
                    None => element.is_nil(),
                };
                *index += 1;
                Ok((!is_over).then_some(Item::Element(element)))
            }
            At::Pairs(key) => {
                let (found, value): (Value, Value) = next.call((&self.table, &*key))?;
                if found.is_nil() {
                    return Ok(None);
                }
                *key = found.clone();
                Ok(Some(Item::Pair(found, value)))
            }
        }
    }
}

/// Lua's own `next`, which no script can replace.
pub(crate) fn next_function(lua: &Lua) -> mlua::Result<Function> {
    lua.globals().raw_get("next")
}
