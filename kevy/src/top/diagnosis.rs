//! Diagnoses a group's problems from the `INFO` and settings of its servers. `kevy status --json` prints these types.

use super::edits;
use super::group::{Details, EMBEDDED, Sample};
use super::health::{LACKS_REPLICAS, remedy_for_excess, role, trouble};
use super::scopes::{Scope, complete_copies, lacks_replicas, problems_of_member, scopes};
use super::server::Server;
use crate::info::Info;
use serde::Serialize;
use std::collections::BTreeMap;

/// The settings that may differ between servers, and the aliases of other settings.
const NOT_COMPARED: &str = "port bind threads accept-shards unixsocket dir metrics-listen cluster-node-id cluster-port-base cluster-announce-host \
    cluster-announce-port-base cluster-elect-port-base cluster-sentinel-port replication-role replication-listen-port-base \
    replication-upstream replica-priority replicaof masterauth primaryauth masteruser primaryuser lua-time-limit repl-backlog-size min-replicas-max-lag";
const PEERS: &str = "cluster-peers";
const SCOPES: &str = "cluster-scopes";

#[derive(Debug, Serialize)]
pub(super) struct Report {
    /// The group id that most members have.
    pub(super) group_id: Option<String>,
    pub(super) servers: Vec<Server>,
    pub(super) scopes: Vec<Scope>,
    /// The values of the settings that differ, by server.
    pub(super) differences: BTreeMap<String, BTreeMap<String, String>>,
    /// The problems found, with root causes before their consequences.
    pub(super) problems: Vec<Problem>,
}

#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Problem {
    pub(super) what: String,
    pub(super) remedy: &'static str,
}

pub(super) type Answers = [(Sample, Details)];

pub(super) fn infos<'a>(
    answers: impl IntoIterator<Item = &'a (Sample, Details), IntoIter: Clone>,
) -> impl Iterator<Item = (&'a str, &'a Info)> + Clone {
    answers
        .into_iter()
        .filter_map(|(sample, _)| Some((sample.label(), sample.info.as_ref().ok()?)))
}

/// Filters out servers that belong to a group other than `group_id`, since their terms and problems do not concern this group.
pub(super) fn of_group<'a>(
    answers: &'a Answers,
    group_id: Option<&str>,
) -> impl Iterator<Item = &'a (Sample, Details)> + Clone {
    answers.iter().filter(move |(sample, _)| {
        let id = sample
            .info
            .as_ref()
            .ok()
            .and_then(|info| filled(info, "group_id"));
        id.is_none() || id == group_id
    })
}

pub(super) fn filled<'a>(info: &'a Info, name: &str) -> Option<&'a str> {
    info.text(name).filter(|text| !text.is_empty())
}

fn is_starting(info: &Info) -> bool {
    info.text("election_role") == Some("starting") || info.is_set("scopes_starting")
}

fn is_silent((sample, _): &(Sample, Details)) -> bool {
    sample.info.as_ref().is_err_and(|reason| reason != EMBEDDED)
}

impl Report {
    pub(super) fn new(answers: &Answers) -> Self {
        let ids = infos(answers).filter_map(|(_, info)| filled(info, "group_id"));
        let group_id = ids
            .clone()
            .max_by_key(|id| ids.clone().filter(|other| other == id).count());
        let mut report = Self {
            group_id: group_id.map(String::from),
            servers: answers.iter().map(Server::new).collect(),
            scopes: scopes(answers, group_id),
            differences: differences(answers),
            problems: Vec::new(),
        };
        report.examine_membership(answers);
        report.examine_links(answers);
        // A take-over may lose writes, and is refused anyway until all members that are up have the same setting.
        let of_edit = (report.differences.contains_key(SCOPES)).then(|| edits::remedy(answers));
        infos(answers).for_each(|(name, info)| report.examine_data(name, info, of_edit));
        report
            .problems
            .extend(of_group(answers, group_id).flat_map(problems_of_member));
        report.examine_writers(answers);
        report
    }

