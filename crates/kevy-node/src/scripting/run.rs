//! Runs a script or a function in one go: the shard does nothing else meanwhile, and what it calls is carried out at once.
//!
//! What it changes is committed with its unit.

use super::call::Active;
use super::conversion::Writer;
use super::flags::ScriptFlags;
use super::limit::{End, WHILE_BUSY};
use super::raised::{Raised, first_line, raised};
use super::sandbox::Vm;
use super::sandbox::unmetered;
use crate::shard::Shard;
use crate::stats::Failure;
use bytes::BytesMut;
use kevy_engine::Command;
use kevy_proto::resp::{Args, Encoder, ErrorReply, RespVersion};
use mlua::{Function, MultiValue, Table, Value};
use std::cell::RefCell;
use std::time::Duration;

#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
/// A script at work.
#[derive(Debug)]
pub(super) struct Run<'a> {
    /// The keys it declares.
    pub(super) keys: Args<'a>,
    /// It may change nothing.
    pub(super) is_read_only: bool,
    /// It may grow although `maxmemory` is reached.
    pub(super) allows_oom: bool,
    /// `maxmemory` was reached when it began.
    pub(super) is_out_of_memory: bool,
    /// It has carried out a command that writes.
    pub(super) has_written: bool,

    /// It is a function.
    pub(super) is_function: bool,
    /// The request, for who asks what is running.
    pub(super) request: Args<'a>,
}

/// What is run.
#[derive(Debug)]
pub(super) struct Code {
    /// Its name in messages: a digest, or a function's name.
    pub(super) name: String,
    pub(super) function: Function,
    pub(super) flags: Option<ScriptFlags>,
    pub(super) is_function: bool,
}

/// Why a script failed.
pub(super) struct Fault {
    /// Code and text.
    pub(super) text: Vec<u8>,
    /// Where, as Lua names the place.
    place: Option<(Vec<u8>, i64)>,
    /// Statistics know it already.
    is_counted: bool,
}

impl Fault {
    /// What `handle` in `sandbox.lua` made of an error, or what Lua says where it had no memory to call it.
    pub(super) fn new(vm: &Vm, handled: &Value) -> Self {
        let Value::Table(parts) = handled else {
            return Self::of_value(vm, handled, None);
        };
        let value = parts.raw_get(1).unwrap_or(Value::Nil);
        let source = match parts.raw_get(2) {
            Ok(Value::String(source)) => Some(source.as_bytes().to_vec()),
            _ => None,
        };
        let line = match parts.raw_get(3) {
            Ok(Value::Integer(line)) => line,
            Ok(Value::Number(line)) => line as i64,
            _ => -1,
        };
        Self::of_value(vm, &value, source.map(|source| (source, line)))
    }

    fn of_error(error: &mlua::Error) -> Self {
        Self {
            text: format!("ERR {}", first_line(error)).into_bytes(),
            place: None,
            is_counted: false,
        }
    }

    fn of_value(vm: &Vm, value: &Value, place: Option<(Vec<u8>, i64)>) -> Self {
        let mut is_counted = false;
        let text = match value {
            Value::Error(error) => match raised(error) {
                Some(Raised::Reply {
                    text,
                    is_counted: known,
                }) => {
                    is_counted = *known;
                    text.clone()
                }
                Some(Raised::Text(text)) => [b"ERR ", &text[..]].concat(),
                None => format!("ERR {}", first_line(error)).into_bytes(),
            },
            Value::Table(table) => {
                is_counted = is_counted_error(table);
                let text = table.raw_get("err").unwrap_or(Value::Nil);
                let text = vm.lua.coerce_string(text).ok().flatten();
                text.map_or_else(
                    || b"ERR unknown error".to_vec(),
                    |text| text.as_bytes().to_vec(),
                )
            }
            other => {
                let text = vm.lua.coerce_string(other.clone()).ok().flatten();
                match text {
                    Some(text) => [b"ERR ", &text.as_bytes()[..]].concat(),
                    None => format!("ERR {}", other.type_name()).into_bytes(),
                }
            }
        };
        Self {
            text,
            place,
            is_counted,
        }
    }

    /// What the client is told that ran `name`.
    pub(super) fn reply(mut self, name: &str) -> ErrorReply {
        if let Some((source, line)) = self.place {
            let line = format!(":{line}.");
            let place = [
                b" script: ",
                name.as_bytes(),
                b", on ",
                &source,
                line.as_bytes(),
            ];
            self.text.extend_from_slice(&place.concat());
        }
        ErrorReply::Quoting(self.text)
    }
}

