//! `FT.CONFIG`, which gives the settings `search-*` the names that they had before Redis 8.

use super::{ADMIN, Answered, NodeCommand, Outcome, ROW, config, is};
use crate::clients::Session;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_proto::resp::{Args, Encoder, ErrorReply, RequestBuffer, RespVersion};

pub(super) const COMMANDS: &[NodeCommand] = &[NodeCommand {
    name: "ft.config",
    arity: -3,
    flags: ADMIN,
    group: "search",
    since: "1.0.0",
    summary: "Reads or changes the defaults of queries.",
    syntax: "(GET | SET) option [value]",
    run: configure,
    ..ROW
}];

const OPTIONS: [(&str, &str); 5] = [
    ("DEFAULT_DIALECT", "search-default-dialect"),
    ("DEFAULT_SCORER", "search-default-scorer"),
    ("MAXAGGREGATERESULTS", "search-max-aggregate-results"),
    ("MAXSEARCHRESULTS", "search-max-search-results"),
    ("TIMEOUT", "search-timeout"),
];

fn configure(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    out: &mut BytesMut,
) -> Answered {
    let given = args.at(2);
    if is(args.at(1), "set") && args.len() == 4 {
        let known = OPTIONS.iter().find(|(option, _)| is(given, option));
        let (_, setting) =
            known.ok_or_else(|| ErrorReply::quoting("Invalid option '", given, "'"))?;
        let request =
            RequestBuffer::from_slices([&b"CONFIG"[..], b"SET", setting.as_bytes(), args.at(3)]);
        return config::set(shard, session, request.args(), out);
    } else if !is(args.at(1), "get") || args.len() != 3 {
        return Err(ErrorReply::Syntax);
    }
    let chosen = OPTIONS
        .iter()
        .filter(|(option, _)| given == b"*" || is(given, option));
    let (mut reply, is_map) = (
        Encoder::new(out, session.client.version),
        session.client.version == RespVersion::V3,
    );
    if is_map {
        reply.map(chosen.clone().count());
    } else {
        reply.array(chosen.clone().count());
    }
    for (option, setting) in chosen {
        if !is_map {
            reply.array(2);
        }
        reply.simple(option);
        let values =
            (shard.env.settings()).config_get(&[setting.as_bytes()], kevy_engine::glob::matches);
        let value = &values[0].1[..];
        reply.bulk(if value == b"-1" { b"unlimited" } else { value });
    }
    Ok(Outcome::Replied)
}
