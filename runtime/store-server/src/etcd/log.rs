//! Translates etcd's logging flags.

use super::Flags;
use iosdb_config::ConfigError;
use std::{path::PathBuf, time::Duration};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogSettings {
    pub level: &'static str,
    pub is_json: bool,
    pub has_stderr: bool,
    pub has_stdout: bool,
    pub files: Vec<PathBuf>,
    pub rotation: Option<Rotation>,
}

/// The size at which a log file is rotated, and limits on the number and age of old files. `None` means no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rotation {
    pub bytes: u64,
    pub files: Option<usize>,
    pub age: Option<Duration>,
}

/// The default of `maxsize`, as in etcd.
const MEBIBYTES_DEFAULT: u64 = 100;

impl Flags {
    pub fn log(&self) -> Result<LogSettings, ConfigError> {
        let levels = ["debug", "info", "warn", "error"].map(|level| (level, level));
        let levels = [&levels[..], &["dpanic", "panic", "fatal"].map(|level| (level, "error"))].concat();
        // systemd passes the standard error of a service to its journal.
        let is_stderr = |output: &str| matches!(output, "default" | "stderr" | "systemd/journal");
        let outputs = || self.list("log-outputs");
        Ok(LogSettings {
            level: self.choice("log-level", &levels)?,
            is_json: self.choice("log-format", &[("json", true), ("console", false)])?,
            has_stderr: outputs().any(is_stderr),
            has_stdout: outputs().any(|output| output == "stdout"),
            files: outputs().filter(|output| !is_stderr(output) && *output != "stdout").map(PathBuf::from).collect(),
            rotation: self.is_enabled("enable-log-rotation").then(|| self.rotation()).transpose()?,
        })
    }

    fn rotation(&self) -> Result<Rotation, ConfigError> {
        const FLAG: &str = "log-rotation-config-json";
        let settings: serde_json::Map<_, _> = serde_json::from_str(self.explicit_value(FLAG).unwrap_or("{}"))
            .map_err(|reason| self.error(FLAG, reason))?;
        let limit = |name: &str| match settings.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)) {
            None => Ok(None),
            Some((_, value)) => match value.as_u64().and_then(|number| u32::try_from(number).ok()) {
                Some(number) => Ok((number > 0).then_some(number)),
                None => Err(self.error(FLAG, format!("{name} must be a whole number, not {value}"))),
            },
        };
        Ok(Rotation {
            bytes: limit("maxsize")?.map_or(MEBIBYTES_DEFAULT, u64::from) << 20,
            files: limit("maxbackups")?.map(|count| count as usize),
            age: limit("maxage")?.map(|days| Duration::from_secs(24 * 3600) * days),
        })
    }
}
