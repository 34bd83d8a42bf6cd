//! A key together with its database, for tables that span databases.

use hashbrown::Equivalent;

/// A key in a database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct DatabaseKey {
    pub(crate) database: u32,
    pub(crate) key: Vec<u8>,
}

/// A borrowed `DatabaseKey`. Both hash alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct KeyRef<'a> {
    pub(crate) database: u32,
    pub(crate) key: &'a [u8],
}

impl DatabaseKey {
    pub(crate) fn borrowed(&self) -> KeyRef<'_> {
        KeyRef::new(self.database, &self.key)
    }
}

impl<'a> KeyRef<'a> {
    pub(crate) fn new(database: u32, key: &'a [u8]) -> Self {
        Self { database, key }
    }

    pub(crate) fn owned(self) -> DatabaseKey {
        DatabaseKey {
            database: self.database,
            key: self.key.to_vec(),
        }
    }
}

impl Equivalent<DatabaseKey> for KeyRef<'_> {
    fn equivalent(&self, other: &DatabaseKey) -> bool {
        *self == other.borrowed()
    }
}
