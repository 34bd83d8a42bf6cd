//! Random faults in a cluster of real processes, under a load whose every write is audited.

mod audit;
mod faults;
mod scopes;
mod workload;

pub use audit::audit;
pub use faults::Cluster;
pub use scopes::ScopedCluster;
pub use workload::{History, Workload};
