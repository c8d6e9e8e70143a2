//! Shows a key, value or header: decoded, as text, or in hexadecimal.

use maud::{Markup, html};

use crate::console::json;
use crate::console::text::{pluralize, truncate};
use crate::views::Payload;

/// More than fit on a line.
const PREVIEW_CHARS: usize = 240;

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

fn hex(it: &Payload, max: usize) -> Markup {
    let digits: Vec<_> = (it.bytes().iter().take(max))
        .map(|it| format!("{it:02x}"))
        .collect();
    html! { span.tag { "hex" } " " span.id { (digits.join(" ")) } }
}

fn bytes(it: &Payload) -> Markup {
    match &it.text {
        Some(plain) if !is_binary(plain) => text(plain, it.truncated),
        _ => hex(it, usize::MAX),
    }
}

/// Its start, for one line.
pub(super) fn preview(payload: Option<&Payload>) -> Markup {
    let Some(it) = payload.filter(|it| it.size > 0) else {
        return self::payload(payload);
    };
    match it.decoded.as_ref().map(|it| &it.json).or(it.text.as_ref()) {
        Some(text) if !is_binary(text) => html! { span.id { (truncate(text, PREVIEW_CHARS)) } },
        _ => hex(it, PREVIEW_CHARS / 3),
    }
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
