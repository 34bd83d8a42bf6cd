//! Libraries of functions outside of a server, for import and export.

use super::Scripts;
use bytes::BytesMut;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, ErrorReply, RequestBuffer, RespVersion};

/// A set of function libraries. Each is compiled and validated as on a server.
#[derive(Debug)]
pub struct LibrarySet(Scripts);

impl Default for LibrarySet {
    fn default() -> Self {
        Self(Scripts::with(ShardId(0), None, 0))
    }
}

impl LibrarySet {
    /// Carries out `FUNCTION LOAD`, `DELETE`, `FLUSH` or `RESTORE`.
    ///
    /// # Errors
    /// The error that a server would reply with.
    pub fn apply(&mut self, request: Args<'_>) -> Result<(), ErrorReply> {
        self.0.apply_to_libraries(request)
    }

    /// The source of each library, in name order.
    pub fn codes(&self) -> impl Iterator<Item = &[u8]> {
        self.named_codes().map(|(_, code)| code)
    }

    /// The name and the source of each library, in name order.
    pub fn named_codes(&self) -> impl Iterator<Item = (&str, &[u8])> {
        (self.0.libraries.iter()).map(|(name, library)| (name, &library.code[..]))
    }

    /// The requests that load all libraries.
    pub fn requests(&mut self) -> Vec<RequestBuffer> {
        self.0.library_effects()
    }
}

impl Scripts {
    /// Changes the libraries without a client and without a log.
    pub(crate) fn apply_to_libraries(&mut self, request: Args<'_>) -> Result<(), ErrorReply> {
        const LEAST_ARGUMENTS: [(&str, usize); 4] =
            [("load", 3), ("delete", 3), ("flush", 2), ("restore", 3)];
        let given = request.get(1).unwrap_or_default();
        let (name, _) = LEAST_ARGUMENTS
            .into_iter()
            .find(|(name, least)| {
                given.eq_ignore_ascii_case(name.as_bytes()) && request.len() >= *least
            })
            .ok_or(ErrorReply::Syntax)?;
        let (mut reply, mut logged) = (BytesMut::new(), Vec::new());
        self.change_libraries(
            (name, false, None),
            request,
            RespVersion::V2,
            &mut reply,
            &mut logged,
        )
    }
}