    fn add(&mut self, what: String, remedy: &'static str) {
        let problem = Problem { what, remedy };
        if !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
    }

    fn examine_membership(&mut self, answers: &Answers) {
        self.examine_peers(answers);
        let is_changing = !self.problems.is_empty();
        if self.differences.contains_key(SCOPES)
            && let Some(problem) = edits::missing_copies(answers)
        {
            self.problems.insert(0, problem);
        }
        for setting in [PEERS, SCOPES] {
            if self.differences.contains_key(setting) && !(setting == PEERS && is_changing) {
                self.add(
                    format!("the members have different {setting}"),
                    "Give all the same, and restart those that you change",
                );
            }
        }
        let mut differing =
            infos(answers).filter_map(|(_, info)| filled(info, "scopes_differing_members"));
        if let Some(names) = differing
            .next()
            .filter(|_| !self.differences.contains_key(SCOPES))
        {
            self.add(
                format!("the removal of the last scope is not complete, and the state of {names} differs from that of the others"),
                "Start all members on their own volumes, and stop any that was removed from peers. If this lasts, start all with the former scopes setting, and remove it once each scope has a writer",
            );
        }
        for (name, info) in infos(answers) {
            if let Some(id) =
                filled(info, "group_id").filter(|id| Some(*id) != self.group_id.as_deref())
            {
                self.add(
                    format!("{name} belongs to another group, {id}"),
                    "Check its address. To make it a member here, stop it, run `kevy reset` on its directory, and start it",
                );
            } else if let Some(stranger) = filled(info, "group_stranger") {
                self.add(
                    format!("member {stranger} of another group connects, and is ignored"),
                    "Check the addresses in that group's peers",
                );
            }
        }
        for (name, info) in infos(answers) {
            let followed = filled(info, "master_group_id");
            if let Some(id) = followed.filter(|id| Some(*id) != self.group_id.as_deref())
                && info.text("master_link_status") == Some("down")
            {
                self.add(
                    format!("{name} follows the group {id}, and finds no member of it"),
                    "It keeps its data. Check the upstream's address. To follow that server, send the replica REPLICAOF",
                );
            }
        }
    }

    /// Reports edits of the `peers` setting that have not taken effect yet.
    fn examine_peers(&mut self, answers: &Answers) {
        for (sample, details) in answers {
            let Ok(info) = &sample.info else { continue };
            let setting = details.settings.iter().find(|(name, _)| name == PEERS);
            let new = setting.and_then(|(name, value)| comparable(name, value, true));
            let (name, new) = (sample.label(), new.unwrap_or_default());
            let [old, change, others] = ["group_members", "group_change", "group_change_awaits"]
                .map(|field| info.text(field).unwrap_or_default());
            match change {
                "refused" => self.add(
                    format!("{name} refuses to change the members from {old} to {new}"),
                    "Restart it with a peers setting that adds or removes one member. Make the next change when that one is complete",
                ),
                "conflict" => self.add(
                    format!("{name} and {others} ask for different changes of the members {old}"),
                    "Give all the same peers setting, with one member more or less, and restart those that you change",
                ),
                "pending" if !self.differences.contains_key(PEERS) && !old.split(',').any(|member| member == name) => self.add(
                    format!("{name} joins the members {old}, and does not vote yet"),
                    "Wait until all members are up and have caught up",
                ),
                "pending" if !old.split(',').any(|member| member == name) => self.add(
                    format!("{name} is not one of the members {old}, and does not vote"),
                    "To add it, restart the others in turn with it in peers. If it was removed, stop it",
                ),
                "pending" if old == new => self.add(
                    format!("{name} has not stored the members {new} yet"),
                    "Wait a moment. If this lasts, check its disk",
                ),
                "pending" if self.examine_leaving(&new) => {}
                "pending" => self.add(
                    format!("the change of members from {old} to {new} waits for {}", self.lacking_peers(&new).as_deref().unwrap_or(others)),
                    if self.differences.contains_key(PEERS) || answers.iter().any(is_silent) {
                        "Start or restart those in turn with the new peers setting, and let them catch up"
                    } else {
                        "All run with the new peers setting. Wait until they have caught up"
                    },
                ),
                _ => {}
            }
        }
    }

