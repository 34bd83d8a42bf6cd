//! `[persistence]`: what survives a restart.

use super::super::AppendFsync;
use super::super::kind::{Field, Kind};
use super::super::save_points::{parse_save_points, save_points_text};
use super::fields::{choice, number, plain};
use super::{Directive, I32_MAX, I64_MAX, ROW};

/// The rows.
pub(super) static ROWS: [Directive; 5] = [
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
        kind: choice!(persistence.appendfsync: AppendFsync),
        about: "When the log is synced to disk: before each reply, every second, or when the kernel decides.",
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
        about: "A snapshot replaces the log when the log has grown by this percentage of the last snapshot's size. 0: never.",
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
        about: "Save points: pairs of seconds and changes after which a snapshot is taken. Without the log, the snapshot is the RDB file, and a shutdown saves it too. With the log, snapshots only shorten the next start.",
        ..ROW
    },
];
