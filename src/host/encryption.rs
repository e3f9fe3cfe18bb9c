//! Detects whether the kernel encrypts a directory. Encryption by a drive or a cloud provider is invisible here.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::wire::resources::Encryption;

/// The inode flag `FS_ENCRYPT_FL`.
const ENCRYPTED_FLAG: libc::c_int = 0x800;
/// The most layers of block devices that are examined.
const LAYERS_MAX: u32 = 8;

pub(super) fn of(directory: &Path) -> Encryption {
    let is_on_dm_crypt = |device: u64| {
        is_dm_crypt(Path::new(&format!("/sys/dev/block/{}:{}", libc::major(device), libc::minor(device))), LAYERS_MAX)
    };
    if has_fscrypt_policy(directory) {
        Encryption::Fscrypt
    } else if fs::metadata(directory).is_ok_and(|found| is_on_dm_crypt(found.dev())) {
        Encryption::DmCrypt
    } else {
        Encryption::NotDetected
    }
}

fn has_fscrypt_policy(directory: &Path) -> bool {
    let Ok(file) = File::open(directory) else { return false };
    // The request's number declares a long, but the kernel writes an int.
    let mut flags: [libc::c_int; 2] = [0; 2];
    // SAFETY: the descriptor is open, and `flags` has space for either type.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), libc::FS_IOC_GETFLAGS, flags.as_mut_ptr()) };
    result == 0 && flags[0] & ENCRYPTED_FLAG != 0
}

/// Returns true if the block device with this sysfs directory is a dm-crypt device, or is built only from such devices.
fn is_dm_crypt(device: &Path, layers: u32) -> bool {
    // cryptsetup gives the prefix `CRYPT-` also to devices that only check integrity.
    let uuid = fs::read_to_string(device.join("dm/uuid")).unwrap_or_default();
    if ["CRYPT-LUKS", "CRYPT-PLAIN"].iter().any(|kind| uuid.starts_with(kind)) {
        return true;
    }
    let mut below = fs::read_dir(device.join("slaves")).into_iter().flatten().flatten().peekable();
    layers > 0 && below.peek().is_some() && below.all(|part| is_dm_crypt(&part.path(), layers - 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_encrypted_only_if_all_its_parts_are() {
        let detects = |devices: &[(&str, &str)]| {
            let root = tempfile::tempdir().unwrap();
            for (path, uuid) in devices {
                let folder = root.path().join(path).join("dm");
                fs::create_dir_all(&folder).unwrap();
                fs::write(folder.join("uuid"), uuid).unwrap();
            }
            is_dm_crypt(root.path(), LAYERS_MAX)
        };
        assert!(detects(&[("", "CRYPT-LUKS2-0a-data"), ("slaves/sda", "")]));
        assert!(detects(&[("", "LVM-0a"), ("slaves/dm-0", "CRYPT-LUKS1-0b"), ("slaves/dm-1", "CRYPT-PLAIN-c")]));
        assert!(!detects(&[("", "LVM-0a"), ("slaves/dm-0", "CRYPT-LUKS1-0b"), ("slaves/sdb", "")]));
        assert!(!detects(&[("", "CRYPT-INTEGRITY-data")]) && !detects(&[]));
        assert_eq!(of(&tempfile::tempdir().unwrap().path().join("missing")), Encryption::NotDetected);
    }
}
