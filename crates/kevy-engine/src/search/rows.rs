//! The command table's entries for `FT.*`. Except for `FT.DEL`, these commands name no keys, and need all shards.

use super::{MODULE, define, read};
use crate::Command;
use crate::commands::columns::{KEY_OF_SUBCOMMAND, in_group};
use kevy_proto::command::{Cost, Flags, Join, Keys, Kind, Placement};

const READS: Command = Command {
    flags: Flags::READONLY,
    keys: Keys::None,
    placement: Placement::EveryShard(Join::Same),
    since: "1.0.0",
    complexity: "O(1)",
    run: read::read_unsharded,
    ..in_group(MODULE.group)
};
const QUERIES: Command = Command {
    complexity: "O(N) for N matches",
    ..READS
}
.of(Kind::Query);
const DEFINES: Command = Command {
    flags: Flags::WRITE,
    ..READS
}
.of(Kind::DefineIndex);

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "ft.create",
        arity: -5,
        complexity: "O(N) in the background, for N keys",
        cost: Cost::Request,
        summary: "Creates an index over hashes or JSON documents.",
        syntax: "index [option]+ SCHEMA (field type [attribute]+)+",
        run: define::create,
        ..DEFINES
    }
    .with(Flags::DENYOOM),
    Command {
        name: "ft.alter",
        arity: -6,
        complexity: "O(N) in the background, for N keys",
        cost: Cost::Request,
        summary: "Adds fields to an index.",
        syntax: "index SCHEMA ADD (field type [attribute]+)+",
        run: define::alter,
        ..DEFINES
    }
    .with(Flags::DENYOOM),
    Command {
        name: "ft.dropindex",
        arity: -2,
        since: "2.0.0",
        complexity: "O(1), or O(N) to delete N documents",
        cost: Cost::InPlace,
        summary: "Removes an index, and with DD its documents.",
        syntax: "index [DD]",
        run: define::drop_index,
        ..DEFINES
    },
    Command {
        name: "ft.drop",
        arity: -2,
        complexity: "O(1), or O(N) to delete N documents",
        cost: Cost::InPlace,
        summary: "Removes an index, and without KEEPDOCS its documents.",
        syntax: "index [KEEPDOCS]",
        run: define::drop_index,
        ..DEFINES
    },
    Command {
        name: "ft.aliasadd",
        arity: 3,
        summary: "Gives an index another name.",
        syntax: "alias index",
        run: define::add_alias,
        ..DEFINES
    }
    .with(Flags::DENYOOM),
    Command {
        name: "ft.aliasupdate",
        arity: 3,
        summary: "Points a new or existing alias at an index.",
        syntax: "alias index",
        run: define::update_alias,
        ..DEFINES
    }
    .with(Flags::DENYOOM),
    Command {
        name: "ft.aliasdel",
        arity: 2,
        summary: "Removes an alias.",
        syntax: "alias",
        run: define::delete_alias,
        ..DEFINES
    },
    Command {
        name: "ft.synupdate",
        arity: -4,
        since: "1.2.0",
        complexity: "O(N) for N synonyms",
        cost: Cost::Request,
        summary: "Adds words to a group of synonyms.",
        syntax: "index group [SKIPINITIALSCAN] word+",
        run: define::update_synonyms,
        ..DEFINES
    }
    .with(Flags::DENYOOM),
    Command {
        name: "ft.syndump",
        arity: 2,
        since: "1.2.0",
        complexity: "O(N) for N synonyms",
        cost: Cost::InPlace,
        summary: "Lists the synonyms of an index.",
        syntax: "index",
        ..READS
    },
    Command {
        name: "ft._list",
        arity: 1,
        since: "2.0.0",
        complexity: "O(N) for N indexes",
        cost: Cost::Request,
        summary: "Lists the indexes.",
        syntax: "",
        ..READS
    },
    Command {
        name: "ft.info",
        arity: 2,
        complexity: "O(N) for N fields",
        cost: Cost::Request,
        summary: "Describes an index, and the progress of its build.",
        syntax: "index",
        ..READS
    }
    .of(Kind::DescribeIndex),
    Command {
        name: "ft.search",
        arity: -3,
        cost: Cost::Query,
        summary: "Finds the documents that match a query.",
        syntax: "index query [option]+",
        ..QUERIES
    },
    Command {
        name: "ft.aggregate",
        arity: -3,
        since: "1.1.0",
        cost: Cost::Query,
        summary: "Filters, groups and sorts the matches of a query.",
        syntax: "index query [step]+",
        ..QUERIES
    },
    Command {
        name: "ft.hybrid",
        arity: -7,
        since: "8.4.0",
        cost: Cost::Query,
        summary: "Combines the best matches of a query with the nearest vectors.",
        syntax: "index SEARCH=query [search-option]+ VSIM=field vector [option]+",
        ..QUERIES
    },
    Command {
        name: "ft.cursor",
        arity: -4,
        since: "1.1.0",
        complexity: "O(N) for N rows",
        cost: Cost::InPlace,
        summary: "Reads or closes a cursor of FT.AGGREGATE.",
        syntax: "(READ | DEL) index #cursor [COUNT=#count]",
        ..READS
    }
    .of(Kind::QueryCursor),
    Command {
        name: "ft.explain",
        arity: -3,
        complexity: "O(N) for a query of N bytes",
        cost: Cost::Request,
        summary: "Shows how a query is parsed.",
        syntax: "index query [option]+",
        ..QUERIES
    },
    Command {
        name: "ft.tagvals",
        arity: 3,
        complexity: "O(N) for N tags",
        cost: Cost::Query,
        summary: "Lists the distinct tags of a field.",
        syntax: "index field",
        ..QUERIES
    },
    Command {
        name: "ft.spellcheck",
        arity: -3,
        since: "1.4.0",
        complexity: "O(N) for N indexed words",
        cost: Cost::Query,
        summary: "Suggests indexed words for the unknown words of a query.",
        syntax: "index query [option]+",
        ..QUERIES
    },
    Command {
        name: "ft.dictadd",
        arity: -3,
        since: "1.4.0",
        complexity: "O(N) for N words",
        cost: Cost::Request,
        summary: "Adds words to a dictionary of FT.SPELLCHECK.",
        syntax: "dictionary word+",
        run: define::add_words,
        ..DEFINES
    }
    .with(Flags::DENYOOM),
    Command {
        name: "ft.dictdel",
        arity: -3,
        since: "1.4.0",
        complexity: "O(N) for N words",
        cost: Cost::Request,
        summary: "Removes words from a dictionary.",
        syntax: "dictionary word+",
        run: define::delete_words,
        ..DEFINES
    },
    Command {
        name: "ft.dictdump",
        arity: 2,
        since: "1.4.0",
        complexity: "O(N) for N words",
        cost: Cost::InPlace,
        summary: "Lists the words of a dictionary.",
        syntax: "dictionary",
        ..READS
    },
    Command {
        name: "ft.get",
        arity: 3,
        complexity: "O(N) for N fields",
        cost: Cost::Request,
        summary: "Reads an indexed document.",
        syntax: "index document",
        ..QUERIES
    },
    Command {
        name: "ft.mget",
        arity: -3,
        complexity: "O(N) for N fields",
        cost: Cost::Request,
        summary: "Reads indexed documents.",
        syntax: "index document+",
        ..QUERIES
    },
    Command {
        name: "ft.del",
        arity: -3,
        flags: Flags::WRITE,
        keys: KEY_OF_SUBCOMMAND,
        since: "1.0.0",
        complexity: "O(N) for N fields",
        cost: Cost::Request,
        summary: "Deletes a key, as DEL does, if the index exists.",
        syntax: "index @key [DD]",
        run: define::delete_document,
        ..in_group(MODULE.group)
    }
    .of(Kind::Delete),
];
