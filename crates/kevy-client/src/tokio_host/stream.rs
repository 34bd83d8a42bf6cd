//! The socket implementation of the tokio clients.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, lookup_host};

use crate::link::Socket;
use crate::{KevyError, KevyResult, Options, tcp};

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
        let addresses = within(Some(options.connect_timeout), lookup_host((host, port))).await?;
        let tcp = connect(addresses.collect(), options.connect_timeout).await?;
        tcp::configure(&tcp, options)?;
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

    fn has_ended(&self) -> bool {
        tcp::has_ended(&self.tcp)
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

/// Tries the addresses in order until one accepts the connection. `limit` is the timeout for each address.
async fn connect(addresses: Vec<SocketAddr>, limit: Duration) -> io::Result<TcpStream> {
    let mut last = io::Error::from(io::ErrorKind::NotFound);
    for address in addresses {
        match within(Some(limit), TcpStream::connect(address)).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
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

#[cfg(test)]
mod tests {
    use socket2::{Domain, SockRef, Type};

    use super::*;

    fn run<T>(future: impl Future<Output = T>) -> T {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().build().unwrap().block_on(future)
    }

    #[test]
    fn connect_tries_the_next_address_after_one_times_out() {
        // A listener with a full backlog leaves new connections unanswered.
        let full = socket2::Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
        full.bind(&any.into()).unwrap();
        full.listen(0).unwrap();
        let silent = full.local_addr().unwrap().as_socket().unwrap();
        let _waiting = std::net::TcpStream::connect(silent).unwrap();
        let listener = std::net::TcpListener::bind(any).unwrap();
        let answering = listener.local_addr().unwrap();
        run(async {
            let stream = connect(vec![silent, answering], Duration::from_millis(300)).await;
            assert_eq!(stream.unwrap().peer_addr().unwrap(), answering);
        });
    }

    #[test]
    fn keepalive_is_on_by_default() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        run(async {
            let stream = Stream::tcp("127.0.0.1", port, &Options::default()).await;
            assert!(SockRef::from(&stream.unwrap().tcp).keepalive().unwrap());
        });
    }
}
