//! Random system calls have the same results on the view as on a plain directory. `VIEW_SEEDS=1000` tries more of them.

use super::{MountPoint, REPOSITORY, RUNTIME, Run, execute};
use crate::{image::Images, options::Fsync};
use fastrand::Rng;
use rustix::fs::{Advice, CWD, FallocateFlags, OFlags, RenameFlags, fadvise, fallocate, renameat_with};
use std::{
    collections::BTreeMap,
    fs::{self, File, Permissions},
    io::{self, Read, Write},
    ops::Range,
    os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::{Duration, SystemTime},
};
use tempfile::{NamedTempFile, TempDir, tempdir};
use xxhash_rust::xxh3::xxh3_64;

fn seeds(default: u64) -> Range<u64> {
    0..std::env::var("VIEW_SEEDS").map_or(default, |seeds| seeds.parse().unwrap())
}

/// Of each file, its time and all else that a program can see.
type Description = BTreeMap<PathBuf, (SystemTime, String)>;

pub(super) fn describe(root: &Path) -> Description {
    let mut description = Description::new();
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
            let path = entry.path();
            let metadata = entry.metadata().unwrap();
            assert_eq!(entry.file_type().unwrap(), metadata.file_type());
            let content = if metadata.is_dir() {
                directories.push(path.clone());
                String::new()
            } else if metadata.is_symlink() {
                format!("{} links, to {:?}", metadata.nlink(), fs::read_link(&path).unwrap())
            } else {
                format!(
                    "{} links, {} bytes, {:x}",
                    metadata.nlink(),
                    metadata.len(),
                    xxh3_64(&fs::read(&path).unwrap())
                )
            };
            let file = (metadata.modified().unwrap(), format!("{:o} {content}", metadata.mode()));
            assert!(description.insert(path.strip_prefix(root).unwrap().to_owned(), file).is_none());
        }
    }
    description
}

fn without_times(description: Description) -> Vec<(PathBuf, String)> {
    description.into_iter().map(|(path, (_, rest))| (path, rest)).collect()
}

fn random_path(random: &mut Rng) -> PathBuf {
    let depth = random.choice([0, 0, 0, 1, 1, 2]).unwrap();
    let directory: PathBuf = (0..depth).map(|_| random.choice(["a", "b"]).unwrap()).collect();
    directory.join(random.choice(["a", "b", "c", "d\n é", &"e".repeat(255)]).unwrap())
}

/// Often at or beside the boundary of a page or block.
fn random_size(random: &mut Rng) -> u64 {
    match random.u8(..3) {
        0 => random.u64(..100),
        1 => random.u64(1..18) * 4096 + random.u64(..3) - 1,
        _ => random.u64(..100_000),
    }
}

/// Returns a hash of what the call has read.
fn random_call(root: &Path, open: &mut BTreeMap<u8, File>, random: &mut Rng) -> io::Result<u64> {
    let path = root.join(random_path(random));
    let other = root.join(random_path(random));
    let slot = random.u8(..4);
    let offset = random_size(random);
    let length = random_size(random);
    match (random.u8(..32), open.get(&slot)) {
        (0 | 1, _) => fs::create_dir(path.parent().unwrap()).or_else(|_| fs::create_dir(&path))?,
        (2, _) => fs::remove_dir(path)?,
        (3 | 4, _) => fs::remove_file(path)?,
        (5, _) => fs::hard_link(path, other)?,
        (6, _) => symlink(random_path(random), path)?,
        (7..=10, _) => {
            let flags = [RenameFlags::empty(), RenameFlags::empty(), RenameFlags::NOREPLACE, RenameFlags::EXCHANGE];
            renameat_with(CWD, path, CWD, other, random.choice(flags).unwrap())?;
        }
        (11, _) => fs::set_permissions(path, Permissions::from_mode(random.u32(..0o1000)))?,
        (12..=18, Some(file)) => {
            let mut data = vec![0; length as usize];
            if random.u8(..8) > 0 {
                random.fill(&mut data);
            }
            file.write_all_at(&data, offset)?;
        }
        (19 | 20, Some(file)) => file.set_len(offset)?,
        (21, Some(file)) => {
            let mode = if random.bool() { FallocateFlags::KEEP_SIZE } else { FallocateFlags::empty() };
            fallocate(file, mode, offset, length)?;
        }
        (22, Some(file)) => {
            let time = SystemTime::UNIX_EPOCH + Duration::from_nanos(random.u64(..1 << 60));
            file.set_modified(time)?;
            assert_eq!(file.metadata()?.modified()?, time);
        }
        (23..=28, Some(file)) => {
            // Otherwise the page cache would respond.
            fadvise(file, 0, None, Advice::DontNeed)?;
            let mut data = vec![0; length as usize];
            let read = file.read_at(&mut data, offset)?;
            return Ok(xxh3_64(&data[..read]) ^ file.metadata()?.nlink());
        }
        _ => {
            let flag = random.choice([OFlags::empty(), OFlags::empty(), OFlags::APPEND, OFlags::TRUNC, OFlags::EXCL]);
            let file =
                rustix::fs::open(path, OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC | flag.unwrap(), 0o644.into())?;
            open.insert(slot, file.into());
        }
    }
    Ok(0)
}

/// A program that makes each call twice: on the view, and on a plain directory.
struct Program<'a> {
    run: &'a Run,
    plain: TempDir,
    open_in_view: BTreeMap<u8, File>,
    open_in_plain: BTreeMap<u8, File>,
    random: Rng,
}

impl<'a> Program<'a> {
    fn start(run: &'a Run, random: Rng) -> Self {
        let plain = tempdir().unwrap();
        execute(Command::new("cp").arg("-a").arg(run.path(".")).arg(plain.path())).unwrap();
        Self { run, plain, open_in_view: BTreeMap::new(), open_in_plain: BTreeMap::new(), random }
    }

