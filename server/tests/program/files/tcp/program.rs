//! The TCP program of these tests, in this test binary. The first line of a connection says what it does.

use rustix::process::{Signal, getpid, kill_process};
use std::{env, fs, io::Write as _, path::Path, time::Duration};
use tokio::{
    io::{self, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpSocket, TcpStream},
    time::timeout,
};

static MEBIBYTE: [u8; 1 << 20] = [0; 1 << 20];

/// What follows `--files --`.
pub(super) fn command() -> Vec<String> {
    let binary = env::current_exe().unwrap();
    let start = ["env", "LINES_DIR={dir}", "LINES_PORTS={port} {port:extra} {port:secret}", binary.to_str().unwrap()];
    start.into_iter().chain(["--exact", "files::tcp::program::main", "--nocapture"]).map(str::to_owned).collect()
}

/// As a test it does nothing.
#[tokio::test]
async fn main() {
    let Ok(ports) = env::var("LINES_PORTS") else { return };
    for (port, name) in ports.split(' ').zip(["main", "extra", "secret"]) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(format!("127.0.0.1:{port}").parse().unwrap()).unwrap();
        let listener = socket.listen(4_096).unwrap();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(serve(socket, name));
            }
        });
    }
    std::future::pending().await
}

async fn serve(mut socket: TcpStream, port: &str) -> io::Result<()> {
    let (reader, mut writer) = socket.split();
    let mut reader = BufReader::new(reader);
    let mut line = String::new();
    reader.read_line(&mut line).await?;
    let journal = Path::new(&env::var_os("LINES_DIR").unwrap()).join("journal");
    let append = |text: &str| fs::File::options().append(true).create(true).open(&journal)?.write_all(text.as_bytes());

    let response = match line.trim().split_once(' ').unwrap_or((line.trim(), "")) {
        ("append", text) => append(text).map(|()| "ok".to_owned())?,
        ("append-silently", text) => append(text).map(|()| std::future::pending())?.await,
        ("journal", _) => fs::read_to_string(&journal).unwrap_or_default(),
        ("port", _) => port.to_owned(),
        ("echo", _) => return io::copy(&mut reader, &mut writer).await.map(drop).or_else(|_| append("reset")),
        ("count", _) => io::copy(&mut reader, &mut io::sink()).await?.to_string(),
        ("mebibytes", count) => {
            for _ in 0..count.parse().unwrap() {
                writer.write_all(&MEBIBYTE).await?;
            }
            String::new()
        }
        // As a server does with a write timeout.
        ("give-up", _) => {
            while let Ok(written) = timeout(Duration::from_secs(2), writer.write(&MEBIBYTE)).await {
                _ = written?;
            }
            super::reset(socket);
            return append("gave up");
        }
        ("crash", _) => {
            writer.write_all(b"h").await?;
            reader.read_u8().await?;
            return crash_slowly(socket);
        }
        // The file counts the probes.
        ("GET", _) if let Ok(mut marker) = fs::File::options().append(true).open("not-ready") => {
            marker.write_all(b".")?;
            "HTTP/1.1 503 Later\r\n\r\n".to_owned()
        }
        ("GET", _) => "HTTP/1.1 204 No Content\r\n\r\n".to_owned(),
        _ => line,
    };
    writer.write_all(response.as_bytes()).await
}

/// The kernel closes the socket first, and then takes its time to free a large file in memory.
fn crash_slowly(socket: TcpStream) -> io::Result<()> {
    let memory = rustix::fs::memfd_create("ballast", rustix::fs::MemfdFlags::empty())?;
    rustix::fs::fallocate(&memory, rustix::fs::FallocateFlags::empty(), 0, 1 << 29)?;
    let _released_first = rustix::io::fcntl_dupfd_cloexec(&socket, 500)?;
    Ok(kill_process(getpid(), Signal::KILL)?)
}
