//! The binary's arguments. `nodes/check` tests the service.

#[test]
fn without_its_arguments_it_names_them_and_fails() {
    let ended = std::process::Command::new(env!("CARGO_BIN_EXE_blobs")).output().unwrap();
    assert!(!ended.status.success() && String::from_utf8_lossy(&ended.stderr).contains("--listen ADDRESS"));
}
