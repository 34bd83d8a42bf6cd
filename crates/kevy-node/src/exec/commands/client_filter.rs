//! Parses the filters of `CLIENT LIST` and `CLIENT KILL`. They are Valkey's, which include those of Redis.

use super::{integer, is};
use crate::clients::filter::{ClientFilter, ClientType, Condition};
use kevy_proto::ids::ConnectionId;
use kevy_proto::resp::{Args, ErrorReply};

/// The letters that Valkey has for the flags of a client.
const FLAGS: &[u8] = b"OSMPxbtRBdcuAUreTIiEN";

/// The command whose filters are parsed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    List,
    Kill,
}

/// Parses the `options` that connection `own` has sent. An option that is repeated replaces its earlier value, as in Redis.
pub(super) fn parse(
    purpose: Purpose,
    mut options: Args<'_>,
    own: ConnectionId,
    databases: u32,
) -> Result<ClientFilter, ErrorReply> {
    let mut filter = ClientFilter {
        except: (purpose == Purpose::Kill).then_some(own),
        ..ClientFilter::default()
    };
    while let Some(option) = options.get(0).map(<[u8]>::to_ascii_lowercase) {
        let (value, mut used) = (options.get(1).ok_or(ErrorReply::Syntax)?, 2);
        let negated = option.strip_prefix(b"not-");
        let condition = match (negated.unwrap_or(&option), negated.is_some()) {
            (b"skipme", false) if is(value, "yes") || is(value, "no") => {
                filter.except = is(value, "yes").then_some(own);
                options = options.skip(used);
                continue;
            }
            (b"maxage", false) => Condition::Age(seconds("maxage", value)?),
            (b"idle", false) => Condition::Idle(seconds("idle", value)?),
            (b"id", _) => {
                let ids = ids(purpose, options.skip(1))?;
                used = 1 + ids.len();
                Condition::Id(ids)
            }
            (name, is_negated) => condition((name, is_negated), value, databases)?,
        };
        let conditions = match negated {
            Some(_) => &mut filter.excluded,
            None => &mut filter.required,
        };
        conditions
            .retain(|other| std::mem::discriminant(other) != std::mem::discriminant(&condition));
        conditions.push(condition);
        options = options.skip(used);
    }
    Ok(filter)
}

/// The ids at the start of `words`. The errors are those of Redis, which differ between the two commands.
fn ids(purpose: Purpose, words: Args<'_>) -> Result<Vec<u64>, ErrorReply> {
    let ids: Vec<_> = words.iter().map_while(|word| integer(word).ok()).collect();
    if purpose == Purpose::List && (ids.is_empty() || ids.len() + 1 == words.len()) {
        Err(ErrorReply::text("ERR Invalid client ID"))
    } else if purpose == Purpose::Kill && (ids.is_empty() || ids.iter().any(|id| *id <= 0)) {
        Err(ErrorReply::text("ERR client-id should be greater than 0"))
    } else {
        Ok(ids.into_iter().map(i64::cast_unsigned).collect())
    }
}

fn seconds(option: &str, value: &[u8]) -> Result<u64, ErrorReply> {
    let fault = match integer(value) {
        Ok(seconds @ 1..) => return Ok(seconds.cast_unsigned()),
        Ok(_) => "should be greater than 0",
        Err(_) => "is not an integer or out of range",
    };
    Err(ErrorReply::Other(format!("ERR {option} {fault}").into()))
}

/// Parses an option that takes one value, and that may be negated.
fn condition(
    (name, is_negated): (&[u8], bool),
    value: &[u8],
    databases: u32,
) -> Result<Condition, ErrorReply> {
    let option = format!(
        "{}{}",
        if is_negated { "NOT-" } else { "" },
        name.to_ascii_uppercase().escape_ascii()
    );
    let unknown = |what: &str| {
        let filter = if is_negated { &option } else { "provided" };
        let text = format!(
            "ERR Unknown {what} found in the {filter} filter: {}",
            value.escape_ascii()
        );
        ErrorReply::Other(text.into())
    };
    Ok(match name {
        b"addr" => Condition::Address(value.into()),
        b"laddr" => Condition::LocalAddress(value.into()),
        b"ip" => Condition::Host(value.into()),
        b"name" => Condition::Name(value.into()),
        b"lib-name" => Condition::Library(value.into()),
        b"lib-ver" => Condition::LibraryVersion(value.into()),
        b"type" => Condition::Type(client_type(value)?),
        b"user" if is(value, "default") => Condition::User,
        b"user" => return Err(ErrorReply::quoting("ERR No such user '", value, "'")),
        b"flags" if value.iter().all(|it| FLAGS.contains(it)) => Condition::Flags(value.into()),
        b"flags" => return Err(unknown("flags")),
        b"capa" if value == b"r" => Condition::KnowsRedirects,
        b"capa" => return Err(unknown("capa")),
        b"db" => {
            let fault = match integer(value).map(u32::try_from) {
                Ok(Ok(number)) if number < databases => return Ok(Condition::Database(number)),
                Ok(_) => format!("number should be between 0 and {}", databases - 1),
                Err(_) => "is not an integer or out of range".into(),
            };
            return Err(ErrorReply::Other(format!("ERR {option} {fault}").into()));
        }
        _ => return Err(ErrorReply::Syntax),
    })
}

fn client_type(name: &[u8]) -> Result<ClientType, ErrorReply> {
    match &name.to_ascii_lowercase()[..] {
        b"normal" => Ok(ClientType::Normal),
        b"pubsub" => Ok(ClientType::PubSub),
        b"replica" | b"slave" => Ok(ClientType::Replica),
        b"master" | b"primary" => Ok(ClientType::Primary),
        _ => Err(ErrorReply::quoting("ERR Unknown client type '", name, "'")),
    }
}
