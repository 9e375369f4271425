//! Statements that use each public item.

use super::{
    is_hidden, list_of,
    names::{Names, Scope, tuple},
    paths::Paths,
    text, variant,
};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
};

/// May get fields, although programs could name all of them: see the rule in `CONTRIBUTING.md`.
const MAY_GROW: &str = "quorate::Config";
/// Traits that the compiler implements by itself and that programs rely on.
const AUTO_TRAITS: &[&str] = &["Send", "Sync"];
/// Traits that no program names.
const UNUSED_TRAITS: [&str; 4] = [
    "std::clone::TrivialClone",
    "std::ops::drop::Drop",
    "std::marker::StructuralPartialEq",
    "utoipa::__dev::ComposeSchema",
];

/// The statements of a crate, one on each line.
#[derive(Default)]
pub(super) struct Listing {
    /// The statements that a release promises.
    pub(super) listed: String,
    /// The statements for each hidden type, by path, in case a documented signature uses it. They leave out its methods.
    pub(super) hidden: BTreeMap<String, String>,
}

pub(super) fn list(described: &Value, library: &str) -> Listing {
    let paths = Paths::of(described, library);
    let names = Names::new(described, &[&paths.documented, &paths.hidden]);
    // The documentation shows no implementation of a trait that names a hidden item.
    let documented_names = Names::new(described, &[&paths.documented]);

    let mut listing = Listing::default();
    for (path, id) in paths.documented.iter().chain(&paths.hidden) {
        let is_documented = paths.documented.contains_key(path);
        let into = if is_documented { &mut listing.listed } else { listing.hidden.entry(path.clone()).or_default() };
        let _ = writeln!(into, "use {path} as _;");

        // An item with several paths needs only one description.
        let Some((item, kind, inner)) = names.item(id).filter(|_| names.preferred(id) == path) else { continue };
        match kind {
            "function" => function(&names, path, inner, &[], "", into),
            "constant" => {
                let ty = names.ty(&inner["type"], Scope::of(""));
                let _ = writeln!(into, "let _: {} = {path};", ty.as_deref().unwrap_or("_"));
            }
            "struct" | "enum" => {
                shape(&names, path, (item, kind, inner), into);
                implementations(&documented_names, path, id, inner, into);
                if is_documented {
                    methods(&names, inner, into);
                }
            }
            "trait" if is_documented => trait_(&names, path, inner, into),
            _ => {}
        }
    }
    listing
}

/// All inherent methods and constants of a type.
fn methods(names: &Names<'_>, of: &Value, into: &mut String) {
    for implementation in list_of(&of["impls"]).filter_map(|id| names.item(id)) {
        let (block, _, implementation) = implementation;
        if !implementation["trait"].is_null() || is_hidden(block) {
            continue;
        }
        let Some(own) = names.ty(&implementation["for"], Scope::of("")) else { continue };
        for (item, kind, inner) in list_of(&implementation["items"]).filter_map(|id| names.item(id)) {
            let path = format!("<{own}>::{}", text(&item["name"]));
            if item["visibility"] != "public" || is_hidden(item) {
                continue;
            }
            if kind == "function" {
                function(names, &path, inner, &[&implementation["generics"]], &own, into);
            } else if kind == "assoc_const" && list_of(&implementation["generics"]["params"]).next().is_none() {
                let _ = writeln!(into, "let _ = {path};");
            }
        }
    }
}

/// A function with the same signature that calls this one.
fn function(names: &Names<'_>, path: &str, function: &Value, outer: &[&Value], own: &str, into: &mut String) {
    let called = call(names, path, function, outer, own, &[]);
    let _ = match called {
        Some(called) => writeln!(into, "{{ {called} }}"),
        // A type of its signature has no public name.
        None => writeln!(into, "let _ = {path};"),
    };
}

