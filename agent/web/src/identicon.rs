//! Node identicons: a shield whose colour and pattern derive from the node ID, so that hosts are
//! easy to distinguish. It is shown next to the name, never instead of it.

use maud::{Markup, PreEscaped, html};

/// Number of colours. The stylesheet defines them as the classes `h0`, `h1` and so on.
const HUES: u8 = 12;

/// Names of the patterns that a node's shield icon can have. Each is an SVG symbol in [`SPRITE`].
const DIVISIONS: [&str; 8] =
    ["bend", "chevron", "chief", "cross", "fess", "pale", "pile", "quarter"];

/// The SVG symbols that pages refer to.
pub(super) const SPRITE: PreEscaped<&str> = PreEscaped(concat!(
    r#"<path id="sh" d="M2 1h12v8.2c0 3.6-2.4 6.2-6 7.8-3.6-1.6-6-4.2-6-7.8z" fill="currentColor" stroke="currentColor" stroke-width="1.6"/>"#,
    r##"<symbol id="c-bend" viewBox="1 0 14 18"><use href="#sh"/><path d="M2 1l10.2 12.9C11.1 15.2 9.7 16.2 8 17c-3.6-1.6-6-4.2-6-7.8z" fill="var(--crest-2)"/></symbol>"##,
    r##"<symbol id="c-chevron" viewBox="1 0 14 18"><use href="#sh"/><path d="M2 12.2 8 6.6l6 5.6V8.4L8 2.8 2 8.4z" fill="var(--crest-2)"/></symbol>"##,
    r##"<symbol id="c-chief" viewBox="1 0 14 18"><use href="#sh"/><path d="M2 1h12v5H2z" fill="var(--crest-2)"/></symbol>"##,
    r##"<symbol id="c-cross" viewBox="1 0 14 18"><use href="#sh"/><path d="M6.4 1h3.2v5.2H14v3.2H9.6v6.8L8 17l-1.6-.8V9.4H2V6.2h4.4z" fill="var(--crest-2)"/></symbol>"##,
    r##"<symbol id="c-fess" viewBox="1 0 14 18"><use href="#sh"/><path d="M2 8.5h12v.7c0 3.6-2.4 6.2-6 7.8-3.6-1.6-6-4.2-6-7.8z" fill="var(--crest-2)"/></symbol>"##,
    r##"<symbol id="c-pale" viewBox="1 0 14 18"><use href="#sh"/><path d="M8 1h6v8.2c0 3.6-2.4 6.2-6 7.8z" fill="var(--crest-2)"/></symbol>"##,
    r##"<symbol id="c-pile" viewBox="1 0 14 18"><use href="#sh"/><path d="M3 1h10L8 14z" fill="var(--crest-2)"/></symbol>"##,
    r##"<symbol id="c-quarter" viewBox="1 0 14 18"><use href="#sh"/><path d="M8 1h6v7.5H8zM2 8.5h6V17c-3.6-1.6-6-4.2-6-7.8z" fill="var(--crest-2)"/></symbol>"##,
    r#"<symbol id="copy" viewBox="0 0 16 16" fill="none" stroke="currentColor" stroke-width="1.4" stroke-linejoin="round"><path d="M6 6h7.5v7.5H6zM10 6V2.5H2.5V10H6"/></symbol>"#,
    r#"<symbol id="plus" viewBox="0 0 16 16" fill="none" stroke="currentColor" stroke-width="1.6" stroke-linecap="round"><path d="M8 3v10M3 8h10"/></symbol>"#,
    r#"<symbol id="out" viewBox="0 0 16 16" fill="none" stroke="currentColor" stroke-width="1.4"><path d="M9 3h4v4M13 3 7.5 8.5M12 9v4H3V4h4"/></symbol>"#,
    r#"<symbol id="mark" viewBox="0 0 16 16"><circle cx="8" cy="8" r="6.1" fill="none" stroke="currentColor" stroke-width="3.5" stroke-linecap="round" stroke-dasharray="0 6.388"/></symbol>"#,
));

/// Renders a symbol from the [`SPRITE`].
pub(super) fn render_sprite_icon(id: &str, class: &str) -> Markup {
    html! { svg class=(class) aria-hidden="true" { use href={ "#" (id) } {} } }
}

/// Renders the identicon for a hexadecimal node ID.
pub(super) fn render_identicon(id: &str, is_large: bool) -> Markup {
    let byte = |at: usize| id.get(at..at + 2).and_then(|two| u8::from_str_radix(two, 16).ok());
    let (hue, division) = (byte(0).unwrap_or(0) % HUES, byte(2).unwrap_or(0));
    let division = DIVISIONS[usize::from(division) % DIVISIONS.len()];
    let size = if is_large { "l " } else { "" };
    render_sprite_icon(&format!("c-{division}"), &format!("crest {size}h{hue}"))
}

/// Returns the CSS class of a node's colour.
pub(super) fn hue_class(id: &str) -> String {
    let byte = id.get(..2).and_then(|two| u8::from_str_radix(two, 16).ok()).unwrap_or(0);
    format!("h{}", byte % HUES)
}

/// Renders a node's identicon and name as a link to its page.
pub(super) fn render_node_link(id: &str, name: &str) -> Markup {
    html! { a.named href={ "/nodes/" (id) } { (render_identicon(id, false)) (name) } }
}

/// Renders a node's identicon and name.
pub(super) fn render_node_label(id: &str, name: &str) -> Markup {
    html! { span.named { (render_identicon(id, false)) (name) } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identicon_exists_for_every_id_and_varies_with_it() {
        for division in DIVISIONS {
            assert!(SPRITE.0.contains(&format!("id=\"c-{division}\"")), "{division}");
        }
        let crests: Vec<_> =
            ["00ff", "01ff", "00fe"].map(|id| render_identicon(id, false).into_string()).into();
        assert!(crests[0] != crests[1] && crests[0] != crests[2], "{crests:?}");
        assert!(render_identicon("?", true).into_string().contains("h0"));
    }
}
