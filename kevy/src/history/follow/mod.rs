//! `kevy backup --follow`: copies the log of the primary as it grows, and with scopes that of every server.
//!
//! It reads the log files as an ordinary client, not as a replica. So no server waits for it or counts it as
//! a replica, and the frames keep their original timestamps.

mod copier;

use super::remote::Remote;
use super::source::BACKUP_FILE;
use super::{Outcome, time};
use crate::endpoint::Endpoint;
use crate::import::refuse_used;
use crate::info::Info;
use crate::startup::data_directory;
use copier::Copier;
use kevy_log::DiskAction;
use kevy_log::fs::FileDisk;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

const ROUND: Duration = Duration::from_millis(500);
/// Expired backup data is deleted once in this many polling rounds.
const ROUNDS_PER_EXPIRY: u64 = 20;
const FORMAT: u32 = 1;

/// The backup's persistent state, stored as JSON in `kevy.backup`.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
struct Known {
    format: u32,
    /// The id of the group being backed up. Servers of any other group are rejected.
    group: Option<String>,
    /// Fallback addresses, for when the server named on the command line does not answer.
    addresses: Vec<String>,
    /// The election epoch up to which the logs of all primaries have been copied.
    epoch: u64,
}

struct Follower<'a> {
    directory: &'a Path,
    server: &'a Endpoint,
    keep_ms: u64,
    known: Known,
    /// The group's current election epoch. `copied_epoch` is the last one in which a polling round copied all servers' logs.
    epoch: u64,
    copied_epoch: u64,
    /// The connection to the server whose `INFO` last identified the servers to copy from.
    informant: Option<(Endpoint, Remote)>,
    /// The log copiers, by server name.
    copiers: BTreeMap<String, Copier>,
    /// The last reported fault of each server. The empty name stands for faults of the whole backup.
    faults: BTreeMap<String, String>,
}

/// Prints a message. A closed output must not stop the backup.
fn report(text: &str) {
    _ = writeln!(std::io::stderr(), "{} {text}", time::show(time::now()));
}

/// Copies logs until the process is killed, which is safe at any moment.
pub(crate) fn follow(directory: &Path, server: &Endpoint, keep_ms: u64) -> Outcome<Infallible> {
    let known = if directory.join(BACKUP_FILE).exists() {
        let path = directory.join(BACKUP_FILE);
        let known = serde_json::from_slice(&std::fs::read(&path)?)
            .ok()
            .filter(|known: &Known| known.format == FORMAT);
        known.ok_or_else(|| {
            format!(
                "{} is damaged, or a newer kevy wrote it. Follow into another directory",
                path.display()
            )
        })?
    } else {
        refuse_used(directory, directory)?;
        // A new backup fails at once if the address is wrong. Only an existing backup waits for unreachable servers.
        if let Err(error) = Remote::connect(server).and_then(|mut remote| remote.head())
            && !["LOADING", "TRYAGAIN"]
                .iter()
                .any(|code| error.to_string().contains(code))
        {
            return Err(format!("cannot follow {server}: {error}").into());
        }
        Known::default()
    };
    let _lock = data_directory::lock(directory)?;
    let mut follower = Follower {
        directory,
        server,
        keep_ms,
        epoch: known.epoch,
        copied_epoch: known.epoch,
        known,
        informant: None,
        copiers: BTreeMap::new(),
        faults: BTreeMap::new(),
    };
    let mut round = 0_u64;
    loop {
        let result = follower.run_round(round.is_multiple_of(ROUNDS_PER_EXPIRY));
        follower.note("", result);
        round += 1;
        std::thread::sleep(ROUND);
    }
}