fn call(
    names: &Names<'_>,
    path: &str,
    function: &Value,
    outer: &[&Value],
    own: &str,
    also: &[String],
) -> Option<String> {
    let inputs = &function["sig"]["inputs"];
    // What is elided in the answer borrows from `self`, which is an argument like the others here.
    let is_method = inputs[0][0] == "self" && inputs[0][1]["borrowed_ref"].is_object();
    let elided = match inputs[0][1]["borrowed_ref"]["lifetime"].as_str() {
        Some(name) if is_method && name != "'_" => name,
        _ if is_method => "'own",
        _ => "",
    };
    let (scope, borrowing) = (Scope::of(own), Scope { own, elided });
    let (mut parameters, conditions) = names.generics(&[outer, &[&function["generics"]]].concat(), scope)?;
    parameters.splice(0..0, (elided == "'own").then(|| elided.to_owned()));
    parameters.extend(also.iter().cloned());
    let mut arguments = Vec::new();
    for (position, input) in list_of(inputs).enumerate() {
        let scope = if position == 0 && is_method { borrowing } else { scope };
        arguments.push(format!("a{position}: {}", names.ty(&input[1], scope)?));
    }
    let passed: Vec<_> = (0..arguments.len()).map(|position| format!("a{position}")).collect();
    let (is_async, waits) = if function["header"]["is_async"] == true { ("async ", ".await") } else { ("", "") };
    let output = names.output(&function["sig"]["output"], borrowing)?;
    let parameters = if parameters.is_empty() { String::new() } else { format!("<{}>", parameters.join(", ")) };
    let (arguments, passed) = (arguments.join(", "), passed.join(", "));
    Some(format!("{is_async}fn call{parameters}({arguments}){output}{conditions} {{ {path}({passed}){waits} }}"))
}

/// Takes a struct or enum apart, with the types of its fields. One whose fields are all public may also be built by
/// programs, so it must not get another field.
fn shape(names: &Names<'_>, path: &str, (item, kind, inner): (&Value, &str, &Value), into: &mut String) {
    let Some((parameters, conditions)) = names.generics(&[&inner["generics"]], Scope::of("")) else { return };
    let own: Vec<_> = parameters.iter().map(|one| argument(one)).collect();
    let bracketed = |all: &[String]| if all.is_empty() { String::new() } else { format!("<{}>", all.join(", ")) };
    let mut arms = Vec::new();
    if kind == "struct" {
        if inner["kind"] == "unit" {
            return;
        }
        arms.extend(fields(names, path, item, &inner["kind"]));
    } else {
        let variants = list_of(&inner["variants"]).filter_map(|id| names.item(id));
        let (hidden, documented): (Vec<_>, Vec<_>) = variants.partition(|(variant, ..)| is_hidden(variant));
        for (variant, _, inner) in documented {
            let path = format!("{path}::{}", text(&variant["name"]));
            arms.push(
                fields(names, &path, variant, &inner["kind"]).unwrap_or_else(|| format!("{path} {{ .. }} => {{}}")),
            );
        }
        if is_open(item) || inner["has_stripped_variants"] == true || !hidden.is_empty() {
            arms.push("_ => {}".to_owned());
        }
    }
    if !arms.is_empty() {
        let (parameters, own) = (bracketed(&parameters), bracketed(&own));
        let arms = arms.join(" ");
        let _ =
            writeln!(into, "{{ fn take{parameters}(it: &mut {path}{own}){conditions} {{ match it {{ {arms} }} }} }}");
    }
}

/// The name of a parameter such as `C: Clone` or `const N: usize`.
fn argument(parameter: &str) -> String {
    let name = parameter.split(':').next().unwrap_or_default();
    name.trim_start_matches("const ").to_owned()
}

fn is_open(item: &Value) -> bool {
    item["attrs"].to_string().contains("non_exhaustive")
}

/// One arm of a `match`. `None`: it has no public fields.
fn fields(names: &Names<'_>, path: &str, item: &Value, kind: &Value) -> Option<String> {
    let (kind, inner) = variant(kind).unwrap_or(("plain", kind));
    let ids = if kind == "tuple" { inner } else { &inner["fields"] };
    let (mut patterns, mut bound, mut types) = (Vec::new(), Vec::new(), Vec::new());
    let mut rest = is_open(item) || inner["has_stripped_fields"] == true || path == MAY_GROW;
    for (position, id) in list_of(ids).enumerate() {
        let field = names.item(id).filter(|(field, ..)| field["visibility"] != "crate" && !is_hidden(field));
        let Some((field, _, ty)) = field else {
            rest = true;
            continue;
        };
        let name = format!("f{position}");
        patterns.push(format!("{}: {name}", text(&field["name"])));
        types.push(format!("&mut {}", names.ty(ty, Scope::of("")).unwrap_or_else(|| "_".to_owned())));
        bound.push(name);
    }
    if patterns.is_empty() && rest {
        return None;
    }
    let pattern = patterns.into_iter().chain(rest.then(|| "..".to_owned())).collect::<Vec<_>>().join(", ");
    Some(format!("{path} {{ {pattern} }} => {{ let _: {} = {}; }}", tuple(&types), tuple(&bound)))
}

