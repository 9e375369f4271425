//! Puts the defects of many guards into one build, each behind a switch in the environment (mutant schemata).
//!
//! A function that a guard changes gets two bodies, `if planted { changed } else { original }`. A change elsewhere, as of a
//! constant or a migration, cannot be switched and needs a build of its own.

use crate::copy::{self, Change, Edits};
use std::{collections::BTreeMap, ops::Range, path::Path};
use syn::visit::Visit;

/// The text of PostgreSQL's functions, and the Rust statement that assembles it.
const SQL_FUNCTIONS: &str = "migrations/postgres/functions/";
const ASSEMBLER: &str = "src/store/postgres/migrations/functions.rs";
const ASSEMBLY: &str = "let texts: String = FILES.iter().map(|(_, text)| *text).collect();";

/// The changed function bodies of all guards that can be switched.
#[derive(Default)]
pub struct Switches {
    /// By file, then by the index of the function in it: the `if` branches that precede the original body.
    branches: BTreeMap<String, BTreeMap<usize, String>>,
}

impl Switches {
    /// Adds a guard's edits. Returns false, and adds nothing, unless they change only bodies of functions.
    pub fn try_add(&mut self, root: &Path, name: &str, edits: &Edits) -> Result<bool, String> {
        let mut changed = Vec::new();
        for (file, edited) in without_sql_functions(root, edits)? {
            if !file.ends_with(".rs") {
                return Ok(false);
            }
            let original = copy::read(root, &file)?;
            let Some(bodies) = changed_bodies(&original, &edited).map_err(|error| format!("{file}: {error}"))? else {
                return Ok(false);
            };
            changed.extend(bodies.into_iter().map(|(index, body)| (file.clone(), index, body.to_owned())));
        }

        for (file, index, body) in changed {
            let branches = self.branches.entry(file).or_default().entry(index).or_default();
            branches.push_str(&format!("if {} {body} else ", copy::is_planted(name)));
        }
        Ok(true)
    }

    /// The files with all switches in them.
    pub fn edits(&self, root: &Path) -> Result<Edits, String> {
        let mut edits = Edits::new();
        for (file, functions) in &self.branches {
            let mut text = copy::read(root, file)?;
            let bodies = bodies(&text).map_err(|error| format!("{file}: {error}"))?;
            // From the end, so that the ranges of earlier bodies stay valid.
            for (index, branches) in functions.iter().rev() {
                let body = bodies[*index].clone();
                let switched = format!("{{ {branches}{} }}", &text[body.clone()]);
                text.replace_range(body, &switched);
            }
            edits.insert(file.clone(), text);
        }
        Ok(edits)
    }
}

/// Turns each edit of PostgreSQL's functions into one of the Rust function that returns their text, where it can be switched.
fn without_sql_functions(root: &Path, edits: &Edits) -> Result<Edits, String> {
    let (sql, mut others): (Edits, Edits) =
        edits.clone().into_iter().partition(|(file, _)| file.starts_with(SQL_FUNCTIONS));
    for (file, edited) in sql {
        let original = copy::read(root, &file)?;
        let replace = format!("{ASSEMBLY} let texts = texts.replace({original:?}, {edited:?});");
        Change { file: ASSEMBLER.to_owned(), find: ASSEMBLY.to_owned(), replace }.apply(root, &mut others)?;
    }
    Ok(others)
}

/// The bodies in `edited` that differ from those in `original`, with their indexes. `None`: something else differs.
fn changed_bodies<'a>(original: &str, edited: &'a str) -> syn::Result<Option<Vec<(usize, &'a str)>>> {
    let before = bodies(original)?;
    let after = bodies(edited)?;
    if around(original, &before) != around(edited, &after) {
        return Ok(None);
    }

    let pairs = before.into_iter().zip(after).map(|(before, after)| (&original[before], &edited[after]));
    let changed = pairs.enumerate().filter(|(_, (before, after))| before != after);
    Ok(Some(changed.map(|(index, (_, after))| (index, after)).collect()))
}

