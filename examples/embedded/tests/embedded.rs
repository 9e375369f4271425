//! Runs the example and asks its own route and the mounted API.

use std::{
    fs,
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

const LIMIT: Duration = Duration::from_secs(60);

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn get(port: u16, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}

#[test]
fn the_application_serves_its_own_route_and_the_mounted_page() {
    let folder = tempfile::tempdir().unwrap();
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let file = folder.path().join("quorate.toml");
    let text = format!(
        "name = \"s1\"\ndatabase.url = \"sqlite:{}\"\n[[virtual_storage]]\nname = \"v\"\n\
         node = [{{ storage = \"g1\", address = \"tcp://127.0.0.1:1\" }}]\n",
        folder.path().join("q.db").display()
    );
    fs::write(&file, text).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-embedded-example"));
    let child = command.arg(file).arg(format!("127.0.0.1:{port}")).stdout(Stdio::null()).spawn().unwrap();
    let _running = Running(child);
    let began = Instant::now();
    let page = loop {
        match get(port, "/quorate/") {
            Some(page) => break page,
            None => assert!(began.elapsed() < LIMIT, "the application does not answer"),
        }
        std::thread::park_timeout(Duration::from_millis(20));
    };
    assert!(page.starts_with("HTTP/1.1 200") && page.contains("<title>"), "{page}");
    assert!(get(port, "/quorate/api/v1/status").unwrap().contains("\"v\":1"));
    let unknown = get(port, "/project/unknown.git").unwrap();
    assert!(unknown.starts_with("HTTP/1.1 404") && unknown.contains("repository not found"), "{unknown}");
}
