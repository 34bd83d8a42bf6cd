//! Compiles scripts, and runs a script or a function to completion.

use super::call::{Context, Host, Run};
use super::conversion::Writer;
use super::fault::Fault;
use super::ffi::{Slot, Stack};
use super::flags::{self, ScriptFlags};
use super::functions::Registered;
use super::kept::Kept;
use super::limit::{End, Limit};
use super::raised::{Raised, is_counted_error};
use super::sandbox::{ARGV_NAME, ERROR_HANDLER, GLOBALS, KEYS_NAME, Vm};
use super::value::Value;
use kevy_proto::resp::{Args, Encoder, ErrorReply};
use std::sync::Arc;
use std::time::Duration;

/// A script or a function that can be run on the [`Vm`] it came from.
#[derive(Clone, Debug)]
pub struct Code(Arc<Compiled>);

#[derive(Debug)]
struct Compiled {
    name: String,
    function: Kept,
    flags: Option<ScriptFlags>,
    is_function: bool,
}

/// The result of running a script or a function.
#[derive(Debug)]
pub struct Ending {
    /// Whether the script returned or failed, and whether a reply was written.
    pub outcome: Outcome,
    /// Whether [`Host::attend`] killed the script.
    pub was_killed: bool,
}

/// Whether a run wrote a reply. An error that came from [`Host::call`] is already counted in the server's error statistics.
#[derive(Debug)]
pub enum Outcome {
    /// The script's result was written as the reply.
    Replied,
    /// The script returned an error, which was written as the reply. The value is that error, unless the statistics already count it.
    RepliedError(Option<ErrorReply>),
    /// The script raised an error, and no reply was written.
    Failed {
        /// The error reply that the caller must send.
        error: ErrorReply,
        /// Whether the error statistics have already counted this error.
        is_counted: bool,
    },
}

impl Code {
    pub(crate) fn of_function(name: String, function: Kept, flags: ScriptFlags) -> Self {
        Self(Arc::new(Compiled {
            name,
            function,
            flags: Some(flags),
            is_function: true,
        }))
    }

    /// The name used in error messages: a script's SHA-1 digest, or a function's name.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Its flags; `None` for a script without a `#!` line.
    pub fn flags(&self) -> Option<ScriptFlags> {
        self.0.flags
    }

    /// Whether it is a function of a library.
    pub fn is_function(&self) -> bool {
        self.0.is_function
    }
}

impl Vm {
    /// Returns the compiled script with this SHA-1 digest, if it is cached.
    pub fn kept_script(&self, digest: &[u8; 40]) -> Option<Code> {
        self.scripts.get(digest).cloned()
    }

    /// Compiles `source` and caches it under `digest`, or returns the cached script.
    ///
    /// # Errors
    /// If the script does not compile, or there is no memory to cache it.
    pub fn script(&mut self, digest: &[u8; 40], source: &[u8]) -> Result<Code, ErrorReply> {
        if let Some(code) = self.kept_script(digest) {
            return Ok(code);
        }
        let (flags, code) = flags::of_script(source)?;
        let before = "ERR Error compiling script (new function): ";
        let kept = self
            .compile(code, c"@user_script", GLOBALS, before)
            .and_then(|()| {
                let kept = self.lasting.anchors.keep(&mut self.state.stack());
                kept.map_err(|raised| ErrorReply::Quoting(raised.into_reply_text()))
            });
        self.clean_up();
        let code = Code(Arc::new(Compiled {
            name: String::from_utf8_lossy(digest).into_owned(),
            function: kept?,
            flags,
            is_function: false,
        }));
        self.scripts.insert(*digest, code.clone());
        Ok(code)
    }

    /// Returns the runnable code of a library function, or `None` if a different `Vm` loaded the library.
    pub fn function(&self, function: &Registered) -> Option<Code> {
        let is_ours = self.lasting.anchors.has(&function.code.0.function);
        is_ours.then(|| function.code.clone())
    }

