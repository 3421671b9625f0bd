//! Logging for `ios etcd`, configured by etcd's flags. Its JSON has the keys that collectors of etcd's log expect.

use crate::{
    exit::CommandError,
    process::{
        logging,
        nonblocking_output::{self, Stream},
    },
};
use iosdb_config::shell_commands::with_runnable_commands;
use iosdb_net::clock::unix_ns;
use iosdb_server::GuardedPath;
use iosdb_store_server::etcd::{LogSettings, Rotation};
use rustix::fs::OFlags;
use serde_json::Value;
use std::{
    fmt,
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    time::Duration,
};
use tracing::{
    Event, Subscriber,
    field::{Field, Visit},
    level_filters::LevelFilter,
};
use tracing_subscriber::{
    Layer, Registry,
    fmt::{FmtContext, FormatEvent, FormatFields, format::Writer},
    layer::SubscriberExt,
    registry::LookupSpan,
    util::SubscriberInitExt,
};

/// Starts logging. Call this after [`nonblocking_output::start`].
pub fn start(settings: &LogSettings) -> Result<(), CommandError> {
    let standard =
        [(settings.has_stderr, nonblocking_output::stderr()), (settings.has_stdout, nonblocking_output::stdout())];
    let mut streams: Vec<_> =
        standard.into_iter().filter(|(is_on, _)| *is_on).filter_map(|(_, stream)| stream).collect();
    for path in &settings.files {
        let started = LogFile::open(path, settings.rotation)
            .and_then(|mut file| nonblocking_output::start_file(move |lines| file.append(lines)));
        streams.push(started.map_err(|error| CommandError::system(&format!("log to {}", path.display()), error))?);
    }
    let streams = Streams(streams.leak());
    let targets = logging::parse_filter(settings.level)?;
    let max_level = Layer::<Registry>::max_level_hint(&targets).unwrap_or(LevelFilter::TRACE);
    let builder = tracing_subscriber::fmt().with_max_level(max_level).with_writer(move || streams);
    let builder = builder.with_ansi(false).log_internal_errors(false);
    if settings.is_json {
        builder.event_format(JsonFormat).finish().with(targets).init();
    } else {
        builder.finish().with(targets).init();
    }
    Ok(())
}

#[derive(Clone, Copy)]
struct Streams(&'static [&'static Stream]);

impl Write for Streams {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        // The audit log records what clients have sent, so its lines are never rewritten.
        let is_audit = |text: &&str| text.contains(r#""caller":"audit""#) || text.contains(" audit: ");
        let rewritten = str::from_utf8(lines).ok().filter(|text| !is_audit(text)).map(with_runnable_commands);
        let output = rewritten.as_ref().map_or(lines, |text| text.as_bytes());
        self.0.iter().for_each(|stream| stream.push(output));
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct JsonFormat;

impl<S: Subscriber + for<'a> LookupSpan<'a>, N: for<'a> FormatFields<'a> + 'static> FormatEvent<S, N> for JsonFormat {
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut line: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let metadata = event.metadata();
        let mut fields = Fields::default();
        event.record(&mut fields);
        let level = metadata.level().as_str().to_lowercase();
        let time = jiff::Timestamp::from_nanosecond(unix_ns().into()).unwrap_or_default();
        let caller = Value::from(metadata.target());
        let message = fields.message.unwrap_or_else(|| metadata.name().into());
        writeln!(
            line,
            r#"{{"level":"{level}","ts":"{time:.6}","caller":{caller},"msg":{message}{}}}"#,
            fields.other_fields
        )
    }
}

#[derive(Default)]
struct Fields {
    message: Option<Value>,
    /// The other fields, formatted as members of a JSON object, each preceded by a comma.
    other_fields: String,
}

impl Fields {
    fn add(&mut self, field: &Field, value: impl Into<Value>) {
        match field.name() {
            "message" => self.message = Some(value.into()),
            // A field whose name is one of etcd's keys gets a prefix. For example, the audit log has a `caller` of its
            // own.
            name @ ("level" | "ts" | "caller" | "msg") => {
                self.other_fields += &format!(r#","ios-{name}":{}"#, value.into())
            }
            name => self.other_fields += &format!(",{}:{}", Value::from(name), value.into()),
        }
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value);
    }
}

struct LogFile {
    path: PathBuf,
    file: File,
    rotation: Option<Rotation>,
}

impl LogFile {
    fn open(path: &Path, rotation: Option<Rotation>) -> io::Result<Self> {
        let file = GuardedPath::new(path)?.open(OFlags::WRONLY | OFlags::CREATE | OFlags::APPEND)?;
        // Only a regular file is rotated, because a path such as `/dev/stdout` must not be renamed.
        let rotation = rotation.filter(|_| fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_file()));
        Ok(Self { path: path.to_owned(), file, rotation })
    }

    fn append(&mut self, lines: &[u8]) {
        if let Some(rotation) = self.rotation
            && self
                .file
                .metadata()
                .is_ok_and(|metadata| metadata.len() > 0 && metadata.len() + lines.len() as u64 > rotation.bytes)
            && let Err(error) = self.rotate(rotation, Duration::from_nanos(unix_ns()))
        {
            self.rotation = None;
            tracing::warn!(%error, file = %self.path.display(), "cannot rotate the log, so it grows from now on");
        }
        nonblocking_output::write_to(&self.file, lines);
    }

    /// Renames the current file, starts a new one, and deletes the old files that `rotation` no longer keeps. An old
    /// file has the name of the log, a dot, and the Unix time of its rotation in nanoseconds.
    fn rotate(&mut self, rotation: Rotation, now: Duration) -> io::Result<()> {
        let prefix = format!("{}.", self.path.file_name().unwrap_or_default().display());
        let old_path = |end: u128| self.path.with_file_name(format!("{prefix}{end:020}"));
        match fs::rename(&self.path, old_path(now.as_nanos())) {
            // Someone has deleted or moved the file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        let new = Self::open(&self.path, self.rotation)?;
        let entries = fs::read_dir(self.path.with_file_name("."))?.filter_map(Result::ok);
        let end_of = |name: &str| name.strip_prefix(&prefix).filter(|end| end.len() == 20)?.parse().ok();
        let mut ends: Vec<u128> = entries.filter_map(|entry| end_of(entry.file_name().to_str()?)).collect();
        ends.sort_unstable();
        self.file = new.file;
        for (newer_files, end) in ends.into_iter().rev().enumerate() {
            let is_old = rotation.age.is_some_and(|age| end < now.saturating_sub(age).as_nanos());
            if is_old || rotation.files.is_some_and(|files| newer_files >= files) {
                fs::remove_file(old_path(end))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_files_are_kept_by_number_and_by_age() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("log");
        let count = || fs::read_dir(&root).unwrap().count();
        fs::write(root.path().join("log.1"), "of another program").unwrap();
        let rotation = Rotation { bytes: 10, files: Some(2), age: Some(Duration::from_secs(3600)) };
        let mut file = LogFile::open(&path, Some(rotation)).unwrap();
        (0..9).for_each(|line| file.append(format!("{line}...\n").as_bytes()));
        assert_eq!((fs::read_to_string(&path).unwrap(), count()), ("8...\n".into(), 4));
        file.rotate(rotation, Duration::from_nanos(unix_ns()) + Duration::from_secs(7200)).unwrap();
        assert_eq!(count(), 3);
        fs::remove_file(&path).unwrap();
        (0..3).for_each(|line| file.append(format!("{line}...\n").as_bytes()));
        assert_eq!(fs::read_to_string(&path).unwrap(), "2...\n");
    }
}
