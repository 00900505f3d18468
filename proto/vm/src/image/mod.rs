//! Recognizes and checks the files of images.

pub mod content;
pub mod header;
mod packing;
