//! The Debian package: built from a stand-in for the binary, then installed into a temporary folder, removed and purged.

use super::{need, read, repository};
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};
use tempfile::TempDir;

const DPKG: &str = "install the package `dpkg`, which Debian, Fedora, Arch and Homebrew have";
const EPOCH: &str = "1700000000";

/// Prints completions and the man page, and contains a symbol of the C library as a real binary does.
const BINARY: &str = r#"#!/bin/sh
# GLIBC_2.4 GLIBC_2.34
case "$*" in "completions "*) echo "completions for $2" ;; man) echo ".TH quorate 1" ;; *) exit 2 ;; esac
"#;

fn put_program(path: &Path, text: &str) {
    fs::write(path, text).expect("a program");
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("an executable program");
}

/// Builds the package in a folder of its own.
fn build() -> (TempDir, PathBuf) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    need(Command::new("dpkg").arg("--version"), DPKG);
    let binary = folder.path().join("quorate");
    put_program(&binary, BINARY);
    let mut build = Command::new(repository("packaging/debian/build"));
    need(build.arg(&binary).arg("0.1.0").arg(folder.path()).env("SOURCE_DATE_EPOCH", EPOCH), DPKG);
    let files = fs::read_dir(folder.path()).expect("the folder").map(|entry| entry.expect("a file").path());
    let package = files.into_iter().find(|path| path.extension().is_some_and(|end| end == "deb")).expect("a package");
    (folder, package)
}

fn dpkg_deb(option: &str, package: &Path) -> String {
    need(Command::new("dpkg-deb").arg(option).arg(package).env("TZ", "UTC"), DPKG)
}

#[test]
fn the_package_has_its_files_with_safe_permissions() {
    let (_folder, package) = build();
    let contents = dpkg_deb("--contents", &package);
    for (mode, path) in [
        ("-rwxr-xr-x", "usr/bin/quorate"),
        ("-rw-r--r--", "usr/lib/systemd/system/quorate.service"),
        ("-rw-r--r--", "usr/lib/systemd/system/quorate-sidecar.service"),
        ("-rw-r--r--", "usr/lib/systemd/system/quorate-backup.service"),
        ("-rw-r--r--", "usr/lib/systemd/system/quorate-backup.timer"),
        ("-rw-r--r--", "usr/share/quorate/files.conf"),
        ("-rw-r--r--", "usr/share/quorate/low-ports.conf"),
        ("-rw-r--r--", "usr/share/quorate/sidecar.env"),
        ("-rw-r--r--", "usr/lib/sysusers.d/quorate.conf"),
        ("drwxr-x---", "etc/quorate/"),
        ("-rw-r-----", "etc/quorate/quorate.toml"),
        ("-rw-r--r--", "usr/share/bash-completion/completions/quorate"),
        ("-rw-r--r--", "usr/share/zsh/vendor-completions/_quorate"),
        ("-rw-r--r--", "usr/share/fish/vendor_completions.d/quorate.fish"),
        ("-rw-r--r--", "usr/share/man/man1/quorate.1.gz"),
        ("-rw-r--r--", "usr/share/doc/quorate/copyright"),
    ] {
        let line = contents.lines().find(|line| line.ends_with(&format!(" ./{path}")));
        let line = line.unwrap_or_else(|| panic!("{path} is missing:\n{contents}"));
        assert!(line.starts_with(&format!("{mode} root/root ")), "{line}");
    }
    assert!(contents.lines().all(|line| line.contains(" 2023-11-14 22:13 ")), "one date for all:\n{contents}");
}

#[test]
fn the_package_describes_itself() {
    let (_folder, package) = build();
    let control = dpkg_deb("--field", &package);
    for line in [
        "Package: quorate",
        "Version: 0.1.0",
        "Maintainer: quorate maintainers",
        "Depends: libc6 (>= 2.34), libgcc-s1, systemd | systemd-standalone-sysusers | systemd-sysusers",
    ] {
        assert!(control.lines().any(|found| found == line), "no line `{line}`:\n{control}");
    }
    let conffiles = need(Command::new("dpkg-deb").arg("--info").arg(&package).arg("conffiles"), DPKG);
    assert_eq!(conffiles, "/etc/quorate/quorate.toml\n");
}

#[test]
fn the_same_files_give_the_same_package() {
    let [(_first, one), (_second, two)] = [build(), build()];
    assert!(fs::read(one).expect("a package") == fs::read(two).expect("a package"), "the packages differ");
}

