//! The reasons why a command of an append-only file fails the import.

use crate::transfer::TransferError;
use kevy_proto::resp::{Args, ErrorReply};
use std::path::Path;

/// Why an AOF command cannot be replayed.
pub(super) enum Refusal {
    /// The command replied with this error.
    Reply(ErrorReply),
    /// The command moves keys between databases, but `--database` imports only one.
    BetweenDatabases,
    /// It is a command that does not belong into an append-only file.
    Misplaced,
    /// It is a script that calls this command, which the import cannot answer.
    InScript(String),
    /// The command may have changed a JSON document differently at the source.
    Ambiguous,
    /// The command writes a key of this type, which kevy does not support.
    Unsupported(String),
    /// An earlier command on its key had to wait in a temporary file, and has failed now.
    Spilled(String),
}

impl Refusal {
    pub(super) fn into_error(self, path: &Path, offset: u64, args: Args<'_>) -> TransferError {
        let name = args.at(0).escape_ascii().to_string();
        let reason = match self {
            Self::Reply(error) => error.to_string(),
            Self::BetweenDatabases => {
                "it moves keys between databases; import all of them, without --database".into()
            }
            Self::Unsupported(kind) => {
                return TransferError::Unsupported {
                    path: path.to_owned(),
                    offset,
                    key: args.at(1).to_vec(),
                    kind,
                };
            }
            Self::Ambiguous => format!(
                "its result for \"{}\" depends on the version of Redis's JSON module. Run BGREWRITEAOF on the Redis and import again, import a dump instead, or accept kevy's result with `kevy import --skip-unsupported`",
                args.at(1).escape_ascii()
            ),
            Self::InScript(call) => format!(
                "the script calls {call}, which an import cannot run. Run BGREWRITEAOF on the Redis and import again, or import a dump instead"
            ),
            Self::Spilled(what) => return TransferError::Spilled(what),
            Self::Misplaced => "it is not valid in an append-only file".into(),
        };
        TransferError::Request {
            path: path.to_owned(),
            offset,
            name,
            reason,
        }
    }
}
