//! The format of the epoch log: text, one line per batch, each with a checksum.
//!
//! ```text
//! quorate epoch log 1
//! 5f0c2a11 [{"cluster":"3c9f…"},{"accepted":{"repository":7,"epoch":"1.5","primary":"g1"}}]
//! ```
//!
//! One line is one write and one fsync, and claims are answered only after that. So an incomplete last line was never
//! acknowledged and is dropped. Any other unreadable line was acknowledged, and the node must not serve without it. A
//! line is complete if it ends in a line break and contains no zero bytes, which a file system may leave when it
//! extended the file before it wrote the data.

use super::table::{Entry, EpochTable};

/// The first line, with the version of the format.
pub(super) const HEADER: &[u8] = b"quorate epoch log 1\n";

/// The content of a log.
#[derive(Debug)]
pub(super) struct Decoded {
    pub(super) table: EpochTable,
    /// Length of the readable part in bytes.
    pub(super) length: u64,
    pub(super) entries: usize,
    pub(super) last_accepted: Option<Entry>,
}

#[derive(Debug)]
pub(super) struct Damage {
    pub(super) offset: u64,
    pub(super) problem: &'static str,
}

/// Encodes a batch as one line.
pub(super) fn encode(entries: &[Entry]) -> Result<Vec<u8>, serde_json::Error> {
    Ok(with_checksum(&serde_json::to_string(entries)?).into_bytes())
}

/// The text as a line that begins with its checksum.
pub(super) fn with_checksum(text: &str) -> String {
    format!("{:08x} {text}\n", crc32(text.as_bytes()))
}

pub(super) fn decode(bytes: &[u8]) -> Result<Decoded, Damage> {
    let Some(body) = bytes.strip_prefix(HEADER) else {
        return Err(Damage { offset: 0, problem: "it does not begin like an epoch log of version 1" });
    };
    let mut decoded =
        Decoded { table: EpochTable::default(), length: HEADER.len() as u64, entries: 0, last_accepted: None };
    let mut rest = body;
    while !rest.is_empty() {
        let Some(end) = rest.iter().position(|byte| *byte == b'\n') else { break };
        let (line, after) = rest.split_at(end + 1);
        match entries(line) {
            Ok(entries) => {
                decoded.entries += entries.len();
                entries.iter().for_each(|entry| decoded.table.apply(entry));
                let accepted = entries.into_iter().rfind(|entry| matches!(entry, Entry::Accepted { .. }));
                decoded.last_accepted = accepted.or(decoded.last_accepted);
            }
            Err(_) if after.is_empty() && line.contains(&0) => break,
            Err(problem) => return Err(Damage { offset: decoded.length, problem }),
        }
        decoded.length += line.len() as u64;
        rest = after;
    }
    Ok(decoded)
}

fn entries(line: &[u8]) -> Result<Vec<Entry>, &'static str> {
    serde_json::from_str(checked(line)?).map_err(|_| "a record contains an entry unknown to this version")
}

/// The text of a line, if its checksum matches.
pub(super) fn checked(line: &[u8]) -> Result<&str, &'static str> {
    let line = std::str::from_utf8(line).map_err(|_| "a record is not text")?;
    let (sum, text) = line.trim_end_matches('\n').split_once(' ').ok_or("a record has no checksum")?;
    if sum.len() != 8 || u32::from_str_radix(sum, 16) != Ok(crc32(text.as_bytes())) {
        return Err("a record's checksum does not match");
    }
    Ok(text)
}

/// CRC-32 as in zip and Ethernet. Computed bit by bit: a record has about 100 bytes, and the fsync costs far more.
fn crc32(bytes: &[u8]) -> u32 {
    let mut crc = u32::MAX;
    for byte in bytes {
        crc ^= u32::from(*byte);
        for _ in 0..8 {
            crc = if crc & 1 == 1 { (crc >> 1) ^ 0xEDB8_8320 } else { crc >> 1 };
        }
    }
    !crc
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_the_standard_crc32() {
        assert_eq!(crc32(b"123456789"), 0xCBF4_3926);
    }

    #[test]
    fn zeros_are_an_incomplete_write_at_the_end_and_damage_elsewhere() {
        let batch = encode(&[Entry::Cluster("c".parse().unwrap())]).unwrap();
        let whole = [HEADER, &batch].concat();
        for tail in [&[0; 9][..], b"\0\0\0\0}]\n", b"1234"] {
            assert_eq!(decode(&[&whole, tail].concat()).unwrap().length, whole.len() as u64);
        }
        let damage = decode(&[&whole, &b"\0\0}]\n"[..], &batch].concat()).unwrap_err();
        assert_eq!(damage.offset, whole.len() as u64);
    }
}
