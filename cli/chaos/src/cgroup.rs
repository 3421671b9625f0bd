//! A cgroup that limits the memory of a process, as a container does.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

const ROOT: &str = "/sys/fs/cgroup";

/// Dropping this removes the cgroup, if its processes have exited.
pub struct Cgroup(PathBuf);

impl Cgroup {
    pub fn create(name: &str, bytes: u64) -> io::Result<Self> {
        let own_cgroups = fs::read_to_string("/proc/self/cgroup")?;
        let (parent, limit, swap) = match own_cgroups.lines().find_map(|line| line.split_once(":memory:")) {
            Some((_, path)) => (format!("{ROOT}/memory{path}"), "memory.limit_in_bytes", "memory.swappiness"),
            // In cgroup v2, only the root cgroup may have both processes and children with limits.
            None => (ROOT.to_owned(), "memory.max", "memory.swap.max"),
        };
        let group = Self(Path::new(&parent).join(format!("ios-chaos-{}-{name}", std::process::id())));
        fs::create_dir(&group.0)?;
        fs::write(group.0.join(limit), bytes.to_string())?;
        // A kernel without swap lacks the file.
        if group.0.join(swap).exists() {
            fs::write(group.0.join(swap), "0")?;
        }
        Ok(group)
    }

    /// A command that joins the cgroup and then executes `inner`, so that `inner` already sees its memory limit at
    /// startup. The environment is empty, so that no variable changes a setting.
    pub fn wrap(&self, inner: &Command) -> Command {
        let mut command = Command::new("/bin/sh");
        command.env_clear().args(["-c", r#"echo $$ >"$0/cgroup.procs" && exec "$@""#]).arg(&self.0);
        command.arg(inner.get_program()).args(inner.get_args());
        command
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}
