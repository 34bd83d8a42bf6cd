//! `redis.conf`: a directive and its arguments on each line, quoted as in an inline request.

use super::{INCLUDE, STANDARD_INPUT, takes_several_words};
use crate::configuration::Include;
use crate::fault::{Origin, plain, quoted};
use crate::sources::{ConfigFile, Draft, Inputs, variable};
use crate::text::was_utf8;
use kevy_proto::resp::{Decoded, Decoder};

/// The maximum total number of included files. It also stops include cycles.
const MAX_INCLUDED_FILES: usize = 64;
/// Parsing stops after this many errors, since the file is probably not a configuration file.
const MAX_FAULTS: usize = 50;

/// The prefix of a kevy-only directive. Redis would refuse the directive, but treats the prefixed line as a comment.
pub(super) const KEVY_ONLY: &str = "#@kevy ";

/// Redis's defaults that differ from kevy's in a way that clients or operators would notice.
const REDIS_DEFAULTS: [(&str, &str); 3] =
    [("port", "6379"), ("dir", "."), ("protected-mode", "yes")];

/// Whether the file is a `redis.conf`. Its first setting decides, since a TOML file may have any name.
pub(crate) fn is_redis_conf(file: &ConfigFile) -> bool {
    let name = file.name.rsplit('/').next().unwrap_or_default();
    let mut lines = lines(&file.text).map(directive_of);
    match lines.find(|line| is_setting(line)) {
        _ if name.rsplit('.').next() == Some("toml") => false,
        None => matches!(name, "redis.conf" | "valkey.conf" | STANDARD_INPUT),
        Some(line) => line.split_once([' ', '\t']).is_some_and(|(word, rest)| {
            let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
            word.chars().all(is_plain) && !rest.trim_start().starts_with(['=', '.'])
                || word == "dir" && !rest.trim_start().starts_with('=')
        }),
    }
}

/// Splits text into lines. A lone carriage return also ends a line.
pub(super) fn lines(text: &str) -> impl DoubleEndedIterator<Item = &str> {
    text.lines().flat_map(|line| line.split('\r'))
}

/// The line without the space around it and without [`KEVY_ONLY`].
fn directive_of(line: &str) -> &str {
    let line = line.trim();
    line.strip_prefix(KEVY_ONLY).map_or(line, str::trim_start)
}

fn is_setting(trimmed: &str) -> bool {
    !trimmed.is_empty() && !trimmed.starts_with('#')
}

/// The directive of a line in lower case, and its arguments. `Ok(None)` for a comment or an empty line.
pub(super) fn split_line(line: &str) -> Result<Option<(String, Vec<String>)>, ()> {
    let line = directive_of(line);
    if !is_setting(line) {
        return Ok(None);
    }
    if !was_utf8(line) {
        return Err(());
    }
    // The leading space makes the RESP decoder parse the line as an inline command, even if it starts with `*`.
    let request = format!(" {line}\n");
    let mut decoder = Decoder::default();
    let Ok(Decoded::Request { .. }) = decoder.decode(request.as_bytes()) else {
        return Err(());
    };
    let words = decoder.args(request.as_bytes()).iter();
    let words: Result<Vec<String>, _> =
        words.map(|word| String::from_utf8(word.to_vec())).collect();
    let mut words = words.map_err(drop)?.into_iter();
    Ok(words
        .next()
        .map(|name| (name.to_ascii_lowercase(), words.collect())))
}

/// The value of a flag or a variable. If it may have several words, Redis reads it like the rest of a line, so that `""` is empty.
pub(crate) fn unquoted(name: &str, value: &str) -> String {
    let words = split_line(&format!("{name} {value}")).ok().flatten();
    (words.filter(|_| takes_several_words(name) && !value.contains(char::is_control)))
        .map_or_else(|| value.into(), |(_, words)| words.join(" "))
}

/// The parser state that carries over between lines and included files.
pub(crate) struct Reading<'a> {
    include: Include<'a>,
    included: usize,
    /// The save points accumulated from all `save` lines and flags so far.
    save: String,
}

