//! Development tasks whose dependencies the crate should not have: `codegen`, `guards` and `simulation`, which check tests and the
//! simulation against known defects, and `public-api`.

mod codegen;
mod guards;
mod public_api;
mod simulation;

use std::{
    error::Error,
    path::{Path, PathBuf},
    process::ExitCode,
};

const USAGE: &str = "usage: cargo run -p xtask -- codegen [--check]
       cargo run -p xtask -- public-api [--check | NAME]     lists it; NAME: keeps the list of a release
       cargo run -p xtask -- guards [--journal FILE] [NAME...]     all, or those whose names begin so; FILE: resumes a run
       cargo run -p xtask -- simulation [NAME...]     finds known defects by simulation
       cargo run -p xtask -- sidecar-defects [NAME...]     the same for the sidecar's protocol";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let outcome = match arguments.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        ["codegen"] => codegen::run(false),
        ["codegen", "--check"] => codegen::run(true),
        ["public-api"] => public_api::run("current", false),
        ["public-api", "--check"] => public_api::run("current", true),
        ["public-api", name] => public_api::run(name, false),
        ["guards", "--journal", file, names @ ..] => guards::run(names, Some(Path::new(file))),
        ["guards", names @ ..] => guards::run(names, None),
        ["simulation", names @ ..] => simulation::run(simulation::Search::Clusters, names),
        ["sidecar-defects", names @ ..] => simulation::run(simulation::Search::Sidecar, names),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// The workspace's folder.
fn root() -> Result<PathBuf, Box<dyn Error>> {
    Ok(Path::new(env!("CARGO_MANIFEST_DIR")).parent().ok_or("xtask has no parent folder")?.to_owned())
}
