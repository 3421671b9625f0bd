//! On a host where the Ios package is installed, commands use the environment variables of its systemd services: the
//! member's id, settings and certificate. Options, and variables that are set already, take precedence.

use crate::{
    arguments::Command,
    connection,
    exit::{CommandError, Exit},
    options::{Global, MemberArguments, parse_node_id},
    server::config::Config,
};
use iosdb_admin::{package, serve_command::systemctl};
use iosdb_config::shell_commands::quoted;
use iosdb_net::child::{self, Purpose};
use std::{collections::BTreeMap, env, fs, io::ErrorKind, os::unix::process::CommandExt, path::Path};

type Variables = BTreeMap<String, String>;

const CERTIFICATE_VARIABLES: [&str; 2] = ["IOS_CERT", "IOS_CERT_KEY"];
const LOGIN_VARIABLES: [&str; 3] = ["IOS_USER", "IOS_PASSWORD", "IOS_PLAINTEXT_PASSWORD"];
/// Each of these variables selects credentials for S3. If the user has set one, the backup service's storage settings
/// are not adopted, because its key would take precedence over most of them.
const S3_CREDENTIAL_VARIABLES: [&str; 6] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_PROFILE",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
];

/// Adopts those variables of the services that `command` needs. If any are missing from the environment, this process
/// re-executes itself with them, because safe Rust cannot set an environment variable.
pub fn adopt_variables(global: &Global, command: &mut Option<Command>) -> Result<(), CommandError> {
    if !package::is_packaged_config(global.config.as_deref()) || targets_other_cluster(global) {
        return Ok(());
    }
    let (mut credentials, mut wanted): (Variables, Variables) =
        read_variables(package::MEMBER_VARIABLES)?.into_iter().partition(|(name, _)| is_credential(name));
    let needs_settings = match command {
        Some(Command::Init(member)) => default_to_service_data(member, &wanted)?,
        Some(Command::Restore(restore)) => default_to_service_data(&mut restore.member, &wanted)?,
        Some(Command::Serve(serve)) if !serve.init => default_to_service_data(&mut serve.member, &wanted)?,
        Some(Command::Config(Config::Check { .. })) => true,
        _ => false,
    };
    wanted.retain(|name, _| needs_settings && name.starts_with("IOS_"));
    if matches!(command, Some(Command::Backup(_) | Command::Restore(_))) {
        let (user, storage): (Variables, Variables) =
            read_variables(package::BACKUP_VARIABLES)?.into_iter().partition(|(name, _)| is_credential(name));
        credentials = if user.is_empty() { credentials } else { user };
        let has_own_key = S3_CREDENTIAL_VARIABLES.iter().any(|name| env::var_os(name).is_some());
        wanted.extend(storage.into_iter().filter(|(name, _)| !has_own_key && name != "BACKUP_ARGUMENTS"));
    }
    let connects = match command {
        Some(Command::Backup(backup)) => backup.command.is_none(),
        Some(Command::Health { probe: Some(_), .. } | Command::Manual { .. }) => false,
        other => other.as_ref().is_none_or(Command::may_connect),
    };
    if connects {
        wanted.extend(usable_credentials(global, credentials)?);
    }
    wanted.retain(|name, _| env::var_os(name).is_none());
    if wanted.is_empty() {
        return Ok(());
    }
    let mut arguments = env::args_os();
    let mut restart = child::command(crate::own_path()?, Purpose::Continuation);
    let error = restart.arg0(arguments.next().unwrap_or_default()).args(arguments).envs(wanted).exec();
    Err(CommandError::system("start with the variables of /etc/ios", error))
}

/// Whether `--endpoints` has an address that the package's configuration file does not list. That may be another
/// cluster, which must not get the password of this one, and which may have no TLS.
fn targets_other_cluster(global: &Global) -> bool {
    let is_listed = |endpoint: &String| {
        let address = endpoint.trim_start_matches("https://");
        connection::read_cluster_file(global)
            .is_ok_and(|file| file.members.iter().any(|member| member.client == address))
    };
    !global.endpoints.iter().all(is_listed)
}

