//! `sim export`: writes the disks of crashed members as real data directories, for tests with other versions of `ios`.

use crate::{EXIT_OK, EXIT_VIOLATION, print, profile, run_command::seeds, workloads};
use clap::Args;
use iosdb_sim::internals::{
    Profile, generate,
    world::{CrashKind, CrashedDisk, before_upgrade},
};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write},
    ops::Range,
    path::{Path, PathBuf},
};

#[derive(Args)]
pub struct ExportArgs {
    /// A new directory. It gets a data directory named SEED-KIND for each disk, which also holds expected.json
    directory: PathBuf,
    /// Run the seeds from A to B, excluding B
    #[arg(long, value_name = "A..B", value_parser = seeds)]
    seeds: Range<u64>,
    /// The kind of scenario to generate
    #[arg(long, default_value = "mixed", value_parser = profile())]
    profile: Profile,
}

pub fn run(ExportArgs { directory, seeds, profile }: &ExportArgs) -> Result<u8, String> {
    let cannot_write = |error| format!("cannot write {}: {error}", directory.display());
    fs::create_dir(directory).map_err(cannot_write)?;
    let mut counts = BTreeMap::from(CrashKind::ALL.map(|kind| (kind, 0)));
    for seed in seeds.clone() {
        let Some(scenario) = before_upgrade(generate(&workloads::registry(), *profile, seed)) else { continue };
        let disks = match workloads::new_world().crashed_disks(&scenario) {
            Ok(disks) => disks,
            Err(violation) => {
                let file = directory.join(format!("{seed}.ios"));
                fs::write(&file, scenario.to_string()).map_err(cannot_write)?;
                print(&format!(
                    "seed {seed}: {}\nto repeat it: sim replay {}\n",
                    violation.to_readable(),
                    file.display()
                ));
                return Ok(EXIT_VIOLATION);
            }
        };
        for disk in disks {
            write_disk(&disk, &directory.join(format!("{seed}-{}", disk.kind.name()))).map_err(cannot_write)?;
            *counts.entry(disk.kind).or_default() += 1;
        }
    }
    for (kind, count) in counts {
        print(&format!("{count:>6}  {}\n", kind.name()));
    }
    Ok(EXIT_OK)
}

fn write_disk(disk: &CrashedDisk, data: &Path) -> io::Result<()> {
    for (name, content) in &disk.files {
        let path = data.join("member/ios").join(name);
        fs::create_dir_all(path.parent().expect("the path has several components"))?;
        // The unused end of a segment becomes a hole, because it may be megabytes of zeros.
        let used_bytes = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let mut file = File::create(path)?;
        file.write_all(&content[..used_bytes])?;
        file.set_len(content.len() as u64)?;
    }
    fs::write(data.join("expected.json"), format!("{}\n", disk.expected))
}
