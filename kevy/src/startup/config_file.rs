//! Replaces the configuration file (`CONFIG REWRITE`).

use kevy_config::text::{decode, encode};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

/// Atomically and durably replaces the file's text with the result of `edit`, through a temporary file. Permissions are preserved.
///
/// # Errors
/// If `edit` or a file operation fails. The old file is intact, unless only the final sync of the directory failed.
pub(crate) fn rewrite(path: &str, edit: &dyn Fn(&str) -> Result<String, String>) -> io::Result<()> {
    // Resolve symbolic links, so that the target is replaced and not the link.
    let path = fs::canonicalize(path)?;
    let text = edit(&decode(&fs::read(&path)?)).map_err(io::Error::other)?;
    let temporary = path.with_added_extension(format!("{}.tmp", std::process::id()));
    let written = replace(&path, &temporary, &text);
    if written.is_err() {
        // A failed cleanup is ignored, because the original error is the one to report.
        let _ = fs::remove_file(&temporary);
    }
    written
}

fn replace(path: &Path, temporary: &Path, text: &str) -> io::Result<()> {
    let mut file = File::create(temporary)?;
    file.set_permissions(fs::metadata(path)?.permissions())?;
    file.write_all(&encode(text))?;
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
        rewrite(&name, &|text| Ok(format!("{text} and new"))).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "old and new");
        let refused = rewrite(&name, &|_| Err("not now".into())).unwrap_err();
        assert_eq!(refused.to_string(), "not now");
        assert_eq!(fs::read_to_string(&path).unwrap(), "old and new");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
        assert!(rewrite("/nowhere/kevy.toml", &|_| Ok(String::new())).is_err());
    }
}