    fn work(&mut self) {
        for _ in 0..self.random.u8(..30) {
            let mut random = self.random.fork();
            let expected = random_call(self.plain.path(), &mut self.open_in_plain, &mut random.clone());
            let found = random_call(self.run.mount.path(), &mut self.open_in_view, &mut random);
            assert_eq!(format!("{found:?}"), format!("{expected:?}"));
        }
    }

    fn compare(&self) -> Description {
        let found = describe(self.run.mount.path());
        assert_eq!(without_times(found.clone()), without_times(describe(self.plain.path())));
        found
    }

    /// Works before, during and after each step of some cuts. Returns the files as of the last cut.
    fn work_through_cuts(&mut self) -> Description {
        let run = self.run;
        let mut confirmed = Description::new();
        for _ in 0..4 {
            self.work();
            confirmed = self.compare();
            let operations = run.view.take();
            self.work();
            thread::scope(|scope| {
                scope.spawn(|| run.apply(operations).unwrap());
                self.work();
            });
            self.work();
            run.view.confirm();
        }
        confirmed
    }
}

fn move_by_backup(run: &Run) -> Run {
    let disk = tempdir().unwrap();
    let images = Images::open(disk.path()).unwrap();
    let import = async { images.snapshots().import(REPOSITORY, run.images.snapshots().export(REPOSITORY)).await };
    RUNTIME.block_on(import).unwrap();
    Run { disk: Some(disk), ..Run::start(images, Fsync::Defer) }
}

#[test]
fn random_calls_match_a_plain_directory_across_cuts_restarts_and_exports() {
    for seed in seeds(4) {
        println!("seed {seed}");
        let mut random = Rng::with_seed(seed);
        let mut run = Run::on_empty_image(Fsync::Defer);
        let mut most_files = 0;
        for _ in 0..4 {
            let confirmed = Program::start(&run, random.fork()).work_through_cuts();
            run = if random.bool() { run.restart() } else { move_by_backup(&run) };
            assert_eq!(describe(run.mount.path()), confirmed);
            most_files = most_files.max(confirmed.len());
        }
        assert!(most_files >= 3, "the calls have made next to no files");
    }
}

/// ext4 on a loop device, so the kernel decides what a power cut loses.
struct Volume {
    mount: MountPoint,
    file: NamedTempFile,
}

impl Volume {
    fn new() -> io::Result<Self> {
        let file = NamedTempFile::new()?;
        execute(Command::new("mkfs.ext4").args(["-q", "-b", "4096"]).arg(file.path()).arg("2G"))?;
        Self::mount(file)
    }

    fn mount(file: NamedTempFile) -> io::Result<Self> {
        let mount = MountPoint::new();
        execute(Command::new("mount").args(["-o", "loop"]).arg(file.path()).arg(mount.path()))?;
        Ok(Self { mount, file })
    }

    /// Lets nothing more reach the device, from `delay` after the start of `work`.
    fn cut_power<T>(&self, delay: Duration, work: impl FnOnce() -> T) -> T {
        // EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH. An ioctl from Rust would be unsafe.
        const SCRIPT: &str = "import fcntl, os, struct, time
assert os.path.ismount('.') and os.major(os.stat('.').st_dev) == 7, 'not on a loop device of its own'
print(flush=True)
time.sleep(float(input()))
fcntl.ioctl(os.open('.', os.O_RDONLY), 0x8004587D, struct.pack('I', 2))";
        let mut command = Command::new("python3");
        command.args(["-c", SCRIPT]).current_dir(self.mount.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut switch = command.spawn().unwrap();
        switch.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        writeln!(switch.stdin.as_ref().unwrap(), "{}", delay.as_secs_f64()).unwrap();
        let result = work();
        assert!(switch.wait().unwrap().success());
        result
    }

    /// Mounts a copy, because `mount` would reuse a loop device that is still attached to the file.
    fn reboot(self) -> Self {
        let file = NamedTempFile::new().unwrap();
        execute(Command::new("cp").arg("--sparse=always").arg(self.file.path()).arg(file.path())).unwrap();
        Self::mount(file).unwrap()
    }
}

#[test]
fn a_power_cut_keeps_all_applied_cuts_and_the_one_in_flight_entirely_or_not_at_all() {
    for seed in seeds(1) {
        let mut random = Rng::with_seed(seed);
        let mut volume = Volume::new().expect("this test needs root, mkfs.ext4 and loop devices");
        let mut run = Run::open(volume.mount.path(), Fsync::Defer);
        for _ in 0..5 {
            let mut program = Program::start(&run, random.fork());
            let before = program.work_through_cuts();
            let after = program.compare();
            let delay = Duration::from_micros(1 << random.u8(8..17));
            let applied = volume.cut_power(delay, || run.apply(run.view.take()));
            println!("seed {seed}: {applied:?}");

            volume = volume.reboot();
            run = Run::open(volume.mount.path(), Fsync::Defer);
            let found = describe(run.mount.path());
            if applied.is_ok() || found != before {
                assert_eq!(found, after);
            }
        }
    }
}

/// Needs the binary from `cargo install fsx`.
#[test]
fn fsx_passes_while_cuts_go_on() {
    for seed in seeds(2) {
        let fsync = if seed % 2 == 0 { Fsync::Defer } else { Fsync::Wait };
        let run = Run::on_empty_image(fsync);
        let config = concat!(env!("CARGO_MANIFEST_DIR"), "/fsx.toml");
        run.survive(Command::new("fsx").args(["-f", config, "-N", "10000", "-S", &seed.to_string(), "file"]));
    }
}
