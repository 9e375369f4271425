//! Which version of the program this node would start, and which one it has last served with.

use crate::options::Options;
use aws_lc_rs::hmac;
use quorate::rules::{epoch::Epoch, ids::ClusterId, sidecar::ProgramVersion};
use rustix::fs::{Access, access};
use serde::{Deserialize, Serialize};
use std::{
    env,
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use xxhash_rust::xxh3::Xxh3;

/// These only start another executable, which is then the program.
const WRAPPERS: [&str; 7] = ["env", "sh", "bash", "dash", "nice", "setpriv", "taskset"];
/// Files with these extensions are a part of the program, and so is any that its first argument names. Others may differ between nodes.
const CODE: [&str; 8] = ["dll", "jar", "js", "mjs", "php", "py", "rb", "sh"];
/// The file in `--data` that has the last version which has served.
const SERVED_FILE: &str = "served";

/// A command with the content of its executables. It would confirm a guess of the command, so it never leaves the node.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Version {
    executable: String,
    digest: [u8; 16],
}

impl Version {
    fn keyed(&self, cluster: &ClusterId) -> ProgramVersion {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, cluster.as_str().as_bytes()), &self.digest);
        let fingerprint = tag.as_ref().iter().take(6).map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
        ProgramVersion { executable: self.executable.clone(), fingerprint }
    }
}

/// Changes when a file is replaced or written.
type Stamp = Option<(u64, u64, i64, i64)>;

fn stamp(file: &Path) -> Stamp {
    fs::metadata(file).ok().map(|file| (file.ino(), file.size(), file.ctime(), file.ctime_nsec()))
}

/// The file that a shell would execute for this word.
pub(super) fn find_executable(word: &OsStr) -> io::Result<PathBuf> {
    let check = |file: PathBuf| match access(&file, Access::EXEC_OK) {
        Ok(()) if file.is_dir() => Err(io::Error::from(io::ErrorKind::IsADirectory)),
        checked => Ok(checked.map(|()| file)?),
    };
    if word.as_encoded_bytes().contains(&b'/') {
        return check(word.into());
    }
    let search_path = env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    let found = env::split_paths(&search_path).find_map(|directory| check(directory.join(word)).ok());
    found.ok_or_else(|| io::Error::other("it is not in $PATH"))
}

