//! `shutdown-on-sigterm` and `shutdown-on-sigint`: the options of `SHUTDOWN` that a signal stands for.

use super::value::Invalid;

/// How a signal shuts the server down.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShutdownOptions {
    /// Whether a server without a log saves the RDB file. `None`: if it has save points.
    pub save: Option<bool>,
    /// Whether a primary stops without waiting for its replicas.
    pub is_now: bool,
    /// Whether the server stops even if the save fails.
    pub is_forced: bool,
}

impl ShutdownOptions {
    pub(super) const EXPECTS: &str = "default, or any of save or nosave, now and force";

    pub(super) fn parse(text: &str) -> Result<Self, Invalid> {
        let mut options = Self::default();
        for word in text.to_ascii_lowercase().split(' ') {
            match word {
                // Valkey's `failover` is what a member of a group always does.
                "default" | "failover" => {}
                "save" if options.save != Some(false) => options.save = Some(true),
                "nosave" if options.save != Some(true) => options.save = Some(false),
                "save" | "nosave" => {
                    return Err(Invalid::Because(
                        "shutdown options SAVE and NOSAVE can't be used simultaneously",
                    ));
                }
                "now" => options.is_now = true,
                "force" => options.is_forced = true,
                _ => {
                    return Err(Invalid::Because(
                        "argument(s) must be one of the following: default, save, nosave, now, force",
                    ));
                }
            }
        }
        Ok(options)
    }

    pub(super) fn text(self) -> String {
        let words = [
            (self == Self::default(), "default"),
            (self.save == Some(true), "save"),
            (self.save == Some(false), "nosave"),
            (self.is_now, "now"),
            (self.is_forced, "force"),
        ];
        let set = words
            .into_iter()
            .filter_map(|(is_set, word)| is_set.then_some(word));
        set.collect::<Vec<_>>().join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shutdown_options_are_shown_in_the_order_of_redis() {
        for (text, shown) in [
            ("default", "default"),
            ("FORCE now save", "save now force"),
            ("nosave failover", "nosave"),
        ] {
            assert_eq!(ShutdownOptions::parse(text).unwrap().text(), shown);
        }
        for text in ["", "save nosave", "safe"] {
            assert!(ShutdownOptions::parse(text).is_err(), "{text}");
        }
    }
}
