//! Writes the sample inputs of each fuzz target to that target's corpus directory. Other files there stay unchanged.
//!
//! `cargo run -p fuzz --example corpus [DIRECTORY]`. The default directory is `fuzz/corpus`.

use std::{env, fs, io, path::Path};

fn main() -> io::Result<()> {
    let root = env::args_os().nth(1).map_or(Path::new(env!("CARGO_MANIFEST_DIR")).join("../corpus"), Into::into);
    for target in fuzz::TARGETS {
        let dir = root.join(target.name);
        fs::create_dir_all(&dir)?;
        for (name, bytes) in (target.samples)() {
            fs::write(dir.join(name), bytes)?;
            println!("{}/{name}", target.name);
        }
    }
    Ok(())
}
