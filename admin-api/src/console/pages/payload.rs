//! Shows a key, value or header: decoded, as text, or in hexadecimal.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use maud::{Markup, html};

use crate::console::json;
use crate::console::text::pluralize;
use crate::views::Payload;

/// Binary data is often valid UTF-8. Text may have line breaks and a terminal's colors.
fn is_binary(text: &str) -> bool {
    text.bytes()
        .any(|it| it < b' ' && !b"\t\n\r\x07\x1b".contains(&it))
}

fn text(text: &str, is_cut: bool) -> Markup {
    html! {
        span.id {
            @if let Some(lines) = json::indent(text, is_cut) {
                @for (index, line) in lines.iter().enumerate() { @if index > 0 { br; } (line) }
            } @else { (text) }
        }
    }
}

fn bytes(it: &Payload) -> Markup {
    let bytes = match (&it.text, &it.base64) {
        (Some(plain), _) if !is_binary(plain) => return text(plain, it.truncated),
        (Some(binary), _) => binary.clone().into_bytes(),
        (_, base64) => STANDARD
            .decode(base64.as_deref().unwrap_or_default())
            .unwrap_or_default(),
    };
    let digits: Vec<_> = bytes.iter().map(|it| format!("{it:02x}")).collect();
    html! { span.tag { "hex" } " " span.id { (digits.join(" ")) } }
}

pub(super) fn payload(payload: Option<&Payload>) -> Markup {
    let Some(it) = payload else {
        return html! { span.muted { "null" } };
    };
    html! {
        @if let Some(decoded) = &it.decoded {
            (text(&decoded.json, decoded.truncated))
            @if decoded.truncated { "… " span.tag { "cut" } }
            @if let (Some(format), Some(id)) = (&decoded.format, &it.schema_id) {
                .muted { (format) " schema " (id) }
            }
        } @else {
            (bytes(it))
            @if it.truncated { "… " span.tag { "cut from " (pluralize(it.size, "byte")) } }
            @if it.size == 0 { span.muted { "empty" } }
            @if let Some(reason) = &it.decode_error {
                .muted { "Not decoded: " (reason) "." }
            } @else if let Some(id) = &it.schema_id {
                .muted { "Probably schema " (id) ". No schema registry is configured." }
            }
        }
    }
}
