//! Room codes, and the keys and signatures derived from them. One of the derived secrets is the
//! *proof*, which shows that a participant knows the code. It is the only one that may be sent to
//! the server. See `docs/design/room-keys.md`.

use argon2::{Algorithm, Argon2, Params, Version};
use larder_core::{Error, PartCipher, Result, hex};
use larder_rest_proto::RoomFile;
use std::fmt;
use std::str::FromStr;

/// The English words of BIP 39, one on each line.
const WORDS: &str = include_str!("words.txt");
const WORD_COUNT: usize = 2048;
/// The number of words in a code that people can say aloud, which has 44 random bits.
const SHORT_CODE_WORDS: usize = 4;
/// The number of words in a code that the server cannot guess offline, which has 132 random bits.
const LONG_CODE_WORDS: usize = 12;
/// Every word is uniquely identified by this many leading letters.
const DISTINCT_CHARS: usize = 4;
/// The maximum number of digits in a room number.
const MAX_DIGITS: usize = 16;
/// The Argon2id memory cost in KiB, and the number of passes and parallel lanes.
const MEMORY_KIB: u32 = 19_456;
const PASSES: u32 = 2;
const LANES: u32 = 1;

/// A room number and four or twelve words, such as `4827-apple-fox-river-stone`.
#[derive(Clone, PartialEq, Eq)]
pub struct RoomCode {
    pub(super) room_id: String,
    /// The words, joined by `-`.
    words: String,
}

impl RoomCode {
    /// Returns a new code.
    pub(super) fn random(random: fn(&mut [u8]), is_long: bool) -> Self {
        let count = if is_long {
            LONG_CODE_WORDS
        } else {
            SHORT_CODE_WORDS
        };
        // Draw a 16-bit number for the four-digit room number, followed by one for each word.
        let mut bytes = vec![0; 2 * (1 + count)];
        random(&mut bytes);
        let number =
            |at: usize| usize::from(u16::from_le_bytes([bytes[2 * at], bytes[2 * at + 1]]));
        let words: Vec<&str> = (1..=count)
            .filter_map(|at| WORDS.lines().nth(number(at) % WORD_COUNT))
            .collect();
        Self {
            room_id: (1000 + number(0) % 9000).to_string(),
            words: words.join("-"),
        }
    }

    /// Returns the link to the room on `server`. `query` must be empty, or begin with `?`.
    pub fn link(&self, server: &str, query: &str) -> String {
        format!("{server}/rooms/{}{query}#{}", self.room_id, self.words)
    }
}

impl FromStr for RoomCode {
    type Err = Error;

    /// Parses a code leniently, as people would type it.
    fn from_str(text: &str) -> Result<Self> {
        let hint = "a code is a number and four words, such as 4827-apple-fox-river-stone";
        let text = text.to_ascii_lowercase();
        let text = text.trim_start_matches(|character: char| !character.is_alphanumeric());
        let (room_id, rest) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
        let typed: Vec<&str> = rest
            .split(|character: char| !character.is_alphanumeric())
            .filter(|word| !word.is_empty())
            .collect();
        let has_number = (1..=MAX_DIGITS).contains(&room_id.len());
        let has_all_words = matches!(typed.len(), SHORT_CODE_WORDS | LONG_CODE_WORDS);
        if !has_number || !has_all_words {
            return Err(Error::invalid("this is not a valid room code").with_hint(hint));
        }

        let mut words = Vec::new();
        for typed in typed {
            let is_unique_prefix = typed.len() >= DISTINCT_CHARS;
            let word = WORDS
                .lines()
                .find(|word| *word == typed || (is_unique_prefix && word.starts_with(typed)));
            let Some(word) = word else {
                return Err(
                    Error::invalid(format!("{typed:?} is not a valid code word"))
                        .with_hint("check its spelling"),
                );
            };
            words.push(word);
        }
        Ok(Self {
            room_id: room_id.to_owned(),
            words: words.join("-"),
        })
    }
}

impl fmt::Display for RoomCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.room_id, self.words)
    }
}

/// A statement about an offer, which a participant signs.
#[derive(Clone, Copy)]
pub(super) enum Statement<'a> {
    /// The offer has this metadata.
    Offer {
        name: &'a str,
        size_bytes: u64,
        chunk_bytes: u32,
        is_encrypted: bool,
        files: &'a [RoomFile],
    },
    /// The single file of the offer has these attributes.
    Attributes {
        modified_ms: i64,
        is_executable: bool,
    },
    /// The content has this hash.
    Hash(&'a str),
    /// The offer is accepted, with or without encryption.
    Accept { is_encrypted: bool },
    /// The content has been verified and stored.
    Receipt,
}

/// The keys of a room.
pub(super) struct RoomKeys {
    /// The proof that is sent to the server, in hexadecimal.
    pub(super) proof: String,
    pub(super) cipher: PartCipher,
    signing_key: [u8; 32],
}

impl RoomKeys {
    /// Derives the keys, which takes about 30 ms.
    ///
    /// # Errors
    /// `Unavailable` if there is too little memory.
    pub(super) fn new(code: &RoomCode) -> Result<Self> {
        let params =
            Params::new(MEMORY_KIB, PASSES, LANES, None).expect("the parameters are in range");
        let salt = format!("larder room {}", code.room_id);
        let mut key = [0; 32];
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into(code.words.as_bytes(), salt.as_bytes(), &mut key)
            .map_err(|e| Error::unavailable("deriving the room key").with_source(e.to_string()))?;
        Ok(Self {
            proof: hex::encode(&blake3::derive_key("larder 2026 join a room", &key)),
            cipher: PartCipher(blake3::derive_key("larder 2026 pieces of a room", &key)),
            signing_key: blake3::derive_key("larder 2026 signatures of a room", &key),
        })
    }

