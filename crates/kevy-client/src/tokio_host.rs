//! The async clients for tokio. They use the same drivers as the blocking clients, and support only TCP.
//!
//! They need a runtime with I/O and time enabled. Their futures are cancel safe: a partly sent request is completed
//! later, and its reply is discarded. A cancelled blocking pop may therefore still remove an element.

mod changes;
mod client;
mod cluster;
mod pipeline;
mod read_write;
mod stream;
mod subscriber;

pub use changes::AsyncChangeReader;
pub use client::AsyncClient;
pub use cluster::AsyncClusterClient;
pub use pipeline::AsyncPipeline;
pub use read_write::AsyncReadWriteClient;
pub use subscriber::AsyncSubscriber;

/// The tokio versions of the macros that [`crate::methods`] uses.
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
