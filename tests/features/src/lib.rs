//! Has no code. Cargo builds a dependency again for each set of its features, and the set depends on the selected packages. This
//! dev-dependency turns on all features that the workspace uses, so that `cargo test` builds each dependency once, whatever it selects.
//!
//! `scripts/test shared-build` names the features that are missing in this package's manifest.
