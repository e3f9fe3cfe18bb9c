//! Encrypts and decrypts backup objects in the age format. `docs/design/backup.md` has the scheme.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::io::{self, Read, Write};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::{Arc, Mutex};

use age::stream::{StreamReader, StreamWriter};
use age::{DecryptError, Decryptor, Encryptor};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use ring::hmac;
use serde::{Deserialize, Serialize};

use super::BackupError;
use crate::host::locks::lock;
use crate::net::secret::{self, SecretValue};

/// The most keys in a key file, and the most further recipients.
pub(crate) const KEYS_MAX: usize = 16;
/// The possible sizes of a header. The library adds random padding, and a post-quantum recipient takes about 1.6 KB.
pub(super) const HEADER_BYTES: RangeInclusive<u64> = 168..=32_768;
/// The length of an X25519 recipient. Messages shorten longer ones to it.
const RECIPIENT_CHARS_SHOWN: usize = 62;

type Identity = Arc<dyn age::Identity + Send + Sync>;
type PublicKey = Arc<dyn age::Recipient + Send + Sync>;

/// The part of a manifest that says how its objects are encrypted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Encryption {
    pub recipients: Vec<String>,
    /// The key from which the names of the objects are derived, as an age file in base64.
    naming_key: String,
}

impl fmt::Display for Encryption {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let shorten = |text: &String| text.escape_debug().take(RECIPIENT_CHARS_SHOWN).collect::<String>();
        out.write_str(&self.recipients.iter().map(shorten).collect::<Vec<_>>().join(", "))
    }
}

/// The keys that encrypt, decrypt and name the objects of a backup.
#[derive(Clone, Debug)]
pub(crate) struct Cipher(SecretValue<Arc<Keys>>);

struct Keys {
    identities: Vec<Identity>,
    recipients: BTreeMap<String, PublicKey>,
    naming_key: Vec<u8>,
}

impl PartialEq for Cipher {
    fn eq(&self, other: &Self) -> bool {
        self.key_id() == other.key_id()
    }
}

impl Eq for Cipher {}

impl Cipher {
    /// Reads a file of `age-keygen`. Its first key and the `further` recipients encrypt, and all of its keys decrypt.
    pub(crate) fn load(key_file: &Path, further: &[String]) -> Result<Self, BackupError> {
        let text = secret::read_file(key_file).map_err(BackupError::io("read the backup key", key_file))?;
        Self::parse(&text, further).map_err(|why| BackupError(format!("{} {why}", key_file.display())))
    }

    fn parse(text: &SecretValue, further: &[String]) -> Result<Self, String> {
        let (mut identities, mut first) = (Vec::new(), None);
        for (number, entry) in text.entries().map_err(|error| error.to_string())? {
            let line = entry.expose().trim();
            if line.starts_with('#') {
                continue;
            }
            let (identity, recipient) = parse_identity(line)
                .map_err(|found| format!("has {found} on line {number}: use a file of `age-keygen`"))?;
            identities.push(identity);
            first.get_or_insert_with(|| (hmac::Key::new(hmac::HMAC_SHA256, line.as_bytes()), recipient));
        }
        let (key, own) = first.ok_or("has only comments: the key needs a line of its own")?;
        if identities.len() > KEYS_MAX {
            return Err(format!("has more than {KEYS_MAX} keys"));
        }
        let mut recipients = BTreeMap::new();
        for text in further.iter().chain([&own]) {
            recipients.insert(text.clone(), parse_recipient(text).ok_or("cannot be used with an invalid recipient")?);
        }
        let purpose = recipients.keys().fold("tidewater backup names".to_owned(), |text, one| text + " " + one);
        let naming_key = hmac::sign(&key, purpose.as_bytes()).as_ref().to_vec();
        let cipher = Self(SecretValue::new(Arc::new(Keys { identities, recipients, naming_key })));
        cipher.encrypter().map_err(|_| "and backup.recipients must have only post-quantum keys, or none")?;
        Ok(cipher)
    }

    /// Returns true if `text` is a public key that `age-keygen` prints.
    pub(crate) fn is_recipient(text: &str) -> bool {
        parse_recipient(text).is_some()
    }

    /// Returns a public value that is equal on two nodes exactly if they encrypt and name their objects alike.
    pub(crate) fn key_id(&self) -> String {
        self.object_name(b"key ID")
    }

