# A convenience: every recipe is a script that runs without just.

# What is there?
default:
    @just --list

# The tests that need only Rust; or `quick`, `ci`, some steps, or options of `cargo test`
test *arguments:
    scripts/test {{arguments}}

# Everything that can be checked; reads only
verify *arguments:
    scripts/verify {{arguments}}

# Everything that writes: generated code, clippy's suggestions, format
fix:
    scripts/fix
