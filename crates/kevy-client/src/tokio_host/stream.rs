//! The tokio host's sockets.

use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::link::Socket;
use crate::{KevyError, KevyResult, Options};

/// A connected socket.
#[derive(Debug)]
pub(crate) struct Stream {
    tcp: TcpStream,
    read_timeout: Option<Duration>,
    write_timeout: Option<Duration>,
}

impl Socket for Stream {
    const KEEPS_PUSHES: bool = false;

    async fn tcp(host: &str, port: u16, options: &Options) -> KevyResult<Self> {
        let connecting = TcpStream::connect((host, port));
        let tcp = within(Some(options.connect_timeout), connecting).await?;
        tcp.set_nodelay(true)?;
        Ok(Self {
            tcp,
            read_timeout: None,
            write_timeout: options.timeout,
        })
    }

    fn unix(_: &Path, _: &Options) -> KevyResult<Self> {
        Err(KevyError::Unsupported(
            "Unix sockets on tokio; use the blocking client".to_owned(),
        ))
    }

    fn set_read_timeout(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        self.read_timeout = timeout;
        Ok(())
    }

    async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        within(self.read_timeout, self.tcp.read(buffer)).await
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        within(self.write_timeout, self.tcp.write(bytes)).await
    }

    async fn sleep(pause: Duration) {
        tokio::time::sleep(pause).await;
    }
}

async fn within<T>(
    limit: Option<Duration>,
    future: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    match limit {
        Some(limit) => tokio::time::timeout(limit, future).await?,
        None => future.await,
    }
}
