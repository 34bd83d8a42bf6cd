//! Polls the servers for `kevy top` and `kevy status`: the given one, and those discovered through `INFO`. Any may go down and return.

use crate::endpoint::{Connection, Endpoint, call, unexpected};
use crate::info::Info;
use kevy_proto::resp::{Reply, ReplyDecoder};
use std::io::{self, BufRead, BufReader};
use std::time::{Duration, Instant};

/// The most members and replicas that a group can have.
const SERVERS: usize = 128;
/// The longest reply; the `INFO` of 1,024 shards takes 200 KB.
const REPLY_BYTES: usize = 4 << 20;
/// A server that takes longer to accept or to answer is shown as down.
const TIMEOUT: Duration = Duration::from_secs(1);
const SECTIONS: [&str; 5] = ["INFO", "default", "shards", "members", "clientstats"];
/// The text shown in place of `INFO` for an embedded member, which cannot be queried.
pub(super) const EMBEDDED: &str = "embedded store";

pub(super) struct Group(Vec<Server>);

struct Server {
    endpoint: Endpoint,
    /// Its `node_id`, if it is a member.
    name: Option<String>,
    /// Whether the member is an embedded store, which has no client port and so cannot be polled.
    is_embedded: bool,
    connection: Option<BufReader<Box<dyn Connection>>>,
    last: Option<(Instant, Info)>,
}

/// The result of polling one server.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    pub(super) name: Option<String>,
    pub(super) address: String,
    /// The server's `INFO`, or why it has not answered.
    pub(super) info: Result<Info, String>,
    /// The previous `INFO` of the same server process and its age, for computing rates.
    pub(super) before: Option<(Duration, Info)>,
}

impl Sample {
    pub(super) fn label(&self) -> &str {
        self.name.as_ref().unwrap_or(&self.address)
    }
}

/// A server's replies to `CONFIG GET *` and `SCOPE LIST`; empty where it gives none.
#[derive(Debug, Default)]
pub(super) struct Details {
    pub(super) settings: Vec<(String, String)>,
    pub(super) scopes: Vec<(String, String)>,
}

impl Details {
    /// The value of `min-replicas-to-write` that is in force.
    pub(super) fn min_replicas(&self) -> Option<usize> {
        let mut settings = self.settings.iter();
        let (_, least) = settings.find(|(name, _)| name == "min-replicas-to-write")?;
        least.parse().ok()
    }
}

impl Group {
    /// # Errors
    /// If `first` does not answer.
    pub(super) fn open(first: Endpoint) -> Result<Self, String> {
        let mut group = Self(vec![Server::new(first, None)]);
        if let Err(reason) = &group.sample()[0].info {
            let first = &group.0[0].endpoint;
            return Err(format!("cannot ask {first}: {reason}"));
        }
        // Poll the newly discovered servers now, since computing rates needs two samples of each.
        group.sample();
        Ok(group)
    }

    /// Polls all servers concurrently, and adds any new servers that their replies name.
    pub(super) fn sample(&mut self) -> Vec<Sample> {
        let mut samples: Vec<Sample> = std::thread::scope(|scope| {
            let servers = self.0.iter_mut();
            let threads: Vec<_> = servers
                .map(|server| scope.spawn(|| server.sample()))
                .collect();
            let samples = threads.into_iter().map(|thread| thread.join().ok());
            samples.flatten().collect()
        });
        for info in samples
            .iter()
            .filter_map(|sample| sample.info.as_ref().ok())
        {
            self.discover(info);
        }
        // Deduplicate by `run_id`, since a server may be known under two addresses.
        let mut runs = Vec::new();
        samples.retain(|sample| {
            let run = sample
                .info
                .as_ref()
                .ok()
                .and_then(|info| info.text("run_id"));
            run.is_none_or(|run| {
                runs.push(run.to_owned());
                runs.iter().filter(|known| *known == run).count() == 1
            })
        });
        samples.sort_by(|one, other| one.name.cmp(&other.name));
        samples
    }

    /// Like [`Group::sample`], and also fetches each server's settings and scopes.
    pub(super) fn describe(&mut self) -> Vec<(Sample, Details)> {
        let samples = self.sample().into_iter().map(|sample| {
            let server = self.0.iter_mut().find(|server| {
                sample.info.is_ok() && server.endpoint.to_string() == sample.address
            });
            let details = server.map(|server| Details {
                settings: server.ask_for_pairs(&["CONFIG", "GET", "*"]),
                scopes: server.ask_for_pairs(&["SCOPE", "LIST"]),
            });
            (sample, details.unwrap_or_default())
        });
        samples.collect()
    }

