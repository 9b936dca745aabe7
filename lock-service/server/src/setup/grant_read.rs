//! Lets the service's group read the settings, keys and certificates. Administrators usually copy these files as root.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use crate::files::file_owner::open_unless_link;
use crate::settings::config::ServeArgs;

/// Lets the group of the data directory read the file `config`, its folder, and the files in this folder that the
/// settings name. Does not change files that the service can already read.
pub fn grant_read(config: &Path) -> io::Result<()> {
    // Ignore invalid settings here. The node reports them when it starts.
    let Ok(settings) = ServeArgs::with_config_file(config).resolve() else {
        return Ok(());
    };
    let config = &std::path::absolute(config)?;
    let (Ok(service), Some(folder)) =
        (fs::metadata(&settings.node.data_directory), config.parent())
    else {
        return Ok(());
    };
    let named: Vec<PathBuf> = settings
        .named_files()
        .into_iter()
        .map(std::path::absolute)
        .collect::<io::Result<_>>()?;
    let beside = named.iter().filter(|file| file.parent() == Some(folder));
    let all = [folder, config.as_path()]
        .into_iter()
        .chain(beside.map(PathBuf::as_path));
    for path in all {
        let granted = grant_to_group(path, service.uid(), service.gid());
        granted.map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", path.display()))
        })?;
    }
    Ok(())
}

fn grant_to_group(path: &Path, user: u32, group: u32) -> io::Result<()> {
    let file = match open_unless_link(path) {
        // Skip symbolic links. They lead to the files of other programs, such as certbot.
        Err(error) if error.raw_os_error() == Some(rustix::io::Errno::LOOP.raw_os_error()) => {
            return Ok(());
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => file?,
    };
    let metadata = file.metadata()?;
    let needed = if metadata.is_dir() { 0o5 } else { 0o4 };
    let mode = metadata.mode();
    let allows = |shift: u32| (mode >> shift) & needed == needed;
    let is_readable = match (metadata.uid() == user, metadata.gid() == group) {
        (true, _) => allows(6),
        (_, true) => allows(3),
        _ => allows(0),
    };
    if is_readable || !(metadata.is_dir() || metadata.nlink() == 1) {
        return Ok(());
    }
    fchown(&file, None, Some(group))?;
    file.set_permissions(Permissions::from_mode(mode & 0o7777 | needed << 3))
}
