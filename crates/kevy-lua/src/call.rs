//! `redis.call` and its variants, through which a script runs commands on the server.

use super::conversion::push_reply;
use super::fault::place;
use super::ffi::Stack;
use super::functions::Registered;
use super::libraries::JsonOptions;
use super::limit::{INSTRUCTIONS_PER_LOOK, Limit};
use super::raised::{Raised, check_size};
use super::sandbox::{Lasting, pace_collector};
use super::value::{Frame, Value, with_argument};
use bytes::BytesMut;
use kevy_proto::resp::{Args, RequestBuffer, RespVersion};
use std::time::Duration;

/// The server, as a running script sees it.
pub trait Host {
    /// Runs a command, and appends its reply, which may be an error, to `out`.
    fn call(&mut self, args: Args<'_>, version: RespVersion, out: &mut BytesMut);

    /// Whether `args` start with the name of a known command. The arity is not checked.
    fn has_command(&mut self, args: Args<'_>) -> bool;

    /// Called periodically once a script is slow, so that the server can answer other clients. `elapsed` is
    /// the script's running time. Returns whether to kill the script.
    fn attend(&mut self, elapsed: Duration) -> bool;

    /// Called before [`Host::attend`], with the memory that the Lua state uses.
    fn note_memory(&mut self, _bytes: usize) {}

    /// Whether the run must have no side effects. If so, `redis.log` writes nothing.
    fn is_dry_run(&self) -> bool {
        false
    }
}

/// The state available to the Rust functions that scripts call.
pub(crate) struct Context<'a> {
    /// The server that runs commands, or `None` during `FUNCTION LOAD`.
    pub(crate) host: Option<&'a mut dyn Host>,
    pub(crate) lasting: &'a mut Lasting,
    pub(crate) run: &'a mut Run,
}

/// The state of one script run.
pub(crate) struct Run {
    pub(crate) limit: Limit,
    /// The RESP version of the replies that the script receives, as set by `redis.setresp`.
    pub(crate) version: RespVersion,
    pub(crate) json: JsonOptions,
    /// The source location at which the script failed or was stopped.
    pub(crate) place: Option<Frame>,
    /// The functions that a library has registered so far during `FUNCTION LOAD`.
    pub(crate) registered: Vec<Registered>,
    /// The total size of the registered functions' names and descriptions.
    pub(crate) registered_bytes: usize,
}

impl Run {
    pub(crate) fn new(limit: Limit) -> Self {
        Self {
            limit,
            version: RespVersion::V2,
            json: JsonOptions::default(),
            place: None,
            registered: Vec::new(),
            registered_bytes: 0,
        }
    }
}

impl Context<'_> {
    /// Checks the limits of a running script. Returns the number of instructions until the next check, or 0 to stop it.
    pub(crate) fn watch(&mut self, stack: &Stack<'_>) -> i32 {
        let Self { host, run, .. } = self;
        if run.limit.ended().is_some() {
            return 0;
        }
        pace_collector(stack);
        run.limit.look(|elapsed| {
            host.as_mut().is_some_and(|host| {
                host.note_memory(stack.used_bytes());
                host.attend(elapsed)
            })
        });
        if run.limit.ended().is_some() {
            run.place = place(stack, 0);
            return 0;
        }
        INSTRUCTIONS_PER_LOOK.into()
    }

    /// Sends the Lua call's arguments to the server as a command, and returns the encoded reply.
    fn carry_out(&mut self, stack: &Stack<'_>) -> Result<&[u8], Raised> {
        // A killed script can catch the error and continue until its next loop iteration or Lua call, so refuse its commands here.
        if let Some(end) = self.run.limit.ended() {
            return Err(Raised::reply(end.text()));
        }
        let Lasting { request, reply, .. } = self.lasting;
        read_request(stack, request)?;
        reply.clear();
        if let Some(host) = &mut self.host {
            host.call(request.args(), self.run.version, reply);
        }
        Ok(reply)
    }
}

/// `redis.call`.
pub(crate) fn call(stack: &mut Stack<'_>, context: &mut Context<'_>) -> Result<i32, Raised> {
    let reply = context.carry_out(stack)?;
    if let Some(text) = reply.strip_prefix(b"-") {
        return Err(Raised::Reply {
            text: text.strip_suffix(b"\r\n").unwrap_or(text).to_vec(),
            is_counted: true,
        });
    }
    push_reply(stack, reply).map(|_| 1)
}

/// `redis.pcall`.
pub(crate) fn pcall(stack: &mut Stack<'_>, context: &mut Context<'_>) -> Result<i32, Raised> {
    match context.carry_out(stack) {
        Ok(reply) => push_reply(stack, reply)?,
        Err(raised) => raised.push(stack)?,
    };
    Ok(1)
}

/// `redis.acl_check_cmd`. kevy has no ACLs, so every known command is allowed.
pub(crate) fn check(stack: &mut Stack<'_>, context: &mut Context<'_>) -> Result<i32, Raised> {
    let Context { host, lasting, .. } = context;
    read_request(stack, &mut lasting.request)?;
    if !host
        .as_mut()
        .is_some_and(|host| host.has_command(lasting.request.args()))
    {
        return Err(Raised::reply(
            "ERR Invalid command passed to redis.acl_check_cmd()",
        ));
    }
    stack.result(Value::Boolean(true))
}

/// Builds a command in `request` from the arguments of the Lua call.
fn read_request(stack: &Stack<'_>, request: &mut RequestBuffer) -> Result<(), Raised> {
    if stack.arguments() == 0 {
        return Err(Raised::reply(
            "ERR Please specify at least one argument for this redis lib call",
        ));
    }
    request.clear();
    for slot in 1..=stack.arguments() {
        match stack.argument(slot) {
            Value::String(text) => request.push(text),
            Value::Number(number) => {
                with_argument(number, |text| request.push(text));
            }
            _ => {
                return Err(Raised::reply(
                    "ERR Lua redis lib command arguments must be strings or integers",
                ));
            }
        }
        check_size(request.len_bytes())?;
    }
    Ok(())
}