    /// Names the members in the new member list `new` that still run with a different `peers` setting. They block the membership change.
    fn lacking_peers(&self, new: &str) -> Option<String> {
        let settings = self.differences.get(PEERS)?;
        let lacks = |name: &&str| settings.get(*name).is_some_and(|peers| peers != new);
        let names: Vec<_> = new.split(',').filter(lacks).collect();
        (!names.is_empty()).then(|| names.join(","))
    }

    /// Reports each scope whose writer is missing from the new member list `new`, which blocks the change. Returns whether there is any.
    fn examine_leaving(&mut self, new: &str) -> bool {
        let held: Vec<_> = (self.scopes.iter())
            .filter(|scope| !new.split(',').any(|name| name == scope.owner))
            .filter(|scope| {
                self.servers
                    .iter()
                    .any(|server| server.name.as_ref() == Some(&scope.owner))
            })
            .map(|scope| {
                format!(
                    "{} cannot leave the group while it writes scope '{}'",
                    scope.owner, scope.prefix
                )
            })
            .collect();
        let is_blocked = !held.is_empty();
        for what in held {
            self.add(what, "Run MOVE-SCOPE on it, or name another writer in scopes and restart all members, that one too. If it is gone, run SCOPE TAKEOVER on a follower");
        }
        is_blocked
    }

    fn examine_links(&mut self, answers: &Answers) {
        // Do not blame the network if a membership problem already explains why members ignore each other.
        let are_links_suspect = self.problems.is_empty();
        for (name, info) in infos(answers) {
            for other in filled(info, "election_unreachable")
                .into_iter()
                .flat_map(|names| names.split(','))
            {
                self.add(
                    format!("{name} cannot reach the replication port of {other}, and could not follow it"),
                    "Open that port (listen_port_base in its INFO) to the other members. A member that none can follow is not elected",
                );
            }
        }
        for (sample, _) in answers {
            let name = sample.label();
            match &sample.info {
                Err(reason) if reason != EMBEDDED => self.add(
                    format!("{name} does not answer: {reason}"),
                    "Start it, or check its address. If it runs a slow command, wait",
                ),
                Ok(info) if are_links_suspect => {
                    let members = info.rows("member");
                    let unheard = members
                        .values()
                        .filter(|member| !member.is_set("up"))
                        .filter_map(|member| member.text("id"));
                    // A starting member does not count as up even if its heartbeats arrive, so report it only if it is listed as down.
                    let down = info.text("election_down").or(info.text("scopes_down"));
                    let is_down = |other: &str| {
                        down.unwrap_or_default()
                            .split(',')
                            .any(|name| name == other)
                    };
                    let is_running = |other: &&str| {
                        infos(answers).any(|(name, info)| {
                            name == *other && (!is_starting(info) || is_down(name))
                        })
                    };
                    // A member with a failing disk deliberately stops sending heartbeats so that another takes over. That is not a
                    // network problem.
                    let is_unhealthy = |other: &&str| {
                        infos(answers).any(|(name, info)| {
                            name == *other && info.text("aof_last_write_status") == Some("err")
                        })
                    };
                    for other in
                        unheard.filter(|member| is_running(member) && !is_unhealthy(member))
                    {
                        self.add(
                            format!("{name} does not hear {other}"),
                            "Check the election ports between them, and their logs",
                        );
                    }
                }
                Ok(_) | Err(_) => {}
            }
        }
    }

