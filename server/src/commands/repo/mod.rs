//! `quorate repo`

pub(super) mod add;
pub(super) mod backup;
pub(super) mod copied;
pub(super) mod import;
pub(super) mod list;
pub(super) mod move_replica;
pub(super) mod outdated;
pub(super) mod remove;
pub(super) mod remove_replica;
pub(super) mod rename;
pub(super) mod restore;
pub(super) mod resync;
