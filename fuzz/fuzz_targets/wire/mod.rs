//! Values in their binary form, without the checksums that a fuzzer would not guess.

use bytes::{Bytes, BytesMut};
use kevy_proto::domain::Wire;
use std::fmt::Debug;

/// Takes a value off the front of `input`. What can be read must survive being written.
pub fn take<T: Wire + Debug + PartialEq>(input: &mut Bytes) -> Option<T> {
    let (value, mut out) = (T::take(input)?, BytesMut::new());
    value.put(&mut out);
    assert_eq!(T::from_bytes(out.freeze()).as_ref(), Some(&value));
    Some(value)
}
