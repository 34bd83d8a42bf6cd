//! What operators and time do to the directory of a member that has shut down.

use crate::members::Members;
use crate::server::run_kevy;
use fastrand::Rng;
use std::fs;
use std::path::PathBuf;

#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    /// A bit flips in a log, a snapshot or a manifest.
    Damage,
    /// A bit flips in a log, and `kevy check --repair` cuts it.
    Repair,
    Reset,
}

impl Operation {
    pub(super) const ALL: [Self; 3] = [Self::Damage, Self::Repair, Self::Reset];

    /// Returns what was done.
    pub(super) fn perform(self, members: &Members, index: usize, rng: &mut Rng) -> String {
        let entries = members.directory(index).read_dir().expect("a directory");
        let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
        paths.sort();
        // A member keeps only three damaged copies.
        for copy in paths.iter().filter(|path| path.is_dir()) {
            fs::remove_dir_all(copy).expect("it is writable");
        }
        let directory = members.directory(index).to_str().expect("a plain path");
        let done = match self {
            Self::Damage => flip_bit(&paths, &["log", "snapshot", "manifest"], rng),
            Self::Repair => {
                let place = flip_bit(&paths, &["log"], rng);
                // What it cannot repair, the member sets aside.
                let ended = run_kevy(&["check", "--repair", directory], &[]);
                assert!(matches!(ended.code, Some(0 | 1)), "{ended:?}");
                place
            }
            Self::Reset => {
                let ended = run_kevy(&["reset", directory], &[]);
                assert_eq!(ended.code, Some(0), "{ended:?}");
                "its directory".into()
            }
        };
        format!("{self:?} on {index}: {done}")
    }
}

fn flip_bit(paths: &[PathBuf], endings: &[&str], rng: &mut Rng) -> String {
    let is_chosen = |path: &&PathBuf| {
        let ending = path.extension().unwrap_or_default();
        endings.iter().any(|wanted| ending == *wanted)
            && path.metadata().is_ok_and(|file| file.len() > 0)
    };
    let path = rng.choice(paths.iter().filter(is_chosen).collect::<Vec<_>>());
    let path = path.expect("it has data");
    let mut bytes = fs::read(path).expect("a file");
    let at = rng.usize(..bytes.len());
    bytes[at] ^= 1 << rng.u8(..8);
    fs::write(path, bytes).expect("it is writable");
    format!("byte {at} of {}", path.display())
}
