//! The `kevy` binary, which runs the server or one of its subcommands.

#![deny(unsafe_code)]

mod analyze;
mod backup;
mod changes;
mod check;
mod cli;
mod client;
mod compare;
mod endpoint;
mod export;
mod glommio_host;
mod history;
mod import;
mod info;
mod json;
mod memory;
mod metrics;
mod reset;
mod server;
mod spill_file;
mod startup;
mod top;
mod transfer;

use cli::Task;
use std::process::ExitCode;

fn main() -> ExitCode {
    startup::signals::emulate_default_action();
    let task = cli::task();
    // Subcommands always use huge pages. A server enables them later, once its heap is large.
    memory::allow_huge_pages(!matches!(task, Task::Serve(..)));
    match task {
        Task::Serve(configuration, file) => server::run(*configuration, file),
        Task::Import(import) => import.run(),
        Task::Export(export) => export.run(),
        Task::Backup(backup) => backup.run(),
        Task::Compare(compare) => compare.run(),
        Task::Analyze(analyze) => analyze.run(),
        Task::Restore(restore) => restore.run(),
        Task::Undo(undo) => undo.run(),
        Task::Log(log) => log.run(),
        Task::Changes(changes) => changes.run(),
        Task::Top(top) => top.run(),
        Task::Check(check) => check.run(),
        Task::Reset(reset) => reset.run(),
        Task::Status(status) => status.run(),
        Task::Leave(code) => code,
    }
}
