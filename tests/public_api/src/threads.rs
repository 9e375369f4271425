//! The auto traits of generic types and of futures, which the generated lists leave out.

use quorate::{
    Config, Ports, Supervisor, actors::NodeHandle, rules::settings::Profile, store::memory::MemoryStore,
    testing::probe::ScriptedTransport,
};

fn a_handle_goes_to_any_thread() {
    fn sent<T: Send + Sync + Clone>() {}
    sent::<Supervisor>();
    sent::<NodeHandle<u64>>();
}

fn a_start_can_move_to_another_thread() {
    fn sent<T: Send>(_: T) {}
    let config = || Config::new(Profile::Default, "sqlite:never-opened.db");
    sent(Supervisor::start(config()));
    let ports = Ports::new(std::sync::Arc::new(MemoryStore::default()), ScriptedTransport::default());
    sent(Supervisor::assemble(config(), ports));
}
