//! The files and the service of the Linux packages, as `deploy/systemd/` defines them.

use std::path::Path;

pub const CONFIG: &str = "/etc/ios/ios.toml";
pub const MEMBER_VARIABLES: &str = "/etc/ios/ios.env";
pub const BACKUP_VARIABLES: &str = "/etc/ios/backup.env";
pub const DATA: &str = "/var/lib/ios";
pub const STOP: &str = "systemctl stop ios";
pub const RESTART: &str = "systemctl restart ios";
/// The command for the first start on a machine. Without `enable`, the member would stay down after a reboot.
pub const ENABLE: &str = "systemctl enable --now ios";

/// Whether `config` is the configuration file of an installed package.
pub fn is_packaged_config(config: Option<&Path>) -> bool {
    config.is_some_and(|path| is_same_path(path, CONFIG)) && Path::new(MEMBER_VARIABLES).exists()
}

pub fn is_packaged_data_dir(data: &Path) -> bool {
    is_same_path(data, DATA)
}

/// Whether the package's service runs the member with these files.
pub fn is_service(config: Option<&Path>, data: &Path) -> bool {
    is_packaged_config(config) && is_packaged_data_dir(data) && Path::new("/run/systemd/system").exists()
}

fn is_same_path(path: &Path, known: &str) -> bool {
    path == Path::new(known)
        || path.canonicalize().is_ok_and(|canonical| Path::new(known).canonicalize().ok() == Some(canonical))
}