impl Follower<'_> {
    fn run_round(&mut self, expires: bool) -> Outcome<()> {
        let mut wanted = self.discover()?;
        // Connecting to a dead host takes long, so the named server is tried only now and then until it is back.
        let name = self.server.to_string();
        if self.known.group.is_none()
            && !wanted.contains_key(&name)
            && (expires || self.copiers.contains_key(&name))
        {
            wanted.extend(self.return_to_server().unwrap_or_default());
        }
        // Copy from a former primary once more, to get its last writes.
        let former: Vec<_> = self
            .copiers
            .keys()
            .filter(|name| !wanted.contains_key(*name))
            .cloned()
            .collect();
        for mut copier in former.iter().filter_map(|name| self.copiers.remove(name)) {
            _ = copier.catch_up(self.keep_ms);
        }
        for (name, server) in &wanted {
            let copied = self
                .copy(name, server)
                .map_err(|error| format!("cannot copy the log of {server}: {error}").into());
            self.note(name, copied);
        }
        if wanted.keys().all(|name| !self.faults.contains_key(name)) {
            self.copied_epoch = self.epoch;
        }
        if expires {
            copier::remove_expired(self.directory, self.keep_ms)?;
        }
        Ok(())
    }

    /// While a replica stands in for the server on the command line, returns that server if it is back. The replica is then dropped,
    /// unless both take writes.
    fn return_to_server(&mut self) -> Outcome<BTreeMap<String, Endpoint>> {
        let info = Remote::connect(self.server)?.info()?;
        let (other, remote) = self.informant.as_mut().ok_or("no server is followed")?;
        let is_primary = |info: &Info| info.text("role") == Some("master");
        let state = if info.rows("member").is_empty()
            && is_primary(&info)
            && is_primary(&remote.info()?)
        {
            Err(format!("{} and {other} are both primaries, so both are copied. To restore, give one track as --from", self.server).into())
        } else {
            self.informant = None;
            Ok(())
        };
        self.note("two primaries", state);
        Ok(servers_to_follow(self.server, &info, false))
    }

    fn copy(&mut self, name: &str, server: &Endpoint) -> Outcome<()> {
        let mut copier = if let Some(copier) = self.copiers.remove(name) {
            copier
        } else {
            let mut remote = Remote::connect(server)?;
            self.check_group(&remote.info()?)?;
            Copier::new(self.directory, name, remote)?
        };
        copier.catch_up(self.keep_ms)?;
        self.copiers.insert(name.into(), copier);
        Ok(())
    }

    /// Logs an error when it first occurs or changes, and again when it is resolved.
    fn note(&mut self, name: &str, result: Outcome<()>) {
        match (
            result.map_err(|error| error.to_string()),
            self.faults.remove(name),
        ) {
            (Ok(()), None) => {}
            (Ok(()), Some(fault)) => report(&format!("resolved: {fault}")),
            (Err(fault), before) => {
                if before.as_ref() != Some(&fault) {
                    report(&format!("warning: {fault}; retrying"));
                }
                self.faults.insert(name.into(), fault);
            }
        }
    }

    fn check_group(&self, info: &Info) -> Outcome<()> {
        match &self.known.group {
            Some(_) if group_of(info).is_none() => Err("it is starting, or is in no group".into()),
            Some(own) if group_of(info) != Some(own) => Err(format!("it is not of this backup's group {own}. Follow another group into another directory").into()),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the servers whose logs to copy, by their names.
    fn discover(&mut self) -> Outcome<BTreeMap<String, Endpoint>> {
        if let Some((server, remote)) = self.informant.take()
            && let Ok(wanted) = self.ask(server, remote)
        {
            return Ok(wanted);
        }
        let others: Vec<_> = self
            .known
            .addresses
            .iter()
            .flat_map(|address| Endpoint::parse(address))
            .collect();
        let mut first_fault = None;
        for server in std::iter::once(self.server.clone()).chain(others) {
            match Remote::connect(&server)
                .map_err(Into::into)
                .and_then(|remote| self.ask(server.clone(), remote))
            {
                Ok(wanted) => return Ok(wanted),
                Err(error) => {
                    _ = first_fault.get_or_insert(format!("cannot follow {server}: {error}"));
                }
            }
        }
        Err(first_fault.unwrap_or_default().into())
    }

    fn ask(&mut self, server: Endpoint, mut remote: Remote) -> Outcome<BTreeMap<String, Endpoint>> {
        let info = remote.info()?;
        self.check_group(&info)?;
        // If this backup has missed a whole election epoch, copy from all members. The current primary may have been down during that
        // epoch, and then only the other members' logs have the original timestamps of its writes.
        self.epoch = info.number("members_epoch").unwrap_or_default() as u64;
        let wanted = servers_to_follow(
            &server,
            &info,
            self.epoch > self.copied_epoch.saturating_add(1),
        );
        if wanted.is_empty() {
            return Err("it is loading its data, or has no primary".into());
        }
        let known = Known {
            format: FORMAT,
            group: group_of(&info).map(String::from),
            addresses: server.relatives(&info),
            epoch: self.copied_epoch,
        };
        if known != self.known {
            FileDisk::new(self.directory).act(
                BACKUP_FILE,
                DiskAction::Replace(serde_json::to_vec(&known)?.into()),
            )?;
            self.known = known;
        }
        self.informant = Some((server, remote));
        Ok(wanted)
    }
}

fn group_of(info: &Info) -> Option<&str> {
    info.text("group_id")
        .or(info.text("master_group_id"))
        .filter(|id| !id.is_empty())
}

/// Chooses the servers whose logs to copy: the primary, or every live member if there are scopes or `wants_all` is set. Outside a group it
/// is `server` itself, which may be a replica as long as its link is up.
fn servers_to_follow(
    server: &Endpoint,
    info: &Info,
    wants_all: bool,
) -> BTreeMap<String, Endpoint> {
    let members = info.rows("member");
    if members.is_empty() {
        let is_current = !info.is_set("loading") && info.text("master_link_status") != Some("down");
        return is_current
            .then(|| (server.to_string(), server.clone()))
            .into_iter()
            .collect();
    }
    if !members.values().any(|member| member.is_set("primary"))
        && members
            .values()
            .filter(|member| member.is_set("up"))
            .count()
            <= members.len() / 2
    {
        return BTreeMap::new();
    }
    let role = if wants_all || info.text("scopes").is_some() {
        "up"
    } else {
        "primary"
    };
    let wanted = members
        .values()
        .filter(|member| member.is_set(role) && !member.is_set("embedded"));
    let address_of = |member: &Info| {
        if member.is_set("myself") {
            Some(server.clone())
        } else {
            Endpoint::parse(member.text("address")?).ok()
        }
    };
    wanted
        .filter_map(|member| Some((member.text("id")?.into(), address_of(member)?)))
        .collect()
}
