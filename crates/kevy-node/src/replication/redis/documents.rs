//! Connects [`Refetch`] to the link: sends its requests to the upstream Redis, and hands the fetched documents to the shard.

use super::refetch::{KeyId, Refetch};
use crate::base::Env;
use crate::replication::Replication;
use crate::replication::asking::Subject;
use bytes::Bytes;
use kevy_proto::time::Instant;
use kevy_replicate::psync::Psync;

const PERMISSIONS: &str = "Its user needs +multi +exec +info +select +dump ~*";

impl Replication {
    /// Checks, once the link has stopped for a promotion, that no document is left to fetch. A Redis that has failed causes only a
    /// warning, since its replica must be able to replace it. So does a link that was down: resuming it could load an empty Redis.
    pub(super) fn check_documents(&self, is_forced: bool) -> Result<(), String> {
        const OVERRIDE: &str =
            "To cut over without them, stop the primary first, or send REPLICAOF NO ONE FORCE";
        let Some(redis) = &self.redis else {
            return Ok(());
        };
        match (redis.refetch.failure(true), redis.refetch.is_refused()) {
            (None, _) => Ok(()),
            (Some(reason), true) if redis.was_streaming && !is_forced => {
                Err(format!("kevy {reason}. {PERMISSIONS}. {OVERRIDE}"))
            }
            (Some(reason), _) => {
                tracing::warn!("The cut-over {reason}. Check with kevy compare");
                Ok(())
            }
        }
    }

    /// Disconnects from the Redis, if any, and tries once more to fetch the remaining documents.
    pub(in crate::replication) fn stop_redis_link(&mut self, env: &Env) {
        if let Some(redis) = self.redis.as_deref_mut()
            && let Some(psync) = &mut redis.psync
        {
            // A refused cut-over reconnects, and the next attempt may come before the link is up again.
            redis.was_streaming = psync.is_streaming()
                || redis.was_streaming
                    && psync.status(env.now().monotonic).error.is_none()
                    && !psync.is_loading();
            psync.stop(env.now().monotonic);
        }
        self.retry_refetch(env);
    }

    pub(in crate::replication) fn retry_refetch(&mut self, env: &Env) {
        if let Some(refetch) = self.refetch_mut() {
            refetch.retry(env.now().monotonic);
        }
    }

    pub(crate) fn refetch_mut(&mut self) -> Option<&mut Refetch> {
        Some(&mut self.redis.as_mut()?.refetch)
    }

    /// When a fetch of documents is due to start or to time out.
    pub(in crate::replication) fn refetch_deadline(&self) -> Option<Instant> {
        let refetch = &self.redis.as_ref()?.refetch;
        let may_ask = self.psync()?.is_streaming() || self.has_drained_redis_stream();
        refetch
            .answer_deadline()
            .or(refetch.next_fetch().filter(|_| may_ask))
    }

    pub(super) fn drive_refetch(&mut self, env: &mut Env) {
        let (now, is_cutting_over) = (env.now().monotonic, self.has_drained_redis_stream());
        let is_due = self.refetch_deadline().is_some_and(|at| at <= now);
        let Some(redis) = self
            .redis
            .as_deref_mut()
            .filter(|redis| redis.refetch.is_pending())
        else {
            return;
        };
        if let Some(reason) = redis.refetch.failure(is_cutting_over) {
            redis.refetch.suspend();
            if let Some(psync) = redis.psync_mut().filter(|_| !is_cutting_over) {
                psync.halt(format!("kevy {reason}. {PERMISSIONS}"), now);
            }
        } else if is_due && redis.refetch.answer_deadline().is_some() {
            self.time_question_out(env, Subject::Documents);
        } else if is_due {
            let mut requests = super::auth_request(env);
            let count = usize::from(!requests.is_empty()) + redis.refetch.begin(now, &mut requests);
            let address = redis.upstream.to_string();
            self.ask(env, Subject::Documents, address, requests.freeze(), count);
        }
    }

    pub(in crate::replication) fn take_document_answer(
        &mut self,
        env: &Env,
        answer: Result<&[u8], &str>,
    ) {
        let now = env.now().monotonic;
        let mut applied = self.psync().and_then(|psync| psync.status(now).position);
        if let Some(applied) = applied.as_mut().filter(|_| self.has_halted_link()) {
            // A halted link never reaches the offset of an answer, so no answer may match it.
            applied.bytes = u64::MAX;
        }
        if let Some(refetch) = self.refetch_mut() {
            refetch.handle_answer(answer, applied.as_ref(), now);
        }
    }

    /// Whether the JSON documents fetched from the Redis should replace the local ones now, because replication has reached the offset at
    /// which they were read. During a promotion no more commands will arrive, so they are due regardless.
    pub(super) fn has_due_documents(&self) -> bool {
        let fetched_at = self
            .redis
            .as_ref()
            .and_then(|redis| redis.refetch.fetched_at());
        fetched_at.is_some_and(|at| {
            self.psync().and_then(Psync::applied_bytes) >= Some(at)
                || self.has_drained_redis_stream()
        })
    }

    /// The `DUMP` payloads that must replace local documents before the next command of the stream is applied.
    pub(crate) fn take_due_documents(&mut self, env: &Env) -> Vec<(KeyId, Bytes)> {
        if !self.has_due_documents() {
            return Vec::new();
        }
        let applied = self
            .psync()
            .and_then(|psync| psync.status(env.now().monotonic).position);
        self.refetch_mut()
            .map_or(Vec::new(), |refetch| refetch.take_fetched(applied.as_ref()))
    }
}