    /// Reports the problems with a server's data. `of_edit` is the remedy for missing keys during an edit of `scopes`.
    fn examine_data(&mut self, name: &str, info: &Info, of_edit: Option<&'static str>) {
        if let Some(names) = filled(info, "election_unrelated") {
            self.add(
                format!("the members {names} hold unrelated data"),
                "Stop each whose data you do not want, run `kevy reset` on its directory, and start it",
            );
        }
        if info.is_set("election_awaits_primary") {
            self.add(
                format!("{name} waits for the last primary, because the first scope was taken back"),
                "Start it without scopes. After a minute another member is elected, and the writes that only it has are set aside",
            );
        }
        let is_new = info.is_set("election_awaits_data") && !info.is_set("election_needs_resync");
        if is_new && filled(info, "election_primary").is_none() {
            self.add(
                format!("{name} has not received the group's data yet, and cannot be elected"),
                "Start the first primary. If its data is gone, restore a backup into a new group",
            );
        }
        if let Some(names) = filled(info, "scopes_awaited_members") {
            self.add(
                format!("{name} opens its scopes when it has the keys of {names}"),
                of_edit.unwrap_or("Start them, and let them sync. To open a scope without their keys, run SCOPE TAKEOVER on its writer"),
            );
        }
        if let Some(prefixes) = filled(info, "scopes_missing_prefixes") {
            self.add(
                format!("{name} needs the keys of the removed prefixes {prefixes}"),
                of_edit.unwrap_or("Start their last writers with the new scopes setting. If one is gone, run SCOPE TAKEOVER for its prefix on a follower"),
            );
        }
        if info.text("scrub_status") == Some("err") {
            self.add(
                format!("{name} has a damaged file that no snapshot has replaced yet"),
                "Do not restart it. Check its disk and its log; the snapshot needs free space",
            );
        }
        if let Some(address) = filled(info, "refused_redis_replica") {
            self.add(format!("the Redis at {address} does not follow the group: {name} refuses it"), "If the primary has changed, send that Redis REPLICAOF with the new one's address. Otherwise the member's log has the reason");
        }
        if let Some(owner) = filled(info, "election_directory_of") {
            self.add(format!("{name} runs on the data directory of {owner}"), "Start all members, and it catches up. If volumes are swapped, you can also stop those members and swap them back");
        } else if info.is_set("election_needs_resync") && info.number("election_epoch") > Some(0.0)
        {
            self.add(
                format!("{name} has lost its copy or its position, and does not vote"),
                "It resyncs from the next primary. It may still have the newest keys. If no majority votes, see \"When nobody can be elected\" in docs/AVAILABILITY.md",
            );
        }
    }

    fn examine_writers(&mut self, answers: &Answers) {
        let is_editing = self.differences.contains_key(SCOPES);
        // While the `scopes` setting is being changed or members are still starting, a scope may lack a writer only temporarily.
        // Advise finishing that step instead of `SCOPE TAKEOVER`, which may lose writes.
        let patience = if is_editing {
            Some(edits::remedy(answers))
        } else if infos(answers).any(|(_, info)| info.is_set("scopes_starting")) {
            Some(
                "Start all members. One with a new directory learns the scopes from the others in about 5 s",
            )
        } else {
            None
        };
        let remedy = patience.unwrap_or(if answers.iter().any(is_silent) {
            "Start the members that do not answer: one of them may have the newest keys. Only if its data is gone, run SCOPE TAKEOVER on a member with a copy; it names a better one if there is any"
        } else {
            "It needs a majority of the members. Restart any that lack their volumes with them. If its writer's data is gone or incomplete, \
             run SCOPE TAKEOVER on a member with a copy; it names a better one if there is any. If none has one, look for a directory kevy.replaced.* on the writer first"
        });
        let is_member = |name: &str| {
            self.servers
                .iter()
                .any(|server| server.name.as_deref() == Some(name))
        };
        let (orphaned, closed): (Vec<&Scope>, Vec<&Scope>) = (self.scopes.iter())
            .filter(|scope| {
                !is_member(&scope.writer) || ["vacant", "fenced", "down"].contains(&&*scope.state)
            })
            .partition(|scope| !is_member(&scope.writer));
        let orphaned = orphaned.into_iter().map(|scope| Problem {
            what: format!(
                "the writer of scope '{}', {}, is not in peers",
                scope.prefix, scope.writer
            ),
            remedy: "Add it to peers, or name another writer in scopes",
        });
        let closed = closed.into_iter().map(|scope| Problem {
            what: format!(
                "scope '{}' has no writer{}",
                scope.prefix,
                complete_copies(answers, self.group_id.as_deref(), &scope.prefix)
            ),
            remedy,
        });
        let short = (self.scopes.iter()).filter(|scope| lacks_replicas(answers, scope));
        let short = short.map(|scope| Problem {
            what: format!("scope '{}' has too few followers, and refuses writes", scope.prefix),
            remedy: "Start its followers, let another member follow it, or lower min-replicas-to-write",
        });
        self.problems.extend(orphaned.chain(closed).chain(short));
        self.examine_health(answers, patience);
    }

