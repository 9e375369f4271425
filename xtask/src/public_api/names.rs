//! Writes the types of rustdoc's JSON output as Rust, with paths that programs can name. `None`: it cannot be named.

use super::{list_of, text, variant};
use serde_json::Value;
use std::collections::BTreeMap;

/// Items of other crates whose module is private, or whose crate no package here names, and where they are public.
const RE_EXPORTED: &[(&str, &str)] = &[
    ("actix::address::envelope", "actix::dev"),
    ("actix::handler::MessageResponse", "actix::dev::MessageResponse"),
    ("actix::actor", "actix"),
    ("actix::address", "actix"),
    ("actix::context", "actix"),
    ("actix::handler", "actix"),
    ("actix_web::scope", "actix_web"),
    ("bytes::bytes", "tonic::codegen"),
    ("futures_core", "futures_util"),
    ("http::header::map", "http::header"),
    ("http::header::value", "http::header"),
    ("http::uri::path", "http::uri"),
    ("prost::message", "prost"),
    ("prometheus_client::registry", "quorate::telemetry::prometheus"),
    ("quorate::config::secret", "quorate::config"),
    ("quorate::fencing::store", "quorate::fencing"),
    ("quorate::rules::election::facts", "quorate::rules::election"),
    ("quorate::rules::sidecar::control", "quorate::rules::sidecar"),
    ("quorate::rules::sidecar::report", "quorate::rules::sidecar"),
    ("quorate::supervisor", "quorate"),
    ("quorate::transport::grpc::network", "quorate::transport::grpc"),
    ("quorate_router::waiting", "quorate_router"),
    ("serde_core", "serde"),
    ("std::collections::btree::map", "std::collections"),
    ("std::collections::btree::set", "std::collections"),
    ("std::future::future", "std::future"),
    ("std::io::error", "std::io"),
    ("std::iter::traits::collect", "std::iter"),
    ("std::iter::traits::iterator", "std::iter"),
    ("std::net::socket_addr", "std::net"),
    ("std::num::nonzero", "std::num"),
    ("std::ops::async_function", "std::ops"),
    ("std::ops::deref", "std::ops"),
    ("std::ops::function", "std::ops"),
    ("std::ops::range", "std::ops"),
    ("std::str::traits", "std::str"),
    ("tokio::io::async_read", "tokio::io"),
    ("tokio::io::async_write", "tokio::io"),
    ("tokio::sync::mpsc::bounded", "tokio::sync::mpsc"),
    ("tonic::client::service", "tonic::client"),
    ("tonic::codec::compression", "tonic::codec"),
    ("tonic::codec::decode", "tonic::codec"),
    ("tonic::metadata::map", "tonic::metadata"),
    ("tonic::request", "tonic"),
    ("tonic::response", "tonic"),
    ("tonic::service::interceptor::InterceptedService", "tonic::service::interceptor::InterceptedService"),
    ("tonic::service::interceptor", "tonic::service"),
    ("tonic::service::router", "tonic::service"),
    ("tonic::status", "tonic"),
    ("tonic::transport::channel::endpoint", "tonic::transport"),
    ("tonic::transport::channel", "tonic::transport"),
    ("tonic::transport::error", "tonic::transport"),
    ("tonic::transport::server::conn", "tonic::transport::server"),
    ("tower::util::boxed_clone_sync", "tower::util"),
    ("tower_layer::stack", "tower::layer::util"),
    ("tower_service", "tower"),
];
/// Items that need no path.
const PRELUDE: &[&str] = &[
    "std::boxed::Box",
    "std::clone::Clone",
    "std::cmp::Eq",
    "std::cmp::Ord",
    "std::cmp::PartialEq",
    "std::cmp::PartialOrd",
    "std::default::Default",
    "std::marker::Copy",
    "std::marker::Send",
    "std::marker::Sync",
    "std::option::Option",
    "std::result::Result",
    "std::string::String",
    "std::vec::Vec",
];

/// The public path of an item of another crate.
fn foreign(path: &str) -> String {
    let own = ["core::", "alloc::"].iter().find_map(|library| path.strip_prefix(library));
    let path = own.map_or_else(|| path.to_owned(), |rest| format!("std::{rest}"));
    if PRELUDE.contains(&path.as_str()) {
        return path.rsplit("::").next().unwrap_or_default().to_owned();
    }
    let below = |private: &str| path.strip_prefix(private).filter(|rest| rest.is_empty() || rest.starts_with("::"));
    let public = RE_EXPORTED.iter().find_map(|(private, public)| below(private).map(|rest| format!("{public}{rest}")));
    public.unwrap_or(path)
}

/// How a signature refers to its own type.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    /// The type that `Self` stands for.
    pub(super) own: &'a str,
    /// The lifetime of elided ones. Empty: they stay elided.
    pub(super) elided: &'a str,
}

