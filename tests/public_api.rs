//! The public API, and properties of its types on which programs rely.

/// The current public API, listed by `cargo run -p xtask -- public-api`.
#[path = "public_api/current.rs"]
#[rustfmt::skip]
mod current;
/// The public API of the first release. It must always compile.
#[path = "public_api/9d2547b.rs"]
#[rustfmt::skip]
#[allow(unreachable_patterns, reason = "`StoreOp` may get variants")]
mod first_release;
/// The public API of the second release. It must always compile.
#[path = "public_api/0a44549.rs"]
#[rustfmt::skip]
mod second_release;
/// The public API of the third release. It must always compile.
#[path = "public_api/1211aaa7.rs"]
#[rustfmt::skip]
mod third_release;
/// The public API of the fourth release. It must always compile.
#[path = "public_api/da580a7b.rs"]
#[rustfmt::skip]
mod fourth_release;

use quorate::{
    Config, Ports, Supervisor, actors::NodeHandle, rules::settings::Profile, store::memory::MemoryStore,
    testing::probe::ScriptedTransport,
};

#[test]
fn a_handle_goes_to_any_thread() {
    fn sent<T: Send + Sync + Clone>() {}
    sent::<Supervisor>();
    sent::<NodeHandle<u64>>();
}

#[test]
fn a_start_can_move_to_another_thread() {
    fn sent<T: Send>(_: T) {}
    let config = || Config::new(Profile::Default, "sqlite:never-opened.db");
    sent(Supervisor::start(config()));
    let ports = Ports::new(std::sync::Arc::new(MemoryStore::default()), ScriptedTransport::default());
    sent(Supervisor::assemble(config(), ports));
}