    /// Returns the name of the object whose plaintext has this hash. The hash itself would confirm a guessed plaintext.
    pub(super) fn object_name(&self, sha256: &[u8]) -> String {
        hex::encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0.expose().naming_key), sha256))
    }

    /// Returns the entry for the manifest of a new backup.
    pub(super) fn encryption(&self) -> Result<Encryption, BackupError> {
        let (keys, mut encrypter) = (self.0.expose(), self.encrypter()?);
        encrypter.write(&keys.naming_key)?;
        encrypter.finish()?;
        let naming_key = BASE64_STANDARD.encode(encrypter.take(usize::MAX));
        Ok(Encryption { recipients: keys.recipients.keys().cloned().collect(), naming_key })
    }

    /// Returns a cipher that reads, but cannot write, the backup with this `encryption`, or `None` if no key fits.
    pub(super) fn for_reading(&self, encryption: &Encryption) -> Option<Self> {
        let naming_key = self.decrypter().decrypt(&BASE64_STANDARD.decode(&encryption.naming_key).ok()?, true).ok()?;
        let keys = Keys { identities: self.0.expose().identities.clone(), recipients: BTreeMap::new(), naming_key };
        Some(Self(SecretValue::new(Arc::new(keys))))
    }

    pub(super) fn encrypter(&self) -> Result<Encrypter, BackupError> {
        let recipients = self.0.expose().recipients.values().map(|key| &**key as &dyn age::Recipient);
        let (encryptor, output) = (Encryptor::with_recipients(recipients).map_err(cannot_encrypt)?, Pipe::default());
        Ok(Encrypter { stream: Some(encryptor.wrap_output(output.clone()).map_err(cannot_encrypt)?), output })
    }

    pub(super) fn decrypter(&self) -> Decrypter {
        Decrypter { cipher: self.clone(), input: Pipe::default(), stream: None }
    }
}

/// Returns a private key with its recipient, or else describes `line` without quoting it.
#[allow(deprecated, reason = "`age-keygen` creates X25519 keys by default")]
fn parse_identity(line: &str) -> Result<(Identity, String), &'static str> {
    if let Ok(key) = line.parse::<age::x25519::Identity>() {
        let recipient = key.to_public().to_string();
        Ok((Arc::new(key), recipient))
    } else if let Ok(key) = line.parse::<age::pq::Identity>() {
        let recipient = key.to_public().to_string();
        Ok((Arc::new(key), recipient))
    } else if line.starts_with("age1") {
        Err("a public key instead of a private one")
    } else if line.starts_with("AGE-SECRET-KEY-") {
        Err("a damaged key")
    } else {
        Err("text that is not a plain age key")
    }
}

#[allow(deprecated, reason = "`age-keygen` creates X25519 keys by default")]
fn parse_recipient(text: &str) -> Option<PublicKey> {
    match text.parse::<age::x25519::Recipient>() {
        Ok(key) => Some(Arc::new(key)),
        Err(_) => Some(Arc::new(text.parse::<age::pq::Recipient>().ok()?)),
    }
}

fn cannot_encrypt(error: impl fmt::Display) -> BackupError {
    BackupError(format!("cannot encrypt: {error}"))
}

/// Returns the size of an age file without its header: a nonce, and a tag for every 64 KiB of the plaintext.
pub(super) fn payload_bytes(plain_bytes: u64) -> u64 {
    plain_bytes.saturating_add(16 + 16 * plain_bytes.div_ceil(64 << 10).max(1))
}

/// Returns the size of the header at the `start` of an age file. Its last line is `--- ` and a MAC of 43 characters.
pub(super) fn header_bytes(start: &[u8]) -> Option<u64> {
    Some(start.windows(5).position(|window| window == b"\n--- ")? as u64 + 5 + 43 + 1)
}

/// Encrypts one file chunk by chunk.
pub(super) struct Encrypter {
    /// `None` once the file is finished.
    stream: Option<StreamWriter<Pipe>>,
    output: Pipe,
}

impl Encrypter {
    /// Returns true if the file is unfinished and fewer than `bytes` of ciphertext are ready.
    pub(super) fn lacks(&self, bytes: usize) -> bool {
        self.stream.is_some() && lock(&self.output.0).bytes.len() < bytes
    }

    pub(super) fn write(&mut self, plain: &[u8]) -> Result<(), BackupError> {
        let stream = self.stream.as_mut().ok_or_else(|| cannot_encrypt("the file is finished"))?;
        stream.write_all(plain).map_err(cannot_encrypt)
    }