    /// Runs `code` with `arguments`, which are its keys and its other arguments. Once it has run for
    /// `patience`, [`Host::attend`] is called every few milliseconds.
    pub fn execute(
        &mut self,
        code: &Code,
        arguments: (Args<'_>, Args<'_>),
        patience: Duration,
        host: &mut impl Host,
        reply: &mut Encoder<'_>,
    ) -> Ending {
        let mut run = Run::new(Limit::begin(self.clock, Some(patience)));
        let returned = self.enter(&code.0, arguments, host, &mut run);
        let outcome = match (run.limit.ended(), returned) {
            (Some(end), _) => Err(Fault::uncounted(end.text())),
            (None, Ok(())) => {
                write_result(&mut self.state.stack(), &run, reply).map_err(Fault::from)
            }
            (None, Err(fault)) => Err(fault),
        };
        let outcome = outcome.unwrap_or_else(|fault| Outcome::Failed {
            is_counted: fault.is_counted,
            error: fault.reply(code.name(), run.place.take()),
        });
        self.clean_up();
        Ending {
            outcome,
            was_killed: run.limit.ended() == Some(End::Killed),
        }
    }

    /// Calls the script or function, and leaves its result on the stack.
    fn enter(
        &mut self,
        code: &Compiled,
        (keys, values): (Args<'_>, Args<'_>),
        host: &mut dyn Host,
        run: &mut Run,
    ) -> Result<(), Fault> {
        if code.is_function {
            self.show_to_functions(GLOBALS)?;
        }
        let stack = &mut self.state.stack();
        let function = self.lasting.anchors.push(stack, &code.function)?;
        if code.is_function {
            set_arguments(stack, None, None)?;
            push_strings(stack, keys)?;
            push_strings(stack, values)?;
        } else {
            set_arguments(stack, Some(keys), Some(values))?;
        }
        let count = stack.top() - function;
        let mut context = Context {
            host: Some(host),
            lasting: &mut self.lasting,
            run,
        };
        if self.state.call(count, ERROR_HANDLER, &mut context) {
            return Ok(());
        }
        Err(Fault::of_top(&mut self.state.stack()))
    }
}

/// Sets the globals `KEYS` and `ARGV`. `None` clears them, for library functions, which get both as parameters instead.
fn set_arguments(
    stack: &mut Stack<'_>,
    keys: Option<Args<'_>>,
    values: Option<Args<'_>>,
) -> Result<(), Raised> {
    stack.set_read_only(GLOBALS, false);
    let mut set = |name, strings| {
        stack.push_copy(name)?;
        match strings {
            Some(strings) => push_strings(stack, strings)?,
            None => stack.push(Value::Nil)?,
        };
        stack.set_pair(GLOBALS)
    };
    let result = set(KEYS_NAME, keys).and_then(|()| set(ARGV_NAME, values));
    stack.set_read_only(GLOBALS, true);
    result
}

fn push_strings(stack: &mut Stack<'_>, strings: Args<'_>) -> Result<Slot, Raised> {
    let table = stack.push_table(strings.len(), 0)?;
    for (index, text) in (1..).zip(strings.iter()) {
        stack.push(Value::String(text))?;
        stack.set_element(table, index)?;
    }
    Ok(table)
}

/// Encodes the script's return value, which is on top of the stack, as the reply.
fn write_result(
    stack: &mut Stack<'_>,
    run: &Run,
    reply: &mut Encoder<'_>,
) -> Result<Outcome, Raised> {
    let result = stack.top();
    let mut outcome = Outcome::Replied;
    if stack.may_have_fields(result) {
        let error = stack.read_field(result, "err", |text| match text {
            Value::String(text) => Some(ErrorReply::Quoting(text.to_vec())),
            _ => None,
        })?;
        if error.is_some() {
            outcome = Outcome::RepliedError(error.filter(|_| !is_counted_error(stack, result)));
        }
    }
    Writer::write(stack, result, run.version, reply)?;
    Ok(outcome)
}
