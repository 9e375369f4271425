//! A server of the page and of events that the test chooses.

use super::overview::{activity, explanation, node, repository};
use serde_json::{Value, json};
use std::{
    io::{BufRead, BufReader, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{Arc, Mutex, PoisonError},
    thread,
};

const PAGE: &str = include_str!("../../../src/page/index.html");
const POLICY: &str = "default-src 'none'; script-src 'nonce-r4nd0m'; style-src 'nonce-r4nd0m'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

/// Serves the page under a prefix, as an application that mounts it does.
pub struct Server {
    address: String,
    state: Arc<Mutex<State>>,
}

struct State {
    event: String,
    /// The open streams; `None` while streams are refused.
    streams: Option<Vec<TcpStream>>,
}

impl Server {
    /// Starts with this overview.
    pub fn start(overview: &Value) -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("http://{}/quorate/", listener.local_addr().unwrap());
        let state = Arc::new(Mutex::new(State { event: event(overview), streams: Some(Vec::new()) }));
        let shared = Arc::clone(&state);
        // The thread ends with the process.
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let shared = Arc::clone(&shared);
                thread::spawn(move || answer(stream, &shared));
            }
        });
        Server { address, state }
    }

    /// The address of the page.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Sends an overview to every page, now and when it connects.
    pub fn send(&self, overview: &Value) {
        let mut state = self.state.lock().unwrap();
        state.event = event(overview);
        let State { event, streams } = &mut *state;
        for stream in streams.iter_mut().flatten() {
            stream.write_all(event.as_bytes()).unwrap();
        }
    }

    /// Ends all streams and refuses new ones.
    pub fn refuse_streams(&self) {
        for stream in self.state.lock().unwrap().streams.take().into_iter().flatten() {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// Accepts streams again.
    pub fn accept_streams(&self) {
        self.state.lock().unwrap().streams = Some(Vec::new());
    }
}

fn event(overview: &Value) -> String {
    let answer = json!({"v": 1, "from": "s2", "source": "memory", "age_ms": 104, "data": overview});
    format!("event: overview\ndata: {answer}\n\n")
}

/// Answers questions about the repositories `group/project-1.git` and `group/project-2.git` and the node g7.
fn found(path: &str) -> (&'static str, Value) {
    let all = ["group/project-1.git", "group/project-2.git"];
    if path.ends_with("/activity?") {
        return ("200 OK", json!({"data": activity()}));
    }
    if path.contains("/explain?") {
        return ("200 OK", json!({"data": explanation()}));
    }
    if path.contains("/by-path?") {
        let named = |pattern: &str| path.contains(&format!("pattern=*{pattern}*&"));
        let is_found = |it: &&&str| named("project") || named("ject-2") && it.contains("project-2");
        let repositories: Vec<Value> = all.iter().filter(is_found).map(|path| repository(path)).collect();
        return ("200 OK", json!({"data": {"repositories": repositories, "next": null}}));
    }
    if path.ends_with("/nodes/g7?") {
        return ("200 OK", json!({"data": [node("g7")]}));
    }
    ("404 Not Found", json!({"error": "does not exist", "retryable": false}))
}

fn answer(mut stream: TcpStream, state: &Mutex<State>) {
    let head = BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let head: Vec<String> = head.collect();
    let path = head.first().and_then(|line| line.split(' ').nth(1)).unwrap_or_default();
    let response = match path {
        "/quorate/" => {
            let page = PAGE.replace("NONCE", "r4nd0m");
            let length = page.len();
            format!(
                "HTTP/1.1 200 OK\r\ncontent-type: text/html; charset=utf-8\r\ncontent-length: {length}\r\n\
                 content-security-policy: {POLICY}\r\nconnection: close\r\n\r\n{page}"
            )
        }
        "/quorate/api/v1/events?brief=true" => {
            let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
            let State { event, streams } = &mut *state;
            if let Some(streams) = streams {
                let head = "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ncache-control: no-store\r\n\r\n";
                if stream.write_all(format!("{head}{event}").as_bytes()).is_ok() {
                    streams.push(stream);
                }
                return;
            }
            "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\nconnection: close\r\n\r\n".to_owned()
        }
        _ if path.starts_with("/quorate/api/v1/") => {
            let (status, answer) = found(path);
            let answer = answer.to_string();
            let length = answer.len();
            format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{answer}")
        }
        _ => "HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\nconnection: close\r\n\r\n".to_owned(),
    };
    let _ = stream.write_all(response.as_bytes());
}
