//! What a reply to a write promises. The settings that decide it are unset by default, and then give the strongest promise.

use crate::settings::Persistence;
use crate::{AppendFsync, Settings};
use core::fmt;

/// The failures that an acknowledged write survives, and the settings that make them fewer than by default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guarantee {
    /// Some of `kill`, `power-loss` and `failover`. The last applies only to members of a group.
    pub survives: Vec<&'static str>,
    /// The names of the settings that weaken the guarantee, and `old-followers` during an upgrade.
    pub weakened_by: Vec<&'static str>,
}

impl Persistence {
    /// The `appendfsync` in force.
    #[inline]
    pub fn fsync(&self) -> AppendFsync {
        self.appendfsync.unwrap_or(AppendFsync::Always)
    }
}

impl Settings {
    /// The guarantee of a server whose group has this many `members`. A server outside a group has none.
    pub fn guarantee(&self, members: usize) -> Guarantee {
        let is_logged = self.persistence.aof;
        let is_synced = self.persistence.fsync() == AppendFsync::Always;
        // With scopes, any minimum makes writes wait for all followers that may take over.
        let has_scopes = self
            .cluster
            .scopes
            .as_ref()
            .is_some_and(|it| !it.is_empty());
        let needed = if has_scopes { 1 } else { members / 2 };
        let fails_over = members > 1;
        let is_replicated =
            (self.replication.min_replicas_to_write).is_none_or(|set| set as usize >= needed);
        let chosen = |all: [(bool, &'static str); 3]| {
            let names = all.into_iter();
            names
                .filter_map(|(is_so, name)| is_so.then_some(name))
                .collect()
        };
        Guarantee {
            survives: chosen([
                (is_logged, "kill"),
                (is_logged && is_synced, "power-loss"),
                (fails_over && is_replicated, "failover"),
            ]),
            weakened_by: chosen([
                (!is_logged, "appendonly"),
                (is_logged && !is_synced, "appendfsync"),
                (fails_over && !is_replicated, "min-replicas-to-write"),
            ]),
        }
    }
}

impl Guarantee {
    /// Records that replies count followers of an earlier release, which cannot be asked to sync.
    pub fn note_old_followers(&mut self) {
        self.survives.retain(|failure| *failure != "power-loss");
        self.weakened_by.push(OLD_FOLLOWERS);
    }

    /// Writes a list of this type as a value of `INFO`.
    pub fn field(names: &[&str]) -> String {
        if names.is_empty() {
            "none".into()
        } else {
            names.join(",")
        }
    }

    /// Reads the two fields of `INFO`. Unknown words are skipped.
    pub fn of_fields(survives: &str, weakened_by: &str) -> Self {
        let known = |all: &[(&'static str, &str)], field: &str| {
            let names = all.iter().map(|(name, _)| *name);
            names
                .filter(|name| field.split(',').any(|word| word == *name))
                .collect()
        };
        Self {
            survives: known(&FAILURES, survives),
            weakened_by: known(&WEAKENINGS, weakened_by),
        }
    }
}

/// Each failure by its name in `INFO`, and in a sentence.
const FAILURES: [(&str, &str); 3] = [
    ("kill", "a kill"),
    ("power-loss", "a power loss"),
    ("failover", "a failover"),
];
const OLD_FOLLOWERS: &str = "old-followers";
/// Each cause of a weaker guarantee by its name in `INFO`, and in a sentence with the failure that can then lose writes.
const WEAKENINGS: [(&str, &str); 4] = [
    ("appendonly", "Because of the setting appendonly, a restart"),
    (
        "appendfsync",
        "Because of the setting appendfsync, a power loss",
    ),
    (
        "min-replicas-to-write",
        "Because of the setting min-replicas-to-write, a failover",
    ),
    (
        OLD_FOLLOWERS,
        "Until all followers are upgraded, a power loss",
    ),
];

impl fmt::Display for Guarantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let survived = FAILURES.iter().filter(|it| self.survives.contains(&it.0));
        let mut sentences = match &survived.map(|it| it.1).collect::<Vec<_>>()[..] {
            [] => Vec::new(),
            [only] => vec![format!("Acknowledged writes survive {only}")],
            [first @ .., last] => {
                let first = first.join(", ");
                vec![format!("Acknowledged writes survive {first} and {last}")]
            }
        };
        let weakening = WEAKENINGS
            .iter()
            .filter(|it| self.weakened_by.contains(&it.0));
        sentences
            .extend(weakening.map(|(_, cause)| format!("{cause} can lose acknowledged writes")));
        f.write_str(&sentences.join(". "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(arguments: &[&str]) -> Settings {
        let mut settings = Settings::default();
        let arguments: Vec<_> = arguments.iter().map(|word| word.as_bytes()).collect();
        settings.config_set(&arguments).unwrap();
        settings
    }

    #[test]
    fn the_defaults_give_the_whole_guarantee() {
        assert_eq!(
            [0, 3].map(|members| Settings::default().guarantee(members).to_string()),
            [
                "Acknowledged writes survive a kill and a power loss",
                "Acknowledged writes survive a kill, a power loss and a failover"
            ]
        );
    }

    #[test]
    fn followers_of_an_earlier_release_weaken_the_guarantee() {
        let mut guarantee = Settings::default().guarantee(3);
        guarantee.note_old_followers();
        assert_eq!(
            Guarantee::of_fields("kill,failover", "old-followers"),
            guarantee
        );
        assert_eq!(
            guarantee.to_string(),
            "Acknowledged writes survive a kill and a failover. Until all followers are upgraded, a power loss can lose acknowledged writes"
        );
    }

    #[test]
    fn the_minimum_auto_restores_the_default() {
        let mut settings = with(&["min-replicas-to-write", "0"]);
        (settings.config_set(&[b"min-replicas-to-write", b"AUTO"])).unwrap();
        assert_eq!(settings, Settings::default());
    }

    #[test]
    fn each_setting_weakens_only_its_own_part() {
        let fields = |arguments: &[&str], members| {
            let guarantee = with(arguments).guarantee(members);
            let [survives, weakened_by] =
                [&guarantee.survives, &guarantee.weakened_by].map(|it| Guarantee::field(it));
            assert_eq!(Guarantee::of_fields(&survives, &weakened_by), guarantee);
            format!("{survives} {weakened_by}")
        };
        let minimum = ["min-replicas-to-write", "1"];
        assert_eq!(
            fields(&["appendfsync", "everysec"], 3),
            "kill,failover appendfsync"
        );
        assert_eq!(fields(&["appendonly", "no"], 0), "none appendonly");
        assert_eq!(fields(&minimum, 3), "kill,power-loss,failover none");
        assert_eq!(fields(&minimum, 5), "kill,power-loss min-replicas-to-write");
        assert_eq!(
            fields(&["min-replicas-to-write", "0"], 0),
            "kill,power-loss none"
        );
    }
}