/// Whether statistics know an error that a script has as a table.
fn is_counted_error(table: &Table) -> bool {
    matches!(
        table.raw_get("ignore_error_stats_update"),
        Ok(Value::Boolean(true))
    )
}

impl Shard {
    /// Runs a script, or changes libraries.
    pub(crate) fn run_script(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
    ) {
        let (index, mark) = (self.stopwatch.current, out.len());
        let ran = self.run_script_command(command, args, version, out);

        if let Err(error) = ran {
            out.truncate(mark);
            self.stats
                .count_command_error(index, Failure::Failed, &error);
            Encoder::new(out, version).error(&error);
        }
    }

    /// The shard's Lua, taken out while it is at work; made when it is needed first.
    pub(super) fn take_vm(&mut self) -> Result<Box<Vm>, ErrorReply> {
        self.scripting.vm.take().map_or_else(|| self.new_vm(), Ok)
    }

    pub(super) fn new_vm(&self) -> Result<Box<Vm>, ErrorReply> {
        let vm = Vm::new(self.config.process.fine_clock, self.config.seed);
        let vm = vm.map_err(|error| {
            tracing::error!("Lua cannot begin: {error}");
            ErrorReply::text("ERR scripts cannot be run: Lua did not start")
        })?;
        Ok(Box::new(vm))
    }

    /// Runs `code` with the keys and arguments of `args` behind the number of keys, and replies.
    pub(super) fn run_code(
        &mut self,
        vm: &Vm,
        code: &Code,

        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
    ) -> Result<(), ErrorReply> {
        let is_read_only = self.check_code(code, args)?;
        let is_out_of_memory = self.is_out_of_memory();
        let (keys, values) = split_arguments(args);
        let has = |flag| code.flags.is_some_and(|flags| flags.contains(flag));
        let run = Run {
            keys,
            is_read_only,
            allows_oom: has(ScriptFlags::ALLOW_OOM),
            is_out_of_memory,
            has_written: false,

            is_function: code.is_function,
            request: args,
        };
        let began = self.stopwatch.current;
        self.scripting.is_running = true;
        let (outcome, has_written) = self.run_in_lua(vm, code, run, values);
        self.scripting.is_running = false;
        // Only the end of the process ends a script that has written.
        if has_written && vm.limit.ended() == Some(End::Killed) {
            self.abandon_unit();
        }
        self.end_being_busy();
        self.stopwatch.current = began;
        let result = self.reply_with(vm, code, outcome, version, out);
        vm.end();
        result
    }

    /// Whether the first line of a script lets it run now; whether it must not write.
    pub(super) fn check_code(&mut self, code: &Code, args: Args<'_>) -> Result<bool, ErrorReply> {
        let is_read_only = args.at(0).to_ascii_lowercase().ends_with(b"_ro");
        let Some(flags) = code.flags else {
            return Ok(is_read_only);
        };
        if flags.contains(ScriptFlags::NO_CLUSTER) && self.settings.cluster.enabled {
            return Err(ErrorReply::text(
                "ERR Can not run script on cluster, 'no-cluster' flag is set.",
            ));
        }
        if flags.contains(ScriptFlags::NO_WRITES) {
            return Ok(true);
        }
        if is_read_only {
            return Err(ErrorReply::text(
                "ERR Can not execute a script with write flag using *_ro command.",
            ));
        }
        if let Some(refusal) = self.write_refusal() {
            return Err(refusal);
        }
        if !flags.contains(ScriptFlags::ALLOW_OOM) && self.is_out_of_memory() {
            return Err(ErrorReply::OutOfMemory);
        }
        Ok(false)
    }