    fn discover(&mut self, info: &Info) {
        let members = info.rows("member");
        for member in members.values() {
            let name = member.text("id").map(String::from);
            let address = member
                .text("address")
                .and_then(|address| address.rsplit_once(':'));
            if let Some(known) = self.0.iter_mut().find(|known| known.name == name) {
                known.is_embedded |= member.is_set("embedded");
            } else {
                self.add(address, name);
            }
        }
        if members.is_empty() {
            self.add(info.text("master_host").zip(info.text("master_port")), None);
            for replica in info
                .rows("slave")
                .values()
                .filter(|row| row.text("type") != Some("redis"))
            {
                self.add(replica.text("ip").zip(replica.text("port")), None);
            }
        }
    }

    fn add(&mut self, address: Option<(&str, &str)>, name: Option<String>) {
        if let Some(endpoint) = address.and_then(|(host, port)| Endpoint::tcp(host, port))
            && self.0.len() < SERVERS
            && self.0.iter().all(|known| known.endpoint != endpoint)
        {
            self.0.push(Server::new(endpoint, name));
        }
    }
}

impl Server {
    fn new(endpoint: Endpoint, name: Option<String>) -> Self {
        Self {
            endpoint,
            name,
            is_embedded: false,
            connection: None,
            last: None,
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "other errors keep their own words"
    )]
    fn sample(&mut self) -> Sample {
        let info = if self.is_embedded {
            Err(EMBEDDED.into())
        } else {
            self.ask(&SECTIONS)
                .map(|reply| Info::parse(&text(&reply)))
                .map_err(|error| match error.kind() {
                    io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => "no answer".into(),
                    io::ErrorKind::ConnectionRefused => "connection refused".into(),
                    _ => error.to_string(),
                })
        };
        let (now, mut before) = (Instant::now(), None);
        if let Ok(info) = &info {
            let members = info.rows("member");
            if let Some(own) = members.values().find(|member| member.is_set("myself")) {
                self.name = own.text("id").map(String::from);
            }
            before = self.last.replace((now, info.clone()));
            before.take_if(|(_, before)| before.text("run_id") != info.text("run_id"));
        }
        Sample {
            name: self.name.clone(),
            address: self.endpoint.to_string(),
            info,
            before: before.map(|(at, info)| (now - at, info)),
        }
    }

    fn ask_for_pairs(&mut self, words: &[&str]) -> Vec<(String, String)> {
        let Ok(Reply::Array(items)) = self.ask(words) else {
            return Vec::new();
        };
        items
            .as_chunks()
            .0
            .iter()
            .map(|[name, value]| (text(name), text(value)))
            .collect()
    }

    fn ask(&mut self, words: &[&str]) -> io::Result<Reply> {
        // Reconnect if the cached connection fails, since the server may have closed it or restarted.
        if let Some(connection) = self.connection.take()
            && let Ok(reply) = self.ask_on(connection, words)
        {
            return Ok(reply);
        }
        self.ask_on(
            BufReader::new(self.endpoint.connect(TIMEOUT, TIMEOUT)?),
            words,
        )
    }

    /// Sends a request on `connection`, which is cached on success. Any reply but a bulk string or an array is an error.
    fn ask_on(
        &mut self,
        mut connection: BufReader<Box<dyn Connection>>,
        words: &[&str],
    ) -> io::Result<Reply> {
        let line = call(&mut connection, words)?;
        let (mut input, mut decoder) = ([&line[..], b"\r\n"].concat(), ReplyDecoder::new());
        while matches!(input[0], b'$' | b'*') && input.len() <= REPLY_BYTES {
            if let Some((reply, _)) = decoder.decode(&input).map_err(|_| unexpected(&line))? {
                self.connection = Some(connection);
                return Ok(reply);
            }
            let count = connection.fill_buf()?.len();
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            input.extend_from_slice(connection.buffer());
            connection.consume(count);
        }
        Err(unexpected(&line))
    }
}

fn text(reply: &Reply) -> String {
    reply
        .as_bytes()
        .map(|bytes| String::from_utf8_lossy(bytes).into_owned())
        .unwrap_or_default()
}
