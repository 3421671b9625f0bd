//! Creates temporary directories. An existing directory is never reused, so removing a temporary directory never
//! deletes unrelated data.

use crate::exit::CommandError;
use std::{
    fs::Permissions,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

/// Creates a new directory in `parent`, named after this process and accessible to this user only. The caller
/// removes it, because processes or a failed run may still need it.
pub fn create(parent: &Path, name: &str) -> Result<PathBuf, CommandError> {
    let to_error = |error| CommandError::system(&format!("make a directory in {}", parent.display()), error);
    let directory = tempfile::Builder::new()
        .prefix(&format!("{name}-{}-", std::process::id()))
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(parent.canonicalize().map_err(to_error)?);
    Ok(directory.map_err(to_error)?.keep())
}

/// Creates a file without a name, for data that may not fit into memory. Unless `TMPDIR` is set, the file is in
/// `/var/tmp` if possible, because `/tmp` is often held in memory.
pub fn large_file() -> std::io::Result<std::fs::File> {
    if std::env::var_os("TMPDIR").is_none()
        && let Ok(file) = tempfile::tempfile_in("/var/tmp")
    {
        return Ok(file);
    }
    tempfile::tempfile()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn existing_directory_is_never_reused() {
        let parent = tempfile::tempdir().unwrap();
        let created = [(); 3].map(|()| create(parent.path(), "ios-test").unwrap());
        assert!(created[0] != created[1] && created[1] != created[2] && created[0] != created[2], "{created:?}");
        assert!(create(&parent.path().join("missing"), "ios-test").is_err());
    }
}
