//! Translates etcd's flags for authentication tokens.

use super::{Flags, flags::parse_duration};
use iosdb_config::ConfigError;
use iosdb_core::Nanos;
use iosdb_gateway::TokenTtl;
use iosdb_store::auth::VALID_TOKEN_TTLS;
use std::{fs::File, io::Read};

const FLAG: &str = "auth-token";
const JWT_TTL_DEFAULT: &str = "5m";
const KEY_BYTES_MAX: u64 = 1 << 20;

impl Flags {
    /// The token lifetime that the flags request. It may be outside [`VALID_TOKEN_TTLS`].
    fn wanted_token_ttl(&self) -> Result<Option<TokenTtl>, ConfigError> {
        match self.list(FLAG).next() {
            Some("simple") => {
                let ttl = Nanos::secs(self.number::<u32>("auth-token-ttl")?.into());
                Ok((ttl > Nanos::ZERO).then_some(TokenTtl::Idle(ttl)))
            }
            Some("jwt") => self.jwt_ttl().map(Some),
            _ => Err(self.error(FLAG, "must begin with simple or jwt")),
        }
    }

    fn jwt_ttl(&self) -> Result<TokenTtl, ConfigError> {
        let options: Option<Vec<_>> = self.list(FLAG).skip(1).map(|option| option.split_once('=')).collect();
        let options = options.ok_or_else(|| self.error(FLAG, "the options must have the form NAME=VALUE"))?;
        let option = |name| options.iter().find(|pair| pair.0 == name && !pair.1.is_empty()).map(|pair| pair.1);
        // With only a public key, etcd issues no tokens and accepts those of another issuer. Ios cannot do that.
        let message = "needs priv-key. Ios issues its own tokens, and accepts none that another program has signed";
        let key = option("priv-key").ok_or_else(|| self.error(FLAG, message))?;
        let mut content = Vec::new();
        File::open(key)
            .and_then(|file| file.take(KEY_BYTES_MAX).read_to_end(&mut content))
            .map_err(|error| self.error(FLAG, format!("cannot read {key}: {error}")))?;
        let ttl = option("ttl").unwrap_or(JWT_TTL_DEFAULT);
        let invalid_ttl = || self.error(FLAG, format!("the ttl {ttl:?} is not a duration such as 10m"));
        parse_duration(ttl)
            .filter(|ttl| *ttl > Nanos::ZERO)
            .map(|ttl| TokenTtl::fixed(ttl, &content))
            .ok_or_else(invalid_ttl)
    }

    pub(super) fn token_ttl(&self) -> Result<Option<TokenTtl>, ConfigError> {
        let (min, max) = VALID_TOKEN_TTLS.into_inner();
        Ok(self.wanted_token_ttl()?.map(|wanted| match wanted {
            TokenTtl::Idle(ttl) => TokenTtl::Idle(ttl.clamp(min, max)),
            TokenTtl::Fixed(ttl, key) => TokenTtl::Fixed(ttl.min(max), key),
        }))
    }

    /// Returns a warning if the tokens differ from those that the flags request.
    pub(super) fn token_warning(&self) -> Option<ConfigError> {
        match (self.token_ttl().ok()??, self.wanted_token_ttl().ok()??) {
            (TokenTtl::Fixed(ttl, _), _) => Some(self.error(
                FLAG,
                format!(
                    "Ios issues its own tokens, which are not JWTs. A token expires {ttl} after the login, or \
                        when priv-key changes"
                ),
            )),
            (ttl, wanted) => {
                (ttl != wanted).then(|| self.error("auth-token-ttl", format!("changed to {}", ttl.duration())))
            }
        }
    }
}