    fn run_in_lua(
        &mut self,
        vm: &Vm,
        code: &Code,
        run: Run<'_>,
        values: Args<'_>,
    ) -> (mlua::Result<(bool, Value)>, bool) {
        vm.begin();
        let patience = Duration::from_millis(self.settings.server.busy_reply_threshold);
        vm.limit.be_busy_after(patience);
        let active = RefCell::new(Active {
            shard: self,
            run,
            name: &code.name,
        });
        let outcome = vm.lua.scope(|scope| {
            let request = active.borrow().run.request;
            let bytes = request.iter().map(|arg| arg.len() + 1).sum();
            let (keys, values) = unmetered(&vm.lua, bytes, || {
                let keys = table_of(vm, active.borrow().run.keys)?;
                let values = table_of(vm, values)?;
                let arguments = (!code.is_function).then_some((&keys, &values));
                vm.set_arguments(arguments)?;
                let call = scope.create_function(|lua, values: MultiValue| {
                    active.try_borrow_mut().map_or_else(
                        |_| Err(Raised::reply("ERR redis.call within redis.call")),
                        |mut active| active.call(lua, &values, vm.version.load()),
                    )
                })?;
                let pcall = scope.create_function(|lua, values: MultiValue| {
                    active.try_borrow_mut().map_or_else(
                        |_| Err(Raised::reply("ERR redis.call within redis.call")),
                        |mut active| active.pcall(lua, &values, vm.version.load()),
                    )
                })?;
                let check = scope.create_function(|_, values: MultiValue| {
                    active.try_borrow_mut().map_or_else(
                        |_| Err(Raised::reply("ERR redis.call within redis.call")),
                        |mut active| active.check(&values),
                    )
                })?;
                let busy = scope.create_function(|_, ()| {
                    if let Ok(mut active) = active.try_borrow_mut() {
                        active.be_busy(vm);
                    }
                    Ok(())
                })?;
                vm.redis.raw_set("call", call)?;
                vm.redis.raw_set("pcall", pcall)?;
                vm.redis.raw_set("acl_check_cmd", check)?;
                vm.lua.set_named_registry_value(WHILE_BUSY, busy)?;
                Ok((keys, values))
            })?;
            if code.is_function {
                vm.call.call((&code.function, keys, values))
            } else {
                vm.run.call(&code.function)
            }
        });
        let run = active.into_inner().run;
        (outcome, run.has_written)
    }

    /// Makes the reply of what a script returned, or of why it failed.
    fn reply_with(
        &mut self,
        vm: &Vm,
        code: &Code,
        outcome: mlua::Result<(bool, Value)>,
        version: RespVersion,
        out: &mut BytesMut,
    ) -> Result<(), ErrorReply> {
        let index = self.stopwatch.current;
        let fault = match outcome {
            Ok((true, value)) => {
                if let Value::Table(table) = &value
                    && let Ok(Value::String(text)) = table.raw_get("err")
                {
                    self.stats.count_failure(index, Failure::Failed);
                    if !is_counted_error(table) {
                        let error = ErrorReply::Quoting(text.as_bytes().to_vec());
                        self.stats.count_error(&error);
                    }
                }
                let mut writer = Writer {
                    reply: Encoder::new(out, version).with_limit(self.exec.reply_limit.bytes),
                    script_version: vm.version.load(),
                };
                let mark = writer.reply.mark();
                match unmetered(&vm.lua, 0, || writer.value(&vm.lua, &value)) {
                    Ok(()) => {
                        self.exec.reply_limit.is_exceeded |= writer.reply.is_over_limit();
                        return Ok(());
                    }
                    Err(error) => {
                        writer.reply.truncate(mark);
                        Fault::of_error(&error)
                    }
                }
            }
            Ok((false, fault)) => Fault::new(vm, &fault),
            Err(error) => Fault::of_error(&error),
        };
        let is_counted = fault.is_counted;
        let mut fault = fault;
        if let Some(end) = vm.limit.ended() {
            fault.text = end.text().as_bytes().to_vec();
        }
        let error = fault.reply(&code.name);
        if is_counted {
            self.stats.count_failure(index, Failure::Failed);
            Encoder::new(out, version).error(&error);
            Ok(())
        } else {
            Err(error)
        }
    }
}

/// The keys and the other arguments of a request whose argument 2 counts the keys.
pub(super) fn split_arguments(args: Args<'_>) -> (Args<'_>, Args<'_>) {
    let count = std::str::from_utf8(args.at(2)).ok();
    let count: usize = count.and_then(|text| text.parse().ok()).unwrap_or_default();
    let behind = args.skip(3);
    (behind.first(count), behind.skip(count))
}

pub(super) fn table_of(vm: &Vm, args: Args<'_>) -> mlua::Result<Table> {
    let table = vm.lua.create_table_with_capacity(args.len(), 0)?;
    for (index, arg) in args.iter().enumerate() {
        table.raw_set(index + 1, vm.lua.create_string(arg)?)?;
    }
    Ok(table)
}
