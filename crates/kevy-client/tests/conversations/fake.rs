//! A fake server whose replies come from a closure in the test.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, Weak};
use std::thread;

use bytes::BytesMut;
use kevy_client::protocol::{Conversation, Event};
use kevy_client::{Address, Reply};
use socket2::SockRef;

/// The fake server's response to a request.
pub(crate) enum Step {
    /// Sends these bytes.
    Send(String),
    /// Closes the connection without an answer.
    Cut,
    /// Sends no reply, and keeps the connection open.
    Silence,
}

/// Sends a line.
pub(crate) fn line(text: impl AsRef<str>) -> Step {
    Step::Send(format!("{}\r\n", text.as_ref()))
}

/// A running fake server, with a log of its requests. Its threads end with the test process.
pub(crate) struct Fake {
    port: u16,
    seen: Arc<Mutex<Vec<String>>>,
    scopes: Arc<Mutex<String>>,
    listener: TcpListener,
    streams: Arc<Mutex<Vec<Weak<TcpStream>>>>,
}

impl Fake {
    /// Starts a server. `script` answers the requests of all connections, except `SCOPE LIST`. It gets each as a space-separated line.
    pub(crate) fn start(script: impl FnMut(&str) -> Step + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let seen = Arc::new(Mutex::new(Vec::new()));
        let scopes = "-ERR this server has no [cluster] scopes\r\n".to_owned();
        let scopes = Arc::new(Mutex::new(scopes));
        let script = Arc::new(Mutex::new(script));
        let (log, told) = (Arc::clone(&seen), Arc::clone(&scopes));
        let streams = Arc::new(Mutex::new(Vec::new()));
        let (accepting, open) = (listener.try_clone().unwrap(), Arc::clone(&streams));
        thread::spawn(move || {
            for stream in accepting.incoming().map_while(Result::ok).map(Arc::new) {
                open.lock().unwrap().push(Arc::downgrade(&stream));
                let (script, log, told) =
                    (Arc::clone(&script), Arc::clone(&log), Arc::clone(&told));
                thread::spawn(move || serve(&stream, &script, &log, &told));
            }
        });
        Self {
            port,
            seen,
            scopes,
            listener,
            streams,
        }
    }

    /// Closes all open connections, but keeps accepting new ones.
    pub(crate) fn hang_up(&self) {
        for stream in self
            .streams
            .lock()
            .unwrap()
            .iter()
            .filter_map(Weak::upgrade)
        {
            // The client may have closed it first.
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// Closes its connections, and refuses new ones.
    pub(crate) fn kill(&self) {
        SockRef::from(&self.listener)
            .shutdown(Shutdown::Both)
            .unwrap();
        self.hang_up();
    }

    /// Sets the reply to `SCOPE LIST`. Each entry is a key prefix and the server that writes it, or `None` for this server.
    pub(crate) fn tell_scopes(&self, scopes: &[(&str, Option<&Fake>)]) {
        let words = scopes.iter().flat_map(|(prefix, writer)| {
            let state = writer.map_or("owner=a state=open".to_owned(), |writer| {
                format!("owner=b state=elsewhere at={}", writer.address())
            });
            [(*prefix).to_owned(), state]
        });
        let words = words.map(|word| Reply::Bulk(word.into())).collect();
        *self.scopes.lock().unwrap() = text(&Reply::Array(words));
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    pub(crate) fn address(&self) -> Address {
        Address::new("127.0.0.1", self.port)
    }

    /// Returns the requests received so far, except `CLUSTER SLOTS` and `SCOPE LIST`.
    pub(crate) fn seen(&self) -> Vec<String> {
        let seen = self.seen.lock().unwrap();
        let of_interest = seen.iter().filter(|request| *request != "CLUSTER SLOTS");
        of_interest.cloned().collect()
    }

    /// Returns the number of `CLUSTER SLOTS` requests received so far.
    pub(crate) fn topologies(&self) -> usize {
        let seen = self.seen.lock().unwrap();
        seen.iter()
            .filter(|request| *request == "CLUSTER SLOTS")
            .count()
    }
}

fn serve(
    mut stream: &TcpStream,
    script: &Mutex<impl FnMut(&str) -> Step>,
    log: &Mutex<Vec<String>>,
    scopes: &Mutex<String>,
) {
    // The client's reply decoder can parse requests, since a request is an array of strings.
    let mut requests = Conversation::listening();
    let mut chunk = [0; 4096];
    loop {
        let Ok(count @ 1..) = stream.read(&mut chunk) else {
            return;
        };
        requests.handle_bytes(&chunk[..count]);
        while let Some(event) = requests.poll_event().unwrap() {
            let words = words(event);
            if words == "SCOPE LIST" {
                stream.write_all(scopes.lock().unwrap().as_bytes()).unwrap();
                continue;
            }
            log.lock().unwrap().push(words.clone());
            match script.lock().unwrap()(&words) {
                Step::Send(text) => stream.write_all(text.as_bytes()).unwrap(),
                Step::Cut => return,
                Step::Silence => {}
            }
        }
    }
}

fn words(event: Event) -> String {
    let Event::Reply(Reply::Array(words)) = event else {
        panic!("no request: {event:?}");
    };
    let words = words.iter().map(|word| word.as_bytes().unwrap());
    let words: Vec<_> = words.map(|word| String::from_utf8_lossy(word)).collect();
    words.join(" ")
}

/// Builds a `CLUSTER SLOTS` reply from `(first slot, last slot, owner)` ranges.
pub(crate) fn slots(ranges: &[(i64, i64, &Address)]) -> Step {
    let range = |(first, last, node): &(i64, i64, &Address)| {
        let host = Reply::Bulk(node.host().to_owned().into());
        let node = Reply::Array(vec![host, Reply::Integer(node.port().into())]);
        Reply::Array(vec![Reply::Integer(*first), Reply::Integer(*last), node])
    };
    Step::Send(text(&Reply::Array(ranges.iter().map(range).collect())))
}

/// The reply of `CLUSTER SLOTS` where shard `n` of every member has the `n`-th share of the slots. The primary is the first member.
pub(crate) fn replicated_slots(members: &[Vec<Address>]) -> Step {
    let shards = members[0].len();
    let range = |shard: usize| {
        let bounds = [shard * 16384 / shards, (shard + 1) * 16384 / shards - 1];
        let nodes = members.iter().map(|member| {
            let host = Reply::Bulk(member[shard].host().to_owned().into());
            Reply::Array(vec![host, Reply::Integer(member[shard].port().into())])
        });
        let bounds = bounds.map(|slot| Reply::Integer(slot as i64));
        Reply::Array(bounds.into_iter().chain(nodes).collect())
    };
    Step::Send(text(&Reply::Array((0..shards).map(range).collect())))
}

fn text(reply: &Reply) -> String {
    let mut bytes = BytesMut::new();
    reply.encode(&mut bytes);
    String::from_utf8(bytes.to_vec()).unwrap()
}
