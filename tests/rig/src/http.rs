//! Minimal HTTP clients.

use std::{
    io::{self, Write as _},
    net::{TcpStream, ToSocketAddrs},
    time::Duration,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufStream},
    net::UnixStream,
};

const READ_MAX: Duration = Duration::from_secs(30);

/// Sends an HTTP/1.0 request on a new connection, and returns the response with its head.
pub fn get(address: impl ToSocketAddrs, path: &str) -> io::Result<String> {
    let mut socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(READ_MAX))?;
    socket.write_all(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes())?;
    io::read_to_string(socket)
}

/// A connection that sends one request after the other.
pub struct Client(BufStream<UnixStream>);

impl Client {
    /// Connects to a supervisor's socket.
    pub async fn connect(socket: &str) -> io::Result<Client> {
        Ok(Client(BufStream::new(UnixStream::connect(socket).await?)))
    }

    /// Returns the status and the body of the response.
    pub async fn ask(&mut self, method: &str, path: &str, body: &str) -> io::Result<(u16, Vec<u8>)> {
        self.ask_with_key(method, path, body, "").await
    }

    /// The same with an idempotency key.
    pub async fn ask_with_key(
        &mut self,
        method: &str,
        path: &str,
        body: &str,
        key: &str,
    ) -> io::Result<(u16, Vec<u8>)> {
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\nidempotency-key: {key}\r\n\
             content-length: {length}\r\n\r\n{body}"
        );
        self.0.write_all(request.as_bytes()).await?;
        self.0.flush().await?;
        let (mut status, mut length, mut line) = (None, None, String::new());
        loop {
            line.clear();
            if self.0.read_line(&mut line).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let text = line.trim_end().to_ascii_lowercase();
            if text.is_empty() {
                break;
            }
            status = status.or_else(|| text.split(' ').nth(1)?.parse().ok());
            length = text.strip_prefix("content-length:").map_or(length, |value| value.trim().parse::<usize>().ok());
        }
        let mut response = vec![0; length.ok_or_else(|| io::Error::other("the response has no length"))?];
        self.0.read_exact(&mut response).await?;
        Ok((status.ok_or_else(|| io::Error::other("the response has no status"))?, response))
    }
}
