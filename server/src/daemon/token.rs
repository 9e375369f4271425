//! Tokens: 256 random bits. Configurations contain only their hash, or that of a client's certificate.

use super::{
    settings::Token,
    tls::{ClientCertificate, fingerprint},
};
use aws_lc_rs::rand;
use quorate_server::{Caller, checksum::hex};

/// A new token, and its hash for the configuration.
pub(crate) fn create() -> Result<(String, String), String> {
    let mut random = [0; 32];
    rand::fill(&mut random).map_err(|_| "the system has no random numbers".to_owned())?;
    let token = format!("quorate_{}", hex(&random));
    let hash = hash(&token);
    Ok((token, hash))
}

fn hash(token: &str) -> String {
    fingerprint(token.as_bytes())
}

/// Who has this token. Comparing hashes tells nothing about the token.
pub(super) fn caller(token: &str, tokens: &[Token]) -> Option<Caller> {
    owner(&hash(token), tokens)
}

/// Who has this certificate: by its hash, by that of its key, or by a name that an authority has confirmed.
pub(super) fn holder(certificate: &ClientCertificate, tokens: &[Token]) -> Option<Caller> {
    let by_name = || {
        let mut named = tokens.iter().filter(|known| !known.certificate_name.is_empty());
        named.find(|known| certificate.names.contains(&known.certificate_name)).map(Token::caller)
    };
    certificate.hashes.iter().find_map(|hash| owner(hash, tokens)).or_else(by_name)
}

fn owner(hash: &str, tokens: &[Token]) -> Option<Caller> {
    tokens.iter().find(|known| known.sha256.eq_ignore_ascii_case(hash)).map(Token::caller)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_server::Role;

    #[test]
    fn only_the_created_token_is_known() {
        let (token, sha256) = create().unwrap();
        let certificate_name = String::new();
        let known =
            [Token { name: "grafana".to_owned(), role: Role::Viewer, sha256: sha256.clone(), certificate_name }];
        assert_eq!(caller(&token, &known).map(|caller| caller.name), Some("grafana".to_owned()));
        assert_eq!(caller(&sha256, &known), None, "the hash is no credential");
        assert_eq!(caller(&create().unwrap().0, &known), None);
        assert!(!sha256.contains(&token) && token.len() > 64);
    }
}
