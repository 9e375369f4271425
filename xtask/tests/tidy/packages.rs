//! No package compiles a file of another one: it depends on that package instead.

use std::{fs, sync::LazyLock};

/// The directories of the packages beside the supervisor.
pub(crate) fn members() -> impl Iterator<Item = &'static str> {
    static MANIFEST: LazyLock<String> = LazyLock::new(|| fs::read_to_string(crate::root().join("Cargo.toml")).unwrap());
    let (_, list) = MANIFEST.split_once("members = [").unwrap();
    list.split_once(']').unwrap().0.split('"').skip(1).step_by(2).filter(|member| *member != ".")
}

fn package_of(path: &str) -> Option<&'static str> {
    members().find(|member| path.strip_prefix(member).is_some_and(|rest| rest.starts_with('/')))
}

/// A problem for each file of another package that this one includes.
pub(crate) fn outside(path: &str, text: &str) -> Vec<String> {
    let starts = ["#[path = ", "include!(", "include_str!(", "include_bytes!("];
    let included = starts.iter().flat_map(|start| text.split(start).skip(1));
    let included = included.filter_map(|rest| rest.strip_prefix('"')?.split('"').next());
    let is_outside = |included: &&str| {
        let mut parts: Vec<&str> = path.split('/').collect();
        parts.pop();
        for part in included.split('/') {
            if part == ".." {
                parts.pop();
            } else {
                parts.push(part);
            }
        }
        package_of(&parts.join("/")) != package_of(path)
    };
    included.filter(is_outside).map(|included| format!("`{included}` belongs to another package")).collect()
}
