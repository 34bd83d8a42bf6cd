//! The commands that change indexes, aliases and dictionaries. Each runs in every shard with the same result, and is logged once.

use super::catalog::Catalog;
use super::maintained::Maintained;
use crate::commands::is_option;
use crate::index_requests::deletes_documents;
use crate::keyspace::Keyspace;
use crate::{Context, EventClasses};
use alloc::vec::Vec;
use kevy_proto::resp::{Args, ErrorReply};
use kevy_search::{Definition, INDEX_EXISTS};

/// The number of indexes is limited because a key may belong to all of them.
const MOST_INDEXES: usize = 1024;
const MOST_ALIASES: usize = 4096;
const LONGEST_ALIAS_BYTES: usize = 1024;

pub(super) const UNKNOWN_INDEX: ErrorReply = ErrorReply::text("Unknown index name");
/// Redis spells the error differently for the commands that delete.
const UNKNOWN_TO_DELETION: ErrorReply = ErrorReply::text("Unknown Index name");

pub(super) fn create(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    if cx.keyspace.database() != 0 {
        return Err(ErrorReply::text("Cannot create index on db != 0"));
    }
    let is_replayed = cx.keyspace.is_replaying();
    let mut skips_scan = false;
    let effect = cx.keyspace.with_catalog(|catalog, keyspace| {
        if catalog.has_index(args.at(1)) {
            return Err(INDEX_EXISTS);
        } else if catalog.names().len() >= MOST_INDEXES && !is_replayed {
            return Err(ErrorReply::text("ERR a server has at most 1024 indexes"));
        }
        if !is_replayed {
            Definition::check_request(args)?;
        }
        let (definition, synonyms) = Definition::parse_creation(args, &mut skips_scan)?;
        if !is_replayed {
            definition.check_size(synonyms.text_bytes())?;
        }
        let effect = definition.to_command(&synonyms);
        catalog.add(definition, synonyms);
        if skips_scan {
            catalog.change(args.at(1), Maintained::link);
        } else if !is_replayed {
            // While a log is replayed, the build waits, so that no key is indexed twice.
            catalog.advance(args.at(1), keyspace);
        }
        Ok(effect)
    })?;
    let skip = skips_scan.then_some(&b"SKIPINITIALSCAN"[..]);
    let words = [args.at(1)].into_iter().chain(skip);
    emit(cx, "FT.CREATE", words.chain(effect.args().skip(2).iter()));
    cx.reply.ok();
    Ok(())
}

pub(super) fn alter(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let is_replayed = cx.keyspace.is_replaying();
    cx.keyspace.with_catalog(|catalog, keyspace| {
        let index = catalog.get(args.at(1)).ok_or(UNKNOWN_INDEX)?;
        if !is_replayed {
            Definition::check_request(args)?;
        }
        let altered = index.definition().altered(args)?;
        if !is_replayed {
            altered.check_size(index.synonyms().text_bytes())?;
        }
        catalog.extend(altered, keyspace);
        if !is_replayed {
            catalog.advance(args.at(1), keyspace);
        }
        Ok::<_, ErrorReply>(())
    })?;
    // `SKIPINITIALSCAN` changes nothing, and a follower of release 0.2.1 would refuse it.
    let schema = args
        .skip(2)
        .iter()
        .skip_while(|word| !word.eq_ignore_ascii_case(b"SCHEMA"));
    emit(cx, "FT.ALTER", [args.at(1)].into_iter().chain(schema));
    cx.reply.ok();
    Ok(())
}

pub(super) fn update_synonyms(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let is_replayed = cx.keyspace.is_replaying();
    let update = |index: &mut Maintained| {
        if !is_replayed {
            Definition::check_request(args)?;
            (index.definition()).check_size(index.synonyms().text_bytes_after(args)?)?;
        }
        index.synonyms_mut().update(args)
    };
    (cx.keyspace)
        .with_catalog(|catalog, _| catalog.change(args.at(1), update).ok_or(UNKNOWN_INDEX)?)?;
    emit(cx, "FT.SYNUPDATE", args.skip(1).iter());
    cx.reply.ok();
    Ok(())
}

pub(super) fn drop_index(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let deletes = deletes_documents(args);
    // Some clients send an empty argument in place of no option.
    if args.len() > 3 || !(deletes || args.at(2).is_empty() || is_option(args, 2, "KEEPDOCS")) {
        return Err(ErrorReply::quoting(
            "Unknown argument `",
            args.at(args.len() - 1),
            "`",
        ));
    }
    if deletes {
        check_database(cx.keyspace.database())?;
    }
    let now_ms = cx.now.unix.0;
    let dropped = cx.keyspace.with_catalog(|catalog, keyspace| {
        catalog.update_at(keyspace, now_ms);
        let name = catalog.get(args.at(1))?.definition().name().to_vec();
        catalog.remove(&name)
    });
    let dropped = dropped.ok_or(UNKNOWN_TO_DELETION)?;
    if deletes {
        delete_keys(cx, dropped.index().keys());
    }
    emit(cx, "FT.DROPINDEX", [dropped.definition().name()]);
    cx.reply.ok();
    let bytes = dropped.bytes();
    cx.keyspace.free_lazily(dropped, bytes);
    Ok(())
}

