//! Prints the result of `ios leader` in each output format.

use crate::{
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::output::{format_cell, format_field, format_table, print_bytes, print_line, print_notice},
};
use iosdb_store::{files::export::insert_bytes, recipes::Leader};
use serde_json::{Map, Value};

/// Prints who leads the election `name`, and returns the exit code.
pub fn print_leader(global: &Global, name: &[u8], leader: Option<&Leader>) -> Result<Exit, CommandError> {
    match (global.output.unwrap_or(Format::Simple), leader) {
        (Format::Json, _) => print_line(leader_json(name, leader))?,
        (_, None) => print_notice("there is no leader"),
        (Format::Simple, Some(leader)) => print_bytes(&[&*format_field(&leader.value), b"\n"].concat())?,
        (Format::Table | Format::Wide, Some(Leader { fence, value })) => {
            let row = vec![format_cell(value), format_cell(&fence.key), fence.token.to_string()];
            print_bytes(format_table(&["VALUE", "KEY", "TOKEN"], &[row]).as_bytes())?;
        }
    }
    Ok(if leader.is_some() { Exit::Ok } else { Exit::False })
}

fn leader_json(name: &[u8], leader: Option<&Leader>) -> Value {
    let mut object = Map::new();
    object.insert("operation".to_owned(), "leader".into());
    insert_bytes(&mut object, "name", name);
    object.insert("found".to_owned(), leader.is_some().into());
    if let Some(Leader { fence, value }) = leader {
        insert_bytes(&mut object, "value", value);
        insert_bytes(&mut object, "key", &fence.key);
        object.insert("token".to_owned(), fence.token.0.into());
    }
    Value::Object(object)
}
