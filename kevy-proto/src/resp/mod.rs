//! RESP, the Redis serialization protocol (<https://redis.io/docs/latest/develop/reference/protocol-spec/>).
//!
//! A server reads requests with [`Decoder`] and writes replies with [`Encoder`]. A client
//! writes requests with [`encode_request`] and reads replies with [`ReplyDecoder`].

mod args;
mod decode;
mod double;
mod element;
mod encode;
mod error;
mod from_reply;
mod growth;
mod header;
mod inline;
pub mod options;
mod protocol_error;
mod reply;
mod reply_decode;
pub mod values;

pub use args::{Args, RequestBuffer, Span};
pub use decode::{Decoded, Decoder, Limits, MAX_BULK_BYTES, is_cross_protocol};
pub use double::DoubleBuffer;
pub use encode::{Attachment, Encoder, RespVersion, encode_request};
pub use error::ErrorReply;
pub use error::NO_SUCH_INDEX;
pub use from_reply::{FromReply, Page, StreamEntry};
pub use growth::reserve_rounded;
pub use protocol_error::ProtocolError;
pub use reply::Reply;
pub use reply_decode::{ReplyDecoder, reply_length};
