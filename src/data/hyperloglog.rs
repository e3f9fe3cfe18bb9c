//! HyperLogLog: an estimate of the number of distinct elements, with a standard error of 0.81 %.
//!
//! Elements are hashed to registers as Redis hashes them, so both give the same estimate for the same elements.
//!
//! The registers are stored in 64 blocks, each like a hash field (see [`types`](super::types)). A field keeps all
//! concurrent writes, and a register's value is its maximum among them. A block with fewer than 128 registers in use is
//! stored as pairs of offset and value, and any other block as its 256 values.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::object::Object;
use super::op::{Access, Reply};
use super::path::{Component, Path};
use super::row::Row;
use super::types::Type;
use crate::data::collect::CollectTree;

const INDEX_BITS: u32 = 14;
/// The number of registers of a HyperLogLog.
pub const REGISTERS: usize = 1 << INDEX_BITS;
/// The largest value of a register: one more than the number of hash bits that do not select the register.
pub const REGISTER_MAX: u8 = 64 - INDEX_BITS as u8 + 1;

const BLOCK_REGISTERS: usize = 256;
pub(crate) const BLOCKS: u8 = (REGISTERS / BLOCK_REGISTERS) as u8;
pub(crate) type Block = [u8; BLOCK_REGISTERS];

/// The registers of a HyperLogLog, as a value in memory.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Sketch {
    /// The encoded blocks by number. A block whose registers are all zero is absent.
    blocks: BTreeMap<u8, Bytes>,
}

impl Sketch {
    /// Creates the sketch of these elements.
    pub fn of(elements: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let mut blocks: BTreeMap<u8, Block> = BTreeMap::new();
        for element in elements {
            let hash = murmur64a(element.as_ref());
            let index = hash as usize % REGISTERS;
            let value = (hash >> INDEX_BITS | 1 << (64 - INDEX_BITS)).trailing_zeros() as u8 + 1;
            let block = blocks.entry((index / BLOCK_REGISTERS) as u8).or_insert([0; BLOCK_REGISTERS]);
            block[index % BLOCK_REGISTERS] = value.max(block[index % BLOCK_REGISTERS]);
        }
        Self::from_blocks(blocks)
    }

    /// Creates a sketch from one byte per register. Returns `None` unless there are [`REGISTERS`] bytes, of which none
    /// exceeds [`REGISTER_MAX`].
    pub fn from_registers(registers: &[u8]) -> Option<Self> {
        let is_valid = registers.len() == REGISTERS && registers.iter().all(|value| *value <= REGISTER_MAX);
        is_valid.then(|| Self::from_blocks((0..BLOCKS).zip(registers.chunks(BLOCK_REGISTERS).map(decode_block))))
    }

    /// Returns one byte per register.
    pub fn registers(&self) -> Vec<u8> {
        (0..BLOCKS).flat_map(|number| self.block(number)).collect()
    }

    /// Returns the sketch of the elements of both sketches.
    pub fn union(&self, other: &Sketch) -> Self {
        Self::from_blocks((0..BLOCKS).map(|number| (number, maximum(self.block(number), &other.block(number)))))
    }

    /// Estimates the number of distinct elements, with the improved estimator of Otmar Ertl that Redis uses too.
    pub fn count(&self) -> u64 {
        let mut histogram = [0.0; REGISTER_MAX as usize + 1];
        for value in self.registers() {
            histogram[usize::from(value)] += 1.0;
        }
        let registers = REGISTERS as f64;
        let mut sum = registers * tau(1.0 - histogram[usize::from(REGISTER_MAX)] / registers);
        for count in histogram[1..usize::from(REGISTER_MAX)].iter().rev() {
            sum = (sum + count) / 2.0;
        }
        sum += registers * sigma(histogram[0] / registers);
        (0.5 / std::f64::consts::LN_2 * registers * registers / sum).round() as u64
    }

    /// Returns the sketch that the live rows of `object` hold, or `None` if they hold no HyperLogLog.
    pub(crate) fn stored(object: &Object, wall_ms: u64) -> Option<Self> {
        let blocks = (0..BLOCKS).filter_map(|number| Some((number, stored_block(object, number, wall_ms)?)));
        let blocks: Vec<(u8, Block)> = blocks.collect();
        (!blocks.is_empty()).then(|| Self::from_blocks(blocks))
    }

    /// Returns the sketch in a reply to [`SketchOp::Registers`], or `None` if the reply holds none.
    pub(crate) fn of_reply(reply: &Reply) -> Option<Self> {
        let Reply::Value(Some(registers)) = reply else { return None };
        Self::from_registers(registers)
    }

    /// Returns the numbers of the blocks that have a register in use.
    pub(crate) fn numbers(&self) -> Vec<u8> {
        self.blocks.keys().copied().filter(|number| *number < BLOCKS).collect()
    }

    pub(crate) fn block(&self, number: u8) -> Block {
        self.blocks.get(&number).map_or([0; BLOCK_REGISTERS], |bytes| decode_block(bytes))
    }

    fn from_blocks(blocks: impl IntoIterator<Item = (u8, Block)>) -> Self {
        let encoded = blocks.into_iter().map(|(number, block)| (number, encode_block(&block)));
        Self { blocks: encoded.filter(|(_, bytes)| !bytes.is_empty()).collect_tree() }
    }
}

