//! `{dir}`, `{listen}`, `{port}` and `{port:NAME}` in a command's arguments.

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt as _,
};

/// Maximum number of different `{port:NAME}`.
const PORTS_MAX: usize = 32;

/// Replaces each placeholder by the value for its name.
pub(crate) fn expand(command: &[OsString], mut value: impl FnMut(&str) -> OsString) -> Vec<OsString> {
    let expand_argument = |argument: &OsString| {
        let mut expanded = OsString::new();
        let mut rest = argument.as_bytes();
        while !rest.is_empty() {
            let length = if rest.starts_with(b"${") {
                expanded.push("${");
                2
            } else if let Some(name) = name_between(rest, b"{{", b"}}") {
                expanded.push(format!("{{{name}}}"));
                name.len() + 4
            } else if let Some(name) = name_between(rest, b"{", b"}") {
                expanded.push(value(name));
                name.len() + 2
            } else {
                expanded.push(OsStr::from_bytes(&rest[..1]));
                1
            };
            rest = &rest[length..];
        }
        expanded
    };
    command.iter().map(expand_argument).collect()
}

/// The name at the start of the text. JSON and the quantifiers of regular expressions have none.
fn name_between<'a>(text: &'a [u8], open: &[u8], close: &[u8]) -> Option<&'a str> {
    let text = text.strip_prefix(open)?;
    let length = text.iter().position(|byte| !byte.is_ascii_alphanumeric() && !b"_-:".contains(byte))?;
    let name = str::from_utf8(&text[..length]).ok()?;
    let is_name = name.starts_with("port:") || (name.starts_with(char::is_alphabetic) && !name.contains(':'));
    (is_name && text[length..].starts_with(close)).then_some(name)
}

/// The `port:NAME` of a command, and the other names.
fn names(command: &[OsString]) -> (BTreeSet<String>, BTreeSet<String>) {
    let mut names = Vec::new();
    expand(command, |name| {
        names.push(name.to_owned());
        OsString::new()
    });
    names.into_iter().partition(|name| name.strip_prefix("port:").is_some_and(|port| !port.is_empty()))
}

/// Checks the placeholders of both commands, and returns those of the form `port:NAME`.
pub(crate) fn named_ports(command: &[OsString], after_start: &[OsString]) -> Result<BTreeSet<String>, String> {
    let (ports, others) = names(command);
    let (later_ports, later_others) = names(after_start);
    if let Some(name) = others.union(&later_others).find(|name| !["dir", "listen", "port"].contains(&name.as_str())) {
        return Err(format!(
            "the placeholder {{{name}}} is unknown: it must be {{dir}}, {{listen}}, {{port}} or {{port:NAME}}. \
             To pass it as text, write {{{{{name}}}}}"
        ));
    }
    if !others.contains("dir") {
        return Err("the command has no {dir}: only the files in that directory are replicated".to_owned());
    }
    if !others.contains("listen") && !others.contains("port") {
        return Err("the command has no {listen} or {port}: the program must serve there".to_owned());
    }
    if let Some(name) = later_ports.difference(&ports).next() {
        return Err(format!("--after-start has {{{name}}}, which the program's command does not have"));
    }
    if ports.len() > PORTS_MAX {
        return Err(format!("the command has {} different {{port:NAME}}: {PORTS_MAX} are allowed", ports.len()));
    }
    Ok(ports)
}

/// Checks the placeholders of `--ready`, which runs outside the mount. `ports` are the named ones of the program.
pub(crate) fn check_probe(probe: &[OsString], ports: &BTreeSet<String>) -> Result<(), String> {
    let (named, others) = names(probe);
    let unknown = others.iter().filter(|name| !["listen", "port"].contains(&name.as_str()));
    if let Some(name) = unknown.chain(named.difference(ports)).next() {
        return Err(format!(
            "--ready has {{{name}}}: it must be {{listen}}, {{port}} or a {{port:NAME}} of the program's command. \
             To pass it as text, write {{{{{name}}}}}"
        ));
    }
    if !probe.is_empty() && named.is_empty() && others.is_empty() {
        return Err(
            "--ready has no {listen}, {port} or {port:NAME}: the program's ports change with each start".to_owned()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        line.split_whitespace().map(Into::into).collect()
    }

    #[test]
    fn placeholders_are_replaced_and_other_braces_stay() {
        let expanded = |line| expand(&words(line), |name| format!("<{name}>").into());
        assert_eq!(expanded("ü={dir}/a,{port:p-2} {\"a\":{port}}"), words("ü=<dir>/a,<port:p-2> {\"a\":<port>}"));
        assert_eq!(expanded("{{level}} ${A:-{dir}}"), words("{level} ${A:-<dir>}"));
        let text = "${dir} {} {\"a\":{\"b\":1}} {a:1} x{3} {a,b} {{.Name}} {dir";
        assert_eq!(expanded(text), words(text));
    }

    #[test]
    fn a_command_needs_a_directory_an_address_and_known_placeholders() {
        for (command, after_start, cause) in [
            ("{dir} {listen} {data}", "", "{data} is unknown"),
            ("{dir} {listen}", "{port:}", "{port:} is unknown"),
            ("${dir} {listen}", "{dir}", "no {dir}"),
            ("{dir} {port:peer}", "", "no {listen} or {port}"),
            ("{dir} {port}", "{port:peer}", "--after-start has {port:peer}"),
        ] {
            let error = named_ports(&words(command), &words(after_start)).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
        assert_eq!(named_ports(&words("{dir} {port} {port:a} {port:a}"), &[]), Ok(["port:a".to_owned()].into()));
    }
}