fn file_name(word: &OsStr) -> String {
    Path::new(word).file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// The name of the program's executable, and the files that make it up.
fn parts(command: &[OsString]) -> (String, Vec<PathBuf>) {
    let is_wrapper = |word: &OsString| WRAPPERS.contains(&file_name(word).as_str());
    let mut words = command.to_vec();
    if command.first().is_some_and(is_wrapper) {
        // A shell's script comes last, because its other commands are seldom the program.
        let scripts =
            command.windows(2).filter(|pair| pair[0].to_str().is_some_and(|flag| ["-c", "-ec"].contains(&flag)));
        for script in scripts.map(|pair| pair[1].to_string_lossy()) {
            let last = script.rsplit_once("exec ").map_or(&*script, |(_, last)| last);
            words.extend(last.split(|c: char| c.is_whitespace() || "'\";&|()".contains(c)).map(Into::into));
        }
        let start = words.iter().position(|word| !is_wrapper(word) && find_executable(word).is_ok());
        words.drain(..start.unwrap_or(0));
    }
    let Some((executable, arguments)) = words.split_first() else { return Default::default() };

    let is_code = |file: &Path| file.extension().is_some_and(|extension| CODE.iter().any(|code| extension == *code));
    let files = arguments.iter().map(PathBuf::from).enumerate();
    let files = files.filter(|(place, file)| (*place == 0 || is_code(file)) && file.is_file()).map(|(_, file)| file);
    (file_name(executable), find_executable(executable).into_iter().chain(files).collect())
}

fn add_file(digest: &mut Xxh3, file: &Path) -> io::Result<()> {
    let mut file = File::open(file)?;
    let mut chunk = vec![0; 1 << 20];
    loop {
        match file.read(&mut chunk)? {
            0 => return Ok(()),
            length => digest.update(&chunk[..length]),
        }
    }
}

/// A package can replace the executable while the sidecar runs.
pub(crate) struct Versions {
    options: Options,
    served_file: PathBuf,
    /// Locked while the files are read.
    read: Mutex<Option<(Vec<Stamp>, Version)>>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    installed: Option<Version>,
    served: Option<(Version, Epoch)>,
    is_refreshing: bool,
}

impl Versions {
    /// Blocks.
    pub(crate) fn open(directory: &Path, options: Options) -> Self {
        let served_file = directory.join(SERVED_FILE);
        // Without it the program only counts as untried.
        let served = File::open(&served_file).ok().and_then(|file| ciborium::from_reader(file).ok());
        Self { options, served_file, read: Mutex::default(), known: Mutex::new(Known { served, ..Known::default() }) }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What a start would run now. Blocks, and reads only files that have changed.
    pub(crate) fn installed(&self) -> Version {
        let Options { command, after_start, version, .. } = &self.options;
        let mut read = self.read.lock().unwrap_or_else(PoisonError::into_inner);
        let (executable, files) = parts(command);
        let stamps: Vec<_> = files.iter().map(|file| stamp(file)).collect();
        if let Some((_, version)) = read.as_ref().filter(|(known, _)| *known == stamps) {
            return version.clone();
        }

        self.known().installed = None;
        let mut digest = Xxh3::new();
        let version = OsString::from(version.clone().unwrap_or_default());
        for word in command.iter().chain([&version]).chain(after_start) {
            digest.update(word.as_encoded_bytes());
            digest.update(&[0]);
        }
        for file in &files {
            // An executable need not be readable.
            _ = add_file(&mut digest, file);
        }
        let version = Version { executable, digest: digest.digest128().to_be_bytes() };
        self.known().installed = Some(version.clone());
        *read = Some((stamps, version.clone()));
        version
    }

    /// Blocks.
    pub(crate) fn record_served(&self, version: Version, epoch: Epoch) {
        let _in_turn = self.read.lock().unwrap_or_else(PoisonError::into_inner);
        let served = (version, epoch);
        self.known().served = Some(served.clone());
        let mut bytes = Vec::new();
        let stored = ciborium::into_writer(&served, &mut bytes).map_err(io::Error::other);
        if let Err(error) = stored.and_then(|()| fs::write(&self.served_file, bytes)) {
            tracing::warn!(%error, file = %self.served_file.display(), "the version that serves cannot be stored");
        }
    }

    /// The installed version as of the last call, and the one that has served.
    pub(crate) fn report(
        self: &Arc<Self>,
        key: &ClusterId,
    ) -> (Option<ProgramVersion>, Option<(ProgramVersion, Epoch)>) {
        let mut known = self.known();
        if !std::mem::replace(&mut known.is_refreshing, true) {
            let versions = Arc::clone(self);
            tokio::task::spawn_blocking(move || {
                versions.installed();
                versions.known().is_refreshing = false;
            });
        }
        let served = known.served.as_ref().map(|(version, epoch)| (version.keyed(key), *epoch));
        (known.installed.as_ref().map(|version| version.keyed(key)), served)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Fsync;
    use std::{os::unix::fs::PermissionsExt as _, time::Duration};

    fn versions(directory: &Path, line: &str) -> Versions {
        let options = Options {
            command: line.split(' ').map(Into::into).collect(),
            after_start: Vec::new(),
            settle: Duration::ZERO,
            long: Vec::new(),
            fsync: Fsync::Defer,
            start_timeout: Duration::ZERO,
            hang_timeout: Duration::ZERO,
            is_tcp: false,
            exposed: Default::default(),
            ready: None,
            drain_timeout: Duration::ZERO,
            stop_timeout: None,
            version: None,
            user: None,
        };
        Versions::open(directory, options)
    }

    #[test]
    fn a_fingerprint_follows_the_arguments_the_executable_behind_a_wrapper_and_the_key() {
        let directory = tempfile::tempdir().unwrap();
        let server = directory.path().join("server");
        fs::write(&server, "one").unwrap();
        fs::set_permissions(&server, fs::Permissions::from_mode(0o700)).unwrap();
        let of = |flag| versions(directory.path(), &format!("env A=secret {} {flag}", server.display()));
        let seen = |versions: &Versions, key: &str| versions.installed().keyed(&key.parse().unwrap());

        let running = of("--a");
        let first = seen(&running, "blue");
        assert_eq!((first.executable.as_str(), &seen(&of("--a"), "blue")), ("server", &first));
        assert_ne!(seen(&of("--b"), "blue"), first);
        assert_ne!(seen(&running, "red"), first);
        fs::write(&server, "another").unwrap();
        assert_ne!(seen(&running, "blue"), first);
    }

    #[test]
    fn a_program_is_found_in_a_script_of_a_shell_and_its_code_behind_flags() {
        let directory = tempfile::tempdir().unwrap();
        let code = directory.path().join("app.jar");
        fs::write(&code, "").unwrap();
        let script = format!("sleep 1; exec true -jar '{}' \"$0\"", code.display());
        let (name, files) = parts(&["sh", "-c", &script, "{dir}"].map(Into::into));
        assert_eq!((name.as_str(), files), ("true", vec![find_executable("true".as_ref()).unwrap(), code]));
    }

    #[test]
    fn the_version_that_has_served_outlives_the_sidecar() {
        let directory = tempfile::tempdir().unwrap();
        let first = versions(directory.path(), "true --a");
        first.record_served(first.installed(), "1.2".parse().unwrap());
        let (served, epoch) = versions(directory.path(), "true --b").known().served.clone().unwrap();
        assert_eq!((served.digest, epoch.to_string()), (first.installed().digest, "1.2".to_owned()));
    }
}
