//! Finds out which backup a file holds, without a secret key and without reading the whole file.
//!
//! An encrypted backup repeats its [`Head`] in plaintext, as a stanza in the header of the age format. Programs that
//! decrypt the file ignore a stanza whose type they do not know.

use crate::{
    error::BackupError,
    input::{AGE_MAGIC, decompress, starts_with},
    location::{Location, open_file},
    s3::{S3Path, Upload},
};
use iosdb_admin::backup::{KeptBackup, Occupant, not_a_backup};
use iosdb_core::service::backup_file::HEAD_STANZA;
use iosdb_gateway::database::is_database;
use iosdb_store::files::backup::{HEAD_MAX, Head};
use rustix::fs::OFlags;
use std::{
    fs,
    io::{self, BufRead, BufReader, ErrorKind, Read},
    path::Path,
};

/// How much of an encrypted file is searched for the stanza. A post-quantum recipient takes less than 2 KiB.
const AGE_HEADER_BYTES_MAX: u64 = 1 << 20;
const COPY_CHUNK_BYTES: u64 = 1 << 20;

/// The header of the backup at `file`. `None` if the file does not reveal one.
pub fn head_of(file: &Location) -> Result<Option<Head>, BackupError> {
    let occupant = match file {
        Location::Local(path) => of_file(path),
        Location::S3(object) => of_object(object),
    };
    Ok(match occupant.map_err(file.error("read"))? {
        Occupant::Backup(head) => Some(head),
        _ => None,
    })
}

/// Classifies a local file. A symbolic link is not followed.
pub fn of_file(path: &Path) -> io::Result<Occupant> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Occupant::Missing),
        Err(error) => Err(error),
        Ok(metadata) if !metadata.is_file() => Ok(Occupant::NotABackup),
        Ok(metadata) if metadata.len() == 0 => Ok(Occupant::Empty),
        Ok(_) => of_content(open_file(path, OFlags::RDONLY)?, path.extension() == Some("backup".as_ref())),
    }
}

fn of_object(object: &S3Path) -> io::Result<Occupant> {
    match object.open() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Occupant::Missing),
        content => of_content(content?, object.to_string().ends_with(".backup")),
    }
}

/// An encrypted file without the stanza may hold anything, so it counts as a backup only if it `has_backup_name`.
fn of_content(content: impl Read, has_backup_name: bool) -> io::Result<Occupant> {
    let mut content = BufReader::new(content);
    if content.fill_buf()?.is_empty() {
        return Ok(Occupant::Empty);
    }
    let (is_encrypted, content) = starts_with(Box::new(content), AGE_MAGIC)?;
    if is_encrypted {
        return Ok(match head_in_stanza(content)? {
            Some(line) => Occupant::of_first_line(&line),
            None if has_backup_name => Occupant::OpaqueBackup,
            None => Occupant::NotABackup,
        });
    }
    let mut line = Vec::new();
    match BufReader::new(decompress(content)?.take(HEAD_MAX as u64)).read_until(b'\n', &mut line) {
        Ok(_) if is_database(&line) => Ok(Occupant::OpaqueBackup),
        Ok(_) => Ok(Occupant::of_first_line(&line)),
        Err(error) => match error.kind() {
            ErrorKind::UnexpectedEof | ErrorKind::InvalidData | ErrorKind::InvalidInput => Ok(Occupant::NotABackup),
            _ => Err(error),
        },
    }
}

/// The first line of the backup, with its line break, if the header of the encrypted `content` has it.
fn head_in_stanza(content: impl Read) -> io::Result<Option<Vec<u8>>> {
    let prefix = format!("-> {HEAD_STANZA} ");
    for line in BufReader::new(content.take(AGE_HEADER_BYTES_MAX)).split(b'\n') {
        let line = line?;
        if let Some(head) = line.strip_prefix(prefix.as_bytes()) {
            return Ok(Some([head, b"\n"].concat()));
        }
        // This line ends the header.
        if line.starts_with(b"---") {
            break;
        }
    }
    Ok(None)
}

/// Prepares for overwriting `object` with the backup `new`: copies an earlier backup that must be kept to another name.
pub fn keep_object(object: &S3Path, new: &Head) -> io::Result<Option<KeptBackup>> {
    let mut kept: Option<KeptBackup> = None;
    // A copy takes long, so the object is inspected again afterwards: another job may have replaced it meanwhile.
    loop {
        let old = of_object(object)?;
        if old == Occupant::NotABackup {
            return Err(not_a_backup());
        }
        if !old.must_be_kept(new) || kept.as_ref().is_some_and(|kept| kept.old == old) {
            return Ok(kept);
        }
        let location = copy_aside(object, &old)?.to_string();
        kept = Some(KeptBackup { location, old, new: new.clone() });
    }
}

/// Copies `object` to an unused name, and returns the copy. The data passes through this process, because S3 itself
/// copies at most 5 GiB in one request.
fn copy_aside(object: &S3Path, old: &Occupant) -> io::Result<S3Path> {
    for name in old.kept_names(&Location::S3(object.clone()).name()) {
        let copy = object.with_name(&name);
        if of_object(&copy)? != Occupant::Missing {
            continue;
        }
        let mut content = object.open()?;
        let mut upload = Upload::new(copy.clone());
        let mut chunk = Vec::new();
        while content.by_ref().take(COPY_CHUNK_BYTES).read_to_end(&mut chunk)? > 0 {
            upload.write(&chunk)?;
            chunk.clear();
        }
        return upload.finish().map(|_| copy);
    }
    Err(ErrorKind::AlreadyExists.into())
}
