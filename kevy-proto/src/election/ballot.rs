//! A member's durable election state: its current epoch, and its vote in that epoch.
//!
//! ```text
//! kevy ballot 1
//! epoch 5
//! vote for server-eu-1          or: vote none, vote unknown
//! copy whole                    or: copy lost
//! crc32c 1b2c3d4e               of all lines before
//! ```
//!
//! A server keeps this text in [slots](crate::slotted), which it overwrites and syncs. Only then may the election be told that the
//! ballot is durable. A file that consists of the text alone is read too.
//!
//! **Handling errors.** [`BallotFault::Version`] means that a newer kevy wrote the file, and the server must not start. Treat any other
//! error like a missing file, and report the loss to the election. The member then does not vote, campaign or promise until it has learned
//! the current epoch from enough peers, and assumes that it has already voted in that epoch. Its data is untrusted, too, until it has
//! resynced from a primary. Keep the damaged file for diagnosis.

use super::NodeId;
use crate::number::parse_digits;
use crate::replication::Epoch;
use crate::sealed::{seal, unseal};
use crate::slotted;
use alloc::format;
use alloc::string::String;

/// The name of the file, in the data directory.
pub const BALLOT_FILE: &str = "elect.meta";
/// The maximum length of a ballot's text.
pub const MAX_BALLOT_BYTES: usize = 256;

const TITLE: &str = "kevy ballot ";
const FORMAT: u32 = 1;

/// An election epoch, and this member's vote in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Ballot {
    /// The newest epoch that is known.
    pub epoch: Epoch,
    /// Who has this member's vote in it.
    pub vote: Vote,
    /// This member may have lost writes that it acknowledged. Its data is untrusted, and it does not vote,
    /// until it has fully caught up with a primary.
    pub hollow: bool,
}

/// A member's vote in one epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Vote {
    /// The member has not voted yet.
    #[default]
    None,
    /// The member has voted for this candidate.
    For(NodeId),
    /// The member has lost its stored state and may already have voted, so it must not vote in this epoch.
    Unknown,
}

/// Why a file is not a valid ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BallotFault {
    /// The checksum is missing or wrong: the file was not written to its end, or is damaged.
    #[error("it is truncated or damaged")]
    Checksum,
    /// The file is of a newer format.
    #[error("it has format {0}, written by a newer kevy")]
    Version(u32),
    /// Its lines are not those of a ballot.
    #[error("it is not a valid ballot file")]
    Malformed,
}

impl Ballot {
    /// Creates the ballot of a member. One that `needs_resync` does not vote.
    pub fn new(epoch: Epoch, vote: Vote, needs_resync: bool) -> Self {
        Self {
            epoch,
            vote,
            hollow: needs_resync,
        }
    }

    /// Whether the member may lack writes that it has acknowledged.
    pub fn needs_resync(&self) -> bool {
        self.hollow
    }

    /// The file's text.
    pub fn encode(&self) -> String {
        let vote = match self.vote {
            Vote::None => String::from("none"),
            Vote::Unknown => String::from("unknown"),
            Vote::For(id) => format!("for {id}"),
        };
        let copy = if self.hollow { "lost" } else { "whole" };
        let epoch = self.epoch;
        let text = format!("{TITLE}{FORMAT}\nepoch {epoch}\nvote {vote}\ncopy {copy}\n");
        seal(&text)
    }

    /// Reads the file's text.
    ///
    /// # Errors
    /// If the file is damaged, malformed or of a newer format.
    pub fn decode(file: &[u8]) -> Result<Self, BallotFault> {
        let body = unseal(slotted::content(file), MAX_BALLOT_BYTES).ok_or(BallotFault::Checksum)?;
        Self::parse(body)
    }

    fn parse(body: &str) -> Result<Self, BallotFault> {
        let mut lines = body.lines();
        let mut value_of = |name: &str| {
            let line = lines.next().and_then(|line| line.strip_prefix(name));
            line.ok_or(BallotFault::Malformed)
        };
        let format: u32 = number(value_of(TITLE)?)?;
        if format > FORMAT {
            return Err(BallotFault::Version(format));
        }
        let epoch = Epoch(number(value_of("epoch ")?)?);
        let vote = Vote::parse(value_of("vote ")?)?;
        let hollow = match value_of("copy ")? {
            "whole" => false,
            "lost" => true,
            _ => return Err(BallotFault::Malformed),
        };
        let ballot = Self {
            epoch,
            vote,
            hollow,
        };
        lines
            .next()
            .is_none()
            .then_some(ballot)
            .ok_or(BallotFault::Malformed)
    }
}