/// The traits that a type without parameters implements.
fn implementations(names: &Names<'_>, path: &str, id: &Value, of: &Value, into: &mut String) {
    let is_plain = |generics: &Value| list_of(&generics["params"]).all(|one| one["kind"].get("lifetime").is_some());
    if !is_plain(&of["generics"]) {
        return;
    }
    let mut all = BTreeSet::new();
    for (_, _, inner) in list_of(&of["impls"]).filter_map(|id| names.item(id)) {
        let (of, name) = (&inner["trait"], text(&inner["trait"]["path"]));
        // Implementations for other types are listed, too, if their trait names this one.
        let is_own = inner["for"]["resolved_path"]["id"] == *id && inner["blanket_impl"].is_null();
        let is_known = inner["is_synthetic"] == false || AUTO_TRAITS.contains(&name);
        if of.is_null() || !is_own || !is_known || inner["is_negative"] == true || !is_plain(&inner["generics"]) {
            continue;
        }
        let lifetimes = list_of(&inner["generics"]["params"]).map(|one| text(&one["name"]));
        let lifetimes: Vec<_> = lifetimes.filter(|name| !name.starts_with("'_")).chain(["'any"]).collect();
        // The stores need diesel's traits on public types, and no release promises them.
        let is_promised = |name: &String| !UNUSED_TRAITS.contains(&name.as_str()) && !name.starts_with("diesel::");
        let name = names.path(of, Scope { own: path, elided: "'any" }).filter(is_promised);
        let ranked = |name: String| format!("for<{}> {name}", lifetimes.join(", "));
        all.extend(name.map(|name| if name.contains('\'') { ranked(name) } else { name }));
    }
    let all = all.into_iter().collect::<Vec<_>>().join(" + ");
    if !all.is_empty() {
        let _ = writeln!(into, "{{ fn is<T: {all}>() {{}} is::<{path}>(); }}");
    }
}

/// Implements a trait with only the methods that it requires, and calls each of its documented methods.
fn trait_(names: &Names<'_>, path: &str, inner: &Value, into: &mut String) {
    let items: Vec<_> = list_of(&inner["items"]).filter_map(|id| names.item(id)).collect();
    let Some((mut parameters, conditions)) = names.generics(&[&inner["generics"]], Scope::of("Self")) else { return };
    if items.is_empty() {
        return;
    }
    let own: Vec<_> = parameters.iter().map(|one| argument(one)).collect();
    let of = if own.is_empty() { path.to_owned() } else { format!("{path}<{}>", own.join(", ")) };
    let (mut types, mut body) = (Vec::new(), String::new());
    for (item, kind, inner) in &items {
        let name = text(&item["name"]);
        if *kind == "assoc_type" {
            parameters
                .push(format!("{name}: {}", names.bounds(&inner["bounds"], Scope::of("Self")).unwrap_or_default()));
            types.push(name.to_owned());
            let _ = write!(body, " type {name} = {name};");
        } else if *kind == "function" && inner["has_body"] == false {
            let Some(signature) = required(names, name, inner) else { return };
            let _ = write!(body, " {signature} {{ loop {{}} }}");
        }
    }
    let parameters = if parameters.is_empty() { String::new() } else { format!("<{}>", parameters.join(", ")) };
    let _ = writeln!(
        into,
        "{{ struct Own<T>(std::marker::PhantomData<fn() -> T>); impl{parameters} {of} for Own<{}>{conditions} {{{body} }} }}",
        tuple(&types)
    );
    for (item, _, function) in items.iter().filter(|(item, kind, _)| *kind == "function" && !is_hidden(item)) {
        let path = format!("<S as {of}>::{}", text(&item["name"]));
        let sized = if inner["is_dyn_compatible"] == true { " + ?Sized" } else { "" };
        let called = call(names, &path, function, &[&inner["generics"]], "S", &[format!("S: {of}{sized}")]);
        let _ = writeln!(into, "{{ {} }}", called.unwrap_or_default());
    }
}

/// The signature of a method that a trait requires.
fn required(names: &Names<'_>, name: &str, function: &Value) -> Option<String> {
    let scope = Scope::of("Self");
    let (parameters, conditions) = names.generics(&[&function["generics"]], scope)?;
    let parameters = if parameters.is_empty() { String::new() } else { format!("<{}>", parameters.join(", ")) };
    let mut arguments = Vec::new();
    for (position, input) in list_of(&function["sig"]["inputs"]).enumerate() {
        let name = if input[0] == "self" { "self".to_owned() } else { format!("a{position}") };
        arguments.push(format!("{name}: {}", names.ty(&input[1], scope)?));
    }
    let is_async = if function["header"]["is_async"] == true { "async " } else { "" };
    let output = names.output(&function["sig"]["output"], scope)?;
    Some(format!("{is_async}fn {name}{parameters}({}){output}{conditions}", arguments.join(", ")))
}
