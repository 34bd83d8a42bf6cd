//! Why a data directory cannot be used, and what an operator is told.

use super::load_fault::LoadFault;
use super::manifest::ManifestFault;
use super::operation::DiskFault;
use std::fmt;

/// Why a directory cannot be opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DirectoryFault {
    /// The file system says no.
    Disk(String, DiskFault),
    /// A layout or manifest cannot be read.
    Text(String, ManifestFault),
    /// A file is missing.
    Missing(String),
    /// A file is damaged.
    Load(LoadFault),
    /// A file asks for what cannot be carried out.
    Request(String, String),
}

impl fmt::Display for DirectoryFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disk(file, fault) => write!(f, "{file}: {fault}"),
            Self::Text(file, fault) => write!(f, "{file}: {fault}"),
            Self::Missing(file) => write!(
                f,
                "{file} is missing. Restore it from a backup, or start with an empty directory"
            ),
            Self::Load(fault) => write!(f, "{fault}"),
            Self::Request(file, request) => {
                write!(
                    f,
                    "{file}: cannot replay the command {request}. Check that no newer kevy wrote it"
                )
            }
        }
    }
}

impl std::error::Error for DirectoryFault {}