fn is_credential(name: &str) -> bool {
    name == "IOS_CACERT" || CERTIFICATE_VARIABLES.contains(&name) || LOGIN_VARIABLES.contains(&name)
}

/// Makes the service's data directory the default, and returns whether the command uses that directory. Fails if `--id`
/// names another member than the service runs.
fn default_to_service_data(member: &mut MemberArguments, variables: &Variables) -> Result<bool, CommandError> {
    let is_service = package::is_packaged_data_dir(member.data.get_or_insert_with(|| package::DATA.into()));
    match (member.id, variables.get("IOS_ID").and_then(|id| parse_node_id(id).ok())) {
        (Some(given_id), Some(service_id)) if is_service && given_id != service_id => {
            let file = package::MEMBER_VARIABLES;
            let message = format!(
                "{file} says that this machine runs {service_id}. Run the command on the machine of {given_id}, or \
                 omit --id"
            );
            Err(CommandError::new(Exit::Usage, message))
        }
        _ => Ok(is_service),
    }
}

/// Returns those of the service's `credentials` that this command should use. The login is left out if the user has
/// given a login or a certificate, so that the command does not act as a different user. The certificate is left out if
/// the user has given one, or may not read its key.
fn usable_credentials(global: &Global, mut credentials: Variables) -> Result<Variables, CommandError> {
    let is_denied = |path: &&Path| fs::File::open(path).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
    let own_key = global.tls.cert_key.as_deref().filter(|key| key.starts_with("/etc/ios/tls")).filter(is_denied);
    if let (Some(key), Some(restart)) = (own_key, systemctl("restart")) {
        let key = key.display();
        let message = format!("the service cannot read {key}. As root:\n  chown -R ios:ios /etc/ios/tls && {restart}");
        return Err(CommandError::new(Exit::Usage, message));
    }
    let has_certificate = global.tls.cert.is_some() || global.tls.cert_key.is_some();
    let has_user = has_certificate || global.login.name().is_some();
    let denied_key = credentials.get("IOS_CERT_KEY").filter(|key| is_denied(&Path::new(key))).map(|key| quoted(key));
    if let Some(key) = denied_key.as_ref().filter(|_| !has_user && global.tls.cacert.is_none()) {
        let message = format!(
            "you have no permission to read {key}, this machine's private key. Repeat the command with sudo, or use \
             your own certificate with --cacert, --cert and --cert-key"
        );
        return Err(CommandError::new(Exit::Usage, message));
    }
    let omits_certificate = has_certificate || denied_key.is_some();
    credentials.retain(|name, _| {
        !(has_user && LOGIN_VARIABLES.contains(&name.as_str())
            || omits_certificate && CERTIFICATE_VARIABLES.contains(&name.as_str()))
    });
    Ok(credentials)
}

/// Reads a file of variables. A file that is missing or unreadable counts as empty: only root may read one with
/// secrets, and other users bring their own credentials.
fn read_variables(path: &str) -> Result<Variables, CommandError> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(parse_variables(&text)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => Ok(Variables::new()),
        Err(error) => Err(CommandError::new(Exit::Usage, format!("cannot read {path}: {error}"))),
    }
}

/// Parses lines of the form `NAME=VALUE`. No library is used, because those for such files expand `$`, and systemd does
/// not.
fn parse_variables(text: &str) -> Variables {
    let assignment = |line: &str| {
        let (name, value) = line.split_once('=').map(|(name, value)| (name.trim(), value.trim()))?;
        let unquoted = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
        let is_name = !name.is_empty() && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_');
        is_name.then(|| (name.to_owned(), unquoted.unwrap_or(value).to_owned()))
    };
    text.replace("\\\n", "").lines().filter_map(assignment).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn comments_are_skipped_and_the_last_value_counts() {
        let variables = super::parse_variables("#A=0\nB=1\n B = \"x $y\"\r\n;C=2\n=3\nD=a\\\n=b\n");
        assert_eq!(format!("{variables:?}"), r#"{"B": "x $y", "D": "a=b"}"#);
    }
}
