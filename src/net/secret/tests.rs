//! Tests of the forms in which secrets are saved.

use super::*;

/// Returns `text`, which ends with a line feed, in each of the ordinary ways of saving it.
pub(crate) fn saved_forms(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    vec![
        ("plain", text.into()),
        ("no final line feed", text.trim_end().into()),
        ("CRLF", text.replace('\n', "\r\n").into()),
        ("CR", text.replace('\n', "\r").into()),
        ("comments", format!("# Changed in May\n#\n####\n{text}  # The end\n").into()),
        ("blank lines", format!("\n\t\n{text} \n\u{a0}\n\u{1a}").into()),
        ("UTF-16LE", windows.encode_utf16().flat_map(u16::to_le_bytes).collect()),
        ("UTF-16BE", windows.encode_utf16().flat_map(u16::to_be_bytes).collect()),
        ("byte order mark", windows.into()),
    ]
}

/// Returns new private keys in each form in which an operator may give one in place of its path.
pub(crate) fn pasted_keys() -> Vec<String> {
    let age = "AGE-SECRET-KEY-1QZ8XW3VK7PLM9RTY2HD5FN6GS4JC0EUA";
    let mut files = vec![age.to_owned(), format!("# created: 2026-01-01\n{age}\n")];
    let mut keys = Vec::new();
    for algorithm in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ED25519] {
        let key = rcgen::KeyPair::generate_for(algorithm).unwrap();
        files.push(key.serialize_pem());
        keys.push(BASE64_STANDARD.encode(key.serialize_der()));
    }
    keys.extend(files.iter().map(|file| BASE64_STANDARD.encode(file)));
    [keys, files].concat()
}

/// Asserts that `message` has no six consecutive bytes of `secret`, as text, in decimal or in hexadecimal.
#[track_caller]
pub(crate) fn assert_hidden(secret: &str, message: &str) {
    for part in secret.as_bytes().windows(6) {
        let decimal = format!("{part:?}").replace(['[', ']'], "");
        for shown in [String::from_utf8_lossy(part).into_owned(), decimal, hex::encode(part)] {
            assert!(!message.contains(&shown), "{shown} is in: {message}");
        }
    }
}

#[test]
fn a_stream_yields_its_first_secret_in_every_ordinary_form() {
    for secret in ["harbour-lantern", "#x7,Kq", "two wörds"] {
        for (form, bytes) in saved_forms(&format!("{secret}\nlogin: ada\n")) {
            assert_eq!(read_first(&bytes[..]).unwrap().expose(), secret.as_bytes(), "{form}");
        }
    }
    assert_eq!(read_first(&b"\xe9\0\r\nmore"[..]).unwrap().expose(), b"\xe9\0");
}

#[test]
fn a_stream_is_read_no_further_than_its_first_secret_or_the_limit() {
    let mut input = &b"# note\nfirst\nrest"[..];
    read_first(&mut input).unwrap();
    assert_eq!(input, b"rest");
    let endless = io::BufReader::new(b"\n".chain(io::repeat(b' ')));
    assert!(read_first(endless).unwrap_err().to_string().contains("more than"));
}

#[test]
fn debug_output_shows_nothing() {
    assert_eq!(format!("{:?}", Some(SecretValue::new("harbour"))), "Some((hidden))");
}
