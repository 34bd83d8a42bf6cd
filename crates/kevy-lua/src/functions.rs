//! The libraries of named functions that `FUNCTION LOAD` creates
//! (<https://redis.io/docs/latest/develop/programmability/functions-intro/>).
//!
//! Every shard holds all libraries. Each change to them is logged as part of one transaction over all shards.

use super::call::{Context, Run};
use super::fault::Fault;
use super::ffi::{Slot, Stack};
use super::flags::{self, INVALID_NAME, ScriptFlags, valid_name};
use super::limit::Limit;
use super::raised::{Raised, check_size};
use super::run::Code;
use super::sandbox::{ERROR_HANDLER, FUNCTION_GLOBALS, FUNCTION_METATABLE, LOADING_GLOBALS, Vm};
use super::value::Value;
use bytes::Bytes;
use kevy_proto::resp::ErrorReply;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// How many functions a library has at most.
const FUNCTIONS_PER_LIBRARY: usize = 65_536;
/// The estimated memory of a function, excluding its name.
const FUNCTION_OVERHEAD_BYTES: usize = 96;

/// A function that a library registered with `redis.register_function`.
#[derive(Clone, Debug)]
pub struct Registered {
    /// Its name.
    pub name: String,
    /// The description that the function was registered with.
    pub description: Option<String>,
    /// The flags that the function was registered with.
    pub flags: ScriptFlags,
    pub(crate) code: Code,
}

/// A loaded function library.
#[derive(Clone, Debug)]
pub struct Library {
    /// The full source, including the `#!` line.
    pub code: Bytes,
    /// The library's functions, in registration order.
    pub functions: Vec<Registered>,
}

/// All libraries of a shard.
#[derive(Clone, Debug, Default)]
pub struct Libraries {
    by_name: BTreeMap<String, Library>,
    /// Maps each function's lowercase name to the name of its library.
    owners: BTreeMap<String, String>,
    bytes: usize,
}

impl Library {
    fn len_bytes(&self, name: &str) -> usize {
        let functions = self.functions.iter();
        let functions = functions.map(|function| function.name.len() + FUNCTION_OVERHEAD_BYTES);
        name.len() + self.code.len() + functions.sum::<usize>()
    }

    /// Finds one of the library's functions by name, ignoring case.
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

    /// Finds the library that defines `function`, ignoring case. Returns the library's name and the library.
    pub fn library_of(&self, function: &[u8]) -> Option<(&str, &Library)> {
        let name = self
            .owners
            .get(&String::from_utf8_lossy(function).to_lowercase())?;
        Some((name, self.get(name)?))
    }

    /// Finds a function in any library by name, ignoring case.
    pub fn function(&self, name: &[u8]) -> Option<&Registered> {
        self.library_of(name)?.1.function(name)
    }

    /// Returns all libraries with their names, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Library)> {
        self.by_name
            .iter()
            .map(|(name, library)| (name.as_str(), library))
    }

    /// How many libraries there are.
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Whether there are no libraries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// How many functions there are.
    pub fn functions(&self) -> usize {
        self.owners.len()
    }

    /// The names of all functions, in lower case.
    pub fn function_names(&self) -> impl Iterator<Item = &str> {
        self.owners.keys().map(String::as_str)
    }

    /// The estimated memory of all libraries, in bytes.
    pub fn len_bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a library. With `replace`, it replaces any library of the same name.
    ///
    /// # Errors
    /// If the name is in use and `replace` is false, or another library defines a function with the same name as one in `library`.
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
        self.bytes += library.len_bytes(name);
        self.by_name.insert(name.to_owned(), library);
        Ok(())
    }

    /// Removes a library, and returns whether it existed.
    pub fn remove(&mut self, name: &str) -> bool {
        let Some(library) = self.by_name.remove(name) else {
            return false;
        };
        self.bytes -= library.len_bytes(name);
        for function in &library.functions {
            self.owners.remove(&function.name.to_lowercase());
        }
        true
    }

    /// Removes all libraries.
    pub fn clear(&mut self) {
        *self = Self::default();
    }
}

impl Vm {
    /// Compiles a library and runs its top-level code. Returns its name, and the library with the functions that it registered.
    ///
    /// # Errors
    /// If the code does not compile, fails, or registers no function.
    pub fn load_library(&mut self, source: &[u8]) -> Result<(String, Library), ErrorReply> {
        let (name, code) = flags::of_library(source)?;
        let before = "ERR Error compiling function: ";
        let compiled = self.compile(code, c"@user_function", FUNCTION_GLOBALS, before);
        let functions = compiled.and_then(|()| {
            let before = "ERR Error registering functions: ";
            self.run_library()
                .map_err(|fault| ErrorReply::quoting(before, &fault.text, ""))
        });
        self.clean_up();
        let functions = functions?;
        if functions.is_empty() {
            return Err(ErrorReply::text("ERR No functions registered"));
        }
        let code = Bytes::copy_from_slice(source);
        Ok((name, Library { code, functions }))
    }

