//! `cargo run -p quorate-blobs -- --name g1 --listen 127.0.0.1:2305 --data DIRECTORY` starts one node.

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [_, name, _, listen, _, data] = arguments.as_slice() else {
        return Err("usage: --name NAME --listen ADDRESS --data DIRECTORY".into());
    };
    quorate_blobs::serve(name.parse()?, listen.parse()?, data.as_ref()).await
}
