//! The invisible characters that names must not contain.

use std::ops::RangeInclusive;

/// Unicode's `Default_Ignorable_Code_Point` property (DerivedCoreProperties.txt), which is stable
/// for assigned characters, plus the interlinear annotation characters from U+FFF9, which are also
/// hidden.
const INVISIBLE: [RangeInclusive<u32>; 18] = [
    0xad..=0xad,
    0x34f..=0x34f,
    0x61c..=0x61c,
    0x115f..=0x1160,
    0x17b4..=0x17b5,
    0x180b..=0x180f,
    0x200b..=0x200f,
    0x202a..=0x202e,
    0x2060..=0x206f,
    0x3164..=0x3164,
    0xfe00..=0xfe0f,
    0xfeff..=0xfeff,
    0xffa0..=0xffa0,
    0xfff0..=0xfff8,
    0xfff9..=0xfffb,
    0x1bca0..=0x1bca3,
    0x1d173..=0x1d17a,
    0xe0000..=0xe0fff,
];

/// Returns whether a character is invisible on its own, such as a joiner, zero-width space,
/// direction control, filler or variation selector.
pub(super) fn is_invisible(c: char) -> bool {
    !c.is_ascii() && INVISIBLE.iter().any(|range| range.contains(&u32::from(c)))
}
