//! Finds out whether a program can be started, without running it: the first change may be months away.

use rustix::fs::{Access, access};
use std::{
    fs::File,
    io::Read,
    path::{Path, PathBuf},
};

/// Number of bytes in which Linux looks for the line `#!`.
const HEAD: u64 = 256;

fn is_executable(path: &Path) -> bool {
    path.is_file() && access(path, Access::EXEC_OK).is_ok()
}

/// The file that is run for this name.
fn find(program: &Path) -> Option<PathBuf> {
    if program.components().count() > 1 || program.is_absolute() {
        return is_executable(program).then(|| program.to_owned());
    }
    let folders = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&folders).map(|folder| folder.join(program)).find(|path| is_executable(path))
}

/// Says why the program cannot be started.
pub(super) fn check(program: &Path) -> Result<(), String> {
    let name = program.display();
    let file = find(program)
        .ok_or_else(|| format!("{name} is no program that can be run; for one in this folder write ./NAME"))?;
    let mut head = Vec::new();
    // A binary needs no permission to read it.
    if File::open(file).and_then(|file| file.take(HEAD).read_to_end(&mut head)).is_err() || head.contains(&0) {
        return Ok(());
    }
    let head = String::from_utf8_lossy(&head);
    let Some(line) = head.split('\n').next().and_then(|line| line.strip_prefix("#!")) else {
        return Err(format!("{name} cannot be run: a script must begin with a line such as #!/bin/sh"));
    };
    let mut words = line.split([' ', '\t']).filter(|word| !word.is_empty());
    let interpreter = words.next().unwrap_or_default();
    // With options or variables `env` may look elsewhere.
    let is_plain = |word: &&str| interpreter.ends_with("/env") && !word.starts_with('-') && !word.contains('=');
    let missing = match words.next().filter(is_plain) {
        _ if !is_executable(Path::new(interpreter)) => interpreter,
        Some(wanted) if find(Path::new(wanted)).is_none() => wanted,
        _ => return Ok(()),
    };
    let hint = if missing.ends_with('\r') { "; the script has Windows line endings" } else { "" };
    Err(format!("{name} cannot be run: its interpreter {missing:?} is not found{hint}"))
}
