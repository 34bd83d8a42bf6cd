//! Reads the table of rows, and fills in its placeholders. The benchmarks of the libraries include this file too.

const TEXT: &str = include_str!("rows.txt");
/// The hash tags of the first shard and of the last, with any number of shards up to 4. With more, they are still on different ones.
const TAGS: [&str; 2] = ["{b}", "{a}"];
const MOST_ARGUMENTS: usize = 100;
const LIBRARY: &str = "#!lua name=costs
redis.register_function{function_name = 'read', callback = function(keys) return redis.call('GET', keys[1]) end, flags = {'no-writes'}}";
/// The SHA-1 of `return 1`.
const DIGEST: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";

/// The words of a request.
pub(super) type Words = Vec<Vec<u8>>;

/// The values of the placeholders.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setting<'a> {
    pub(super) size: usize,
    /// Whether the keys with `%` are on another shard than those with `@`.
    pub(super) is_spread: bool,
    pub(super) payload: &'a [u8],
}

fn lines() -> impl Iterator<Item = &'static str> {
    (TEXT.lines()).filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// The rows that are timed.
pub(super) fn timed() -> impl Iterator<Item = &'static str> {
    lines().filter(|line| !line.starts_with(['+', '*', '!']))
}

/// Whether a row has keys that can be on several shards.
pub(super) fn can_spread(row: &str) -> bool {
    row.contains(" %")
}

/// Whether the command `name`, such as `client|id`, has a row or a reason why it has none.
pub(super) fn is_covered(name: &str) -> bool {
    let (container, subcommand) = name.split_once('|').unwrap_or((name, ""));
    let is_timed = |request: &str| {
        let mut words = request.split_whitespace().map(str::to_ascii_lowercase);
        words.next().as_deref() == Some(container)
            && (subcommand.is_empty() || words.next().as_deref() == Some(subcommand))
    };
    let matches = |pattern: &str| match pattern.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => [name, container].contains(&pattern),
    };
    let mut excused = lines().filter_map(|line| Some(line.strip_prefix('!')?.split_once(':')?.0));
    timed().flat_map(|row| row.split(';')).any(is_timed)
        || excused.any(|names| names.split_whitespace().any(matches))
}

impl Setting<'_> {
    /// The requests that create the data, in batches.
    pub(super) fn filling(self) -> impl Iterator<Item = Vec<Words>> {
        lines().flat_map(move |line| {
            let (kind, requests) = line.split_at(1);
            let count = match kind {
                "+" => 1,
                "*" => self.size,
                _ => 0,
            };
            let numbered = move |number: usize| {
                let other = (number + self.size / 2).to_string();
                let row = (requests.replace("#I", &number.to_string())).replace("#J", &other);
                self.commands(&row)
            };
            (0..count).step_by(MOST_ARGUMENTS).map(move |first| {
                (first..count.min(first + MOST_ARGUMENTS))
                    .flat_map(numbered)
                    .collect()
            })
        })
    }

    /// The requests of one round of `row`.
    pub(super) fn commands(self, row: &str) -> Vec<Words> {
        let words = |request: &str| {
            (request
                .split_whitespace()
                .flat_map(|word| self.expand(word)))
            .collect()
        };
        row.split(';').map(words).collect()
    }

    /// The words that `word` of a row stands for.
    pub(super) fn expand(self, word: &str) -> Vec<Vec<u8>> {
        let few = self.size.min(MOST_ARGUMENTS);
        let each = |words: &dyn Fn(usize) -> Vec<String>| {
            (0..few).flat_map(words).map(String::into_bytes).collect()
        };
        let text = match word {
            "#E" => return each(&|at| vec![format!("e{at}")]),
            "#P" => return each(&|at| vec![format!("e{at}"), at.to_string()]),
            "#S" => return each(&|at| vec![at.to_string(), format!("e{at}")]),
            "#DUMP" => return vec![self.payload.to_vec()],
            "#K" => few.to_string(),
            "#V" => "abcdefgh".repeat(self.size),
            "#SHA" => DIGEST.into(),
            "#LIBRARY" => LIBRARY.into(),
            _ if let Some(key) = word.strip_prefix('@') => [TAGS[0], key].concat(),
            _ if let Some(key) = word.strip_prefix('%') => {
                [TAGS[usize::from(self.is_spread)], key].concat()
            }
            _ => (word.replace('~', " "))
                .replace("#N", &self.size.to_string())
                .replace("#M", &(self.size / 2).to_string()),
        };
        vec![text.into_bytes()]
    }
}
