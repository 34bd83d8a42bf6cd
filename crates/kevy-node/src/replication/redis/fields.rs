//! Asks the upstream Redis whether hash fields exist, when its replication stream leaves that ambiguous.

use crate::base::Env;
use crate::replication::Replication;
use crate::replication::asking::Subject;
use crate::replication::spool::quoted;
use kevy_engine::redis_aof::late_fields::FieldId;
use kevy_proto::resp::encode_request;
use kevy_proto::time::Instant;
use std::time::Duration;

/// How long the Redis may take to answer the `HEXISTS` queries. It is short because `REPLICAOF NO ONE` waits for a pending lookup.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of a field lookup. At most one runs at a time.
#[derive(Debug)]
pub(super) enum Lookup {
    Asked {
        until: Instant,
    },
    /// For each field, whether the Redis has it.
    Answered(Vec<bool>),
    Failed(String),
}

impl Replication {
    /// Sends an `HEXISTS` to the Redis for each field. [`Self::take_field_lookup`] returns the result.
    pub(crate) fn look_fields_up(&mut self, env: &mut Env, fields: &[FieldId]) {
        let Some(address) = self.redis_upstream().map(ToString::to_string) else {
            return;
        };
        let mut requests = super::auth_request(env);
        let (mut count, mut selected) = (usize::from(!requests.is_empty()), 0);
        for field in fields {
            if field.database != selected {
                selected = field.database;
                encode_request([b"SELECT", selected.to_string().as_bytes()], &mut requests);
                count += 1;
            }
            encode_request([&b"HEXISTS"[..], &field.key, &field.name], &mut requests);
            count += 1;
        }
        self.ask(env, Subject::Fields, address, requests.freeze(), count);
        if let Some(redis) = &mut self.redis {
            let until = env.now().monotonic + ANSWER_TIMEOUT;
            redis.field_lookup = Some(Lookup::Asked { until });
        }
    }

    /// Whether the Redis has yet to answer the `HEXISTS` queries of [`Self::look_fields_up`].
    pub(crate) fn is_looking_fields_up(&self) -> bool {
        self.field_lookup_deadline().is_some()
    }

    /// Returns whether each requested field exists on the Redis, or why the lookup failed. `None` if no lookup has finished.
    pub(crate) fn take_field_lookup(&mut self) -> Option<Result<Vec<bool>, String>> {
        match self.redis.as_mut()?.field_lookup.take()? {
            Lookup::Answered(fields) => Some(Ok(fields)),
            Lookup::Failed(reason) => Some(Err(reason)),
            Lookup::Asked { .. } => None,
        }
    }

    pub(in crate::replication) fn field_lookup_deadline(&self) -> Option<Instant> {
        match self.redis.as_ref()?.field_lookup.as_ref()? {
            Lookup::Asked { until } => Some(*until),
            Lookup::Answered(_) | Lookup::Failed(_) => None,
        }
    }

    pub(super) fn end_late_field_lookup(&mut self, env: &mut Env) {
        if self
            .field_lookup_deadline()
            .is_some_and(|until| until <= env.now().monotonic)
        {
            self.time_question_out(env, Subject::Fields);
        }
    }

    pub(in crate::replication) fn take_field_answer(&mut self, answer: Result<&[u8], &str>) {
        let Some(redis) = &mut self.redis else {
            return;
        };
        redis.field_lookup = Some(match answer.map_err(str::to_owned).and_then(existence) {
            Ok(fields) => Lookup::Answered(fields),
            Err(reason) => Lookup::Failed(reason),
        });
    }
}

/// Parses the replies to `HEXISTS`, and skips those to `AUTH` and `SELECT`.
fn existence(replies: &[u8]) -> Result<Vec<bool>, String> {
    let mut fields = Vec::new();
    for line in replies.split_inclusive(|byte| *byte == b'\n') {
        match line.trim_ascii_end() {
            b"+OK" => {}
            b":1" => fields.push(true),
            b":0" => fields.push(false),
            other if other.starts_with(b"-WRONGTYPE") => fields.push(false),
            other => return Err(refusal(other)),
        }
    }
    Ok(fields)
}

/// Describes an error reply by its code. The rest is not quoted, because it may repeat the password.
pub(super) fn refusal(reply: &[u8]) -> String {
    let code = reply
        .split(u8::is_ascii_whitespace)
        .next()
        .unwrap_or_default();
    format!("it answers {}", quoted(code))
}

#[cfg(test)]
mod tests {
    use super::existence;

    #[test]
    fn asking_the_primary_whether_hash_fields_exist_treats_wrongtype_as_no_and_fails_on_other_errors()
     {
        let answer = b"+OK\r\n:1\r\n+OK\r\n:0\r\n-WRONGTYPE no hash\r\n";
        assert_eq!(existence(answer), Ok(vec![true, false, false]));
        let refused = existence(b"-NOPERM sesame\r\n:0\r\n");
        assert_eq!(refused, Err("it answers -NOPERM".into()));
    }
}
