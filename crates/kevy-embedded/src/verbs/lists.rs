//! Commands for lists. [`super`] expands this table into methods.

macro_rules! lists {
    ($emit:ident) => {
        $emit! {
            /// Pushes the elements onto the head of a list, one by one. Returns the new length.
            fn lpush(key: &[u8], elements: &[&[u8]]) -> usize {
                Call::new("LPUSH").arg(key).args(elements)
            }
            /// Appends the elements to a list. Returns the new length.
            fn rpush(key: &[u8], elements: &[&[u8]]) -> usize {
                Call::new("RPUSH").arg(key).args(elements)
            }
            /// Removes and returns the first element.
            fn lpop(key: &[u8]) -> Option<Vec<u8>> {
                Call::new("LPOP").arg(key)
            }
            /// Removes and returns the last element.
            fn rpop(key: &[u8]) -> Option<Vec<u8>> {
                Call::new("RPOP").arg(key)
            }
            /// The length of a list.
            fn llen(key: &[u8]) -> usize {
                Call::new("LLEN").arg(key)
            }
            /// The element at `index`; negative indices count from the end.
            fn lindex(key: &[u8], index: i64) -> Option<Vec<u8>> {
                Call::new("LINDEX").arg(key).number(index)
            }
            /// The elements from `start` to `stop`, both included; negative indices count from the end.
            fn lrange(key: &[u8], start: i64, stop: i64) -> Vec<Vec<u8>> {
                Call::new("LRANGE").arg(key).number(start).number(stop)
            }
            /// Keeps the elements from `start` to `stop` only.
            fn ltrim(key: &[u8], start: i64, stop: i64) -> () {
                Call::new("LTRIM").arg(key).number(start).number(stop)
            }
            /// Inserts `element` before the first `pivot`. Returns the new length, -1 if `pivot` is not
            /// found, or 0 if the key does not exist.
            fn linsert_before(key: &[u8], pivot: &[u8], element: &[u8]) -> i64 {
                Call::new("LINSERT").arg(key).arg("BEFORE").arg(pivot).arg(element)
            }
            /// Like `linsert_before`, but inserts `element` after the first `pivot`.
            fn linsert_after(key: &[u8], pivot: &[u8], element: &[u8]) -> i64 {
                Call::new("LINSERT").arg(key).arg("AFTER").arg(pivot).arg(element)
            }
            /// Removes up to `count` occurrences of `element`, starting from the tail if `count` is negative,
            /// or all if it is 0. Returns the number removed.
            fn lrem(key: &[u8], count: i64, element: &[u8]) -> usize {
                Call::new("LREM").arg(key).number(count).arg(element)
            }
            /// Replaces the element at `index`.
            fn lset(key: &[u8], index: i64, element: &[u8]) -> () {
                Call::new("LSET").arg(key).number(index).arg(element)
            }
            /// Moves the last element of `from` to the head of `to`, and returns it.
            fn rpoplpush(from: &[u8], to: &[u8]) -> Option<Vec<u8>> {
                Call::new("RPOPLPUSH").arg(from).arg(to)
            }
        }
    };
}

pub(super) use lists;
