//! Creates temporary directories. An existing directory is never reused, so removing a temporary directory never
//! deletes unrelated data.

use crate::exit::CommandError;
use std::{
    fs::DirBuilder,
    io::ErrorKind,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

/// Creates a new directory in `parent`, named after this process and accessible to this user only.
pub fn create(parent: &Path, name: &str) -> Result<PathBuf, CommandError> {
    let to_error = |path: &Path, error| CommandError::system(&format!("make {}", path.display()), error);
    let parent = parent.canonicalize().map_err(|error| to_error(parent, error))?;
    let pid = std::process::id();
    let mut path = parent.join(format!("{name}-{pid}"));
    // An earlier process with the same id may have left its directory behind.
    for suffix in 1.. {
        match DirBuilder::new().mode(0o700).create(&path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                path = parent.join(format!("{name}-{pid}-{suffix}"));
            }
            created => return created.map(|()| path.clone()).map_err(|error| to_error(&path, error)),
        }
    }
    unreachable!("one of the names is free")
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
