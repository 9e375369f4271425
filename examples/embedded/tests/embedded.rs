//! Runs the example on PostgreSQL, and calls its own routes and the mounted API.

use quorate::testing::storage_node::StorageNode;
use quorate_test_postgres::server::Server;
use quorate_test_rig::{Site, http};
use std::{
    fs,
    io::{Write, read_to_string},
    net::TcpStream,
    process::Command,
};

#[test]
fn the_application_and_its_supervisor_share_a_database_through_a_restart() {
    let mut database = Server::new();
    database.control("start");
    let node = StorageNode::start();
    let site = Site::new();
    let storage =
        format!("[[virtual_storage]]\nname = 'v'\nnode = [{{ storage = 'g1', address = '{}' }}]", node.address());
    fs::write(site.file("s1"), format!("name = 's1'\ndatabase.url = '{}'\n{storage}", database.url())).unwrap();
    let start = || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-embedded-example"));
        site.start(
            "s1",
            command.env("DATABASE_URL", database.url()).arg(site.file("s1")).arg(site.address("s1").to_string()),
        );
    };
    let get = |path| http::get(site.address("s1"), path).unwrap();

    start();
    let mut put = TcpStream::connect(site.address("s1")).unwrap();
    put.write_all(b"PUT /project/group/a.git HTTP/1.0\r\nContent-Length: 3\r\n\r\nada").unwrap();
    assert!(read_to_string(put).unwrap().ends_with("created\n"));
    assert_eq!(site.stop("s1"), Some(0));

    start();
    site.until_ready("s1", || get("/project/group/a.git").contains("of ada, on g1"));
    assert!(get("/project/unknown.git").starts_with("HTTP/1.0 404"));
    assert!(get("/quorate/").contains("<title>") && get("/quorate/api/v1/status").contains("\"v\":1"));
    drop(node);
    site.until_ready("s1", || get("/notice").ends_with("down: g1"));
}
