//! The program of these tests: the blob service, in this test binary. It never calls `msync`.
//!
//! `Put` appends to the file that its key names, so a duplicate shows, and `Get` reads that file. Keys with a colon do other things: see
//! [`put`].

use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use quorate_blobs::proto::{
    Blob, GetRequest, ListRequest, PutReply,
    blobs_server::{Blobs, BlobsServer},
};
use rustix::mm::{self, MapFlags, MprotectFlags, ProtFlags};
use std::{
    env,
    fs::{self, File, Permissions},
    io::{self, BufRead as _, BufReader, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    ptr,
    sync::Mutex,
    thread,
};
use tonic::{Request, Response, Status, transport::Server};

const ARGUMENTS: [&str; 3] = ["--exact", "files::program::main", "--nocapture"];

/// What follows `--files --`, with this copy of the test binary.
pub(crate) fn command(binary: &Path) -> Vec<String> {
    let words = ["env", "BLOBS_DIR={dir}", "BLOBS_LISTEN={listen}", binary.to_str().unwrap()];
    words.into_iter().chain(ARGUMENTS).map(str::to_owned).collect()
}

/// As a test it does nothing.
#[tokio::test]
async fn main() {
    if let Ok(key) = env::var("BLOBS_CHILD") {
        write_mapped("open", &path(&key), env::var("BLOBS_DATA").unwrap().as_bytes()).unwrap();
        eprintln!("written");
        std::future::pending().await
    } else if let Ok(listen) = env::var("BLOBS_LISTEN") {
        Server::builder().add_service(BlobsServer::new(Service)).serve(listen.parse().unwrap()).await.unwrap();
    }
}

fn path(key: &str) -> PathBuf {
    Path::new(&env::var_os("BLOBS_DIR").unwrap()).join(key)
}

fn put(key: &str, data: &[u8]) -> io::Result<()> {
    match key.split_once(':') {
        None => File::options().append(true).create(true).open(path(key))?.write_all(data),
        // In the sidecar's working directory, with `{dir}` as $BLOBS_DIR.
        Some(("sh", script)) => {
            let output = Command::new("sh").args(["-ec", script]).output()?;
            output.status.success().then_some(()).ok_or_else(|| io::Error::other(format!("{output:?}")))
        }
        Some(("exit", code)) => std::process::exit(code.parse().unwrap()),
        Some(("many", count)) => {
            (0..count.parse().unwrap()).try_for_each(|name: u32| write_mapped("open", &path(&name.to_string()), data))
        }
        Some(("kept", count)) => append_to_kept_files(count.parse().unwrap(), data),
        Some((how @ ("child" | "killed"), _)) => {
            let mut child = Command::new("setsid");
            child.arg(env::current_exe()?).args(ARGUMENTS).stderr(Stdio::piped());
            let mut child = child.env("BLOBS_CHILD", key).env("BLOBS_DATA", str::from_utf8(data).unwrap()).spawn()?;
            BufReader::new(child.stderr.take().unwrap()).read_line(&mut String::new())?;
            if how == "killed" { child.kill() } else { Ok(()) }
        }
        Some((how, _)) => write_mapped(how, &path(key), data),
    }
}

/// The files are named by their numbers, and stay open.
fn append_to_kept_files(count: usize, data: &[u8]) -> io::Result<()> {
    static KEPT: Mutex<Vec<File>> = Mutex::new(Vec::new());
    let mut kept = KEPT.lock().unwrap();
    for name in kept.len()..count {
        kept.push(File::create_new(path(&name.to_string()))?);
    }
    kept.iter_mut().try_for_each(|file| file.write_all(data))
}

/// Writes to a shared mapping whose descriptor is closed. `how` says what happens to the mapping or its file.
fn write_mapped(how: &str, path: &Path, data: &[u8]) -> io::Result<()> {
    let first = if ["renamed", "linked"].contains(&how) { &path.with_extension("new") } else { path };
    let length = data.len();
    let file = File::options().read(true).write(true).create(true).truncate(false).open(first)?;
    file.set_len(length as u64)?;
    if how == "unreadable" {
        file.set_permissions(Permissions::from_mode(0o000))?;
    }
    // SAFETY: the mapping is new, has the length of the data, and is unmapped only after its last use.
    unsafe {
        let start = mm::mmap(ptr::null_mut(), length, ProtFlags::READ | ProtFlags::WRITE, MapFlags::SHARED, file, 0)?;
        ptr::copy_nonoverlapping(data.as_ptr(), start.cast(), length);
        match how {
            "open" | "unreadable" => {}
            "protected" => mm::mprotect(start, length, MprotectFlags::READ)?,
            "unmapped" => mm::munmap(start, length)?,
            "unmapping" => {
                let address = start as usize;
                thread::spawn(move || mm::munmap(address as _, length));
            }
            "renamed" => fs::rename(first, path)?,
            "linked" => fs::hard_link(first, path).and_then(|()| fs::remove_file(first))?,
            "deleted" => fs::remove_file(path)?,
            _ => return Err(io::ErrorKind::InvalidInput.into()),
        }
    }
    Ok(())
}

struct Service;

#[tonic::async_trait]
impl Blobs for Service {
    async fn put(&self, request: Request<Blob>) -> Result<Response<PutReply>, Status> {
        let Blob { key, data } = request.into_inner();
        let done = tokio::task::spawn_blocking(move || put(&key, &data)).await.unwrap();
        done.map(|()| PutReply {}.into()).map_err(|error| Status::failed_precondition(error.to_string()))
    }

    async fn get(&self, request: Request<GetRequest>) -> Result<Response<Blob>, Status> {
        let key = request.into_inner().key;
        Ok(Blob { data: fs::read(path(&key))?, key }.into())
    }

    type ListStream = BoxStream<'static, Result<Blob, Status>>;
    async fn list(&self, _: Request<ListRequest>) -> Result<Response<Self::ListStream>, Status> {
        let names = fs::read_dir(path(""))?.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        Ok(stream::iter(names).map(|key| Ok(Blob { key, data: Vec::new() })).boxed().into())
    }
}
