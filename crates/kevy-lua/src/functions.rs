//! Libraries of functions (<https://redis.io/docs/latest/develop/programmability/functions-intro/>): code that stays, by names.
//!
//! Every shard holds all of them and logs each change to them, as part of one transaction over all shards.

use super::fault::{Fault, compile_error};
use super::flags::{self, INVALID_NAME, ScriptFlags, valid_name};
use super::raised::Raised;
use bytes::Bytes;
use kevy_proto::resp::ErrorReply;
use mlua::{Lua, MultiValue, RegistryKey, Table, Value};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How many functions a library has at most.
const FUNCTIONS_PER_LIBRARY: usize = 65_536;
/// What a function costs beside its names, in bytes, by estimate.
const FUNCTION_OVERHEAD_BYTES: usize = 96;

/// A function.
#[derive(Clone, Debug)]
pub struct Registered {
    /// Its name.
    pub name: String,
    /// What it says it does.
    pub description: Option<String>,
    /// What it says of itself.
    pub flags: ScriptFlags,
    /// Lua's registry has it: values of Lua in hand are few.
    pub(crate) callback: Arc<RegistryKey>,
}

/// A library.
#[derive(Clone, Debug)]
pub struct Library {
    /// All of its text.
    pub code: Bytes,
    /// In the order in which they were registered.
    pub functions: Vec<Registered>,
}

/// All libraries of a shard.
#[derive(Clone, Debug, Default)]
pub struct Libraries {
    by_name: BTreeMap<String, Library>,
    /// Which library has which function, by its name in lower case.
    owners: BTreeMap<String, String>,
}

impl Library {
    /// Its function of this name, in any case.
    pub fn function(&self, name: &[u8]) -> Option<&Registered> {
        self.functions
            .iter()
            .find(|function| function.name.as_bytes().eq_ignore_ascii_case(name))
    }
}

impl Libraries {
    /// The library of this name.
    pub fn get(&self, name: &str) -> Option<&Library> {
        self.by_name.get(name)
    }

    /// The library that has the function of this name, in any case, and its name.
    pub fn library_of(&self, function: &[u8]) -> Option<(&str, &Library)> {
        let name = self
            .owners
            .get(&String::from_utf8_lossy(function).to_lowercase())?;
        Some((name, self.get(name)?))
    }

    /// The function of this name, in any case.
    pub fn function(&self, name: &[u8]) -> Option<&Registered> {
        self.library_of(name)?.1.function(name)
    }

    /// All libraries, by their names.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Library)> {
        self.by_name
            .iter()
            .map(|(name, library)| (name.as_str(), library))
    }

    /// How many libraries there are.
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Whether there is no library.
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// How many functions there are.
    pub fn functions(&self) -> usize {
        self.owners.len()
    }

    /// What they need, in bytes, by estimate.
    pub fn len_bytes(&self) -> usize {
        let of_functions = |library: &Library| {
            let names = library.functions.iter().map(|function| function.name.len());
            names
                .map(|bytes| bytes + FUNCTION_OVERHEAD_BYTES)
                .sum::<usize>()
        };
        let libraries = self.by_name.iter();
        libraries
            .map(|(name, library)| name.len() + library.code.len() + of_functions(library))
            .sum()
    }

    /// Adds a library; an old one of its name goes.
    ///
    /// # Errors
    /// There is one of its name and it is not to be replaced, or another library has one of its functions.
    pub fn add(&mut self, name: &str, library: Library, replace: bool) -> Result<(), ErrorReply> {
        if self.by_name.contains_key(name) && !replace {
            return Err(ErrorReply::quoting(
                "ERR Library '",
                name.as_bytes(),
                "' already exists",
            ));
        }
        for function in &library.functions {
            let owner = self.owners.get(&function.name.to_lowercase());
            if owner.is_some_and(|owner| owner != name) {
                return Err(ErrorReply::quoting(
                    "ERR Function ",
                    function.name.as_bytes(),
                    " already exists",
                ));
            }
        }
        self.remove(name);
        for function in &library.functions {
            let lower = function.name.to_lowercase();
            self.owners.insert(lower, name.to_owned());
        }
        self.by_name.insert(name.to_owned(), library);
        Ok(())
    }

    /// Removes a library; whether there was one.
    pub fn remove(&mut self, name: &str) -> bool {
        self.owners.retain(|_, owner| owner != name);
        self.by_name.remove(name).is_some()
    }

    /// Removes all.
    pub fn clear(&mut self) {
        *self = Self::default();
    }
}

/// What the code that is being loaded has registered so far.
#[derive(Debug, Default)]
pub(super) struct Registering(Mutex<Vec<Registered>>);

