//! The section on where nodes download images.

use super::{COMMENT, Kind, Rule, Section, help};
use crate::format::REQUEST_URL;

pub(super) const IMAGES: Section = Section {
    name: "images",
    help: help(
        "Where nodes download the cloud images of the catalog",
        "節點下載目錄中雲端映像檔的來源",
    ),
    id: None,
    fields: &[
        Rule::new(
            "mirror",
            Kind::Text(REQUEST_URL),
            "A server with copies of the vendors' files; the vendors' own servers if unset",
            "存有各廠商檔案複本的伺服器；未設定時使用廠商自己的伺服器",
        ),
        COMMENT,
    ],
    types: &[],
};
