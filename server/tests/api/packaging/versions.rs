//! A release has one number, so that operators can tell a half-upgraded cluster from a uniform one.

use super::read;

#[test]
fn all_packages_and_manifests_have_the_version_of_the_binary() {
    let version = env!("CARGO_PKG_VERSION");
    let package = format!("version = \"{version}\"");
    let inherited = "version.workspace = true".to_owned();
    let image = format!("image: quorate:{version}");
    for (file, expected) in [
        ("Cargo.toml", &package),
        ("examples/blobs/Cargo.toml", &inherited),
        ("files/Cargo.toml", &inherited),
        ("router/Cargo.toml", &inherited),
        ("sidecar/Cargo.toml", &inherited),
        ("nodes/python/pyproject.toml", &package),
        ("packaging/helm/quorate/Chart.yaml", &format!("version: {version}")),
        ("packaging/helm/quorate/Chart.yaml", &format!("appVersion: {version}")),
        ("packaging/helm/etcd.yaml", &image),
        ("packaging/helm/notes.yaml", &image),
        ("packaging/kubernetes/quorate.yaml", &image),
    ] {
        assert!(read(file).lines().any(|line| line.trim() == expected), "{file} lacks `{expected}`");
    }
}