impl Draft {
    /// Applies Redis's defaults, then the `redis.conf`, then the file of `KEVY_INCLUDE`. Without a `redis.conf`, kevy's defaults stay.
    pub(crate) fn read_redis_confs<'a>(
        &mut self,
        inputs: &Inputs,
        include: Include<'a>,
    ) -> Reading<'a> {
        let file = inputs.file.as_ref().filter(|file| is_redis_conf(file));
        if file.is_some() {
            self.deferred.has_redis_defaults = true;
            for (name, value) in REDIS_DEFAULTS {
                self.set_by_name(name, value, Origin::Default);
            }
        }
        let mut reading = Reading {
            include,
            included: 0,
            save: String::new(),
        };
        if let Some(file) = file {
            self.read_lines(file, &mut reading);
        }
        let name = variable(INCLUDE);
        for (_, path) in (inputs.environment.iter()).filter(|it| it.0 == name && !it.1.is_empty()) {
            self.settings.launch.has_include_flag = true;
            self.include(path, Origin::Environment(name.clone()), &mut reading);
        }
        reading
    }

    /// Applies a flag that has the name of a directive. As in Redis, it counts as a further line of the configuration.
    pub(crate) fn read_directive_flag(
        &mut self,
        name: &str,
        value: &str,
        reading: &mut Reading<'_>,
    ) {
        self.settings.launch.has_include_flag |= name == INCLUDE;
        self.read_directive(
            name,
            &unquoted(name, value),
            Origin::Flag(format!("--{name}")),
            reading,
        );
    }

    fn read_lines(&mut self, file: &ConfigFile, reading: &mut Reading<'_>) {
        for (line, text) in (1..).zip(lines(&file.text)) {
            let name = file.name.clone();
            let origin = Origin::File { name, line };
            if self.faults.len() == MAX_FAULTS {
                let problem = format!("not read from here on, after {MAX_FAULTS} faults");
                self.fault(origin.clone(), problem, "name a redis.conf or a kevy.toml");
            }
            if self.faults.len() > MAX_FAULTS {
                return;
            }
            match split_line(text) {
                Ok(None) => {}
                Ok(Some((name, words))) => self.read_line(&name, &words, origin, reading),
                Err(()) => self.fault(
                    origin,
                    "the line has unbalanced quotes, is not UTF-8, or is too long".into(),
                    "write a directive and its arguments",
                ),
            }
        }
    }

    fn read_line(
        &mut self,
        name: &str,
        words: &[String],
        origin: Origin,
        reading: &mut Reading<'_>,
    ) {
        let is_known = name == INCLUDE || super::is_known(name);
        if is_known && (words.is_empty() || words.len() > 1 && !takes_several_words(name)) {
            let problem = format!("wrong number of arguments for {}", plain(name));
            return self.fault(
                origin,
                problem,
                "give one value, in quotes if it is empty or has spaces",
            );
        }
        self.read_directive(name, &words.join(" "), origin, reading);
    }

    fn read_directive(
        &mut self,
        name: &str,
        value: &str,
        origin: Origin,
        reading: &mut Reading<'_>,
    ) {
        match name {
            INCLUDE => self.include(value, origin, reading),
            "save" => self.add_save_points(&mut reading.save, value, origin),
            _ => self.set_by_name(name, value, origin),
        }
    }

    /// Adds save points to the `earlier` ones, as Redis does. An empty value clears them.
    fn add_save_points(&mut self, earlier: &mut String, value: &str, origin: Origin) {
        let all = format!(
            "{} {value}",
            if value.is_empty() {
                ""
            } else {
                earlier.as_str()
            }
        );
        let faults = self.faults.len();
        self.set_by_name("save", all.trim(), origin);
        // An invalid value is not kept, or each later one would repeat its fault.
        if self.faults.len() == faults {
            *earlier = all;
        }
    }

    fn include(&mut self, path: &str, origin: Origin, reading: &mut Reading<'_>) {
        let files = if reading.included > MAX_INCLUDED_FILES {
            return;
        } else {
            (reading.include)(path)
        };
        match files {
            Ok(files) => {
                reading.included += files.len().max(1);
                if reading.included > MAX_INCLUDED_FILES {
                    let problem = format!("more than {MAX_INCLUDED_FILES} files are included");
                    return self.fault(origin, problem, "look for a file that includes itself");
                }
                files.iter().for_each(|file| self.read_lines(file, reading));
            }
            Err(reason) => {
                let problem = format!("cannot include {}: {reason}", quoted(path));
                self.fault(origin, problem, "name a file that exists and can be read");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Configuration;

    fn file(name: &str, text: &str) -> ConfigFile {
        let (name, text) = (name.into(), text.into());
        ConfigFile { name, text }
    }

    #[test]
    fn flags_count_as_further_lines_of_the_file() {
        let settings = |flags: &[(&'static str, &str)]| {
            let inputs = Inputs {
                file: Some(file("redis.conf", "save 1 2")),
                flags: (flags.iter().map(|(name, value)| (*name, (*value).into()))).collect(),
                ..Inputs::default()
            };
            let include = |path: &str| Ok(vec![file(path, "hz 50")]);
            Configuration::resolve(&inputs, 1, &include)
                .unwrap()
                .settings
        };
        assert_eq!(settings(&[("save", "3 4")]).persistence.save.len(), 2);
        assert_eq!(
            settings(&[("save", ""), ("save", "3 4")])
                .persistence
                .save
                .len(),
            1
        );
        let (flag, include) = (("--hz", "77"), ("include", "other.conf"));
        assert_eq!(settings(&[include, flag]).server.hz, 77);
        assert_eq!(settings(&[flag, include]).server.hz, 50);
    }
}
