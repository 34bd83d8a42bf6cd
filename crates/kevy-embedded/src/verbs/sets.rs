//! Commands for sets. [`super`] expands this table into methods.

macro_rules! sets {
    ($emit:ident) => {
        $emit! {
            /// Adds members to a set. Returns how many are new.
            fn sadd(key: &[u8], members: &[&[u8]]) -> usize {
                Call::new("SADD").arg(key).args(members)
            }
            /// Removes members. Returns the number removed.
            fn srem(key: &[u8], members: &[&[u8]]) -> usize {
                Call::new("SREM").arg(key).args(members)
            }
            /// All members, in arbitrary order.
            fn smembers(key: &[u8]) -> Vec<Vec<u8>> {
                Call::new("SMEMBERS").arg(key)
            }
            /// How many members the set has.
            fn scard(key: &[u8]) -> usize {
                Call::new("SCARD").arg(key)
            }
            /// Whether the set contains `member`.
            fn sismember(key: &[u8], member: &[u8]) -> bool {
                Call::new("SISMEMBER").arg(key).arg(member)
            }
            /// Removes and returns a random member.
            fn spop(key: &[u8]) -> Option<Vec<u8>> {
                Call::new("SPOP").arg(key)
            }
            /// Returns the intersection of the sets.
            fn sinter(keys: &[&[u8]]) -> Vec<Vec<u8>> {
                Call::new("SINTER").args(keys)
            }
            /// Returns the union of the sets.
            fn sunion(keys: &[&[u8]]) -> Vec<Vec<u8>> {
                Call::new("SUNION").args(keys)
            }
            /// Returns the members of the first set that are in none of the others.
            fn sdiff(keys: &[&[u8]]) -> Vec<Vec<u8>> {
                Call::new("SDIFF").args(keys)
            }
            /// One step of an iteration over the members of a set.
            fn sscan(key: &[u8], cursor: u64, pattern: Option<&[u8]>, count: Option<usize>) -> Page<Vec<u8>> {
                scan_arguments(Call::new("SSCAN").arg(key).arg(cursor.to_string()), pattern, count)
            }
            /// A random member.
            fn srandmember(key: &[u8]) -> Option<Vec<u8>> {
                Call::new("SRANDMEMBER").arg(key)
            }
            /// Moves a member to another set. Returns whether it was there.
            fn smove(from: &[u8], to: &[u8], member: &[u8]) -> bool {
                Call::new("SMOVE").arg(from).arg(to).arg(member)
            }
            /// Stores the intersection of the sets, and returns its size.
            fn sinterstore(destination: &[u8], keys: &[&[u8]]) -> usize {
                Call::new("SINTERSTORE").arg(destination).args(keys)
            }
            /// Stores the union of the sets, and returns its size.
            fn sunionstore(destination: &[u8], keys: &[&[u8]]) -> usize {
                Call::new("SUNIONSTORE").arg(destination).args(keys)
            }
            /// Stores the members of the first set that are in none of the others, and returns their number.
            fn sdiffstore(destination: &[u8], keys: &[&[u8]]) -> usize {
                Call::new("SDIFFSTORE").arg(destination).args(keys)
            }
        }
    };
}

pub(super) use sets;
