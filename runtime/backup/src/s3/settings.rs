//! Determines the URL of a bucket from the AWS environment variables and profile. A variable takes precedence over the
//! profile.

use super::{
    host::{self, ReadFiles, env_var},
    network::Network,
};
use crate::error::S3ConfigError;
use reqsign_aws_core::{Profile, SharedConfig};
use rusty_s3::{Bucket, UrlStyle};
use std::{io, sync::OnceLock};

pub struct Settings {
    pub network: Network,
    pub region: String,
    /// The URL of the S3 server. `None` means AWS.
    endpoint: Option<String>,
    /// How the bucket is addressed. With `None`, the style depends on the bucket's name and the endpoint.
    style: Option<UrlStyle>,
}

impl Settings {
    /// The settings of this process. They are read only once, so that a file that is being rewritten cannot redirect a
    /// later backup.
    pub fn of_process() -> Result<&'static Self, S3ConfigError> {
        static SETTINGS: OnceLock<Settings> = OnceLock::new();
        SETTINGS.get().map_or_else(|| Self::read().map(|settings| SETTINGS.get_or_init(|| settings)), Ok)
    }

    fn read() -> Result<Self, S3ConfigError> {
        let files = ReadFiles::default();
        let profile = read_profile(&files).map_err(S3ConfigError::Profile)?;
        let proxy = |scheme| {
            let names = [format!("{scheme}_proxy"), "all_proxy".to_owned()];
            names.iter().find_map(|name| env_var(name).or_else(|| env_var(&name.to_uppercase())))
        };
        let bundle = env_var("AWS_CA_BUNDLE").or(profile.get("ca_bundle").map(str::to_owned));
        let endpoint = env_var("AWS_ENDPOINT_URL_S3")
            .or_else(|| env_var("AWS_ENDPOINT_URL"))
            .or_else(|| service_endpoint(&files, profile.get("services")?))
            .or(profile.endpoint_url().map(str::to_owned));
        let style =
            env_var("AWS_S3_ADDRESSING_STYLE").or_else(|| find_value(profile.get("s3")?.lines(), "addressing_style"));
        let style = match style.as_deref() {
            None | Some("auto") => None,
            Some("path") => Some(UrlStyle::Path),
            Some("virtual") => Some(UrlStyle::VirtualHost),
            Some(other) => return Err(S3ConfigError::Style(other.to_owned())),
        };
        let region = profile.region().unwrap_or("us-east-1").to_owned();
        Ok(Self { network: Network::new(bundle, ["http", "https"].map(proxy))?, region, endpoint, style })
    }

    pub fn bucket(&self, name: &str, region: &str) -> Result<Bucket, S3ConfigError> {
        // A name with dots cannot be part of the host name, because AWS's wildcard certificate would not match.
        let is_label = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        let usual_style = if self.endpoint.is_none() && is_label { UrlStyle::VirtualHost } else { UrlStyle::Path };
        let country = if region.starts_with("cn-") { ".cn" } else { "" };
        let url = self.endpoint.clone().unwrap_or(format!("https://s3.{region}.amazonaws.com{country}"));
        if !matches!(url.split_once("://"), Some(("http" | "https", _))) {
            return Err(S3ConfigError::Scheme);
        }
        let invalid = |error| S3ConfigError::Url { url: url.clone(), error };
        let endpoint = url.parse().map_err(io::Error::other).map_err(invalid)?;
        Bucket::new(endpoint, self.style.unwrap_or(usual_style), name.to_owned(), region.to_owned())
            .map_err(io::Error::other)
            .map_err(invalid)
    }
}

/// Reads the AWS profile. `reqsign` treats an unreadable file or an unknown profile as empty, which would silently
/// select another identity or another server. So both are errors here if the user has named the file or the profile.
pub fn read_profile(files: &ReadFiles) -> Result<Profile, String> {
    let profile = host::run(SharedConfig::new().load(&host::context(files)));
    let paths = files.contents().keys().cloned().collect::<Vec<_>>().join(" or ");
    let profile = profile.map_err(|reason| format!("{paths}: {reason}"))?;
    for path in ["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"].into_iter().filter_map(env_var) {
        match files.contents().get(&path) {
            Some(Err(error)) if *error != io::ErrorKind::NotFound => {
                return Err(format!("cannot read {path}: {error}"));
            }
            _ => {}
        }
    }
    let name = profile.name();
    if name != "default"
        && !lines_of(files).iter().any(|line| ["", "profile"].iter().any(|kind| begins_section(line, kind, name)))
    {
        return Err(format!("AWS_PROFILE names the profile {name}, which is not in {paths}"));
    }
    Ok(profile)
}

fn lines_of(files: &ReadFiles) -> Vec<String> {
    let contents = files.contents();
    let texts = contents.values().flatten().map(|bytes| String::from_utf8_lossy(bytes));
    texts.flat_map(|text| text.lines().map(str::to_owned).collect::<Vec<_>>()).collect()
}

/// Whether the line begins the section `[KIND NAME]`.
fn begins_section(line: &str, kind: &str, name: &str) -> bool {
    let title =
        line.trim_start_matches(['\u{feff}', ' ', '\t']).strip_prefix('[').and_then(|rest| rest.split_once(']'));
    title.and_then(|(title, _)| title.trim().strip_prefix(kind)).is_some_and(|rest| rest.trim() == name)
}

/// The `endpoint_url` under `s3` in the section `[services NAME]`, which `reqsign` reads only for its own requests.
fn service_endpoint(files: &ReadFiles, name: &str) -> Option<String> {
    let lines = lines_of(files);
    let section = lines.iter().map(String::as_str).skip_while(|line| !begins_section(line, "services", name)).skip(1);
    let section = section.take_while(|line| !line.starts_with('['));
    let block = section.skip_while(|line| find_value([*line].into_iter(), "s3").is_none()).skip(1);
    find_value(block.take_while(|line| !line.starts_with(char::is_alphanumeric)), "endpoint_url")
}

/// The first word after `KEY =`.
fn find_value<'t>(lines: impl Iterator<Item = &'t str>, key: &str) -> Option<String> {
    let (_, value) = lines.filter_map(|line| line.split_once('=')).find(|(name, _)| name.trim() == key)?;
    Some(value.split_whitespace().next().unwrap_or_default().to_owned())
}
