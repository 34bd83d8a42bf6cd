//! Tells other shards what this one allows on its store, and keeps what they allow on theirs.

use crate::log::DiskFault;
use crate::shard::Shard;
use crate::store::Admission;
use kevy_engine::Command;
use kevy_proto::resp::{Args, ErrorReply};

const STOPPING: ErrorReply = ErrorReply::text("ERR The server is shutting down");

/// What a shard knows of admission.
#[derive(Debug, Default)]
pub(super) struct View {
    /// What it has published.
    own: Admission,
    /// What the others had published at `version`.
    others: Admission,
    version: u64,
    is_stopped: bool,
}

impl View {
    pub(super) fn new(own: Admission) -> Self {
        Self {
            own,
            ..Self::default()
        }
    }
}

impl Shard {
    #[inline]
    pub(crate) fn refresh_admission(&mut self) {
        let version = self.shared.admissions.version();
        if version != self.exec.admission.version {
            self.exec.admission.version = version;
            self.exec.admission.others = self.shared.admissions.of_others(self.id);
        }
    }

    /// What the other shards allow.
    pub(crate) fn admission_elsewhere(&self) -> &Admission {
        &self.exec.admission.others
    }

    /// The error for clients, if some log has no room.
    pub(crate) fn full_disk(&self) -> Option<&ErrorReply> {
        let View { own, others, .. } = &self.exec.admission;
        own.full_disk.as_ref().or(others.full_disk.as_ref())
    }

    /// Publishes what this shard allows, if that has changed. Afterwards no unit that was admitted earlier can write to its
    /// store, and what such units wrote is in the log.
    pub(crate) fn publish_admission(&mut self) {
        let admission = self.own_admission();
        if admission == self.exec.admission.own {
            return;
        }
        // Units that take their latches late hold the permit; all others look once they have the latch.
        self.take_permit();
        self.set_admission(admission);
        self.latches.release();
        self.own_store();
    }

    /// As [`Shard::publish_admission`], after a change that may also stop or resume expiry.
    pub(crate) fn publish_state(&mut self) {
        self.restore_expiry_mode();
        self.publish_admission();
    }

    /// Refuses all commands on keys for good.
    pub(crate) fn stop_admitting(&mut self) {
        self.exec.admission.is_stopped = true;
        if self.latches.has_permit() {
            self.set_admission(self.own_admission());
        } else {
            self.publish_admission();
        }
    }

    fn set_admission(&mut self, admission: Admission) {
        let own = &self.exec.admission.own;
        if (own.is_congested, own.has_log_fault)
            != (admission.is_congested, admission.has_log_fault)
        {
            self.other_shards().for_each(|shard| self.wake(shard));
        }
        self.shared.admissions.set(self.id, admission.clone());
        if admission.writes != self.exec.admission.own.writes {
            self.stats.mark_stale();
        }
        self.exec.admission.own = admission;
    }

    fn own_admission(&self) -> Admission {
        Admission {
            writes: self.own_write_refusal(),
            reads: self
                .refusal_when_stopped()
                .or_else(|| self.refusal_while_hidden()),
            is_closed: self.loading.is_some() || self.exec.claims.closes_store(),
            is_congested: self.is_log_congested(),
            full_disk: self
                .log_fault()
                .filter(|fault| fault.is_lack_of_room())
                .map(misconf),
            has_log_fault: self.log_fault().is_some(),
        }
    }

    /// Whether units have to wait. What may run while this shard is loading does not depend on the data.
    #[inline]
    pub(super) fn is_closed(&self) -> bool {
        let view = &self.exec.admission;
        (view.own.is_closed || view.others.is_closed) && self.loading.is_none()
    }

    /// Whether some owner has published that it refuses writes.
    pub(super) fn refuses_writes(&self) -> bool {
        self.exec.admission.others.writes.is_some() || self.writes_nothing()
    }

    #[inline]
    pub(super) fn refusal_when_stopped(&self) -> Option<ErrorReply> {
        self.exec.admission.is_stopped.then_some(STOPPING)
    }

    #[inline]
    fn own_write_refusal(&self) -> Option<ErrorReply> {
        if let Some(error) = self.refusal_of_replication(true) {
            return Some(error);
        }
        match self.log_fault() {
            Some(fault) => Some(misconf(fault)),
            None => self
                .refusal_when_stopped()
                .or_else(|| self.refusal_when_standalone()),
        }
    }

    /// False if neither reads nor writes are refused. Quicker to ask than why.
    #[inline]
    pub(super) fn may_refuse(&self) -> bool {
        let View { own, others, .. } = &self.exec.admission;
        // Only replication refuses by the clock; all else is published when it changes, and refuses writes at least.
        self.replication.is_some()
            || self.loading.is_some()
            || self.settings.replication.min_replicas_to_write > 0
            || own.writes.is_some()
            || others.writes.is_some()
    }

    /// Why writes are refused now, if they are.
    #[inline]
    pub(crate) fn write_refusal(&self) -> Option<ErrorReply> {
        self.own_write_refusal()
            .or_else(|| self.exec.admission.others.writes.clone())
    }

    /// Why reads are refused now, if they are.
    #[inline]
    pub(super) fn read_refusal(&self) -> Option<ErrorReply> {
        self.refusal_of_replication(false)
            .or_else(|| self.refusal_when_stopped())
            .or_else(|| self.exec.admission.others.reads.clone())
    }

    /// Why a command on keys is refused now, if it is.
    #[inline]
    pub(crate) fn refusal_of_command(
        &mut self,
        command: &Command,
        args: Args<'_>,
    ) -> Option<ErrorReply> {
        if command.is_write() {
            self.write_refusal()
                .or_else(|| self.refusal_of_write(command, args))
        } else {
            self.read_refusal()
        }
    }
}

fn misconf(fault: &DiskFault) -> ErrorReply {
    ErrorReply::Other(format!("MISCONF Errors writing to the AOF file: {fault}").into())
}
