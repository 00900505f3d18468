//! Renders QR codes (ISO/IEC 18004) as SVG.

use maud::{Markup, html};
use qrcode::{Color, EcLevel, QrCode};

/// Renders `text` as a QR code. Renders nothing if it exceeds the capacity of the largest code.
pub(crate) fn render_qr(text: &str) -> Markup {
    let Ok(code) = QrCode::with_error_correction_level(text, EcLevel::L) else {
        return Markup::default();
    };
    let width = code.width();
    let mut path = String::new();
    for y in 0..width {
        let mut x = 0;
        while x < width {
            let from = x;
            while x < width && code[(x, y)] == Color::Dark {
                x += 1;
            }
            if x > from {
                path += &format!("M{from} {y}h{}v1H{from}z", x - from);
            }
            x += 1;
        }
    }
    html! {
        figure {
            svg.qr viewBox={ "0 0 " (width) " " (width) } role="img" aria-label="QR"
                shape-rendering="crispEdges"
            { path fill="currentColor" d=(path) {} }
        }
    }
}
