//! Rejects network file systems.
//!
//! WAL needs memory shared by all processes and reliable locks. A network file system offers neither across hosts: a
//! supervisor on another host could corrupt the file or win a second election. Two kinds are remote only sometimes. 9p
//! is a shared folder of a virtual machine (one host) unless its transport is a socket. FUSE depends on its sub-type;
//! unknown ones count as local, since most are (overlays, encrypted folders, foreign disks).

use std::{io, path::Path};

/// Magic numbers of network file systems (`statfs(2)`).
#[cfg(target_os = "linux")]
const REMOTE: [(u32, &str); 15] = [
    (0x6969, "nfs"),
    (0x517B, "smb"),
    (0xFF53_4D42, "cifs"),
    (0xFE53_4D42, "smb2"),
    (0x00C3_6400, "ceph"),
    (0x0BD0_0BD0, "lustre"),
    (0x5346_414F, "afs"),
    (0x6B41_4653, "kafs"),
    (0x7375_7245, "coda"),
    (0x0116_1970, "gfs2"),
    (0x7461_636F, "ocfs2"),
    (0x1983_0326, "beegfs"),
    (0x4750_4653, "gpfs"),
    (0xAAD7_AAEA, "panfs"),
    (0x564C, "ncp"),
];
#[cfg(target_os = "linux")]
const FUSE: u32 = 0x6573_5546;
#[cfg(target_os = "linux")]
const NINE_P: u32 = 0x0102_1997;
/// FUSE sub-types that connect to another host.
#[cfg(target_os = "linux")]
const FUSE_REMOTE: [&str; 14] = [
    "sshfs",
    "glusterfs",
    "ceph",
    "ceph-fuse",
    "s3fs",
    "rclone",
    "gcsfuse",
    "davfs",
    "davfs2",
    "juicefs",
    "mfs",
    "moosefs",
    "smbnetfs",
    "curlftpfs",
];

/// The name of the network file system that holds `path`; `None` if it is local or unknown.
#[cfg(target_os = "linux")]
pub(super) fn remote(path: &Path) -> Option<String> {
    use std::os::unix::fs::MetadataExt;
    let stat = rustix::fs::statfs(path).ok()?;
    let magic = u32::try_from(i128::from(stat.f_type) & 0xFFFF_FFFF).ok()?;
    let device = std::fs::metadata(path).map(|found| found.dev()).unwrap_or_default();
    let device = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    let mounts = || std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    remote_kind(magic, &device, mounts)
}

/// Not checked on other systems, because their numbers differ; the documentation warns instead.
#[cfg(not(target_os = "linux"))]
pub(super) fn remote(_: &Path) -> Option<String> {
    None
}

#[cfg(target_os = "linux")]
fn remote_kind(magic: u32, device: &str, mounts: impl FnOnce() -> String) -> Option<String> {
    if let Some((_, name)) = REMOTE.iter().find(|(number, _)| *number == magic) {
        return Some((*name).to_owned());
    }
    if magic != FUSE && magic != NINE_P {
        return None;
    }
    // `36 35 98:0 /root /mount options - type source super-options`
    let mounts = mounts();
    let line = mounts.lines().find(|line| line.split(' ').nth(2) == Some(device))?;
    let (kind, rest) = line.split_once(" - ")?.1.split_once(' ')?;
    let socket = rest.contains("trans=tcp") || rest.contains("trans=rdma");
    let fuse = kind.strip_prefix("fuse.").is_some_and(|sub| FUSE_REMOTE.contains(&sub));
    let is_remote = if magic == NINE_P { socket } else { fuse };
    is_remote.then(|| kind.to_owned())
}

/// The byte of the log's index (`-shm`) that SQLite's writer locks.
#[cfg(target_os = "linux")]
const WRITER: u64 = 120;

