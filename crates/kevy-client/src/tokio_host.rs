//! The clients on tokio: the same drivers, with sockets to `.await`. TCP only.
//!
//! They need a runtime with I/O and time enabled. Dropping a future before it is ready is safe: what was begun is
//! transmitted to its end later, and its reply is dropped when it comes. (So a blocking pop that is dropped may still take an
//! element.)

mod client;
mod cluster;
mod pipeline;
mod read_write;
mod stream;
mod subscriber;

pub use client::AsyncClient;
pub use cluster::AsyncClusterClient;
pub use pipeline::AsyncPipeline;
pub use read_write::AsyncReadWriteClient;
pub use subscriber::AsyncSubscriber;

/// What [`crate::methods`] needs from this host.
mod prelude {
    macro_rules! wait {
        ($future:expr) => {
            $future.await
        };
    }

    macro_rules! await_text {
        () => {
            ".await"
        };
    }

    pub(super) use crate::methods::prelude::*;
    pub(super) use crate::verbs::async_verbs as verbs;
    pub(super) use {await_text, wait};
}
