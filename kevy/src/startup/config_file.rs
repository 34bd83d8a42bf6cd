//! Replaces the configuration file (`CONFIG REWRITE`).

use kevy_config::text::{decode, encode};
use kevy_log::fs::{create_private, inherit_access};
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The permission bit that lets every user read a file.
const READABLE_BY_ALL: u32 = 0o004;

/// Atomically and durably replaces the file's text with the result of `edit`, through a temporary file. The file keeps its mode and
/// group, but becomes private if it `has_password` and every user could read it.
///
/// # Errors
/// If `edit` or a file operation fails. The old file is intact, unless only the final sync of the directory failed.
pub(crate) fn rewrite(
    path: &str,
    has_password: bool,
    edit: &dyn Fn(&str) -> Result<String, String>,
) -> io::Result<()> {
    // Resolve symbolic links, so that the target is replaced and not the link.
    let path = fs::canonicalize(path)?;
    let text = edit(&decode(&fs::read(&path)?)).map_err(io::Error::other)?;
    let temporary = path.with_added_extension(format!("{}.tmp", std::process::id()));
    let written = replace(&path, &temporary, &text, has_password);
    if written.is_err() {
        // A failed cleanup is ignored, because the original error is the one to report.
        let _ = fs::remove_file(&temporary);
    }
    written
}

fn replace(path: &Path, temporary: &Path, text: &str, has_password: bool) -> io::Result<()> {
    let mut file = create_private(temporary)?;
    file.write_all(&encode(text))?;
    if has_password && fs::metadata(path)?.permissions().mode() & READABLE_BY_ALL != 0 {
        tracing::warn!(
            "{} has the password of masterauth, so only this server's user can read it from now on",
            path.display()
        );
    } else {
        inherit_access(path, temporary);
    }
    file.sync_all()?;
    fs::rename(temporary, path)?;
    kevy_log::fs::sync_directory(path.parent().unwrap_or(Path::new(".")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_config_file_is_replaced_atomically() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("kevy.toml");
        fs::write(&path, "old").unwrap();
        let name = path.display().to_string();
        rewrite(&name, false, &|text| Ok(format!("{text} and new"))).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "old and new");
        let refused = rewrite(&name, false, &|_| Err("not now".into())).unwrap_err();
        assert_eq!(refused.to_string(), "not now");
        assert_eq!(fs::read_to_string(&path).unwrap(), "old and new");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
        assert!(rewrite("/nowhere/kevy.toml", false, &|_| Ok(String::new())).is_err());
    }

    #[test]
    fn a_config_file_keeps_its_mode_unless_that_shows_a_password_to_all() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let name = file.path().to_str().unwrap();
        for (before, has_password, after) in [
            (0o644, false, 0o644),
            (0o640, true, 0o640),
            (0o644, true, 0o600),
        ] {
            fs::set_permissions(name, fs::Permissions::from_mode(before)).unwrap();
            rewrite(name, has_password, &|text| Ok(text.into())).unwrap();
            assert_eq!(
                fs::metadata(name).unwrap().permissions().mode() & 0o777,
                after
            );
        }
    }
}