/// The process that is writing to this database now. Reads the system's list of locks, because opening the file would
/// drop the locks of this process.
#[cfg(target_os = "linux")]
pub(super) fn writer_of(file: &str) -> Option<u32> {
    use std::os::unix::fs::MetadataExt;
    let index = std::fs::metadata(format!("{file}-shm")).ok()?.ino();
    writer_in(std::fs::File::open("/proc/locks").ok()?, index)
}

#[cfg(not(target_os = "linux"))]
pub(super) fn writer_of(_: &str) -> Option<u32> {
    None
}

/// Parses `1: POSIX  ADVISORY  WRITE 4711 fd:01:123456 120 120`: process, device and file, first and last byte.
#[cfg(target_os = "linux")]
fn writer_in(locks: impl io::Read, index: u64) -> Option<u32> {
    use io::BufRead;
    // Each read continues at a line number, so it skips a lock if an earlier one was released meanwhile. A buffer takes a whole
    // page of the list at once, whereas `read_to_string` begins with a single line.
    io::BufReader::new(locks).lines().map_while(Result::ok).find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, "POSIX", _, "WRITE", process, file, first, last] = fields.as_slice() else { return None };
        let is_ours = file.rsplit(':').next()?.parse() == Ok(index);
        let bytes = first.parse::<u64>().ok()?..=last.parse::<u64>().unwrap_or(u64::MAX);
        // Values of 0 and below are processes of other containers.
        (is_ours && bytes.contains(&WRITER)).then(|| process.parse().ok().filter(|process| *process > 0)).flatten()
    })
}

/// Whether this process may write there, by its effective user. A file system mounted read-only rejects root, too.
pub(super) fn writable(path: &Path) -> io::Result<()> {
    let flags = rustix::fs::AtFlags::EACCESS;
    Ok(rustix::fs::accessat(rustix::fs::CWD, path, rustix::fs::Access::WRITE_OK, flags)?)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    /// Reads like `/proc/locks` while its first lock is released after the first read.
    struct ShrinkingList {
        locks: Vec<&'static str>,
        next_line: usize,
        /// The rest of the lines that a read has begun.
        pending: Vec<u8>,
    }

    impl io::Read for ShrinkingList {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let is_first = self.next_line == 0;
            while self.pending.len() < buffer.len() && self.next_line < self.locks.len() {
                self.pending.extend(self.locks[self.next_line].bytes());
                self.next_line += 1;
            }
            if is_first {
                self.locks.remove(0);
            }
            let length = self.pending.as_slice().read(buffer)?;
            self.pending.drain(..length);
            Ok(length)
        }
    }

    #[test]
    fn the_writer_is_found_while_other_locks_are_released() {
        let locks = vec![
            "1: FLOCK  ADVISORY  WRITE 17 fd:01:99 0 EOF\n",
            "2: POSIX  ADVISORY  WRITE 4711 fd:01:123456 120 120\n",
        ];
        assert_eq!(writer_in(ShrinkingList { locks, next_line: 0, pending: Vec::new() }, 123_456), Some(4711));
    }

    #[test]
    fn remote_file_systems_are_detected() {
        let mounts = || {
            "1 2 0:50 / /a rw - fuse.sshfs me@host rw\n1 2 0:51 / /b rw - fuse.portal x rw\n\
             1 2 0:52 / /c rw - 9p x rw,trans=tcp\n1 2 0:53 / /d rw - 9p x rw,trans=virtio\n"
                .to_owned()
        };
        for (magic, device, remote) in [
            (0x6969, "0:1", Some("nfs")),
            (0xFF53_4D42, "0:1", Some("cifs")),
            (0xFE53_4D42, "0:1", Some("smb2")),
            (0xEF53, "0:1", None),
            (FUSE, "0:50", Some("fuse.sshfs")),
            (FUSE, "0:51", None),
            (FUSE, "0:99", None),
            (NINE_P, "0:52", Some("9p")),
            (NINE_P, "0:53", None),
        ] {
            assert_eq!(remote_kind(magic, device, mounts).as_deref(), remote, "{magic:x} {device}");
        }
        assert_eq!(super::remote(Path::new("/")), None, "where the tests run is local");
    }
}
