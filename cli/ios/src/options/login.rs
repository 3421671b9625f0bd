//! Login options of `ios`, and password prompts.

use crate::exit::{CommandError, Exit};
use clap::Args;
use iosdb_core::Credentials;
use iosdb_gateway::PASSWORD_BYTES_MAX;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use std::{
    fmt,
    io::{self, IsTerminal, Write},
};

#[derive(Args, Clone)]
pub struct LoginOptions {
    /// Log in as this user. On a terminal, ios prompts for the password if none is given
    #[arg(long, global = true, value_name = "NAME[:PASSWORD]", env = "IOS_USER", hide_env_values = true)]
    user: Option<String>,
    /// The password of --user. Prefer the environment variable, because other local users can see a command line
    #[arg(long, global = true, value_name = "PASSWORD", env = "IOS_PASSWORD", hide_env_values = true)]
    password: Option<String>,
    /// Allow sending the password to other machines without TLS. Use this only on a network that you trust
    #[arg(long, global = true, env = "IOS_PLAINTEXT_PASSWORD")]
    plaintext_password: bool,
}

/// Omits all fields, because both `user` and `password` may contain a password.
impl fmt::Debug for LoginOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoginOptions").finish_non_exhaustive()
    }
}

impl LoginOptions {
    pub fn name(&self) -> Option<&str> {
        self.user.as_deref()?.split(':').next()
    }

    /// Sets the credentials for all later connections of this process, and returns them.
    pub fn install_credentials(&mut self) -> Result<Option<Credentials>, CommandError> {
        let Some(text) = self.user.as_deref() else { return Ok(None) };
        let (user, password) = match (text.split_once(':'), &self.password) {
            (Some((user, password)), _) => (user, password.to_owned()),
            (None, Some(password)) => (text, password.clone()),
            (None, None) if io::stdin().is_terminal() => (text, read_line("Password: ")?),
            (None, None) => return Err(usage_error("--user needs a password; set IOS_PASSWORD, or use a terminal")),
        };
        if self.plaintext_password {
            iosdb_client::allow_plaintext_passwords();
        }
        let credentials = Credentials { user: user.to_owned(), password: validate_password(password)? };
        iosdb_client::set_default_credentials(credentials.clone());
        self.password = Some(credentials.password.clone());
        Ok(Some(credentials))
    }

    /// The environment variables that give another `ios` process the same login. Call [`Self::install_credentials`]
    /// first.
    pub fn variables(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let plaintext = self.plaintext_password.then_some("true");
        let all = [
            ("IOS_USER", self.name()),
            ("IOS_PASSWORD", self.password.as_deref()),
            ("IOS_PLAINTEXT_PASSWORD", plaintext),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name, value?)))
    }
}

/// Reads a new password. On a terminal, asks for it twice. Without a terminal, reads the first line of standard input.
pub fn read_new_password(user: &str) -> Result<String, CommandError> {
    let password = validate_password(read_line(&format!("New password of {user}: "))?)?;
    if io::stdin().is_terminal() && read_line("Repeat the password: ")? != password {
        return Err(usage_error("the two passwords differ; nothing was changed"));
    }
    Ok(password)
}

fn validate_password(password: String) -> Result<String, CommandError> {
    let is_valid = (1..=PASSWORD_BYTES_MAX).contains(&password.len());
    is_valid
        .then_some(password)
        .ok_or_else(|| usage_error(&format!("a password must have 1 to {PASSWORD_BYTES_MAX} bytes")))
}

fn usage_error(message: &str) -> CommandError {
    CommandError::new(Exit::Usage, message)
}

/// Reads a line from standard input. On a terminal, shows `prompt` and disables echo.
pub fn read_line(prompt: &str) -> Result<String, CommandError> {
    let stdin = io::stdin();
    let mut line = String::new();
    let mut read = || -> io::Result<usize> {
        let Ok(original_settings) = tcgetattr(&stdin) else { return stdin.read_line(&mut line) };
        let mut without_echo = original_settings.clone();
        without_echo.local_modes = (original_settings.local_modes - LocalModes::ECHO) | LocalModes::ECHONL;
        tcsetattr(&stdin, OptionalActions::Now, &without_echo)?;
        let result = io::stderr().write_all(prompt.as_bytes()).and_then(|()| stdin.read_line(&mut line));
        tcsetattr(&stdin, OptionalActions::Now, &original_settings)?;
        result
    };
    read().map_err(|error| CommandError::system("read a password", error))?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}