impl Vote {
    fn parse(text: &str) -> Result<Self, BallotFault> {
        match text {
            "none" => Ok(Self::None),
            "unknown" => Ok(Self::Unknown),
            other => {
                let id = other.strip_prefix("for ").map(NodeId::new);
                let id = id.and_then(Result::ok).ok_or(BallotFault::Malformed)?;
                Ok(Self::For(id))
            }
        }
    }
}

fn number<N: core::str::FromStr>(text: &str) -> Result<N, BallotFault> {
    parse_digits(text.as_bytes()).ok_or(BallotFault::Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::checksum;
    use alloc::vec::Vec;
    use proptest::prelude::*;

    fn ballots() -> impl Strategy<Value = Ballot> {
        let vote = prop_oneof![
            Just(Vote::None),
            Just(Vote::Unknown),
            "[a-z0-9-]{1,32}".prop_map(|name| Vote::For(NodeId::new(&name).unwrap())),
        ];
        (any::<u64>(), vote, any::<bool>()).prop_map(|(epoch, vote, hollow)| Ballot {
            epoch: Epoch(epoch),
            vote,
            hollow,
        })
    }

    #[test]
    fn the_stored_epoch_and_vote_encode_to_the_expected_text() {
        let ballot = Ballot {
            epoch: Epoch(5),
            vote: Vote::For(NodeId::new("server-eu-1").unwrap()),
            hollow: false,
        };
        let text = "kevy ballot 1\nepoch 5\nvote for server-eu-1\ncopy whole\ncrc32c 5159ebd6\n";
        assert_eq!(ballot.encode(), text);
    }

    #[test]
    fn a_newer_format_and_a_damaged_file_give_different_errors() {
        let sealed = |body: &str| format!("{body}crc32c {:08x}\n", checksum(body.as_bytes()));
        let newer = sealed("kevy ballot 2\nepoch 5\nvote twice a b\n");
        assert_eq!(
            Ballot::decode(newer.as_bytes()),
            Err(BallotFault::Version(2))
        );
        let wrong = [
            "",
            "kevy ballot 1\nepoch 5\n",
            "kevy ballot 1\nepoch -5\nvote none\n",
            "kevy ballot 1\nepoch 5\nvote for a b\n",
            "kevy ballot 1\nepoch 5\nvote none\ncopy whole\nvote none\n",
            "kevy ballot 1\nepoch 5\nvote none\ncopy half\n",
        ];
        for body in wrong {
            assert_eq!(
                Ballot::decode(sealed(body).as_bytes()),
                Err(BallotFault::Malformed)
            );
        }
        assert_eq!(Ballot::decode(b""), Err(BallotFault::Checksum));
        assert_eq!(Ballot::decode(&[b'x'; 5000]), Err(BallotFault::Checksum));
    }

    proptest! {
        #[test]
        fn a_ballot_round_trips(ballot in ballots()) {
            let text = ballot.encode();
            prop_assert!(text.len() <= MAX_BALLOT_BYTES);
            prop_assert_eq!(Ballot::decode(text.as_bytes()), Ok(ballot));
        }

        #[test]
        fn a_truncated_or_corrupted_ballot_is_refused(ballot in ballots(), at in any::<prop::sample::Index>(), bit in 0..8_u8) {
            let text = ballot.encode().into_bytes();
            let at = at.index(text.len());
            prop_assert_eq!(Ballot::decode(&text[..at]), Err(BallotFault::Checksum));
            let mut changed = text;
            changed[at] ^= 1 << bit;
            prop_assert_eq!(Ballot::decode(&changed), Err(BallotFault::Checksum));
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _: Result<Ballot, BallotFault> = Ballot::decode(&bytes);
            let zeros: Vec<u8> = bytes.iter().map(|_| 0).collect();
            prop_assert_eq!(Ballot::decode(&zeros), Err(BallotFault::Checksum));
        }
    }
}