    /// Reports each server's health problem with a remedy. `patience` replaces the remedy for "no primary" if waiting will resolve it.
    fn examine_health(&mut self, answers: &Answers, patience: Option<&'static str>) {
        let group_id = self.group_id.clone();
        let own = infos(of_group(answers, group_id.as_deref()));
        let has_primary = own.clone().any(|(_, info)| role(info) == "primary");
        let patience = patience.or(has_primary.then_some(
            "Another member is the primary. These follow it once they are members and hear it",
        ));
        let declines = |(_, info): (&str, &Info)| {
            info.text("election_role").is_some() && info.text("slave_priority") == Some("0")
        };
        let intact = || (own.clone()).filter(|(_, info)| !info.is_set("election_needs_resync"));
        // A higher priority does not help if most members have lost their data.
        let do_all_decline = intact().count() * 2 > own.clone().count() && intact().all(declines);
        let patience = patience.or(do_all_decline.then_some(
            "All of these that have a copy have replica-priority 0. Raise it on one with CONFIG SET, or start a member that may lead",
        ));
        let mut by_trouble: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (sample, details) in of_group(answers, group_id.as_deref()) {
            let Ok(info) = &sample.info else { continue };
            let Some((words, remedy)) = trouble(info) else {
                continue;
            };
            let least = details.min_replicas().filter(|_| words == LACKS_REPLICAS);
            let excess = least.and_then(|least| remedy_for_excess(info, least));
            let trouble = (words, excess.unwrap_or(remedy));
            by_trouble.entry(trouble).or_default().push(sample.label());
        }
        for ((words, remedy), names) in by_trouble {
            let remedy = patience.filter(|_| words == "no primary").unwrap_or(remedy);
            self.add(format!("{words} ({})", names.join(",")), remedy);
        }
    }
}

fn differences(answers: &Answers) -> BTreeMap<String, BTreeMap<String, String>> {
    let mut all: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
    for (sample, details) in answers {
        let version = sample
            .info
            .as_ref()
            .ok()
            .and_then(|info| info.text("kevy_version"));
        let settings = details
            .settings
            .iter()
            .map(|(name, value)| (&**name, &**value));
        for (name, value) in settings.chain(version.map(|value| ("version", value))) {
            if let Some(value) = comparable(name, value, sample.name.is_some()) {
                all.entry(name.into())
                    .or_default()
                    .insert(sample.label().into(), value);
            }
        }
    }
    all.retain(|_, values| values.values().min() != values.values().max());
    all
}

/// Normalizes a setting's value for comparison between servers. Returns `None` if the setting is not compared.
fn comparable(name: &str, value: &str, is_member: bool) -> Option<String> {
    let is_alias = name.contains("slave") || name.contains("ziplist");
    if is_alias
        || NOT_COMPARED.split(' ').any(|skipped| skipped == name)
        || (name.starts_with("cluster-") && !is_member)
    {
        return None;
    }
    let entries = value
        .split(',')
        .map(str::trim)
        .filter(|entry| !entry.is_empty());
    let mut entries: Vec<_> = match name {
        // Compare only the member names in `peers`, since members may know each other by different addresses.
        PEERS => entries
            .filter_map(|entry| entry.split('@').next())
            .collect(),
        SCOPES => entries.collect(),
        _ => vec![value],
    };
    entries.sort_unstable();
    Some(entries.join(","))
}