/// An operation on a HyperLogLog. It is encoded by position, so a later release may only append variants.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum SketchOp {
    /// Raises each of the key's registers to at least its value in the sketch, and creates the key if it is absent.
    /// Returns `Reply::Bool`: true if the key changed.
    Merge(Sketch),
    /// Returns the estimate as `Reply::Integer`.
    Count,
    /// Returns one byte per register as `Reply::Value`, which is `None` if the key is absent.
    Registers,
}

impl SketchOp {
    pub(crate) fn access(&self) -> Access {
        if matches!(self, SketchOp::Merge(_)) { Access::Write } else { Access::Read }
    }
}

/// Returns the field name under which the block with this number is stored.
pub(crate) fn field(number: u8) -> Bytes {
    Type::HyperLogLog.field(&[number])
}

/// Returns the registers of one stored block, or `None` if the block has no live entry.
pub(crate) fn stored_block(object: &Object, number: u8, wall_ms: u64) -> Option<Block> {
    let Row::Field(entries) = object.rows.get(&Path::new(Component::Field, field(number)))? else { return None };
    let live = entries.iter().filter(|entry| object.shows(entry.written(), None, wall_ms));
    live.filter_map(|entry| entry.payload.as_deref()).map(decode_block).reduce(|one, two| maximum(one, &two))
}

/// Merges two blocks, keeping the larger of the two values for each register.
pub(crate) fn maximum(one: Block, two: &Block) -> Block {
    std::array::from_fn(|at| one[at].max(two[at]))
}

pub(crate) fn encode_block(block: &Block) -> Bytes {
    let used = (0..=u8::MAX).zip(*block).filter(|(_, value)| *value != 0);
    let pairs: Vec<u8> = used.flat_map(|(offset, value)| [offset, value]).collect();
    if pairs.len() < BLOCK_REGISTERS { pairs.into() } else { Bytes::copy_from_slice(block) }
}

fn decode_block(bytes: &[u8]) -> Block {
    let block = Block::try_from(bytes).unwrap_or_else(|_| {
        let mut block = [0; BLOCK_REGISTERS];
        bytes.as_chunks().0.iter().for_each(|&[index, rank]| block[usize::from(index)] = rank);
        block
    });
    block.map(|value| value.min(REGISTER_MAX))
}

/// Computes MurmurHash64A with the seed that Redis uses.
fn murmur64a(bytes: &[u8]) -> u64 {
    const MULTIPLIER: u64 = 0xc6a4_a793_5bd1_e995;
    let fold = |word: u64| word ^ word >> 47;
    let mut hash = 0xadc8_3b19 ^ (bytes.len() as u64).wrapping_mul(MULTIPLIER);
    for chunk in bytes.chunks(8) {
        let word = chunk.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
        let mixed = if chunk.len() == 8 { fold(word.wrapping_mul(MULTIPLIER)).wrapping_mul(MULTIPLIER) } else { word };
        hash = (hash ^ mixed).wrapping_mul(MULTIPLIER);
    }
    fold(fold(hash).wrapping_mul(MULTIPLIER))
}

/// The estimator's correction for empty registers, whose share is `x`: x + the sum of x^(2^k) * 2^(k-1) for k >= 1.
fn sigma(x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let powers = std::iter::successors(Some(x * x), |power| Some(power * power));
    (0..64).zip(powers).fold(x, |sum, (k, power)| sum + power * 2_f64.powi(k))
}

/// The estimator's correction for full registers, whose share is `1 - x`: a third of 1 - x minus the sum of
/// (1 - x^(2^-k))^2 * 2^-k for k >= 1.
fn tau(x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let roots = std::iter::successors(Some(x.sqrt()), |root| Some(root.sqrt()));
    (1..64).zip(roots).fold(1.0 - x, |sum, (k, root)| sum - (1.0 - root).powi(2) * 0.5_f64.powi(k)) / 3.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(range: std::ops::Range<u32>) -> Sketch {
        Sketch::of(range.map(|number| format!("element {number}")))
    }

    #[test]
    fn estimates_are_within_three_standard_errors() {
        for count in [0, 1, 10, 1_000, 20_000, 300_000] {
            let error = numbers(0..count).count().abs_diff(count.into()) as f64;
            assert!(error <= f64::from(count) * 0.025, "{count}: {error}");
        }
    }

    #[test]
    fn a_union_is_the_sketch_of_all_elements() {
        let all = numbers(0..30_000);
        assert_eq!(numbers(0..20_000).union(&numbers(10_000..30_000)), all);
        assert_eq!(Sketch::from_registers(&all.registers()), Some(all));
        assert_eq!(Sketch::from_registers(&[0; 100]), None);
        assert_eq!(Sketch::from_registers(&[REGISTER_MAX + 1; REGISTERS]), None);
    }

    #[test]
    fn the_stored_block_is_part_of_the_store_format() {
        let mut block = [0; BLOCK_REGISTERS];
        (block[3], block[255]) = (7, 51);
        assert_eq!(&encode_block(&block)[..], [3, 7, 255, 51]);
        for used in [0, 127, 128, 256] {
            let block: Block = std::array::from_fn(|at| u8::from(at < used));
            assert_eq!(encode_block(&block).len(), (used * 2).min(256));
            assert_eq!(decode_block(&encode_block(&block)), block);
        }
    }
}
