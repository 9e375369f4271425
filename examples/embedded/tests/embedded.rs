//! Runs the example and asks its own route and the mounted API.

use quorate_test_rig::{Site, http};
use std::{fs, process::Command};

#[test]
fn the_application_serves_its_own_route_and_the_mounted_page() {
    let site = Site::new();
    let database = site.path("q.db");
    let text =
        format!("name = 's1'\ndatabase.url = 'sqlite:{}'\n{}", database.display(), site.virtual_storage("v", &["g1"]));
    fs::write(site.file("s1"), text).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-embedded-example"));
    site.start("s1", command.arg(site.file("s1")).arg(site.address("s1").to_string()));

    let get = |path| http::get(site.address("s1"), path);
    let page = get("/quorate/").unwrap();
    assert!(page.starts_with("HTTP/1.0 200") && page.contains("<title>"), "{page}");
    assert!(get("/quorate/api/v1/status").unwrap().contains("\"v\":1"));
    let unknown = get("/project/unknown.git").unwrap();
    assert!(unknown.starts_with("HTTP/1.0 404") && unknown.contains("repository not found"), "{unknown}");
}
