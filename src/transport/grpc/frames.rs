//! Finds what hyper's client does not tell among the frames that a server sends: GOAWAY, and its limit of concurrent streams.
//!
//! A server that shuts down gracefully sends GOAWAY and waits for the open streams. hyper's client reacts only when
//! they have ended, or by failing the next call. So a stream that never ends by itself, such as the health stream,
//! would delay the shutdown. And it queues calls beyond the limit, behind streams that may never end.

/// Length (3 bytes), type (1), flags (1), stream (4).
const HEAD_BYTES: usize = 9;
/// Identifier (2 bytes), value (4).
const SETTING_BYTES: usize = 6;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const MAX_CONCURRENT_STREAMS: u8 = 3;

/// Position of a connection in the server's frames.
#[derive(Debug, Default)]
pub(super) struct Frames {
    /// The part of the next frame header or setting that has arrived.
    part: Vec<u8>,
    /// Remaining bytes of the current frame.
    remaining: usize,
    is_settings: bool,
    has_settings: bool,
}

/// What some bytes of a connection say.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Found {
    /// Whether the header of a GOAWAY ends in them.
    pub(super) goaway: bool,
    /// A new limit of concurrent streams.
    pub(super) max_streams: Option<u32>,
}

impl Frames {
    /// Reads the next bytes.
    pub(super) fn read(&mut self, mut bytes: &[u8]) -> Found {
        let mut found = Found::default();
        while !bytes.is_empty() {
            if self.remaining == 0 {
                if let Some([a, b, c, kind, ..]) = self.take::<HEAD_BYTES>(&mut bytes) {
                    self.remaining = usize::try_from(u32::from_be_bytes([0, a, b, c])).unwrap_or(usize::MAX);
                    self.is_settings = kind == SETTINGS;
                    found.goaway |= kind == GOAWAY;
                    if self.is_settings && self.remaining == 0 && !std::mem::replace(&mut self.has_settings, true) {
                        found.max_streams = Some(u32::MAX);
                    }
                }
            } else if self.is_settings && self.remaining >= SETTING_BYTES {
                let Some([high, low, value @ ..]) = self.take::<SETTING_BYTES>(&mut bytes) else { continue };
                self.remaining = self.remaining.saturating_sub(SETTING_BYTES);
                if [high, low] == [0, MAX_CONCURRENT_STREAMS] {
                    (found.max_streams, self.has_settings) = (Some(u32::from_be_bytes(value)), true);
                } else if self.remaining == 0 && !std::mem::replace(&mut self.has_settings, true) {
                    // The first settings name no limit.
                    found.max_streams = Some(u32::MAX);
                }
            } else {
                let skipped = bytes.len().min(self.remaining);
                self.remaining = self.remaining.saturating_sub(skipped);
                bytes = bytes.get(skipped..).unwrap_or_default();
            }
        }
        found
    }

    /// The next `N` bytes, once all of them have arrived.
    fn take<const N: usize>(&mut self, bytes: &mut &[u8]) -> Option<[u8; N]> {
        let (part, rest) = bytes.split_at(bytes.len().min(N.saturating_sub(self.part.len())));
        self.part.extend_from_slice(part);
        *bytes = rest;
        let whole = self.part.as_slice().try_into().ok()?;
        self.part.clear();
        Some(whole)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, 0, 0, 0, 0, 0], payload].concat()
    }

    #[test]
    fn a_goaway_is_found_in_bytes_split_anywhere_and_nothing_else_is() {
        // Each payload looks like a GOAWAY.
        let looks = frame(GOAWAY, &[0; 8]);
        let before = [frame(4, &[]), frame(0, &looks), frame(1, &looks.repeat(100)), frame(6, &[GOAWAY; 8])].concat();
        let (goaway, after) = (frame(GOAWAY, &[0; 8]), frame(0, &looks));
        for size in [1, 2, 8, 9, 10, 17, 1_000, usize::MAX] {
            let mut frames = Frames::default();
            assert!(!before.chunks(size).any(|bytes| frames.read(bytes).goaway), "{size}");
            assert_eq!(goaway.chunks(size).filter(|bytes| frames.read(bytes).goaway).count(), 1, "{size}");
            assert!(!after.chunks(size).any(|bytes| frames.read(bytes).goaway), "{size}");
        }
        assert!(Frames::default().read(&[before, goaway, after].concat()).goaway);
    }

    #[test]
    fn the_limit_of_streams_is_found_in_bytes_split_anywhere() {
        let (window, limit) = ([0, 4, 0, 0, 0, 3], [0, 3, 0, 0, 1, 0]);
        for (frames, expected) in [
            (vec![frame(SETTINGS, &[window, limit, window].concat()), frame(SETTINGS, &[])], vec![256]),
            (vec![frame(SETTINGS, &window), frame(0, &limit), frame(SETTINGS, &window)], vec![u32::MAX]),
            (vec![frame(SETTINGS, &[]), frame(SETTINGS, &limit)], vec![u32::MAX, 256]),
        ] {
            for size in [1, 2, 5, 7] {
                let (bytes, mut read) = (frames.concat(), Frames::default());
                let found: Vec<u32> = bytes.chunks(size).filter_map(|bytes| read.read(bytes).max_streams).collect();
                assert_eq!(found, expected, "{size}");
            }
        }
    }
}