    /// Runs the compiled library on top of the stack, and returns the functions that it registered.
    fn run_library(&mut self) -> Result<Vec<Registered>, Fault> {
        let mut run = Run::new(Limit::begin(self.clock, None));
        self.show_to_functions(LOADING_GLOBALS)?;
        let mut context = Context {
            host: None,
            lasting: &mut self.lasting,
            run: &mut run,
        };
        let has_returned = self.state.call(0, ERROR_HANDLER, &mut context);
        match run.limit.ended() {
            Some(end) => Err(Fault::uncounted(end.text())),
            None if has_returned => Ok(run.registered),
            None => Err(Fault::of_top(&mut self.state.stack())),
        }
    }

    /// Makes the table at `globals` the globals of library code: the full script environment during `FCALL`,
    /// or a restricted one during `FUNCTION LOAD`.
    pub(crate) fn show_to_functions(&mut self, globals: Slot) -> Result<(), Raised> {
        let stack = &mut self.state.stack();
        stack.set_field_with(FUNCTION_METATABLE, "__index", |stack| {
            stack.push_copy(globals)
        })
    }
}

fn fault(text: &str) -> Raised {
    Raised::reply(format!("ERR {text}"))
}

/// The arguments of a `redis.register_function` call, except the callback.
#[derive(Default)]
struct Registration {
    name: Option<Vec<u8>>,
    description: Option<String>,
    flags: ScriptFlags,
}

/// `redis.register_function`.
pub(super) fn register(stack: &mut Stack<'_>, context: &mut Context<'_>) -> Result<i32, Raised> {
    let Registration {
        name,
        description,
        flags,
    } = match stack.arguments() {
        1 => of_table(stack)?,
        2 => of_pair(stack)?,
        _ => {
            return Err(fault(
                "wrong number of arguments to redis.register_function",
            ));
        }
    };
    let name =
        name.ok_or_else(|| fault("redis.register_function must get a function name argument"))?;
    if stack.get(stack.top()) != Value::Function {
        return Err(fault(
            "redis.register_function must get a callback argument",
        ));
    }
    let name = valid_name(&name).ok_or_else(|| Raised::reply(INVALID_NAME))?;
    if context.host.is_some() {
        return Err(fault(
            "redis.register_function can only be called on FUNCTION LOAD command",
        ));
    }
    let functions = &mut context.run.registered;
    if functions
        .iter()
        .any(|known| known.name.eq_ignore_ascii_case(&name))
    {
        return Err(fault("Function already exists in the library"));
    }
    if functions.len() >= FUNCTIONS_PER_LIBRARY {
        return Err(fault("too many functions in one library"));
    }
    // Limit the memory of these Rust copies, since one large Lua string could be the description of every function.
    context.run.registered_bytes += name.len() + description.as_ref().map_or(0, String::len);
    check_size(context.run.registered_bytes)?;
    let code = Code::of_function(name.clone(), context.lasting.anchors.keep(stack)?, flags);
    functions.push(Registered {
        name,
        description,
        flags,
        code,
    });
    Ok(0)
}

/// Reads the positional form, a name and a callback, and pushes the callback.
fn of_pair(stack: &mut Stack<'_>) -> Result<Registration, Raised> {
    let Some(name) = stack.argument(1).text() else {
        return Err(fault(
            "first argument to redis.register_function must be a string",
        ));
    };
    if stack.argument(2) != Value::Function {
        return Err(fault(
            "second argument to redis.register_function must be a function",
        ));
    }
    stack.push_copy(2)?;
    Ok(Registration {
        name: Some(name.into_owned()),
        ..Registration::default()
    })
}

/// Reads the form with named arguments, and pushes the callback or nil.
fn of_table(stack: &mut Stack<'_>) -> Result<Registration, Raised> {
    if stack.argument(1) != Value::Table {
        return Err(fault(
            "calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).",
        ));
    }
    let mut given = Registration::default();
    stack.for_each_pair(1, |stack, key| {
        let value = stack.get(key + 1);
        let wrong = |name: &str, kind: &str| {
            fault(&format!(
                "{name} argument given to redis.register_function must be a {kind}"
            ))
        };
        let text = |name| {
            value
                .text()
                .map(Cow::into_owned)
                .ok_or_else(|| wrong(name, "string"))
        };
        match stack.get(key) {
            Value::String(b"function_name") => given.name = Some(text("function_name")?),
            Value::String(b"description") => {
                given.description =
                    Some(String::from_utf8_lossy(&text("description")?).into_owned());
            }
            Value::String(b"callback") if value == Value::Function => {}
            Value::String(b"callback") => return Err(wrong("callback", "function")),
            Value::String(b"flags") => given.flags = flags_of(stack, key + 1)?,
            _ => return Err(fault("unknown argument given to redis.register_function")),
        }
        Ok(true)
    })?;
    stack.push_field(1, "callback")?;
    Ok(given)
}

fn flags_of(stack: &mut Stack<'_>, list: Slot) -> Result<ScriptFlags, Raised> {
    if stack.get(list) != Value::Table {
        return Err(fault(
            "flags argument to redis.register_function must be a table representing function flags",
        ));
    }
    let mut flags = ScriptFlags::default();
    for index in 1.. {
        let element = stack.push_element(list, index)?;
        let flag = match stack.get(element) {
            Value::Nil => break,
            Value::String(name) => ScriptFlags::named(name),
            _ => None,
        };
        flags = flags.with(flag.ok_or_else(|| fault("unknown flag given"))?);
        stack.pop();
    }
    Ok(flags)
}
