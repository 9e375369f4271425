//! `quorate token create`

use crate::cli::{
    Cli, Exit, Trouble,
    print::{plain, write},
};
use crate::daemon::{ClientCertificate, token};
use quorate::config::read_file;
use quorate_server::Role;
use rustls::pki_types::{CertificateDer, pem::PemObject};
use std::{fmt::Display, io::Write, path::PathBuf};

/// Print a new token, and the configuration lines that allow it
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate token create grafana --role viewer")]
pub(super) struct Create {
    /// Who uses it, for the log
    name: String,
    /// viewer, application, operator or admin
    #[arg(long)]
    role: Role,
    /// Allow this client certificate, a PEM file, instead of making a token
    #[arg(long, value_name = "FILE")]
    allow: Option<PathBuf>,
}

impl Create {
    pub(super) fn run(self, _: &Cli) -> Result<Exit, Trouble> {
        let (name, role, certificate) = (self.name.as_str(), self.role, self.allow.as_deref());
        if name.trim().is_empty() {
            return Err(Trouble::new(Exit::Usage, "the name is empty: it says in the history who made a change"));
        }
        if let Some(file) = certificate {
            let failed = |error: &dyn Display| Trouble::new(Exit::Usage, format!("{}: {error}", file.display()));
            let pem = read_file(file).map_err(|error| failed(&error))?;
            let read = CertificateDer::from_pem_slice(&pem).map_err(|error| failed(&error))?;
            let certificate = ClientCertificate::of(&[read], None).ok_or_else(|| failed(&"this is no certificate"))?;
            // That of the key: a renewed certificate may keep it.
            write(&allowed(name, role, &certificate.hashes[1]))?;
            return Ok(Exit::Well);
        }
        let (secret, hash) = token::create().map_err(|error| Trouble::new(Exit::Wrong, error))?;
        let lines = allowed(name, role, &hash);
        let text = "The token is shown only now. Add this to the configuration of each supervisor, and reload it:";
        let _ = writeln!(std::io::stderr(), "{text}\n\n{lines}");
        write(&format!("{secret}\n"))?;
        Ok(Exit::Well)
    }
}

/// The lines that allow a client, for a configuration.
fn allowed(name: &str, role: Role, hash: &str) -> String {
    format!("[[server.token]]\nname = {}\nrole = \"{role}\"\nsha256 = \"{hash}\"\n", toml_string(name))
}

/// A name as TOML, without raw control characters.
fn toml_string(text: &str) -> String {
    let escaped = text.chars().map(|letter| match letter {
        '"' | '\\' => format!("\\{letter}"),
        letter if plain(&letter.to_string()).starts_with("\\u") => format!("\\U{:08X}", u32::from(letter)),
        letter => letter.to_string(),
    });
    format!("\"{}\"", escaped.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_is_valid_toml() {
        for name in ["grafana", "O'Hara \"x\"", "a\u{1b}[2J\n\\u{7}\u{202e}", "größe", "\u{7f}"] {
            let read: toml::Table = allowed(name, Role::Viewer, "ab").parse().unwrap();
            assert_eq!(read["server"]["token"][0]["name"].as_str(), Some(name));
        }
    }
}
