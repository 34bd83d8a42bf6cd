//! Libraries of functions and scripts outside of a server, for import and export.

use super::{NO_SCRIPT, Scripts, check_keys, digest_of, split_arguments};
use bytes::BytesMut;
use kevy_lua::Outcome;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Encoder, ErrorReply, RequestBuffer, RespVersion};
use std::time::Duration;

/// No client waits for these scripts, so they need not be attended to.
const PATIENCE: Duration = Duration::from_hours(1);

/// Passes the commands of a script to a function.
struct Caller<F>(F);

impl<F: FnMut(Args<'_>, Encoder<'_>) -> Result<(), ErrorReply>> kevy_lua::Host for Caller<F> {
    fn call(&mut self, args: Args<'_>, version: RespVersion, out: &mut BytesMut) {
        let mark = out.len();
        if let Err(error) = self.0(args, Encoder::new(out, version)) {
            out.truncate(mark);
            Encoder::new(out, version).error(&error);
        }
    }

    fn has_command(&mut self, _: Args<'_>) -> bool {
        true
    }

    fn attend(&mut self, _: Duration) -> bool {
        false
    }
}

/// A set of function libraries. Each is compiled and validated as on a server.
#[derive(Debug)]
pub struct LibrarySet(Scripts);

impl Default for LibrarySet {
    fn default() -> Self {
        Self(Scripts::with(ShardId(0), None, 0))
    }
}

impl LibrarySet {
    /// Carries out `FUNCTION LOAD`, `DELETE`, `FLUSH` or `RESTORE`.
    ///
    /// # Errors
    /// The error that a server would reply with.
    pub fn apply(&mut self, request: Args<'_>) -> Result<(), ErrorReply> {
        self.0.apply_to_libraries(request)
    }

    /// Carries out `SCRIPT LOAD`.
    ///
    /// # Errors
    /// If the script does not compile.
    pub fn load_script(&mut self, source: &[u8]) -> Result<(), ErrorReply> {
        self.0.load_script(source).map(drop)
    }

    /// Carries out `EVAL`, or `EVALSHA` if `is_digest`. `call` answers the commands of the script.
    ///
    /// # Errors
    /// The error that a server would reply with. The script may have written before that.
    pub fn evaluate(
        &mut self,
        request: Args<'_>,
        is_digest: bool,
        call: impl FnMut(Args<'_>, Encoder<'_>) -> Result<(), ErrorReply>,
    ) -> Result<(), ErrorReply> {
        check_keys(request, ErrorReply::NotInteger)?;
        let code = if is_digest {
            let digest = digest_of(request.at(1)).ok_or(NO_SCRIPT)?;
            self.0.cached_code(&digest)?.ok_or(NO_SCRIPT)?
        } else {
            // An `EVALSHA` may follow much later, so the script must not be evicted.
            self.0.load_script(request.at(1))?;
            self.0.learn_script(request.at(1))?
        };
        let (mut vm, mut result) = (self.0.take_vm()?, BytesMut::new());
        let reply = &mut Encoder::new(&mut result, RespVersion::V2);
        let ending = vm.execute(
            &code,
            split_arguments(request),
            PATIENCE,
            &mut Caller(call),
            reply,
        );
        self.0.vm = Some(vm);
        match ending.outcome {
            Outcome::Replied | Outcome::RepliedError(_) => Ok(()),
            Outcome::Failed { error, .. } => Err(error),
        }
    }

    /// The source of each library, in name order.
    pub fn codes(&self) -> impl Iterator<Item = &[u8]> {
        self.named_codes().map(|(_, code)| code)
    }

    /// The name and the source of each library, in name order.
    pub fn named_codes(&self) -> impl Iterator<Item = (&str, &[u8])> {
        (self.0.libraries.iter()).map(|(name, library)| (name, &library.code[..]))
    }

    /// The names of all functions, in lower case.
    pub fn functions(&self) -> impl Iterator<Item = &str> {
        self.0.libraries.function_names()
    }

    /// The requests that load all libraries.
    pub fn requests(&mut self) -> Vec<RequestBuffer> {
        self.0.library_effects()
    }
}

impl Scripts {
    /// Changes the libraries without a client and without a log.
    pub(crate) fn apply_to_libraries(&mut self, request: Args<'_>) -> Result<(), ErrorReply> {
        const LEAST_ARGUMENTS: [(&str, usize); 4] =
            [("load", 3), ("delete", 3), ("flush", 2), ("restore", 3)];
        let given = request.get(1).unwrap_or_default();
        let (name, _) = LEAST_ARGUMENTS
            .into_iter()
            .find(|(name, least)| {
                given.eq_ignore_ascii_case(name.as_bytes()) && request.len() >= *least
            })
            .ok_or(ErrorReply::Syntax)?;
        let (mut reply, mut logged) = (BytesMut::new(), Vec::new());
        self.change_libraries(
            (name, false, None),
            request,
            RespVersion::V2,
            &mut reply,
            &mut logged,
        )
    }
}
