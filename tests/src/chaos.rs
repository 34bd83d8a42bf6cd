//! Random faults in a cluster of real processes, under a load whose every write is audited.

mod audit;
mod faults;
mod operations;
mod order;
mod scopes;
mod workload;

pub use audit::audit;
pub use faults::Cluster;
pub use order::OrderAudit;
pub use scopes::ScopedCluster;
pub use workload::{History, Workload};
