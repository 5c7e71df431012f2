//! Turns values into words for the state hash. Snapshots store that hash, so these words must never change.
//! `std::hash::Hash` makes no such promise, neither between versions of Rust nor between machines.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use cluster_derive::StableHash;

/// A value that hashes alike with every compiler.
pub trait StableHash {
    fn feed(&self, stream: &mut Stream);

    /// Feeds the items of a list. Numbers go in as one run of bytes.
    fn feed_all(items: &[Self], stream: &mut Stream)
    where
        Self: Sized,
    {
        items.iter().for_each(|item| item.feed(stream));
    }
}

/// Two multiply-xor lanes over 8-byte words, with a final mixer. Not for secrets.
pub struct Stream {
    left: u64,
    right: u64,
}

impl Default for Stream {
    fn default() -> Stream {
        Stream { left: 0xcbf2_9ce4_8422_2325, right: 0x9e37_79b9_7f4a_7c15 }
    }
}

impl Stream {
    fn word(&mut self, word: u64) {
        self.left = (self.left ^ word).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(29);
        self.right = (self.right.rotate_left(31) ^ word).wrapping_mul(0xff51_afd7_ed55_8ccd);
    }

    fn bytes(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        words.iter().for_each(|word| self.word(u64::from_le_bytes(*word)));
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        self.word(u64::from_le_bytes(last));
        self.word(bytes.len() as u64);
    }

    pub(super) fn wide(&self) -> u128 {
        let mix = |mut word: u64| {
            word = (word ^ (word >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
            word = (word ^ (word >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
            word ^ (word >> 33)
        };
        (u128::from(mix(self.left)) << 64) | u128::from(mix(self.right ^ self.left.rotate_left(17)))
    }
}

macro_rules! numbers {
    ($($type:ty),+) => {$(
        impl StableHash for $type {
            fn feed(&self, stream: &mut Stream) {
                let number = u128::from(*self);
                stream.word(number as u64);
                if <$type>::BITS > 64 {
                    stream.word((number >> 64) as u64);
                }
            }

            fn feed_all(items: &[$type], stream: &mut Stream) {
                stream.bytes(&items.iter().flat_map(|item| item.to_le_bytes()).collect::<Vec<u8>>());
            }
        }
    )+};
}

numbers!(u8, u16, u32, u64, u128);

impl StableHash for i32 {
    fn feed(&self, stream: &mut Stream) {
        self.cast_unsigned().feed(stream);
    }
}

impl StableHash for i64 {
    fn feed(&self, stream: &mut Stream) {
        self.cast_unsigned().feed(stream);
    }
}

impl StableHash for bool {
    fn feed(&self, stream: &mut Stream) {
        stream.word(u64::from(*self));
    }
}

impl StableHash for str {
    fn feed(&self, stream: &mut Stream) {
        stream.bytes(self.as_bytes());
        stream.word(0xff);
    }
}

impl<T: StableHash> StableHash for [T] {
    fn feed(&self, stream: &mut Stream) {
        stream.word(self.len() as u64);
        T::feed_all(self, stream);
    }
}

impl<T: StableHash, const N: usize> StableHash for [T; N] {
    fn feed(&self, stream: &mut Stream) {
        self[..].feed(stream);
    }
}

impl<T: StableHash> StableHash for BTreeSet<T> {
    fn feed(&self, stream: &mut Stream) {
        stream.word(self.len() as u64);
        self.iter().for_each(|item| item.feed(stream));
    }
}

impl<K: StableHash, V: StableHash> StableHash for BTreeMap<K, V> {
    fn feed(&self, stream: &mut Stream) {
        stream.word(self.len() as u64);
        self.iter().for_each(|entry| entry.feed(stream));
    }
}

impl<T: StableHash> StableHash for Option<T> {
    fn feed(&self, stream: &mut Stream) {
        self.is_some().feed(stream);
        self.iter().for_each(|value| value.feed(stream));
    }
}

impl<T: StableHash, E: StableHash> StableHash for Result<T, E> {
    fn feed(&self, stream: &mut Stream) {
        match self {
            Ok(value) => (false, value).feed(stream),
            Err(error) => (true, error).feed(stream),
        }
    }
}

impl<T: StableHash> StableHash for Reverse<T> {
    fn feed(&self, stream: &mut Stream) {
        self.0.feed(stream);
    }
}

macro_rules! as_content {
    ($([$($parameters:tt)*] $type:ty;)+) => {$(
        impl<$($parameters)*> StableHash for $type {
            fn feed(&self, stream: &mut Stream) {
                (**self).feed(stream);
            }
        }
    )+};
}

as_content! {
    [T: StableHash + ?Sized] &T;
    [T: StableHash + ?Sized] Box<T>;
    [T: StableHash + ?Sized] Arc<T>;
    [T: StableHash] Vec<T>;
    [] String;
}

impl StableHash for () {
    fn feed(&self, _: &mut Stream) {}
}

macro_rules! tuples {
    () => {};
    ($first:ident $($rest:ident)*) => {
        #[allow(non_snake_case)]
        impl<$first: StableHash, $($rest: StableHash),*> StableHash for ($first, $($rest,)*) {
            fn feed(&self, stream: &mut Stream) {
                let ($first, $($rest,)*) = self;
                $first.feed(stream);
                $($rest.feed(stream);)*
            }
        }
        tuples!($($rest)*);
    };
}

tuples!(A B C D E F G H I J K L);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::digest::of;

    #[derive(StableHash)]
    enum Several {
        Plain,
        Named { first: u16, second: bool },
    }

    #[derive(StableHash)]
    enum Single {
        Only(u8),
    }

    /// Snapshots of released versions rest on these values.
    #[test]
    fn hashes_are_frozen() {
        let hashes = [
            of(&(1_u8, 2_u16, 3_u32, 4_u64, 5_u128 << 70, -6_i32, true, ())),
            of(&("", String::from("more than eight bytes"))),
            of(&([1_u8, 2, 3], vec![4_u16, 5], vec![6_u64], vec!["seven"])),
            of(&(BTreeSet::from([1_u8, 2]), BTreeMap::from([("key", 3_u32)]))),
            of(&(None::<u8>, Some(1_u8), Ok::<u8, u8>(2), Err::<u8, u8>(3), Reverse(4_u8))),
            of(&(Several::Plain, Several::Named { first: 1, second: true }, Single::Only(2))),
        ];
        let frozen = [
            0x7861_5a71_bf23_5569,
            0xbd6d_32d1_539d_a37d,
            0xd655_80ba_1a09_70d6,
            0xc508_343b_f526_0336,
            0x67b1_44e5_a830_daf8,
            0x5fba_0628_68a0_fd4d,
        ];
        assert_eq!(hashes.map(|hash| hash as u64), frozen);
    }
}