    /// Returns the signature of a statement about the offer with this ID.
    pub(super) fn sign(&self, offer_id: &str, statement: Statement<'_>) -> String {
        digest(&self.signing_key, offer_id, statement).to_string()
    }

    /// Returns true if `signature` is valid for the statement. The comparison takes constant time.
    pub(super) fn verify(
        &self,
        offer_id: &str,
        statement: Statement<'_>,
        signature: Option<&str>,
    ) -> bool {
        let signature = signature.and_then(|signature| blake3::Hash::from_hex(signature).ok());
        signature
            .is_some_and(|signature| signature == digest(&self.signing_key, offer_id, statement))
    }
}

/// Returns the keyed hash of the fields of a statement.
pub(super) fn digest(key: &[u8; 32], offer_id: &str, statement: Statement<'_>) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new_keyed(key);
    let mut add = |fields: &[&str]| {
        for field in fields {
            hasher.update(format!("{}:{field},", field.len()).as_bytes());
        }
    };
    let flag = |is_set| if is_set { "1" } else { "0" };

    match statement {
        Statement::Offer {
            name,
            size_bytes,
            chunk_bytes,
            is_encrypted,
            files,
        } => {
            add(&[
                "offer",
                offer_id,
                name,
                &size_bytes.to_string(),
                &chunk_bytes.to_string(),
            ]);
            add(&[flag(is_encrypted)]);
            for RoomFile {
                path,
                size,
                modified_ms,
                executable,
            } in files
            {
                let modified = modified_ms.map(|ms| ms.to_string()).unwrap_or_default();
                add(&[path, &size.to_string(), &modified, flag(*executable)]);
            }
        }
        Statement::Attributes {
            modified_ms,
            is_executable,
        } => {
            add(&[
                "attributes",
                offer_id,
                &modified_ms.to_string(),
                flag(is_executable),
            ]);
        }
        Statement::Hash(hash) => add(&["hash", offer_id, hash]),
        Statement::Accept { is_encrypted } => add(&["accept", offer_id, flag(is_encrypted)]),
        Statement::Receipt => add(&["receipt", offer_id]),
    }
    hasher.finalize()
}

/// Returns the encryption context for a part.
pub(super) fn part_context(offer_id: &str, first_chunk: u64) -> String {
    format!("{offer_id}/{first_chunk}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;
    use std::collections::HashSet;

    const CODE: &str = "4827-apple-fox-river-stone";

    #[test]
    fn parses_codes_as_people_type_them() {
        for typed in [
            CODE,
            " 4827 Apple FOX river  stone\n",
            "4827appl.fox,rive_ston",
            "'4827–apple fox river stone'",
        ] {
            assert_eq!(typed.parse::<RoomCode>().expect(typed).to_string(), CODE);
        }
        for wrong in [
            "",
            "apple-fox-river-stone",
            "4827-apple-fox-river",
            "4827-apple-fox-riv-stone",
        ] {
            assert!(wrong.parse::<RoomCode>().is_err(), "{wrong}");
        }
        let prefixes: HashSet<&str> = WORDS
            .lines()
            .map(|word| &word[..word.len().min(DISTINCT_CHARS)])
            .collect();
        assert_eq!(
            (prefixes.len(), WORDS.lines().count()),
            (WORD_COUNT, WORD_COUNT)
        );
        assert_eq!(
            RoomCode::random(|bytes| bytes.fill(255), false).to_string(),
            "3535-zoo-zoo-zoo-zoo"
        );
        let long = format!("3535{}", "-zoo".repeat(12))
            .parse::<RoomCode>()
            .expect("the code is valid");
        assert!(RoomCode::random(|bytes| bytes.fill(255), true) == long);
    }

    #[test]
    fn codes_never_panic_and_round_trip() {
        fuzz_text(&[CODE], |text| {
            let Ok(code) = text.parse::<RoomCode>() else {
                return;
            };
            assert!(
                code.to_string()
                    .parse::<RoomCode>()
                    .is_ok_and(|again| again == code)
            );
        });
    }

    #[test]
    fn keys_and_signatures_match_the_design_doc() {
        let page = include_str!("../../../../docs/design/room-keys.md");
        let keys =
            RoomKeys::new(&CODE.parse().expect("the code is valid")).expect("there is memory");
        assert!(page.contains(&format!("proof\n    {}\n", keys.proof)));
        let file = RoomFile {
            path: "a/b.sh".into(),
            size: 5,
            modified_ms: Some(1_700_000_000_000),
            executable: true,
        };
        let files = &[
            file,
            RoomFile {
                path: "empty/".into(),
                ..RoomFile::default()
            },
        ];
        let offer = |name, is_encrypted, files| Statement::Offer {
            name,
            size_bytes: 5,
            chunk_bytes: 65_536,
            is_encrypted,
            files,
        };
        for (end, statement) in [
            ("5:65536,1:0,", offer("grüße.txt", false, &[])),
            ("1:0,0:,1:0,", offer("trip", true, files)),
            (
                "HASH,",
                Statement::Hash(&blake3::hash(b"hello").to_string()),
            ),
            (
                "accept,32:ID,1:0,",
                Statement::Accept {
                    is_encrypted: false,
                },
            ),
            (
                "accept,32:ID,1:1,",
                Statement::Accept { is_encrypted: true },
            ),
            ("receipt,32:ID,", Statement::Receipt),
        ] {
            let signature = keys.sign("0f3c9be1d2a84c57b6e0a1f29d7c8e35", statement);
            assert!(page.contains(&format!("{end}\n    {signature}\n")), "{end}");
        }
    }
}
