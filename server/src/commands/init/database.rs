//! The database's settings for a new cluster. No error quotes the URL.

use percent_encoding::percent_decode_str;
use quorate::{
    config::{DatabaseUrl, read_text_file},
    rules::settings::Profile,
};
use quorate_router::certificate::read_authorities;
use std::path::Path;

pub(super) struct Database {
    /// Without the password of `USER:PASSWORD@`.
    pub(super) url: String,
    /// Whether the configuration sets `sslmode = "verify-full"`.
    pub(super) adds_verification: bool,
    pub(super) files: Vec<DatabaseFile>,
}

/// A file that each supervisor gets.
pub(super) struct DatabaseFile {
    /// The key of `[database]` that names it.
    pub(super) key: &'static str,
    pub(super) name: &'static str,
    pub(super) content: String,
}

impl Database {
    /// `is_local`: all supervisors run on this machine.
    pub(super) fn new(url: &str, ca: Option<&Path>, is_local: bool) -> Result<Self, String> {
        let parsed = DatabaseUrl::new(url);
        let mut database = Self { url: url.to_owned(), adds_verification: false, files: Vec::new() };
        if is_local && parsed.scheme() == "sqlite" && ca.is_none() {
            return Ok(database);
        }
        let Some((scheme @ ("postgres" | "postgresql"), rest)) = url.split_once("://") else {
            return Err("--database is not allowed: it must be postgres://USER:PASSWORD@HOST/NAME".to_owned());
        };
        check(&parsed)?;

        let has_mode = rest.split(['?', '&']).any(|parameter| parameter.starts_with("sslmode="));
        database.adds_verification = !has_mode && (!is_local || ca.is_some());
        // The `@` may be that of a parameter, as in `?user=me@example.com`. Such a URL stays whole.
        let has_parameter = |text: &str| text.split_once('?').is_some_and(|(_, query)| query.contains('='));
        if let Some((credentials, server)) = rest.split_once('@')
            && !has_parameter(credentials)
            && let Some((user, password)) = credentials.split_once(':')
            && !password.is_empty()
        {
            let password =
                percent_decode_str(password).decode_utf8().map_err(|_| "--database: the password must be UTF-8")?;
            database.url = format!("{scheme}://{user}@{server}");
            database.files.push(DatabaseFile {
                key: "password_file",
                name: "database-password",
                content: format!("{password}\n"),
            });
        }
        if let Some(ca) = ca {
            if parsed.file("sslrootcert").is_some() {
                return Err("--database-ca is not allowed together with sslrootcert in --database".to_owned());
            }
            let content = read_authorities(ca).and_then(|_| Ok(read_text_file(ca)?));
            let content = content.map_err(|why| format!("--database-ca {}: {why}", ca.display()))?;
            database.files.push(DatabaseFile { key: "sslrootcert", name: "database-ca.pem", content });
        }
        Ok(database)
    }
}

/// Parses the URL as a supervisor will, unless that needs files which only its machine may have.
fn check(url: &DatabaseUrl) -> Result<(), String> {
    let names_files = ["sslrootcert", "sslcert", "password_file"].iter().any(|key| url.file(key).is_some());
    if names_files || url.expose().contains("sslmode=verify-ca") {
        return Ok(());
    }
    let checked = quorate::check_start(&quorate::Config::new(Profile::Default, url.expose()));
    let mut problems = checked.err().into_iter().flat_map(|error| error.problems);
    match problems.find(|problem| problem.key == "database.url") {
        Some(problem) => Err(format!("--database: {}", problem.what)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_at_sign_in_a_parameter_ends_no_password() {
        let url = "postgres://db.example:5432/q?user=me@example.com";
        let database = Database::new(url, None, false).unwrap();
        assert_eq!((database.url.as_str(), database.files.len()), (url, 0));
    }
}
