//! Parses `INFO` replies, for the metrics endpoint and the subcommands.

use std::collections::BTreeMap;

/// The fields of a reply, or the `name=value` pairs of one field.
#[derive(Clone, Debug, Default)]
pub(crate) struct Info(BTreeMap<String, String>);

impl Info {
    /// Parses the `name:value` lines of a reply, and ignores all others.
    pub(crate) fn parse(text: &str) -> Self {
        Self::of_pairs(text.lines().filter(|line| !line.starts_with('#')), ':')
    }

    /// The `name=value` words of a line.
    pub(crate) fn of_words(line: &str) -> Self {
        Self::of_pairs(line.split(' '), '=')
    }

    fn of_pairs<'a>(pairs: impl Iterator<Item = &'a str>, separator: char) -> Self {
        let pairs = pairs.filter_map(|pair| pair.split_once(separator));
        Self(
            pairs
                .map(|(name, value)| (name.into(), value.into()))
                .collect(),
        )
    }

    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Parses a field as a finite number. Healthy states such as `ok` and `up` become 1, and unhealthy ones 0.
    pub(crate) fn number(&self, name: &str) -> Option<f64> {
        match self.text(name)? {
            "ok" | "up" | "online" => Some(1.0),
            "err" | "down" | "wait_bgsave" | "send_bulk" => Some(0.0),
            text => text.parse().ok().filter(|number: &f64| number.is_finite()),
        }
    }

    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.text(name) == Some("1")
    }

    /// Parses each field `<prefix><suffix>:a=1,b=2`, and yields its suffix and its pairs.
    pub(crate) fn named_rows<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, Self)> {
        self.0.iter().filter_map(move |(name, row)| {
            Some((
                name.strip_prefix(prefix)?,
                Self::of_pairs(row.split(','), '='),
            ))
        })
    }

    /// The rows of `INFO clientstats`, by the names of their applications.
    pub(crate) fn applications(&self) -> BTreeMap<String, Self> {
        let name = |row: &Self| {
            Some((row.text("name")?.replace("%2C", ",").replace("%3D", "=")).replace("%25", "%"))
        };
        let rows = self.named_rows("clientstat");
        rows.filter_map(|(_, row)| Some((name(&row)?, row)))
            .collect()
    }

    /// The fields `<prefix><number>`, by their numbers.
    pub(crate) fn rows(&self, prefix: &str) -> BTreeMap<u32, Self> {
        let rows = self.named_rows(prefix);
        rows.filter_map(|(number, row)| Some((number.parse().ok()?, row)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_info_fields_are_sorted_numerically() {
        let info = Info::parse("# A:b\r\nshards:2\r\nshard10:keys=1\r\nshard2:id=a=b,keys=7\r\n");
        let rows = info.rows("shard");
        let keys: Vec<_> = rows.values().map(|row| row.number("keys")).collect();
        assert_eq!(keys, [Some(7.0), Some(1.0)]);
        assert_eq!((rows[&2].text("id"), info.text("# A")), (Some("a=b"), None));
    }

    #[test]
    fn status_words_parse_as_one_or_zero_and_other_text_as_none() {
        let info = Info::parse("a:ok\nb:down\nc:nan\nd:1.5\ne:x");
        let numbers = ["a", "b", "c", "d", "e"].map(|name| info.number(name));
        assert_eq!(numbers, [Some(1.0), Some(0.0), None, Some(1.5), None]);
    }
}