#[test]
fn a_wrong_call_changes_nothing() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    for arguments in [&[][..], &["missing", "0.1.0"], &["/bin/sh", "v0.1.0"], &["/bin/sh", "0.1.0", "a", "b"]] {
        let mut build = Command::new(repository("packaging/debian/build"));
        let output = build.args(arguments).current_dir(folder.path()).output().expect("the script runs");
        assert_eq!(output.status.code(), Some(2), "{arguments:?}");
        assert!(!output.stderr.is_empty(), "{arguments:?}");
    }
    assert_eq!(fs::read_dir(folder.path()).expect("the folder").count(), 0);
}

/// A folder that dpkg takes for a whole system. Programs that would need root, or would change this machine, are
/// replaced by ones that record how they were called.
struct System {
    folder: TempDir,
}

impl System {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        for path in
            ["root/var/lib/dpkg/updates", "root/var/lib/dpkg/info", "root/var/lib/dpkg/triggers", "root/etc", "bin"]
        {
            fs::create_dir_all(folder.path().join(path)).expect(path);
        }
        for path in ["root/var/lib/dpkg/status", "root/var/lib/dpkg/available", "root/etc/group", "calls"] {
            fs::write(folder.path().join(path), "").expect(path);
        }
        for program in ["chown", "systemctl", "systemd-sysusers"] {
            let creates =
                if program == "systemd-sysusers" { "echo quorate:x:4711: >>\"$DPKG_ROOT/etc/group\"" } else { "" };
            let script = format!("#!/bin/sh\necho {program} \"$@\" >>'{}/calls'\n{creates}\n", folder.path().display());
            put_program(&folder.path().join("bin").join(program), &script);
        }
        Self { folder }
    }

    fn root(&self) -> PathBuf {
        self.folder.path().join("root")
    }

    /// Runs dpkg in the folder, and returns the calls of the replaced programs.
    fn dpkg(&self, action: &str, package: &Path) -> String {
        let path = format!("{}/bin:/usr/sbin:/usr/bin:/sbin:/bin", self.folder.path().display());
        let mut dpkg = Command::new("dpkg");
        dpkg.arg(format!("--root={}", self.root().display()));
        dpkg.arg(format!("--log={}/log", self.folder.path().display()));
        dpkg.args(["--force-script-chrootless", "--force-not-root", "--force-depends", "--force-bad-path", action]);
        need(dpkg.arg(package).env("PATH", path), DPKG);
        let calls = self.folder.path().join("calls");
        let made = fs::read_to_string(&calls).expect("the calls");
        fs::write(calls, "").expect("no calls");
        made.replace(&self.root().display().to_string(), "")
    }
}

#[test]
fn removing_keeps_state_and_purging_deletes_it() {
    let (_folder, package) = build();
    let system = System::new();
    let exists = |path: &str| system.root().join(path).exists();

    let calls = system.dpkg("--install", &package);
    assert_eq!(calls, "systemd-sysusers --root= quorate.conf\nchown 0:4711 /etc/quorate /etc/quorate/quorate.toml\n");
    let calls = system.dpkg("--install", &package);
    assert_eq!(calls, "systemd-sysusers --root= quorate.conf\n", "an upgrade keeps owners");

    fs::create_dir_all(system.root().join("var/lib/quorate")).expect("the folder of the state");
    for path in ["var/lib/quorate/quorate.db", "etc/quorate/environment", "etc/quorate/nodes.pem"] {
        fs::write(system.root().join(path), "").expect(path);
    }
    system.dpkg("--remove", Path::new("quorate"));
    assert!(!exists("usr/bin/quorate"));
    assert!(
        exists("var/lib/quorate/quorate.db") && exists("etc/quorate/environment") && exists("etc/quorate/quorate.toml")
    );
    system.dpkg("--purge", Path::new("quorate"));
    assert!(!exists("var/lib/quorate") && !exists("etc/quorate/environment") && !exists("etc/quorate/quorate.toml"));
    assert!(exists("etc/quorate/nodes.pem"), "certificates are the administrator's");
}

#[test]
fn shells_accept_the_scripts() {
    for script in ["build", "scripts/postinst", "scripts/prerm", "scripts/postrm"] {
        let path = repository("packaging/debian").join(script);
        need(Command::new("sh").arg("-n").arg(&path), "every Unix has a shell");
        need(Command::new("shellcheck").arg(&path), "apt-get install shellcheck");
        let text = read(&format!("packaging/debian/{script}"));
        assert!(!text.contains("systemctl enable") && !text.contains("systemctl start"), "{script} starts something");
    }
}
