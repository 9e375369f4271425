//! The names and addresses of machines, as operators type or paste them.

use crate::cli::print::note;
use rustls::pki_types::DnsName;
use serde::{Deserialize, Serialize};
use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
    str::FromStr,
};

/// The endings of files with lists. None is a top-level domain.
const FILE_EXTENSIONS: [&str; 8] = ["txt", "csv", "tsv", "lst", "json", "yaml", "yml", "ini"];

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(super) enum Host {
    Address(IpAddr),
    Name(String),
}

impl FromStr for Host {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
        match bare.parse::<IpAddr>() {
            Ok(address) if !address.is_unspecified() && !address.is_multicast() => Ok(Self::Address(address)),
            Err(_) if text.eq_ignore_ascii_case("localhost") => Ok(Self::Address(Ipv4Addr::LOCALHOST.into())),
            Err(_) if DnsName::try_from(text).is_ok() => {
                Ok(Self::Name(text.trim_end_matches('.').to_ascii_lowercase()))
            }
            _ => Err("it must be the DNS name or the IP address of one machine, without a port"),
        }
    }
}

impl TryFrom<String> for Host {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Host> for String {
    fn from(host: Host) -> Self {
        host.to_string()
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::Name(name) => name.fmt(f),
        }
    }
}

impl Host {
    pub(super) fn is_loopback(&self) -> bool {
        matches!(self, Self::Address(address) if address.is_loopback())
    }

    pub(super) fn in_url(&self) -> String {
        if matches!(self, Self::Address(IpAddr::V6(_))) { format!("[{self}]") } else { self.to_string() }
    }

    pub(super) fn fill(&self, template: &str) -> String {
        template.replace("{host}", &self.in_url())
    }

    pub(super) fn listen(&self, port: u16) -> SocketAddr {
        match self {
            Self::Address(address) => (*address, port).into(),
            Self::Name(_) => (Ipv4Addr::UNSPECIFIED, port).into(),
        }
    }
}

/// The hosts in the values of a flag, which commas or white space separate.
pub(super) fn parse_list(flag: &str, values: &[String]) -> Result<Vec<Host>, String> {
    let is_separator = |letter: char| letter == ',' || letter == '\u{feff}' || letter.is_whitespace();
    let words = values.iter().flat_map(|value| value.split(is_separator)).filter(|word| !word.is_empty());
    let hosts: Vec<Host> = words.map(|word| parse_one(flag, word)).collect::<Result<_, _>>()?;
    if hosts.is_empty() && !values.is_empty() {
        return Err(format!("--{flag} is empty: it must name a host"));
    }
    Ok(hosts)
}

pub(super) fn parse_one(flag: &str, word: &str) -> Result<Host, String> {
    let advice = format!("For the hosts in a file, write --{flag} \"$(cat FILE)\"");
    if word.rsplit_once('.').is_some_and(|(_, end)| FILE_EXTENSIONS.iter().any(|known| known.eq_ignore_ascii_case(end)))
    {
        return Err(format!("--{flag} {word:?} looks like a file. {advice}. If it is a host, end it with a dot"));
    }
    let host = word.parse().map_err(|why| format!("--{flag} {word:.300?} is not allowed: {why}"))?;
    if Path::new(word).is_file() {
        note(&format!("warning: {word} is taken for a host, although there is such a file. {advice}"));
    }
    Ok(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(values: &[&str]) -> Result<String, String> {
        let hosts = parse_list("hosts", &Vec::from_iter(values.iter().map(ToString::to_string)))?;
        Ok(Vec::from_iter(hosts.iter().map(Host::in_url)).join(" "))
    }

    #[test]
    fn a_list_may_be_typed_or_pasted() {
        for values in [&["a, b"][..], &["a,", "b"], &["a,b,"], &["\u{feff}a\r\nb\r"], &["A.", "b"]] {
            assert_eq!(parsed(values).unwrap(), "a b", "{values:?}");
        }
        assert_eq!(parsed(&["[::1],::2"]).unwrap(), "[::1] [::2]");
        assert!(parsed(&[" , "]).unwrap_err().contains("is empty"));
        assert!(parsed(&["[a]"]).unwrap_err().contains("DNS name"));
    }

    #[test]
    fn the_name_of_a_list_is_no_host() {
        assert!(parsed(&["hosts.txt"]).unwrap_err().contains("$(cat FILE)"));
        assert_eq!(parsed(&["hosts.txt."]).unwrap(), "hosts.txt");
    }
}
