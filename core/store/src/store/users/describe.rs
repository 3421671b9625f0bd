//! The lines of the audit log. They name users, roles and keys, but never show a password hash or a value.

use crate::{
    Keys, List, Operation, Reply, Watch,
    auth::{AuthReply, AuthRequest},
    stream::BackupRequest,
    summary::Summary,
};
use alloc::{format, string::String, vec::Vec};
use iosdb_core::permissions::Action;

/// A summary shows at most this many bytes of a key. The same limit applies to auth requests: a summary shows the
/// details of such a request only if the request has at most this many bytes.
const SHOWN_LENGTH: usize = 200;

fn quoted(key: &[u8]) -> String {
    let ellipsis = if key.len() > SHOWN_LENGTH { "..." } else { "" };
    format!("\"{}\"{ellipsis}", key[..key.len().min(SHOWN_LENGTH)].escape_ascii())
}

pub(super) fn describe_keys(keys: Keys<'_>) -> String {
    let is_prefix =
        |first: &[u8]| first.len() <= SHOWN_LENGTH && Keys::with_prefix(first, b"", &mut Vec::new()) == keys;
    match keys {
        Keys::One(key) => quoted(key),
        Keys::From(b"" | b"\0") => "all keys".into(),
        Keys::From(first) => format!("all keys from {}", quoted(first)),
        Keys::Between(first, _) if is_prefix(first) => format!("all keys with the prefix {}", quoted(first)),
        Keys::Between(first, end) => format!("all keys from {} to {}", quoted(first), quoted(end)),
    }
}

/// Summarizes a denied action: the name of the action's first operation, and the first key of that operation.
pub fn summarize(action: Action<'_>) -> Option<String> {
    let with_key = |name, key: &[u8]| format!("{name} {}", quoted(key));
    let request = match action {
        Action::Request(request) => request,
        Action::Watch(watch) => return Some(with_key("watch", Watch::from_bytes(watch)?.keys.first())),
        Action::Use(permission) => return Some(format!("a call that needs the right {permission:?}")),
    };
    let is_flag = |operation: &_| matches!(operation, Some(Operation::AllowRewrites | Operation::AllowLarge));
    // Skip at most two operations, because there are only two flags. A longer search would let an unauthenticated
    // client make its rejections arbitrarily expensive.
    let operation = List::new(request).into_iter().take(3).find(|operation| !is_flag(operation))??;
    let detailed = match operation {
        Operation::Auth(AuthRequest::Check(permission)) => summarize(Action::Use(permission)),
        Operation::Auth(change) if request.len() <= SHOWN_LENGTH => {
            // The names in the request are not validated. A line break in a name could forge a line of the audit log.
            describe_change(change).map(|text| text.replace(char::is_control, "?"))
        }
        _ => {
            let key = operation.written_key().or_else(|| Some(Summary::of_request(request)?.keys?.first()));
            key.map(|key| with_key(operation.name(), key))
        }
    };
    Some(detailed.unwrap_or_else(|| operation.name().into()))
}

/// Describes an executed request for the audit log. Returns `None` if the request failed or is not audited. A request
/// is audited if it changes users, roles or alarms, compacts the history, raises the revision, or follows or reads the
/// stream of changes.
pub fn describe(request: &[u8], reply: &[u8]) -> Option<String> {
    let text = match List::new(request).into_iter().next()?? {
        Operation::Auth(request) => describe_change(request)?,
        Operation::Backup(BackupRequest::Follow) => "follow all changes".into(),
        Operation::Backup(BackupRequest::Read { position, .. }) => format!("read all changes from position {position}"),
        Operation::Compact { revision } => format!("compact to revision {revision}"),
        Operation::RaiseRevision { revision } => format!("raise the revision to {revision}"),
        Operation::Alarm { alarm, is_active } => {
            format!("{} alarm {}", if is_active { "raise" } else { "clear" }, alarm.kind)
        }
        _ => return None,
    };
    let has_failed =
        matches!(Reply::decode(reply), Ok(Reply::Rejected(_))) || matches!(AuthReply::from_reply(reply), Some(Err(_)));
    (!has_failed).then_some(text)
}

fn describe_change(request: AuthRequest<'_>) -> Option<String> {
    use AuthRequest::*;
    let keys = |key: &[u8], end: &[u8]| format!("key \"{}\" end \"{}\"", key.escape_ascii(), end.escape_ascii());
    Some(match request {
        Enable => "enable authentication".into(),
        Disable => "disable authentication".into(),
        AddUser { name, password: _ } => format!("add user {name}"),
        DeleteUser { name } => format!("delete user {name}"),
        SetPassword { name, password: _ } => format!("set the password of {name}"),
        GrantRole { user, role } => format!("grant role {role} to {user}"),
        RevokeRole { user, role } => format!("revoke role {role} from {user}"),
        AddRole { name } => format!("add role {name}"),
        DeleteRole { name } => format!("delete role {name}"),
        GrantPermission { role, key, end, allow } => format!("grant {allow:?} on {} to {role}", keys(key, end)),
        SetLimits { subject, name, limits } => format!("limit {subject:?} {name} to {limits:?}"),
        SetQuota { prefix, limit: None } => format!("remove the quota of \"{}\"", prefix.escape_ascii()),
        SetQuota { prefix, limit: Some(limit) } => format!("set the quota of \"{}\" to {limit}", prefix.escape_ascii()),
        SetTokenTtl(ttl) => format!("set the lifetime of tokens to {ttl}"),
        RevokePermission { role, key, end } => format!("revoke {} from {role}", keys(key, end)),
        Status | ShowUser { .. } | Users | ShowRole { .. } | Roles | Check(_) => return None,
        PasswordOf { .. } | IssueToken { .. } | RenewToken { .. } | ShowToken { .. } => return None,
        ShowLimits { .. } | Quotas | TokenTtl => return None,
    })
}
