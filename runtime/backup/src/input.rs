//! Reads a backup, or a segment of an archive (a file of later changes). The file's first bytes say whether it is
//! encrypted, and whether it is compressed.

use crate::{
    error::{BackupError, Defect},
    keys::{Identities, decrypt},
    location::Location,
};
use flate2::read::MultiGzDecoder;
use iosdb_gateway::database::is_database;
use iosdb_store::files::backup::{HEAD_MAX, Head, other_format};
use std::io::{self, BufRead, BufReader, Read};

pub const AGE_MAGIC: &[u8] = b"age-encryption.org/";
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";

type Input<'a> = Box<dyn Read + 'a>;

/// Returns whether `input` begins with `prefix`, and a reader that still yields all of `input`.
pub fn starts_with<'a>(mut input: Input<'a>, prefix: &[u8]) -> io::Result<(bool, Input<'a>)> {
    let mut first = Vec::new();
    input.by_ref().take(prefix.len() as u64).read_to_end(&mut first)?;
    Ok((first == prefix, Box::new(io::Cursor::new(first).chain(input))))
}

pub fn decompress(input: Input<'_>) -> io::Result<Input<'_>> {
    let (is_compressed, input) = starts_with(input, GZIP_MAGIC)?;
    Ok(if is_compressed { Box::new(MultiGzDecoder::new(input)) } else { input })
}

/// The keys for reading encrypted files, and whether unencrypted files are accepted as well.
#[derive(Default)]
pub struct Decryption {
    pub identities: Option<Identities>,
    /// Anybody who may write to a directory can add a file that is not encrypted. So if keys are given, such a file is
    /// rejected unless this is set.
    pub allow_unencrypted: bool,
}

/// The content of a file, decrypted and decompressed.
pub fn open(file: &Location, decryption: &Decryption) -> Result<Input<'static>, BackupError> {
    let (is_encrypted, mut input) = starts_with(file.open()?, AGE_MAGIC).map_err(file.read_error())?;
    if is_encrypted {
        input = decrypt(file, input, decryption.identities.as_ref())?;
    } else if decryption.identities.is_some() && !decryption.allow_unencrypted {
        return Err(file.defect_error(Defect::NotEncrypted));
    }
    decompress(input).map_err(file.read_error())
}

pub fn is_encrypted(input: impl Read) -> bool {
    starts_with(Box::new(input), AGE_MAGIC).is_ok_and(|(is_encrypted, _)| is_encrypted)
}

/// Whether `input` begins like a backup that is not encrypted.
pub fn is_backup(input: impl Read) -> bool {
    let mut line = Vec::new();
    let read = decompress(Box::new(input))
        .and_then(|input| BufReader::new(input.take(HEAD_MAX as u64)).read_until(b'\n', &mut line));
    read.is_ok() && (Head::parse(&line).is_some() || other_format(&line).is_some() || is_database(&line))
}