impl<'a> Scope<'a> {
    pub(super) fn of(own: &'a str) -> Scope<'a> {
        Scope { own, elided: "" }
    }
}

pub(super) struct Names<'a> {
    described: &'a Value,
    /// The path of each public item of the crate, by id.
    public: BTreeMap<String, &'a str>,
}

impl<'a> Names<'a> {
    /// An item is named by its shortest path in the first of these tables that has it.
    pub(super) fn new(described: &'a Value, tables: &[&'a BTreeMap<String, Value>]) -> Names<'a> {
        let mut public: BTreeMap<String, &str> = BTreeMap::new();
        for &table in tables {
            let mut paths: Vec<_> = table.iter().collect();
            paths.sort_by_key(|(path, _)| path.len());
            for (path, id) in paths {
                public.entry(id.to_string()).or_insert(path);
            }
        }
        Names { described, public }
    }

    /// The path under which the lists use an item.
    pub(super) fn preferred(&self, id: &Value) -> &'a str {
        self.public.get(&id.to_string()).copied().unwrap_or_default()
    }

    pub(super) fn item(&self, id: &Value) -> Option<(&'a Value, &'a str, &'a Value)> {
        let item = self.described["index"].get(id.to_string())?;
        variant(&item["inner"]).map(|(kind, inner)| (item, kind, inner))
    }

    /// A path with its generic arguments.
    pub(super) fn path(&self, path: &Value, scope: Scope<'_>) -> Option<String> {
        let id = path["id"].to_string();
        let name = match self.public.get(&id) {
            Some(public) => (*public).to_owned(),
            None => {
                let known = &self.described["paths"][id];
                if known["crate_id"] == 0 {
                    return None;
                }
                foreign(&list_of(&known["path"]).map(text).collect::<Vec<_>>().join("::"))
            }
        };
        Some(name + &self.arguments(&path["args"], scope)?)
    }

    fn arguments(&self, arguments: &Value, scope: Scope<'_>) -> Option<String> {
        match variant(arguments) {
            Some(("angle_bracketed", inner)) => {
                let mut all = Vec::new();
                for argument in list_of(&inner["args"]) {
                    all.push(match variant(argument) {
                        Some(("type", ty)) => self.ty(ty, scope)?,
                        Some(("lifetime", name)) => lifetime(name, scope),
                        Some(("const", value)) => text(&value["expr"]).to_owned(),
                        _ => "_".to_owned(),
                    });
                }
                for constraint in list_of(&inner["constraints"]) {
                    let name = text(&constraint["name"]);
                    all.push(match variant(&constraint["binding"])? {
                        ("equality", term) => format!("{name} = {}", self.ty(&term["type"], scope)?),
                        (_, bounds) => format!("{name}: {}", self.bounds(bounds, scope)?),
                    });
                }
                Some(if all.is_empty() { String::new() } else { format!("<{}>", all.join(", ")) })
            }
            Some(("parenthesized", inner)) => {
                let inputs = self.types(list_of(&inner["inputs"]), scope)?;
                Some(format!("({}){}", inputs.join(", "), self.output(&inner["output"], scope)?))
            }
            _ => Some(String::new()),
        }
    }

    fn types<'v>(&self, types: impl Iterator<Item = &'v Value>, scope: Scope<'_>) -> Option<Vec<String>> {
        types.map(|ty| self.ty(ty, scope)).collect()
    }

    /// ` -> T`, or nothing.
    pub(super) fn output(&self, ty: &Value, scope: Scope<'_>) -> Option<String> {
        if ty.is_null() { Some(String::new()) } else { self.ty(ty, scope).map(|ty| format!(" -> {ty}")) }
    }

    pub(super) fn ty(&self, ty: &Value, scope: Scope<'_>) -> Option<String> {
        let (kind, inner) = variant(ty).unwrap_or(("infer", ty));
        Some(match kind {
            "resolved_path" => self.path(inner, scope)?,
            "generic" if inner == "Self" => scope.own.to_owned(),
            "generic" => text(inner).to_owned(),
            "primitive" if inner == "never" => "!".to_owned(),
            "primitive" => text(inner).to_owned(),
            "tuple" => tuple(&self.types(list_of(inner), scope)?),
            "slice" => format!("[{}]", self.ty(inner, scope)?),
            "array" => format!("[{}; {}]", self.ty(&inner["type"], scope)?, text(&inner["len"])),
            "borrowed_ref" => {
                let lifetime = lifetime(&inner["lifetime"], scope);
                let mutable = if inner["is_mutable"] == true { "mut " } else { "" };
                let to = self.ty(&inner["type"], scope)?;
                let to = if to.starts_with("dyn ") || to.starts_with("impl ") { format!("({to})") } else { to };
                format!("&{}{mutable}{to}", if lifetime == "'_" { String::new() } else { lifetime + " " })
            }
            "dyn_trait" => {
                let mut all = Vec::new();
                for bound in list_of(&inner["traits"]) {
                    all.push(self.higher_ranked(&bound["generic_params"]) + &self.path(&bound["trait"], scope)?);
                }
                all.extend((!inner["lifetime"].is_null()).then(|| lifetime(&inner["lifetime"], scope)));
                format!("dyn {}", all.join(" + "))
            }
            "impl_trait" => format!("impl {}", self.bounds(inner, scope)?),
            "qualified_path" => {
                let (own, name) = (self.ty(&inner["self_type"], scope)?, text(&inner["name"]));
                let of_trait = self.path(&inner["trait"], scope)?;
                // Generated clients say `T::Error`, for which rustdoc leaves out the trait's argument.
                let argument = if of_trait == "tonic::client::GrpcService" { "<tonic::body::Body>" } else { "" };
                format!("<{own} as {of_trait}{argument}>::{name}")
            }
            "function_pointer" => {
                let inputs = list_of(&inner["sig"]["inputs"]).map(|input| &input[1]);
                let output = self.output(&inner["sig"]["output"], scope)?;
                let ranked = self.higher_ranked(&inner["generic_params"]);
                format!("{ranked}fn({}){output}", self.types(inputs, scope)?.join(", "))
            }
            "infer" => "_".to_owned(),
            _ => return None,
        })
    }

    pub(super) fn higher_ranked(&self, parameters: &Value) -> String {
        let names: Vec<_> = list_of(parameters).map(|parameter| text(&parameter["name"])).collect();
        if names.is_empty() { String::new() } else { format!("for<{}> ", names.join(", ")) }
    }

    pub(super) fn bounds(&self, bounds: &Value, scope: Scope<'_>) -> Option<String> {
        let mut all = Vec::new();
        for bound in list_of(bounds) {
            all.push(match variant(bound)? {
                ("trait_bound", inner) => {
                    let maybe = if inner["modifier"] == "maybe" { "?" } else { "" };
                    format!(
                        "{maybe}{}{}",
                        self.higher_ranked(&inner["generic_params"]),
                        self.path(&inner["trait"], scope)?
                    )
                }
                ("outlives", name) => lifetime(name, scope),
                ("use", names) => format!("use<{}>", list_of(names).map(captured).collect::<Vec<_>>().join(", ")),
                _ => return None,
            });
        }
        Some(all.join(" + "))
    }

    /// The parameters of several generic items together, lifetimes first, and their conditions.
    pub(super) fn generics(&self, of: &[&Value], scope: Scope<'_>) -> Option<(Vec<String>, String)> {
        let (mut lifetimes, mut types, mut conditions) = (Vec::new(), Vec::new(), Vec::new());
        for generics in of {
            for parameter in list_of(&generics["params"]) {
                let name = text(&parameter["name"]);
                match variant(&parameter["kind"])? {
                    ("lifetime", _) if name.starts_with("'_") => {}
                    ("lifetime", inner) => {
                        let outlives: Vec<_> = list_of(&inner["outlives"]).map(text).collect();
                        let bound =
                            if outlives.is_empty() { String::new() } else { format!(": {}", outlives.join(" + ")) };
                        lifetimes.push(format!("{name}{bound}"));
                    }
                    // `impl Trait` stands among the arguments.
                    ("type", inner) if inner["is_synthetic"] == true => {}
                    ("type", inner) => {
                        let bounds = self.bounds(&inner["bounds"], scope)?;
                        types.push(if bounds.is_empty() { name.to_owned() } else { format!("{name}: {bounds}") });
                    }
                    (_, inner) => types.push(format!("const {name}: {}", self.ty(&inner["type"], scope)?)),
                }
            }
            for condition in list_of(&generics["where_predicates"]) {
                let (kind, inner) = variant(condition)?;
                conditions.push(match kind {
                    "bound_predicate" => {
                        let ranked = self.higher_ranked(&inner["generic_params"]);
                        format!(
                            "{ranked}{}: {}",
                            self.ty(&inner["type"], scope)?,
                            self.bounds(&inner["bounds"], scope)?
                        )
                    }
                    "lifetime_predicate" => {
                        let outlives: Vec<_> = list_of(&inner["outlives"]).map(text).collect();
                        format!("{}: {}", text(&inner["lifetime"]), outlives.join(" + "))
                    }
                    _ => return None,
                });
            }
        }
        lifetimes.extend(types);
        let conditions =
            if conditions.is_empty() { String::new() } else { format!(" where {}", conditions.join(", ")) };
        Some((lifetimes, conditions))
    }
}

pub(super) fn tuple(types: &[String]) -> String {
    match types {
        [one] => format!("({one},)"),
        several => format!("({})", several.join(", ")),
    }
}

fn lifetime(name: &Value, scope: Scope<'_>) -> String {
    match name.as_str().filter(|name| *name != "'_") {
        Some(name) => name.to_owned(),
        None if scope.elided.is_empty() => "'_".to_owned(),
        None => scope.elided.to_owned(),
    }
}

/// A name in `use<…>`.
fn captured(name: &Value) -> String {
    name.as_str().or_else(|| variant(name).map(|(_, name)| text(name))).unwrap_or_default().to_owned()
}