    pub(super) fn finish(&mut self) -> Result<(), BackupError> {
        self.stream.take().map(StreamWriter::finish).transpose().map(drop).map_err(cannot_encrypt)
    }

    /// Removes and returns up to `bytes` of ciphertext.
    pub(super) fn take(&mut self, bytes: usize) -> Vec<u8> {
        let ready = &mut lock(&self.output.0).bytes;
        let rest = ready.split_off(bytes.min(ready.len()));
        std::mem::replace(ready, rest).into()
    }
}

/// Decrypts one file chunk by chunk.
pub(super) struct Decrypter {
    cipher: Cipher,
    input: Pipe,
    stream: Option<StreamReader<Pipe>>,
}

impl Decrypter {
    /// Returns the authenticated plaintext that `chunk` completes. The first chunk must contain the whole header.
    pub(super) fn decrypt(&mut self, chunk: &[u8], is_last: bool) -> Result<Vec<u8>, DecryptError> {
        self.input.write_all(chunk)?;
        lock(&self.input.0).is_closed = is_last;
        let stream = match &mut self.stream {
            Some(stream) => stream,
            unopened @ None => {
                let identities = self.cipher.0.expose().identities.iter().map(|key| &**key as &dyn age::Identity);
                unopened.insert(Decryptor::new(self.input.clone())?.decrypt(identities)?)
            }
        };
        let mut plain = Vec::with_capacity(chunk.len());
        match stream.read_to_end(&mut plain) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error.into()),
            _ => Ok(plain),
        }
    }
}

/// A non-blocking buffer between asynchronous transfers and the library, which owns its reader or writer.
#[derive(Clone, Default)]
struct Pipe(Arc<Mutex<Buffer>>);

#[derive(Default)]
struct Buffer {
    bytes: VecDeque<u8>,
    is_closed: bool,
}

impl Read for Pipe {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let mut buffer = lock(&self.0);
        if buffer.bytes.is_empty() && !buffer.is_closed {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        buffer.bytes.read(out)
    }
}

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        lock(&self.0).bytes.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use age::secrecy::ExposeSecret as _;

    use super::*;
    use crate::net::secret::tests::{assert_hidden, saved_forms};

    /// Returns a new private key and its recipient.
    #[allow(deprecated)]
    pub(in crate::host::backup) fn key_pair() -> (String, String) {
        let key = age::x25519::Identity::generate();
        (key.to_string().expose_secret().to_owned(), key.to_public().to_string())
    }

    pub(in crate::host::backup) fn cipher(keys: impl AsRef<[u8]>, further: &[&String]) -> Result<Cipher, BackupError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, keys).unwrap();
        Cipher::load(file.path(), &further.iter().copied().cloned().collect::<Vec<_>>())
    }

    #[test]
    fn a_key_file_loads_in_every_ordinary_form_and_no_error_shows_the_key() {
        let (key, public) = key_pair();
        for (form, bytes) in saved_forms(&format!("#public key: {public}\n {key} \n")) {
            assert_eq!(cipher(bytes, &[&public]).unwrap(), cipher(&key, &[]).unwrap(), "{form}");
        }
        for (text, cause) in [
            (format!("\n{}", &key[..70]), "a damaged key on line 2"),
            (format!("# created today {key}"), "a line of its own"),
            (format!("key = {key}"), "not a plain age key on line 1"),
            (format!("{key}\n").repeat(KEYS_MAX + 1), "more than 16"),
            (public, "a public key"),
        ] {
            let error = cipher(text, &[]).unwrap_err().0;
            assert!(error.contains(cause), "{error}");
            assert_hidden(&key, &error);
        }
    }

    #[test]
    fn post_quantum_keys_fit_the_header_limit_and_do_not_mix_with_others() {
        let key = age::pq::Identity::generate().to_string();
        let single = cipher(key.expose_secret(), &[]).unwrap();
        let encryption = single.encryption().unwrap();
        let header = header_bytes(&BASE64_STANDARD.decode(&encryption.naming_key).unwrap()).unwrap();
        assert!(HEADER_BYTES.contains(&(header * (KEYS_MAX as u64 + 1))), "{header}");
        assert_eq!(single.for_reading(&encryption), Some(single));
        assert!(cipher(key.expose_secret(), &[&key_pair().1]).unwrap_err().0.contains("post-quantum"));
    }
}
