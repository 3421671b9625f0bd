//! Parses overrides: the `set` lines that decide what happens to a message or a disk operation.

use super::{
    Delivery, Endpoint, Override, SyncEffect,
    fields::Value,
    parse::{Tokens, duration, kind, node, unknown_token, view},
};

/// Parses the rest of a `set` line, which describes an override.
pub(super) fn set(rest: &mut Tokens<'_>) -> Result<Override, String> {
    let decision = rest.next("delay, drop, duplicate or sync")?;
    if decision == "sync" {
        return set_sync(rest);
    }
    if !["delay", "drop", "duplicate"].contains(&decision) {
        return Err(unknown_token("decision", decision, ["delay", "drop", "duplicate", "sync"]));
    }
    let link = rest.next("a link, such as n0>any")?;
    let (from, to) = link.split_once('>').ok_or_else(|| format!("\"{link}\" is not a link, such as n0>any"))?;
    let endpoint_or_any = |name| if name == "any" { Ok(None) } else { Endpoint::parse(name).map(Some) };
    let from = endpoint_or_any(from)?;
    let to = endpoint_or_any(to)?;
    let kind_name = rest.next("a kind of message, or any")?;
    let kind = if kind_name == "any" { None } else { Some(kind(kind_name)?) };
    let mut at_view = None;
    let mut index = None;
    let mut nth = None;
    while let Some((key, value)) = rest.take_key_value() {
        match key {
            "view" => at_view = Some(view(value)?),
            "index" => index = Some(Value::read(value)?),
            "nth" => nth = Some(Value::read(value)?),
            other => return Err(unknown_token("key", other, ["view", "index", "nth"])),
        }
    }
    let effect = match decision {
        "delay" => Delivery::Delay(duration(rest.next("a length of time")?)?),
        "duplicate" => Delivery::Duplicate(duration(rest.next("a length of time")?)?),
        _ => Delivery::Drop,
    };
    Ok(Override::Message { from, to, kind, view: at_view, index, nth, effect })
}

fn set_sync(rest: &mut Tokens<'_>) -> Result<Override, String> {
    let node = node(rest.next("a node")?)?;
    let nth = match rest.take_key_value() {
        Some(("nth", value)) => Value::read(value)?,
        _ => return Err("expected nth=K after the node, to select its K-th disk operation".into()),
    };
    let effect = match rest.next("lost, kept, torn or a length of time")? {
        "lost" => SyncEffect::Lost,
        "kept" => SyncEffect::Persisted,
        "torn" => SyncEffect::Torn,
        time => SyncEffect::Latency(
            duration(time).map_err(|_| unknown_token("effect", time, ["lost", "kept", "torn", "10ms"]))?,
        ),
    };
    Ok(Override::Sync { node, nth, effect })
}
