//! The frames that members with scopes exchanged in earlier releases.
//!
//! A [`LinkFrame`] is a heartbeat, or a part of one scope's stream. A [`Beat`] is the part of a heartbeat that is about terms and leases,
//! and has the form of a frame of [`crate::election`]:
//!
//! ```text
//! frame      length:u32  version:u8  kind:u8 = 64  field*       little-endian throughout
//! field      tag:u8  length:u16  bytes
//! ```

mod beat;
mod beat_decode;
mod link;
mod link_decode;

pub use beat::{Beat, BeatEnvelope, Standing, Word, encode_beat, is_beat};
pub use beat_decode::decode_beat;
pub use link::{
    CopyStatus, Heartbeat, LINK_PREAMBLE, LinkFrame, MAX_CONTROL_FRAME_BYTES, Subscription,
};
pub use link_decode::{LinkFault, decode_link_frame, decode_link_preamble, peek_announcement};

use crate::scope::{Generation, Given, MAX_SCOPES, MoveId, Prefix, StreamPosition, Term};
