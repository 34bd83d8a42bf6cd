//! A server that runs out of disk space, descriptors or room for replies stays up.

mod descriptors;
mod disk;
mod output;

use kevy_tests::server::Server;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

/// Changes a soft limit of a running server.
fn set_limit(server: &mut Server, resource: Resource, current: Option<u64>) {
    let pid = Pid::from_raw(server.process().pid() as i32);
    let maximum = getrlimit(resource).maximum;
    prlimit(pid, resource, Rlimit { current, maximum }).expect("it is our process");
}
