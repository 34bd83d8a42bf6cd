//! A bug (mutant) that the simulator injects into jobs. Without the feature `mutations` none of this runs.

use crate::jobs::reading::{Read, Source};
use crate::shard::Shard;

impl Shard {
    /// `LateJob`: shares the values of a transaction's reads again at its end, so that they see its later writes.
    pub(in crate::exec) fn share_again(&mut self, reads: &mut [Read]) {
        for read in reads {
            if let Source::Values(command, scratch, _) = &mut read.source
                && let Some(later) =
                    self.share_values(scratch.database(), command, read.call.request.args())
            {
                **scratch = later;
            }
        }
    }
}
