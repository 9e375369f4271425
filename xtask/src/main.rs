//! Development tasks whose dependencies the crate should not have: `codegen`, `guards` and `simulation`, which check tests and the
//! simulation against known defects, and `public-api`.

mod codegen;
mod copy;
mod guards;
mod public_api;
mod simulation;

use std::{
    error::Error,
    io,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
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

/// Whether `name` begins with one of the names on the command line, or there are none.
fn is_selected(name: &str, prefixes: &[&str]) -> bool {
    prefixes.is_empty() || prefixes.iter().any(|prefix| name.starts_with(prefix))
}

/// Does the work for each item, in any order. Uses two threads for each core, because many tests wait half of the time.
fn in_parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> io::Result<R> + Sync) -> io::Result<Vec<R>> {
    let next = AtomicUsize::new(0);
    let take = || items.get(next.fetch_add(1, Ordering::Relaxed));
    let worker = || std::iter::from_fn(take).map(&work).collect::<Vec<_>>();
    let count = 2 * thread::available_parallelism()?.get();
    thread::scope(|scope| {
        let workers: Vec<_> = (0..count).map(|_| scope.spawn(worker)).collect();
        let results = |worker: thread::ScopedJoinHandle<_>| worker.join().expect("a worker has panicked");
        workers.into_iter().flat_map(results).collect()
    })
}
