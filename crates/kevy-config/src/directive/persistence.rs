//! `[persistence]`: what survives a restart.

use super::super::AppendFsync;
use super::super::save_points::{parse_save_points, save_points_text};
use super::definition::Directive;
use super::fields::{number, plain};
use super::{I32_MAX, I64_MAX, Live, ROW};
use crate::configuration::is_file_name;
use crate::value::{Field, Invalid, Kind};

pub(super) static ROWS: &[Directive] = &[
    Directive {
        section: "persistence",
        key: "aof",
        flag: Some("--no-aof"),
        env: Some("KEVY_AOF"),
        name: "appendonly",
        kind: Kind::Switch(plain!(persistence.aof)),
        about: "Log every write to disk, in `dir`. Without it only what was saved is there after a restart.",
        ..ROW
    },
    Directive {
        section: "persistence",
        key: "appendfsync",
        name: "appendfsync",
        kind: Kind::Choice {
            names: AppendFsync::NAMES,
            field: Field {
                read: |settings| settings.persistence.appendfsync.map(|fsync| fsync as usize),
                write: |settings, at| settings.persistence.appendfsync = Some(AppendFsync::ALL[at]),
            },
        },
        about: "When the log is synced to disk: before each reply, every second, or when the kernel decides. Unset: `always`. With the others, a power loss can lose acknowledged writes.",
        ..ROW
    },
    Directive {
        section: "persistence",
        key: "auto_aof_rewrite_percentage",
        name: "auto-aof-rewrite-percentage",
        kind: Kind::Integer {
            min: 0,
            max: I32_MAX,
            unit: " percent",
            field: number!(persistence.auto_aof_rewrite_percentage: u32),
        },
        about: "A snapshot replaces the log when the log has grown by this percentage of the last snapshot's size. 0: not for its size.",
        ..ROW
    },
    Directive {
        section: "persistence",
        key: "auto_aof_rewrite_min_size",
        name: "auto-aof-rewrite-min-size",
        kind: Kind::Memory {
            min: 0,
            max: I64_MAX as u64,
            field: plain!(persistence.auto_aof_rewrite_min_size),
        },
        about: "The minimum size of the log for an automatic snapshot.",
        ..ROW
    },
    Directive {
        section: "persistence",
        key: "save",
        name: "save",
        kind: Kind::Notation {
            parse: |settings, text| {
                settings.persistence.save = parse_save_points(text)?;
                Ok(())
            },
            show: |settings| save_points_text(&settings.persistence.save),
            expects: "pairs \"<seconds> <changes>\", or nothing",
        },
        about: "Save points: pairs of seconds and changes after which a snapshot is taken. Without the log, the snapshot is the RDB file, and a shutdown saves it too. With the log, snapshots only shorten the next start, and update an RDB file that exists.",
        ..ROW
    },
    Directive {
        section: "persistence",
        key: "dbfilename",
        name: "dbfilename",
        kind: Kind::Notation {
            parse: |settings, text| {
                if !is_file_name(text) {
                    return Err(Invalid::Because("not a file name"));
                }
                settings.persistence.dbfilename = text.into();
                Ok(())
            },
            show: |settings| settings.persistence.dbfilename.clone(),
            expects: "the name of a file in dir",
        },
        live: Live::Protected,
        about: "The RDB file that a server without the log saves and loads. With the log, saves write it if it exists, or if the configuration is one for Redis.",
        ..ROW
    },
    Directive {
        section: "persistence",
        key: "aof_load_truncated",
        name: "aof-load-truncated",
        kind: Kind::Switch(plain!(persistence.aof_load_truncated)),
        about: "The first start loads an append-only file of Redis that ends in the middle of a command. Otherwise it is refused.",
        ..ROW
    },
    Directive {
        section: "persistence",
        key: "aof_load_corrupt_tail_max_size",
        name: "aof-load-corrupt-tail-max-size",
        kind: Kind::Memory {
            min: 0,
            max: I64_MAX as u64,
            field: plain!(persistence.aof_load_corrupt_tail_max_size),
        },
        about: "The first start leaves out an unreadable end of Redis's append-only file if it is no longer than this.",
        ..ROW
    },
    Directive {
        section: "persistence",
        key: "stop_writes_on_bgsave_error",
        name: "stop-writes-on-bgsave-error",
        kind: Kind::Switch(plain!(persistence.stop_writes_on_bgsave_error)),
        about: "Refuse writes after a failed save of the RDB file, while there are save points.",
        ..ROW
    },
    Directive {
        section: "persistence",
        key: "scrub_rate",
        name: "scrub-rate",
        kind: Kind::Memory {
            min: 0,
            max: i64::MAX as u64,
            field: plain!(persistence.scrub_rate),
        },
        about: "How many bytes per second are read back from the log and the snapshots to find damage. 0: none.",
        ..ROW
    },
    Directive {
        section: "persistence",
        key: "history_seconds",
        name: "history-seconds",
        kind: Kind::Integer {
            min: 0,
            max: I32_MAX,
            unit: "seconds",
            field: number!(persistence.history_seconds: u64),
        },
        about: "How far back `kevy undo` and `kevy restore` can go. Deleted values are gone within three times this. 0: no history, and they are gone within three hours.",
        ..ROW
    },
    Directive {
        section: "persistence",
        key: "history_max_size",
        name: "history-max-size",
        kind: Kind::Memory {
            min: 0,
            max: i64::MAX as u64,
            field: plain!(persistence.history_max_size),
        },
        about: "How much disk space the history may take. 0: a quarter of the free space, while a fifth of the volume stays free.",
        ..ROW
    },
    Directive {
        section: "persistence",
        key: "history_pinned",
        name: "history-pinned",
        kind: Kind::Switch(plain!(persistence.history_pinned)),
        about: "Keep the whole history, whatever its age and size, until the disk is nearly full.",
        ..ROW
    },
    Directive {
        section: "persistence",
        key: "changes",
        name: "changes",
        kind: Kind::Switch(plain!(persistence.changes)),
        about: "Offer the change feed, `CHANGES`. Set it on all members. Commands such as `RENAME` and `COPY` then log their values, and the log is synced within 20 ms.",
        ..ROW
    },
];
