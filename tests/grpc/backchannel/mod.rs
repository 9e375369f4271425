//! Backchannels and sidechannels over real sockets, in real time.

mod calling;
mod handshakes;
mod limits;
mod multiplexing;
mod plain_clients;
mod sidechannels;
mod tls;
mod wire;
mod wire_format;
mod world;
