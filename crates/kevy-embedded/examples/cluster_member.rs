//! An embedded writer, a server as its fallback, and a server as a reader:
//! `cargo build -p kevy && cargo run -p kevy-embedded --example cluster_member -- target/debug/kevy`.
//!
//! The program starts the two servers on loopback, writes, and closes its store. The fallback then takes over
//! the program's key prefix (its scope), and hands it back when the program reopens the store.

use kevy_embedded::{Config, KevyError, KevyResult, Store};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// `billing` writes the keys under `app:billing:`, and `fallback` takes over while it is down. All members use this setting.
const SCOPES: &str = "app:billing:=billing|fallback";
const PATIENCE: Duration = Duration::from_secs(30);

/// A server process and its client port. The process is killed on drop.
struct Server(Child, u16);

impl Server {
    fn start(
        kevy: &str,
        name: &str,
        peers: &str,
        ports: &[u16],
        directory: &Path,
    ) -> KevyResult<Self> {
        let file = directory.join(format!("{name}.toml"));
        let settings = format!(
            "[server]\nport = {}\nthreads = 1\n\
             [cluster]\nnode_id = \"{name}\"\npeers = \"{peers}\"\nscopes = \"{SCOPES}\"\nhandback = \"auto\"\n\
             [replication]\nlisten_port_base = {}\nmin_replicas_to_write = 1\n",
            ports[1], ports[2]
        );
        std::fs::write(&file, settings)?;
        let mut command = Command::new(kevy);
        command
            .arg("--config")
            .arg(file)
            .arg("--dir")
            .arg(directory.join(name));
        Ok(Self(command.stderr(Stdio::null()).spawn()?, ports[1]))
    }

    /// Repeats a command until the last line of its reply contains `wanted`.
    fn await_reply(&self, command: &str, wanted: &str) -> KevyResult<()> {
        let began = Instant::now();
        while began.elapsed() < PATIENCE {
            let mut stream = TcpStream::connect(("127.0.0.1", self.1))?;
            write!(stream, "{command}\r\nQUIT\r\n")?;
            let lines: Vec<_> = BufReader::new(stream)
                .lines()
                .map_while(Result::ok)
                .collect();
            if lines
                .iter()
                .rev()
                .nth(1)
                .is_some_and(|line| line.contains(wanted))
            {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Err(KevyError::Aborted(format!(
            "{command} did not give {wanted}"
        )))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Opens the store, and waits until it accepts writes under `app:billing:`.
fn open(peers: &str, directory: &Path) -> KevyResult<Store> {
    let config = Config::default()
        .with_persist(directory.join("billing"))
        .with_node_id("billing")
        .with_peers(peers)
        .with_scopes(SCOPES)
        .with_min_replicas_to_write(1);
    let store = Store::open(config)?;
    if !store.wait_for_scope(b"app:billing:", PATIENCE)? {
        return Err(KevyError::Aborted(format!(
            "not the writer: {:?}",
            store.scope_list()?
        )));
    }
    Ok(store)
}

fn main() -> KevyResult<()> {
    let kevy = std::env::args().nth(1).unwrap_or_else(|| "kevy".into());
    let directory = tempfile::tempdir()?;
    // Each of the three members gets three free ports: for elections, for clients and for replication.
    let listeners: Vec<_> = (0..9)
        .map(|_| TcpListener::bind("127.0.0.1:0"))
        .collect::<Result<_, _>>()?;
    let ports: Vec<_> = listeners
        .into_iter()
        .map(|listener| Ok(listener.local_addr()?.port()))
        .collect::<KevyResult<_>>()?;
    let members = ["billing", "fallback", "reader"]
        .into_iter()
        .zip(ports.chunks(3));
    let peers: Vec<_> = members
        .map(|(name, ports)| format!("{name}@127.0.0.1:{}:{}", ports[0], ports[1]))
        .collect();
    let peers = peers.join(",");
    let fallback = Server::start(&kevy, "fallback", &peers, &ports[3..6], directory.path())?;
    let reader = Server::start(&kevy, "reader", &peers, &ports[6..], directory.path())?;

    let store = open(&peers, directory.path())?;
    store.set(b"app:billing:invoice:1", b"17.50")?;
    reader.await_reply("GET app:billing:invoice:1", "17.50")?;
    println!("the reader has invoice 1");

    fallback.await_reply("SCOPE LIST", "copy=standby")?;
    drop(store);
    fallback.await_reply("SET app:billing:invoice:2 8.00", "+OK")?;
    println!("the program is down, and the fallback has written invoice 2");

    let store = open(&peers, directory.path())?;
    store.set(b"app:billing:invoice:3", b"2.25")?;
    println!(
        "the program writes again, and has {} invoices",
        store.dbsize()?
    );
    Ok(())
}
