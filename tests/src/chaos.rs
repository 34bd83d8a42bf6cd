//! Random faults in a cluster of real processes, under a load whose every write is audited.

mod audit;
mod faults;
mod workload;

pub use audit::audit;
pub use faults::Cluster;
pub use workload::{History, Workload};
