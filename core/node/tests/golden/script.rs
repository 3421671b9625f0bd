//! Parses and runs a script.

use super::{cluster::Cluster, commands};

/// Runs a script, and returns it with the actual output below each command.
pub fn run(text: &str) -> Result<String, String> {
    let mut output = String::new();
    let mut cluster = None;
    for (position, line) in text.lines().enumerate() {
        // Indented lines are the recorded output of an earlier run. This run produces them anew.
        if line.starts_with("    ") {
            continue;
        }
        if position == 0 && (line.is_empty() || line.starts_with(['>', '#'])) {
            return Err("line 1: a script must start with a sentence that describes it".to_string());
        }
        output.push_str(line);
        output.push('\n');
        let Some(command) = line.strip_prefix("> ") else { continue };
        let lines =
            perform(&mut cluster, command).map_err(|error| format!("line {}: {error}\n{output}", position + 1))?;
        for line in lines {
            output.push_str("    ");
            output.push_str(&line);
            output.push('\n');
        }
    }
    Ok(output)
}

fn perform(cluster: &mut Option<Cluster>, command: &str) -> Result<Vec<String>, String> {
    let (command, quiet) = match command.strip_prefix("quietly ") {
        Some(command) => (command, true),
        None => (command, false),
    };
    let tokens: Vec<&str> = command.split_whitespace().collect();
    let Some(cluster) = cluster else {
        if tokens.first() != Some(&"cluster") {
            return Err("the first command must be `cluster`".to_string());
        }
        *cluster = Some(Cluster::new(&tokens[1..])?);
        return Ok(Vec::new());
    };
    let result = commands::perform(cluster, &tokens);
    let lines = cluster.take_lines();
    result.map_err(|error| format!("{error}\n    {}", lines.join("\n    ")))?;
    Ok(if quiet { Vec::new() } else { lines })
}