impl super::sandbox::Vm {
    /// Runs the code of a library; its name and what it has registered.
    ///
    /// # Errors
    /// The code is wrong, or registers nothing.
    pub fn load_library(&self, source: &[u8]) -> Result<(String, Library), ErrorReply> {
        let (name, code) = flags::of_library(source)?;
        let environment = &self.function_environment;
        let chunk = self
            .compile(code, "@user_function", environment)
            .map_err(|error| compile_error("ERR Error compiling function: ", &error))?;
        self.lua.set_app_data(Registering::default());
        self.begin();
        self.limit.be_quick();
        let ran = self.while_loading(|| self.run.call::<(bool, Value)>(chunk));
        let ended = self.limit.ended();
        let failed = match ran {
            _ if ended.is_some() => ended.map(|end| end.text().as_bytes().to_vec()),
            Ok(Ok((true, _))) => None,
            Ok(Ok((false, fault))) => Some(Fault::new(self, &fault).text),
            Ok(Err(error)) | Err(error) => Some(format!("ERR {error}").into_bytes()),
        };
        self.end();
        // Callbacks of libraries that are gone.
        self.lua.expire_registry_values();
        let registered = self.lua.remove_app_data::<Registering>();
        if let Some(text) = failed {
            let before = "ERR Error registering functions: ";
            return Err(ErrorReply::quoting(before, &text, ""));
        }
        let functions = registered.unwrap_or_default().0.into_inner();
        if functions.is_empty() {
            return Err(ErrorReply::text("ERR No functions registered"));
        }
        let code = Bytes::copy_from_slice(source);
        Ok((name, Library { code, functions }))
    }
}

fn fault(text: &str) -> mlua::Error {
    Raised::reply(format!("ERR {text}"))
}

/// `redis.register_function`.
pub(super) fn register(lua: &Lua, values: MultiValue) -> mlua::Result<()> {
    let function = match values.len() {
        1 => match values.front() {
            Some(Value::Table(named)) => of_table(lua, named)?,
            _ => {
                return Err(fault(
                    "calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).",
                ));
            }
        },
        2 => {
            let name = text_of(lua, values.front().cloned().unwrap_or(Value::Nil))?;
            let name = name.ok_or_else(|| {
                fault("first argument to redis.register_function must be a string")
            })?;
            let Some(Value::Function(callback)) = values.get(1) else {
                return Err(fault(
                    "second argument to redis.register_function must be a function",
                ));
            };
            Registered {
                name: checked_name(&name)?,
                description: None,
                flags: ScriptFlags::default(),
                callback: Arc::new(lua.create_registry_value(callback)?),
            }
        }
        _ => {
            return Err(fault(
                "wrong number of arguments to redis.register_function",
            ));
        }
    };
    let Some(registering) = lua.app_data_ref::<Registering>() else {
        return Err(fault(
            "redis.register_function can only be called on FUNCTION LOAD command",
        ));
    };
    let mut functions = registering.0.lock();
    let same = |known: &Registered| known.name.eq_ignore_ascii_case(&function.name);
    if functions.iter().any(same) {
        return Err(fault("Function already exists in the library"));
    }
    if functions.len() >= FUNCTIONS_PER_LIBRARY {
        return Err(fault("too many functions in one library"));
    }
    functions.push(function);
    Ok(())
}

fn checked_name(name: &[u8]) -> mlua::Result<String> {
    valid_name(name).ok_or_else(|| Raised::reply(INVALID_NAME))
}

/// A string, or a number as text.
fn text_of(lua: &Lua, value: Value) -> mlua::Result<Option<Vec<u8>>> {
    let text = lua.coerce_string(value)?;
    Ok(text.map(|text| text.as_bytes().to_vec()))
}

fn of_table(lua: &Lua, named: &Table) -> mlua::Result<Registered> {
    let (mut name, mut description, mut callback) = (None, None, None);
    let mut flags = ScriptFlags::default();
    for pair in named.pairs::<Value, Value>() {
        let (key, value) = pair?;
        let Value::String(key) = key else {
            return Err(fault("unknown argument given to redis.register_function"));
        };
        match &*key.as_bytes() {
            b"function_name" => {
                let given = text_of(lua, value)?;
                name = Some(given.ok_or_else(|| {
                    fault(
                        "function_name argument given to redis.register_function must be a string",
                    )
                })?);
            }
            b"description" => {
                let given = text_of(lua, value)?;
                let given = given.ok_or_else(|| {
                    fault("description argument given to redis.register_function must be a string")
                })?;
                description = Some(String::from_utf8_lossy(&given).into_owned());
            }
            b"callback" => {
                let Value::Function(function) = value else {
                    return Err(fault(
                        "callback argument given to redis.register_function must be a function",
                    ));
                };
                callback = Some(Arc::new(lua.create_registry_value(function)?));
            }
            b"flags" => flags = flags_of(&value)?,
            _ => return Err(fault("unknown argument given to redis.register_function")),
        }
    }
    let name =
        name.ok_or_else(|| fault("redis.register_function must get a function name argument"))?;
    let callback =
        callback.ok_or_else(|| fault("redis.register_function must get a callback argument"))?;
    Ok(Registered {
        name: checked_name(&name)?,
        description,
        flags,
        callback,
    })
}

fn flags_of(value: &Value) -> mlua::Result<ScriptFlags> {
    let Value::Table(list) = value else {
        return Err(fault(
            "flags argument to redis.register_function must be a table representing function flags",
        ));
    };
    let mut flags = ScriptFlags::default();
    for index in 1usize.. {
        let flag = match list.raw_get(index)? {
            Value::Nil => break,
            Value::String(name) => ScriptFlags::named(&name.as_bytes()),
            _ => None,
        };
        flags = flags.with(flag.ok_or_else(|| fault("unknown flag given"))?);
    }
    Ok(flags)
}
