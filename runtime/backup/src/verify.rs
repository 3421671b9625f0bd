//! Reads stored files back, without a secret key and without holding a state in memory.
//!
//! A file that is not encrypted has its own checksum. An encrypted file is compared with the checksum of the bytes that
//! this process has written.

use crate::{
    archive::read_segment,
    error::{BackupError, Defect},
    file::check_backup,
    input::{AGE_MAGIC, decompress, starts_with},
    job::BackupJob,
    location::Location,
    notice::Notice,
};
use flate2::CrcReader;
use iosdb_store::archive::{Object, Replay, Verdict};
use std::io::{self, ErrorKind};

impl BackupJob {
    /// Reads a file back, and warns if it is missing or corrupted.
    pub(crate) fn verify(&self, file: &Location) -> Result<Verdict, BackupError> {
        self.read_back(file).or_else(|error| {
            let is_missing = matches!(&error, BackupError::Io { error, .. } if error.kind() == ErrorKind::NotFound);
            if !is_missing && !matches!(error, BackupError::Defective { .. }) {
                return Err(error);
            }
            (self.notify)(Notice::FileLost { error });
            Ok(Verdict::Lost)
        })
    }

    /// Reads a file back, and fails if it is missing or corrupted.
    pub(crate) fn read_back(&self, file: &Location) -> Result<Verdict, BackupError> {
        let (is_encrypted, input) = starts_with(file.open()?, AGE_MAGIC).map_err(file.read_error())?;
        let corrupted = file.defect_error(Defect::Corrupted);
        if is_encrypted {
            let Some(written) = self.checksums.lock().get(&file.name()).copied() else { return Ok(Verdict::Unknown) };
            let mut input = CrcReader::new(input);
            io::copy(&mut input, &mut io::sink()).map_err(file.read_error())?;
            return if input.crc().sum() == written { Ok(Verdict::Intact) } else { Err(corrupted) };
        }
        let input = decompress(input).map_err(file.read_error())?;
        match Object::parse(&file.name()) {
            Some((cluster, Object::Segment(period))) => {
                Replay::verify(cluster, period, &read_segment(file, input)?).map_err(|_| corrupted)?;
            }
            base => {
                let head = check_backup(file, input)?;
                if base.is_some_and(|(cluster, base)| (cluster, base.end().revision) != (head.cluster, head.revision)) {
                    return Err(file.defect_error(Defect::Misnamed));
                }
            }
        }
        // If this job encrypts its files, an unencrypted file may have been added by anybody, so it does not count as
        // intact.
        Ok(if self.recipients.is_empty() { Verdict::Intact } else { Verdict::Unknown })
    }
}