/// Refuses access to an index's documents from another database than 0, whose client would take them for its own keys.
pub(super) fn check_database(selected: u32) -> Result<(), ErrorReply> {
    (selected == 0)
        .then_some(())
        .ok_or(ErrorReply::text("ERR search indexes cover only database 0"))
}

/// Deletes keys in batches whose cache misses overlap.
fn delete_keys<'a>(cx: &mut Context<'_>, mut keys: impl Iterator<Item = &'a [u8]>) {
    let mut batch = Vec::with_capacity(Keyspace::PREFETCHED_KEYS);
    while let Some(first) = keys.next() {
        batch.push(first);
        batch.extend(keys.by_ref().take(Keyspace::PREFETCHED_KEYS - 1));
        cx.keyspace.prefetch_deletions(&batch);
        batch.drain(..).for_each(|key| _ = delete_key(cx, key));
    }
}

/// Deletes a key as `DEL` does, and returns whether it existed.
fn delete_key(cx: &mut Context<'_>, key: &[u8]) -> bool {
    let existed = cx.keyspace.remove(key, cx.now, cx.effects);
    if existed {
        cx.keyspace.note_event(EventClasses::GENERIC, "del", key);
        cx.effects.emit(&[b"DEL", key]);
    }
    existed
}

/// `FT.DEL`, which changes no definition, and runs only in the shard of its key.
pub(super) fn delete_document(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    if args.len() > 4 || (args.len() == 4 && !is_option(args, 3, "DD")) {
        return Err(ErrorReply::Syntax);
    }
    cx.keyspace
        .catalog()
        .and_then(|catalog| catalog.get(args.at(1)))
        .ok_or(UNKNOWN_TO_DELETION)?;
    let existed = delete_key(cx, args.at(2));
    cx.reply.integer(existed.into());
    Ok(())
}

pub(super) fn add_alias(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let is_taken = |catalog: &Catalog| {
        catalog.has_index(args.at(2)) && catalog.aliases().contains_key(args.at(1))
    };
    if cx.keyspace.catalog().is_some_and(is_taken) {
        return Err(ErrorReply::text("Alias already exists"));
    }
    update_alias(cx, args)
}

pub(super) fn update_alias(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (alias, index, is_replayed) = (args.at(1), args.at(2), cx.keyspace.is_replaying());
    cx.keyspace.with_catalog(|catalog, _| {
        let is_full =
            catalog.aliases().len() >= MOST_ALIASES && !catalog.aliases().contains_key(alias);
        if !catalog.has_index(index) {
            return Err(ErrorReply::text(
                "Unknown index name (or name is an alias itself)",
            ));
        } else if (is_full || alias.len() > LONGEST_ALIAS_BYTES) && !is_replayed {
            return Err(ErrorReply::text(
                "ERR a server has at most 4096 aliases, of at most 1024 bytes",
            ));
        }
        catalog.set_alias(alias, index);
        Ok(())
    })?;
    emit(cx, "FT.ALIASUPDATE", [alias, index]);
    cx.reply.ok();
    Ok(())
}

pub(super) fn delete_alias(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    if !cx
        .keyspace
        .with_catalog(|catalog, _| catalog.remove_alias(args.at(1)))
    {
        return Err(ErrorReply::text("Alias does not exist"));
    }
    emit(cx, "FT.ALIASDEL", [args.at(1)]);
    cx.reply.ok();
    Ok(())
}

pub(super) fn add_words(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (name, words) = (args.at(1), args.skip(2));
    if !cx.keyspace.is_replaying() {
        cx.keyspace
            .with_catalog(|catalog, _| catalog.dictionaries().check_room(name, words))?;
    }
    let count = cx
        .keyspace
        .with_catalog(|catalog, _| catalog.dictionaries().add(name, words));
    if count > 0 {
        emit(cx, "FT.DICTADD", args.skip(1).iter());
    }
    cx.reply.length(count);
    Ok(())
}

#[expect(clippy::unnecessary_wraps, reason = "all commands have one signature")]
pub(super) fn delete_words(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let count = cx
        .keyspace
        .with_catalog(|catalog, _| catalog.dictionaries().remove(args.at(1), args.skip(2)));
    if count > 0 {
        emit(cx, "FT.DICTDEL", args.skip(1).iter());
    }
    cx.reply.length(count);
    Ok(())
}

/// Records the command for the log and the replicas. It changes no key, so it does not affect `WATCH` or client-side caching.
fn emit<'a>(cx: &mut Context<'_>, name: &'a str, arguments: impl IntoIterator<Item = &'a [u8]>) {
    cx.effects.in_database(0, |effects| {
        effects.unnoticed(|effects| effects.emit_with_tail(&[name.as_bytes()], arguments));
    });
}
