//! Finds the paths by which programs can name the items of a crate.

use super::{is_hidden, list_of, text, variant};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The ids of a crate's public items, by path. An item may have paths of both kinds.
#[derive(Default)]
pub(super) struct Paths {
    pub(super) documented: BTreeMap<String, Value>,
    /// The paths with `#[doc(hidden)]` on the item, on its re-export or on one of its modules.
    pub(super) hidden: BTreeMap<String, Value>,
    /// The arguments of each `walk` so far, because glob imports may form a cycle.
    visited: BTreeSet<(String, String, bool)>,
}

impl Paths {
    pub(super) fn of(described: &Value, library: &str) -> Self {
        let mut paths = Self::default();
        paths.walk(&described["index"], &described["root"], library, false);
        paths
    }

    /// Adds all public items below a module.
    fn walk(&mut self, index: &Value, module: &Value, path: &str, is_module_hidden: bool) {
        if !self.visited.insert((module.to_string(), path.to_owned(), is_module_hidden)) {
            return;
        }
        for id in list_of(&index[module.to_string()]["inner"]["module"]["items"]) {
            let item = &index[id.to_string()];
            let Some((kind, inner)) = variant(&item["inner"]) else { continue };
            let is_former_name = text(&inner["source"]).starts_with("crate::renamed");
            if item["visibility"] != "public" || kind == "impl" || is_former_name {
                continue;
            }

            let (id, name) = if kind == "use" { (&inner["id"], &inner["name"]) } else { (id, &item["name"]) };
            let is_path_hidden = is_module_hidden || is_hidden(item);
            if inner["is_glob"] == true {
                self.walk(index, id, path, is_path_hidden);
                continue;
            }

            let target = &index[id.to_string()];
            let is_path_hidden = is_path_hidden || is_hidden(target);
            let path = format!("{path}::{}", text(name));
            match variant(&target["inner"]) {
                Some(("module", _)) => self.walk(index, id, &path, is_path_hidden),
                Some(_) if is_path_hidden => drop(self.hidden.insert(path, id.clone())),
                Some(_) => drop(self.documented.insert(path, id.clone())),
                // A re-export from another crate, whose own list describes the item.
                None => {}
            }
        }
    }
}