/// The pieces of the text before, between and after the bodies.
fn around<'a>(text: &'a str, bodies: &[Range<usize>]) -> Vec<&'a str> {
    let starts = [0].into_iter().chain(bodies.iter().map(|body| body.end));
    let ends = bodies.iter().map(|body| body.start).chain([text.len()]);
    starts.zip(ends).map(|(start, end)| &text[start..end]).collect()
}

/// The byte ranges of the outermost function bodies that can hold a switch, with their braces, in order.
fn bodies(text: &str) -> syn::Result<Vec<Range<usize>>> {
    let mut found = Bodies(Vec::new());
    found.visit_file(&syn::parse_file(text)?);
    Ok(found.0)
}

struct Bodies(Vec<Range<usize>>);

impl Bodies {
    fn add(&mut self, signature: &syn::Signature, body: &syn::Block) {
        // A constant function cannot read the environment, and the branches of `impl Trait` would have different types.
        let mut output = OpaqueType(false);
        output.visit_return_type(&signature.output);
        if signature.constness.is_none() && !output.0 {
            self.0.push(body.brace_token.span.join().byte_range());
        }
    }
}

impl Visit<'_> for Bodies {
    fn visit_item_fn(&mut self, function: &syn::ItemFn) {
        self.add(&function.sig, &function.block);
    }

    fn visit_impl_item_fn(&mut self, function: &syn::ImplItemFn) {
        self.add(&function.sig, &function.block);
    }

    fn visit_trait_item_fn(&mut self, function: &syn::TraitItemFn) {
        if let Some(body) = &function.default {
            self.add(&function.sig, body);
        }
    }
}

/// Whether the visited type contains `impl Trait`.
struct OpaqueType(bool);

impl Visit<'_> for OpaqueType {
    fn visit_type_impl_trait(&mut self, _: &syn::TypeImplTrait) {
        self.0 = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs, process::Command};

    const PROGRAM: &str = r#"
        const LIMIT: u32 = 1;
        const fn early() -> u32 { 2 }
        fn lazy() -> impl Iterator<Item = u32> { 3..4 }
        // Offsets are in bytes: µs.
        struct Node;
        impl Node { fn first() -> u32 { 10 + 20 } }
        fn main() { print!("{} {}", Node::first(), 40); }
    "#;

    /// Tries to add a guard for each replacement, named after its new text. Returns which were added.
    fn plant(root: &Path, switches: &mut Switches, replacements: &[(&str, &str)]) -> Vec<bool> {
        fs::write(root.join("main.rs"), PROGRAM).unwrap();
        let add = |(find, replace): &(&str, &str)| {
            let edits = Edits::from([("main.rs".to_owned(), PROGRAM.replace(find, replace))]);
            switches.try_add(root, replace, &edits).unwrap()
        };
        replacements.iter().map(add).collect()
    }

    #[test]
    fn one_build_has_only_the_defect_that_the_environment_names() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let mut switches = Switches::default();
        assert_eq!(plant(root, &mut switches, &[("10", "11"), ("20", "22"), ("40", "44")]), [true; 3]);

        fs::write(root.join("main.rs"), &switches.edits(root).unwrap()["main.rs"]).unwrap();
        let rustc =
            Command::new("rustc").arg("--edition=2024").arg(root.join("main.rs")).arg("--out-dir").arg(root).output();
        assert!(rustc.as_ref().unwrap().status.success(), "{rustc:?}");
        for (defect, expected) in [("", "30 40"), ("11", "31 40"), ("22", "32 40"), ("44", "30 44")] {
            let output = Command::new(root.join("main")).env(copy::VARIABLE, defect).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{defect}");
        }
    }

    #[test]
    fn constants_signatures_and_opaque_types_are_not_switched() {
        let directory = tempfile::tempdir().unwrap();
        let mut switches = Switches::default();
        let replacements = [("= 1", "= 0"), ("{ 2 }", "{ 0 }"), ("3..4", "3..5"), ("first", "second")];
        assert_eq!(plant(directory.path(), &mut switches, &replacements), [false; 4]);
        assert!(switches.edits(directory.path()).unwrap().is_empty());
    }
}
