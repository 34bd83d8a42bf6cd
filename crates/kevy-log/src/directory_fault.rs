//! The errors that make a data directory unusable, with their messages for the operator.

use super::load_fault::LoadFault;
use super::manifest::ManifestFault;
use super::operation::DiskFault;

/// Why a directory cannot be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DirectoryFault {
    /// An operation on the named file failed.
    #[error("{0}: {1}")]
    Disk(String, DiskFault),
    /// A layout or manifest cannot be read.
    #[error("{0}: {1}. Restore it from a backup")]
    Text(String, ManifestFault),
    /// A file is missing.
    #[error("{0} is missing. Restore it from a backup, or start with an empty directory")]
    Missing(String),
    /// A file is damaged.
    #[error("{0}")]
    Load(LoadFault),
    /// A file contains a command that cannot be replayed.
    #[error("{0}: cannot replay the command {1}. Check that no newer kevy wrote it")]
    Request(String, String),
}

impl DirectoryFault {
    /// The error for a failed read of `file`, which a manifest names.
    pub fn of_read(file: &str, fault: DiskFault) -> Self {
        if fault.kind == std::io::ErrorKind::NotFound {
            Self::Missing(file.to_owned())
        } else {
            Self::Disk(file.to_owned(), fault)
        }
    }

    /// Whether the error means that data is lost, as opposed to files of a newer version or a file system that refuses access.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Missing(_) | Self::Text(_, ManifestFault::Checksum) => true,
            Self::Load(fault) => !fault.is_of_newer_version(),
            Self::Disk(_, fault) => fault.is_loss(),
            Self::Text(..) | Self::Request(..) => false,
        }
    }
}
