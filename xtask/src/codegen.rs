//! `cargo run -p xtask -- codegen` generates the Rust code of every `.proto`. With `--check` it fails if a committed
//! file is outdated. The files are committed so that building the crate needs no protoc.

use std::{error::Error, fs, path::PathBuf};

/// One generated file.
struct Job {
    /// The include folder.
    include: &'static str,
    /// The `.proto` file, relative to that folder.
    proto: &'static str,
    /// The output's name from tonic-prost-build.
    package: &'static str,
    /// The committed file.
    output: &'static str,
    /// Whether to generate server code, too.
    server: bool,
}

const JOBS: [Job; 5] = [
    Job {
        include: "proto",
        proto: "quorate/fence/v1/fence.proto",
        package: "quorate.fence.v1",
        output: "src/fencing/generated.rs",
        server: true,
    },
    Job {
        include: "proto",
        proto: "quorate/node/v1/node.proto",
        package: "quorate.node.v1",
        output: "src/node/generated.rs",
        server: true,
    },
    Job {
        include: "proto",
        proto: "gitaly/server.proto",
        package: "gitaly",
        output: "src/transport/grpc/ping/generated.rs",
        server: false,
    },
    Job {
        include: "proto",
        proto: "quorate/snapshot/v1/snapshot.proto",
        package: "quorate.snapshot.v1",
        output: "sidecar/src/service/snapshots/generated.rs",
        server: true,
    },
    Job {
        include: "nodes",
        proto: "blobs.proto",
        package: "quorate.blobs.v1",
        output: "examples/blobs/src/generated.rs",
        server: true,
    },
];

/// Writes or checks every file. Returns whether all are up to date.
pub fn run(check: bool) -> Result<bool, Box<dyn Error>> {
    let mut current = true;
    for job in &JOBS {
        if !generate(job, check).map_err(|error| format!("{}: {error}", job.proto))? {
            eprintln!("{} is outdated: run `cargo run -p xtask -- codegen` and commit it", job.output);
            current = false;
        }
    }
    Ok(current)
}

/// Generates one file. Returns whether the committed one is up to date, which is true after writing it.
fn generate(job: &Job, check: bool) -> Result<bool, Box<dyn Error>> {
    let root = crate::root()?;
    let include = root.join(job.include);
    let descriptors = protox::compile([include.join(job.proto)], [&include])?;
    let scratch = Scratch::new()?;
    let generator = tonic_prost_build::configure().build_server(job.server).emit_rerun_if_changed(false);
    // Programs use this package, so it must be possible to add fields and methods.
    let generator = generator.message_attribute(".quorate.node.v1", "#[non_exhaustive]");
    let generator = generator.generate_default_stubs(job.package == "quorate.node.v1");
    // The sidecar calls its service through tower, and needs no transport.
    let generator = generator.build_transport(job.package != "quorate.snapshot.v1");
    generator.out_dir(&scratch.0).compile_fds(descriptors)?;
    let generated = fs::read_to_string(scratch.0.join(format!("{}.rs", job.package)))?;
    let output = root.join(job.output);
    if check {
        return Ok(fs::read_to_string(&output).is_ok_and(|committed| committed == generated));
    }
    fs::write(output, generated)?;
    Ok(true)
}

/// A temporary folder, removed when dropped.
struct Scratch(PathBuf);

impl Scratch {
    fn new() -> Result<Self, std::io::Error> {
        let folder = std::env::temp_dir().join(format!("quorate-codegen-{}", std::process::id()));
        fs::create_dir_all(&folder)?;
        Ok(Self(folder))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn generated_code_is_up_to_date() {
        assert!(super::run(true).unwrap());
    }
}
