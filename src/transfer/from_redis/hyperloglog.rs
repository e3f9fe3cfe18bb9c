//! Decodes the string in which Redis stores a HyperLogLog. Tidewater hashes elements as Redis does, so the registers
//! carry over unchanged.

use crate::data::hyperloglog::{REGISTERS, Sketch};

const HEADER_BYTES: usize = 16;
const REGISTER_BITS: usize = 6;

/// Returns the HyperLogLog that `value` encodes, or `None` if `value` is an ordinary string.
pub(crate) fn decode(value: &[u8]) -> Option<Sketch> {
    let (header, body) = value.split_at_checked(HEADER_BYTES)?;
    let registers = match header {
        [b'H', b'Y', b'L', b'L', 0, ..] => dense(body)?,
        [b'H', b'Y', b'L', b'L', 1, ..] => sparse(body)?,
        _ => return None,
    };
    Sketch::from_registers(&registers)
}

/// The dense form packs the registers into six bits each, starting at the least significant bit.
fn dense(body: &[u8]) -> Option<Vec<u8>> {
    let register = |number: usize| {
        let (at, shift) = (number * REGISTER_BITS / 8, number * REGISTER_BITS % 8);
        let window = u16::from_le_bytes([body[at], body.get(at + 1).copied().unwrap_or(0)]);
        (window >> shift) as u8 & 0x3f
    };
    (body.len() == REGISTERS * REGISTER_BITS / 8).then(|| (0..REGISTERS).map(register).collect())
}

/// The sparse form is a list of runs of equal registers. The top two bits of a run's first byte select its layout.
fn sparse(body: &[u8]) -> Option<Vec<u8>> {
    let mut registers = Vec::with_capacity(REGISTERS);
    let mut bytes = body.iter().copied();
    while let Some(byte) = bytes.next() {
        let (value, length) = match byte >> 6 {
            0 => (0, usize::from(byte)),
            1 => (0, usize::from(u16::from_be_bytes([byte & 0x3f, bytes.next()?]))),
            _ => (((byte >> 2) & 0x1f) + 1, usize::from(byte & 3)),
        };
        registers.resize(registers.len() + length + 1, value);
        if registers.len() > REGISTERS {
            return None;
        }
    }
    Some(registers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(form: u8, body: &[u8]) -> Vec<u8> {
        [&b"HYLL"[..], &[form], &[0; 11], body].concat()
    }

    #[test]
    fn both_forms_give_the_same_registers() {
        let mut expected = vec![0; REGISTERS];
        expected[1..3].fill(5);
        let runs = encoded(1, &[0x00, 0b1001_0001, 0x7f, 0xfc]);
        assert_eq!(decode(&runs).unwrap().registers(), expected);
        let mut packed = vec![0; 12_288];
        packed[..2].copy_from_slice(&[0b0100_0000, 0b0101_0001]);
        assert_eq!(decode(&encoded(0, &packed)).unwrap().registers(), expected);
    }

    #[test]
    fn a_string_that_only_resembles_one_stays_a_string() {
        for value in [b"HYLL".to_vec(), encoded(0, &[0; 9]), encoded(1, &[0x7f]), encoded(1, &[0x7f, 0xff, 0])] {
            assert!(decode(&value).is_none(), "{value:?}");
        }
    }
}
