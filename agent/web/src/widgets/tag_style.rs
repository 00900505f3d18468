//! Renders the tags of nodes and guests as `tag-style` in the `options` setting says.
//!
//! Colours are SVG attributes, because the content security policy forbids inline styles.

use maud::{Markup, html};
use serde_json::Value;

use crate::view::View;

/// The luma (ITU-R BT.601, 0 to 255) above which black text is more legible than white.
const LIGHT_LUMA_MIN: u32 = 140;

const BLACK: u32 = 0;
const WHITE: u32 = 0xff_ffff;

/// Renders tags beside a name in a list.
pub(crate) fn render_tags(view: &View, tags: &[String]) -> Markup {
    let style = TagStyle::of(view);
    style.render(tags, style.shape())
}

/// Renders tags on the page of their node or guest, where no shape hides their names.
pub(crate) fn render_named_tags(view: &View, tags: &[String]) -> Markup {
    let style = TagStyle::of(view);
    style.render(tags, if style.shape() == "circle" { "circle" } else { "full" })
}

/// The value of `tag-style`.
struct TagStyle<'v>(&'v Value);

impl<'v> TagStyle<'v> {
    fn of(view: &'v View) -> Self {
        Self(view.options.get("tag-style").unwrap_or(&Value::Null))
    }

    fn shape(&self) -> &'v str {
        self.0["shape"].as_str().unwrap_or("circle")
    }

    /// Returns the form in which tags are compared.
    fn comparison_key(&self, tag: &str) -> String {
        if self.0["case-sensitive"] == true { tag.to_owned() } else { tag.to_lowercase() }
    }

    /// Returns the background and text colours of a tag, as `#rrggbb`.
    fn colors(&self, tag: &str) -> Option<(String, String)> {
        let map = self.0["color-map"].as_object()?;
        let key = self.comparison_key(tag);
        let mut similar = map.iter().filter(|(name, _)| self.comparison_key(name) == key);
        let entry = map.get(tag).or_else(|| similar.next().map(|(_, entry)| entry))?;

        // An entry is `BACKGROUND` or `BACKGROUND:TEXT`, in hexadecimal.
        let mut colors = entry.as_str()?.split(':').map(|hex| u32::from_str_radix(hex, 16).ok());
        let background = colors.next().flatten()?;
        let [_, red, green, blue] = background.to_be_bytes().map(u32::from);
        let is_light = (299 * red + 587 * green + 114 * blue) / 1000 >= LIGHT_LUMA_MIN;
        let text = colors.next().flatten().unwrap_or(if is_light { BLACK } else { WHITE });
        Some((format!("#{background:06x}"), format!("#{text:06x}")))
    }

    fn render(&self, tags: &[String], shape: &str) -> Markup {
        if shape == "none" {
            return Markup::default();
        }
        let mut tags = Vec::from_iter(tags);
        if self.0["ordering"] != "config" {
            tags.sort_by_cached_key(|tag| self.comparison_key(tag));
        }
        html! { @for tag in tags { " " (self.render_tag(tag, shape)) } }
    }

    fn render_tag(&self, tag: &str, shape: &str) -> Markup {
        match (shape, self.colors(tag)) {
            ("dense", colors) => html! {
                svg.tag-bar role="img" aria-label=(tag) {
                    title { (tag) }
                    rect width="100%" height="100%" fill=(colors.as_ref().map_or("currentColor", |(background, _)| background)) {}
                }
            },
            (_, None) => html! { span.tag { (tag) } },
            // The transparent HTML text gives the label its size.
            ("full", Some((background, text))) => html! {
                span.tag.filled {
                    (tag)
                    svg aria-hidden="true" {
                        rect width="100%" height="100%" rx="3" fill=(background) {}
                        text x="50%" y="50%" fill=(text) { (tag) }
                    }
                }
            },
            (_, Some((background, _))) => html! {
                span.tag {
                    svg.tag-dot aria-hidden="true" { circle cx="50%" cy="50%" r="50%" fill=(background) {} }
                    (tag)
                }
            },
        }
    }
}
